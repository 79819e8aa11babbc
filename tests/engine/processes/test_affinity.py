"""Threads and cores of the processes of a run, as asked for, as recorded, and as the operating system sees them."""

import os
from math import inf, prod
from pathlib import Path

import pytest

from tests.engine.real_runs import GUARD_S, of_kind, records_of, tiny
from workbench.config import ConfigError, ModelConfig, RunConfig, preset
from workbench.config.sizes import parameters_of
from workbench.engine.launch import launch
from workbench.engine.processes.affinity import (
    beside_steps,
    check_cores,
    crowding,
    memory_needed,
    place_of,
)
from workbench.host import cgroups
from workbench.host.accelerators import usable
from workbench.models.building import manifest
from workbench.protocol.records import Kind, learner_of
from workbench.replay.exact import replay
from workbench.training.devices.process_setup import process_variables, threads_of


def test_learners_share_the_cores_by_default(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PJRT_NPROC", raising=False)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)), raising=False)
    monkeypatch.setattr(cgroups, "cpu_quota", lambda: inf)
    assert [threads_of(tiny(learners)) for learners in (1, 2, 3, 8, 9)] == [None, 4, 2, 1, 1]
    assert threads_of(tiny(2).set({"machine.threads": 8})) == 8
    assert threads_of(tiny(2).set({"machine.cores": "0-3 4-7"})) is None
    assert process_variables(tiny(4), "learner") == {"PJRT_NPROC": "2"} == process_variables(tiny(4), "prepare")
    assert process_variables(tiny(4), "syncer") == {"JAX_PLATFORMS": "cpu"}
    assert [place_of(tiny(4).set({"machine.cores": "spread"}), m) for m in (-1, 0, 3)] == [(), (0, 1), (6, 7)]
    monkeypatch.setenv("PJRT_NPROC", "5")
    assert threads_of(tiny(4)) is None


@pytest.mark.usefixtures("real_processes")
def test_cores_that_are_not_there_are_refused_before_anything_is_written(tmp_path: Path) -> None:
    config = tiny(2).set({"machine.cores": "0 60000"})
    with pytest.raises(ConfigError, match=r"core 60000 .*allowed: "):
        launch(config, tmp_path / "run")
    assert not (tmp_path / "run").exists()


def test_apart_leaves_cores_to_all_that_is_no_step(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PJRT_NPROC", raising=False)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)), raising=False)
    monkeypatch.setattr(cgroups, "cpu_quota", lambda: inf)
    single = tiny(1).set({"machine.cores": "apart"})
    assert (threads_of(single), place_of(single, 0), place_of(single, -1), beside_steps(single)) == (
        7,
        tuple(range(7)),
        (7,),
        (7,),
    )
    three = tiny(3).set({"machine.cores": "apart"})
    assert (threads_of(three), [place_of(three, m) for m in (0, 2, 3, -1)]) == (2, [(0, 1), (4, 5), (0, 1), (6, 7)])
    assert beside_steps(tiny(3)) == ()
    with pytest.raises(ConfigError, match="8 learners of 1 threads use all 8 cores"):
        check_cores(tiny(8).set({"machine.cores": "apart"}))


@pytest.mark.usefixtures("real_processes")
@pytest.mark.skipif(not usable(), reason="there is no accelerator here that JAX uses")
def test_a_run_on_accelerators_replays_bit_for_bit(tmp_path: Path) -> None:
    config = tiny(2, rounds=12)
    with launch(config, tmp_path / "run") as run:
        run.wait(timeout_s=GUARD_S)
    starts = [r for r in of_kind(records_of(run.path), Kind.PROCESS_STARTED) if learner_of(r.peer) >= 0]
    assert all(r.detail["device"].startswith(usable()[0].kind) for r in starts)
    assert replay(run.path).bit_exact


GB = 10**9


@pytest.mark.parametrize(
    "model",
    [ModelConfig(), ModelConfig(layers=3, width=64, heads=8, kv_heads=8, mlp=100), ModelConfig(kind="moe", experts=3)],
)
def test_the_parameters_are_those_of_the_model(model: ModelConfig) -> None:
    assert parameters_of(model) == sum(prod(tensor.shape) for tensor in manifest(model))


def test_64_learners_on_2_cores_are_reported_with_what_to_choose() -> None:
    config = preset("tiny-4").set(learners=64)
    note = crowding(config, 2, 20 * GB)
    assert f"{memory_needed(config) / GB:.1f} GB" in note and "32 times" in note
    assert "--clock virtual" in note and "learners=4 " in note
    assert "learners=1 " in crowding(config, 2, GB // 4), "what fits the memory"


@pytest.mark.parametrize(("learners", "cores"), [(4, 2), (8, 2), (64, 16)])
def test_a_run_that_fits_is_not_commented(learners: int, cores: int) -> None:
    assert crowding(RunConfig(learners=learners), cores, 64 * GB) == ""
