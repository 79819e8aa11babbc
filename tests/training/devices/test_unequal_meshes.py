"""Accelerators of learners with unequal meshes, on stand-in hosts."""

from types import SimpleNamespace

import pytest

from tests.engine.real_runs import tiny
from tests.training.devices.test_process_setup import host  # noqa: F401
from workbench.config import ConfigError
from workbench.engine.processes.device_slots import DeviceSlots
from workbench.supervisor.events import REMOVED
from workbench.training.devices.placement import explain_refusal, group_of, placement_line
from workbench.training.devices.scheduler import preview_run

CONFIG = tiny(**{"inner.meshes": "data=1 data=2 data=4", "inner.batch_size": 4})


def list_groups(config):
    return ["".join(device.number for device in group_of(config, slot)) for slot in range(config.learners)]


@pytest.mark.parametrize("kind", ["cuda", "tpu"])
def test_the_widest_mesh_comes_first_and_none_overlap(host, kind):  # noqa: F811
    host(kind, 8)
    assert list_groups(CONFIG) == ["6", "45", "0123"]
    assert preview_run(CONFIG)


def test_gpus_are_shared_if_there_are_too_few(host):  # noqa: F811
    host("cuda", 4)
    assert list_groups(CONFIG) == ["2", "01", "0123"]


def test_chips_are_never_shared(host):  # noqa: F811
    host("tpu", 4)
    assert list_groups(CONFIG) == ["", "", ""]
    with pytest.raises(ConfigError) as refusal:
        placement_line(CONFIG.set({"machine.accelerator": "tpu"}))
    assert refusal.value.code == "conflict"


@pytest.mark.parametrize(
    ("count", "changes", "groups"),
    [
        (3, {}, ["2", "01", ""]),
        (3, {"inner.meshes": "data=4 data=2 data=1"}, ["", "01", "2"]),
        (8, {"machine.devices": "0 1 4-7"}, ["0", "", "4567"]),
    ],
)
def test_a_mesh_that_does_not_fit_refuses_its_learner_alone(host, count, changes, groups):  # noqa: F811
    host("cuda", count)
    config = CONFIG.set(changes)
    assert list_groups(config) == groups
    assert [explain_refusal(config, learner) is None for learner in range(3)] == list(map(bool, groups))
    assert explain_refusal(config, groups.index("")) in preview_run(config)
    with pytest.raises(ConfigError) as refusal:
        preview_run(config.set(quorum=3))
    assert (refusal.value.code, refusal.value.key) == ("conflict", "inner.meshes")


def test_an_added_learner_takes_over_only_a_slot_of_its_mesh():
    learners = [SimpleNamespace(state=state) for state in ("running", REMOVED, REMOVED, "running", "running")]
    slots = DeviceSlots(CONFIG.set({"inner.meshes": "data=1 data=2 data=4 data=4 data=1"}), learners)
    assert [slots.of(3), slots.of(4)] == [2, 4]
