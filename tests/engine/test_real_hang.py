"""The fault ``hang`` on real processes, under a quorum that needs every learner."""

from pathlib import Path

import pytest

from tests.engine.real_runs import GUARD_S, Journal, of_kind, records_of, tiny, until
from workbench.config import ConfigError
from workbench.engine.launch import launch
from workbench.faults.kinds import PROCESS_ENDED
from workbench.protocol.records import Kind, process_of
from workbench.replay.exact import replay
from workbench.views.status import count_quorum
from workbench.virtual.train import train_virtual

pytestmark = [pytest.mark.usefixtures("real_processes"), pytest.mark.slow]


def test_a_hung_learner_is_missed_and_can_be_healed_or_revived(tmp_path: Path) -> None:
    config = tiny(2, method="diloco").set({"sync_interval": 6, "rounds": 10**6, "machine.hang_limit_s": 0})
    with launch(config, tmp_path / "run") as run:
        journal = Journal(run.path)
        run.wait(rounds=2, timeout_s=GUARD_S)
        with pytest.raises(ConfigError):
            run.revive("syncer")

        run.hang(1)
        until(lambda: count_quorum(run.status()) == (1, ", waiting for L1"), "the status misses the hung learner")
        assert run.status()["learners"][1]["connected"]
        assert run.heal(1) == 1
        until(lambda: journal.has_merged(1, Kind.FAULT_ENDED), "the healed learner is merged")

        run.hang(1)
        run.revive(1)
        until(lambda: journal.has_merged(1, Kind.LEARNER_JOINED, 2.0), "its next process is merged")
        assert run.status()["learners"][1]["faults"] == []
    assert run.outcome() == (0, "")

    records = records_of(run.path)
    injected = [(record.reason, record.peer) for record in of_kind(records, Kind.FAULT_INJECTED)]
    assert injected == [("hang", process_of(1)), ("hang", process_of(1)), ("kill", process_of(1))]
    assert [record.detail["why"] for record in of_kind(records, Kind.FAULT_ENDED)] == ["healed", PROCESS_ENDED]
    report = replay(run.path)
    assert report.bit_exact, report.first_difference


def test_real_processes_and_virtual_time_end_a_hang_alike(tmp_path: Path) -> None:
    limit_s = 20.0  # above 20 steps even on a loaded machine
    config = tiny(2, method="diloco").set({"sync_interval": 6, "rounds": 12, "machine.hang_limit_s": limit_s})
    faults = [{"kind": "hang", "learner": 1, "at_merge": 3, "for_s": 0}]
    train_virtual(config, tmp_path / "virtual", faults=faults)
    with launch(config, tmp_path / "real", faults=faults) as run:
        run.wait(timeout_s=2 * GUARD_S)
    assert run.outcome() == (0, "")

    for path in (tmp_path / "virtual", tmp_path / "real"):
        records = records_of(path)
        (hung,) = of_kind(records, Kind.PROCESS_HUNG)
        assert (hung.peer, hung.reason) == (process_of(1), "step")
        assert hung.value >= hung.detail["limit_s"] >= limit_s
        assert [merge.detail["learners"] for merge in of_kind(records, Kind.MERGED)] == [[0, 1]] * 12
        assert replay(path).bit_exact
