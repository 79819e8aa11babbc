"""All work is refused for what it certainly needs, warned of its estimate, and told settings that fit."""

import re
import shutil
from contextlib import nullcontext

import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from tests.training.devices.test_process_setup import host  # noqa: F401
from workbench.algorithms.outer import OUTER_OPTIMIZERS
from workbench.cli import doctor
from workbench.config import RunConfig, to_toml
from workbench.config.footprint import (
    SHARD_BYTES,
    WITH_MOMENTUM,
    Work,
    checkpoint_bytes,
    estimate_footprint,
    least_footprint,
)
from workbench.config.sizes import ModelSizes, recorded_sizes, sizes_of
from workbench.config.typed_settings import parse_sets
from workbench.engine.remote.join_settings import JoinSettings
from workbench.engine.remote.standalone_learner import StandaloneLearner
from workbench.host.file_systems import FileSystem
from workbench.sweeps.training import SweepCell, order_of, result_of, train
from workbench.training.checkpoints import disk_arrays
from workbench.training.checkpoints.checkpoint_thinning import thinned
from workbench.training.devices import room
from workbench.training.devices.room import Demand, check_room, size_text
from workbench.virtual.resume import resume_virtual

GB = 10**9
LARGE = wb.preset("llama-150m")


@pytest.fixture
def machine(monkeypatch, tmp_path):
    """Return a function that gives this machine so much memory and free disk space."""
    usage = shutil.disk_usage(tmp_path)

    def resize(memory=1000 * GB, disk=1000 * GB, system="ext4"):
        for module in (room, disk_arrays):
            monkeypatch.setattr(module, "file_system_of", lambda path: FileSystem(system))
        monkeypatch.setattr(room, "total_memory", lambda: memory)
        monkeypatch.setattr(room, "free_memory", lambda: memory)
        monkeypatch.setattr(shutil, "disk_usage", lambda path: usage._replace(free=disk))

    return resize


def refusal_of(start, *arguments, **options):
    with pytest.raises(wb.ConfigError) as refusal:
        start(*arguments, **options)
    assert (refusal.value.code, refusal.value.key) == ("conflict", "model")
    return str(refusal.value)


def proposed_in(line):
    return parse_sets(re.findall(r"--set ([^\s,]+)", line))


