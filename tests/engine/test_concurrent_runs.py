"""Two runs at once on one machine: a fault in one does not touch the other, and both replay."""

from pathlib import Path

import pytest

from tests.engine.real_runs import GUARD_S, is_alive, of_kind, records_of, tiny, until
from workbench.engine import control
from workbench.engine.launch import launch
from workbench.protocol.records import Kind, learner_of
from workbench.replay.exact import replay

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_processes")]


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    """Two runs that went on at the same time; of the first, with two merging processes, a learner and the syncer were
    killed.
    """
    folder = tmp_path_factory.mktemp("runs")
    shared = tiny(2, seed=1).set({"machine.syncers": 2})
    patient = tiny(2, seed=2)
    with launch(shared, folder / "struck") as injected, launch(patient, folder / "calm") as calm:
        injected.wait(rounds=5, timeout_s=GUARD_S)
        calm.wait(rounds=5, timeout_s=GUARD_S)
        assert control.address_of(injected.path).runtime != control.address_of(calm.path).runtime
        calm_pids = set(calm.status()["processes"])
        assert not calm_pids & set(injected.status()["processes"])
        injected.kill(1, down_s=0.1)
        injected.kill("syncer", down_s=0.1)
        injected.wait(rounds=injected.status()["merges"] + 10, timeout_s=GUARD_S)
        injected.stop()
        assert calm_pids <= set(calm.status()["processes"]), "the end of one run ended no process of the other"
        calm.wait(rounds=calm.status()["merges"] + 10, timeout_s=GUARD_S)
    until(lambda: not any(is_alive(pid) for pid in calm_pids), "all processes are gone")
    return injected.path, calm.path


def test_a_fault_in_one_run_leaves_the_other_alone(pair: tuple[Path, Path]) -> None:
    records = records_of(pair[1])
    assert of_kind(records, Kind.FAULT_INJECTED) == []
    assert len(of_kind(records, Kind.SYNCER_STARTED)) == 1
    assert {r.reason for r in of_kind(records, Kind.LEARNER_LOST)} <= {"ended"}
    joins = [learner_of(r.peer) for r in of_kind(records, Kind.LEARNER_JOINED)]
    assert sorted(joins) == [0, 1]


def test_concurrent_runs_replay_bit_for_bit(pair: tuple[Path, Path]) -> None:
    for path in pair:
        report = replay(path)
        assert report.bit_exact, report.first_difference