@pytest.mark.parametrize("work", Work)
def test_work_is_refused_below_the_certain_and_warned_below_the_estimate(work, machine):
    least = least_footprint(LARGE, work, sizes_of(LARGE)).host_bytes
    estimate = estimate_footprint(LARGE, work).host_bytes
    machine(memory=estimate)
    assert check_room(Demand(LARGE, work)) == ""
    machine(memory=least)
    assert size_text(estimate) in check_room(Demand(LARGE, work))
    machine(memory=least // 2)
    line = refusal_of(check_room, Demand(LARGE, work))
    assert size_text(least) in line and size_text(least // 2) in line


@pytest.mark.parametrize(
    ("learners", "limits", "key"),
    [(16, {"memory": 40 * GB}, "learners"), (1, {"disk": 8 * GB}, "checkpoint_every")],
)
def test_proposed_settings_fit(learners, limits, key, machine, tmp_path):
    config = LARGE.set(learners=learners, checkpoint_every=100)
    machine(**limits)
    changes = proposed_in(refusal_of(wb.launch, config, tmp_path / "run"))
    assert not (tmp_path / "run").exists()
    assert key in changes
    assert check_room(Demand(config.set(changes), Work.REAL, folder=tmp_path)) == ""


def test_a_model_that_no_run_can_hold_gets_fewer_layers(machine):
    config = LARGE.set({"model.layers": 400})
    machine(memory=24 * GB)
    changes = proposed_in(refusal_of(check_room, Demand(config, Work.VIRTUAL)))
    assert 1 < int(changes["model.layers"]) < 400 and "learners" not in changes
    assert check_room(Demand(config.set(changes), Work.VIRTUAL)) == ""


def test_checkpoints_that_may_never_come_only_warn(machine, tmp_path):
    machine(disk=4 * GB)
    for config in (LARGE, LARGE.set({"checkpoint_every": 100, "until.seconds": 10})):
        assert check_room(Demand(config, Work.REAL, folder=tmp_path))


@pytest.mark.parametrize("work", [Work.LEARNER, Work.REPLAY, Work.WHAT_IF, Work.EFFECT])
def test_no_room_for_temporary_states_only_warns(work, machine):
    machine(disk=GB)
    assert "TMPDIR" in check_room(Demand(LARGE, work))


@pytest.mark.parametrize(
    ("work", "place"),
    [(Work.REPLAY, {"system": "tmpfs"}), (Work.REAL, {"system": "tmpfs"}), (Work.EFFECT, {"disk": GB})],
)
def test_files_in_memory_add_to_the_estimate_and_refuse_nothing(work, place, machine, tmp_path):
    estimate = estimate_footprint(LARGE, work)
    machine(memory=least_footprint(LARGE, work, sizes_of(LARGE)).host_bytes, **place)
    assert size_text(estimate.host_bytes + estimate.disk_bytes) in check_room(Demand(LARGE, work, folder=tmp_path))


@pytest.mark.parametrize(("spare", "fits"), [(1.05, False), (1.2, True)])
def test_a_fork_gets_its_file_unless_the_effect_was_warned(spare, fits, machine):
    nbytes = estimate_footprint(LARGE, Work.EFFECT).disk_bytes
    machine(disk=int(spare * nbytes))
    with disk_arrays.scratch_file(nbytes) or nullcontext() as file:
        assert (file is not None) == fits
    assert (check_room(Demand(LARGE, Work.EFFECT)) == "") == fits


@pytest.mark.parametrize(
    ("kept", "budget_gb", "made"), [(3, 0, 40), (1, 30, 40), (3, 900, 40), (3, 900, 5), (0, 0, 40)]
)
def test_the_estimate_is_the_peak_of_the_checkpoints_that_thinning_leaves(kept, budget_gb, made):
    unsaved = LARGE.set({"checkpoint_every_s": 0, "machine.autosave_s": 0, "machine.checkpoint_budget_gb": budget_gb})
    config = unsaved.set(rounds=1000 * made, checkpoint_every=1000, checkpoints_kept=kept)
    size = (8 + 16 * config.learners) * sizes_of(config).params
    stored = []
    peak = 0
    for number in range(1, made + 1):
        stored.append(number)
        peak = max(peak, len(stored))
        if 0 < kept < len(stored):
            stored[:-kept] = thinned(dict.fromkeys(stored[:-kept], size), stored[-kept], budget_gb * GB)
    beside = estimate_footprint(unsaved, Work.REAL).disk_bytes
    assert estimate_footprint(config, Work.REAL).disk_bytes == beside + peak * size


def test_a_disk_for_fewer_than_the_kept_checkpoints_only_warns(machine, tmp_path):
    demand = Demand(LARGE.set(checkpoint_every=100), Work.REAL, folder=tmp_path)
    wanted = estimate_footprint(demand.config, Work.REAL, checkpoints_max=4).disk_bytes
    machine(disk=estimate_footprint(demand.config, Work.REAL, checkpoints_max=2).disk_bytes)
    assert size_text(wanted) in check_room(demand)
    machine(disk=wanted)
    assert check_room(demand) == "" and room.expected_footprint(demand).disk_bytes > wanted


def test_frozen_tensors_are_not_refused_for_an_opt_state(machine):
    machine(memory=4 * GB)
    room.refuse_oversized(Demand(LARGE.set({"model.frozen": "layers.*"}), Work.REAL))
    refusal_of(room.refuse_oversized, Demand(LARGE, Work.REAL))


def test_a_script_counts_by_its_own_sizes(machine):
    config = wb.RunConfig().set({"script.command": ["python", "train.py"]})
    machine(memory=16 * GB)
    assert check_room(Demand(config, Work.REAL)) == ""
    assert check_room(Demand(config, Work.REAL, ModelSizes(params=10**6, frozen=7 * GB)))
    refusal_of(check_room, Demand(config, Work.REAL, ModelSizes(params=GB)))


def test_a_replay_fits_the_devices_over_which_its_learners_spread(machine, host):  # noqa: F811
    host("cuda", 4)
    machine(memory=10_000 * GB)
    params = room.available(LARGE)[0].memory // 24
    demand = Demand(LARGE, Work.REPLAY, ModelSizes(params), is_recorded=True)
    room.refuse_oversized(demand)
    refusal_of(room.refuse_oversized, demand._replace(config=LARGE.set(learners=5)))


def test_a_standalone_learner_is_refused_before_it_connects(machine):
    machine(memory=GB)
    refusal_of(StandaloneLearner, JoinSettings(to_toml(LARGE), 0, address=""))


def test_work_on_a_recorded_run_is_refused_before_it_writes(machine, tmp_path):
    config = tiny(2, rounds=12, checkpoint_every=4, eval_every=6)
    run = wb.train_virtual(config, tmp_path / "run")
    assert recorded_sizes(run.tape.attrs) == sizes_of(config)

    machine(memory=1000)
    refusal_of(wb.replay, run.path)
    refusal_of(wb.what_if, run.path, merge="mean", out=tmp_path / "other")
    refusal_of(wb.effect, run.path, merge="mean", pairs=2)
    refusal_of(resume_virtual, run.path, checkpoint=1)
    machine(disk=1000)
    refusal_of(wb.train_virtual, config, tmp_path / "other")
    assert not (tmp_path / "other").exists()


def test_doctor_notes_the_work_that_does_not_fit(machine, monkeypatch, tmp_path):
    monkeypatch.setattr(doctor, "diagnose_step_memory", lambda config: None)
    machine(memory=estimate_footprint(LARGE, Work.VIRTUAL).host_bytes)
    _, real, virtual, _ = doctor.diagnose_needs(LARGE, tmp_path)
    assert real.note and not real.broken and not virtual.note


def test_the_estimate_knows_the_states_that_a_checkpoint_holds():
    assert set(WITH_MOMENTUM) == {name for name, outer in OUTER_OPTIMIZERS.items() if outer.vectors}
    assert checkpoint_bytes(LARGE, ModelSizes(1, opt_state_bytes=8)) == 8 + 16 * LARGE.learners


def test_a_sweep_stops_at_a_disk_that_is_too_small_and_blames_no_run(machine, tmp_path):
    machine(disk=1000)
    order = order_of(SweepCell((), "small", tiny(2, rounds=4)), tmp_path, "")
    refusal_of(train, order)
    assert result_of(order) is None


def test_shards_relieve_the_syncers_machine_and_add_to_a_run_on_one() -> None:
    params = 10**9
    alone = RunConfig(learners=8, sync_interval=4, fragments=8)

    def add_shards(work):
        before, after = (estimate_footprint(each, work, ModelSizes(params)) for each in (alone, alone.set(shards=4)))
        return after.host_bytes - before.host_bytes, after.disk_bytes - before.disk_bytes

    assert add_shards(Work.SYNCER) == (-2 * 4 * params, 0)  # two buffers of a fragment for each learner
    assert add_shards(Work.REAL) == (4 * SHARD_BYTES + 2 * 4 * params, 4 * 4 * params)
    assert add_shards(Work.VIRTUAL) == (0, 0)
