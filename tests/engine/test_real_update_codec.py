"""Compressed updates between real processes, through kills and a resume."""

import pytest

import workbench as wb
from tests.engine.real_runs import GUARD_S, Journal, kill_everything, of_kind, tiny, until
from workbench.protocol.records import Kind, process_of
from workbench.replay.machines import rerun_machines
from workbench.tape.local_slots import local_folder, read_link
from workbench.tape.run_folder import held

pytestmark = pytest.mark.usefixtures("real_processes")

SETTINGS = {"codec": "int4", "update_codec": "int4", "heartbeat_limit_s": 60.0, "early_pull": False, "max_staleness": 0}
"""No late merges: a round would wait for a learner that hears nothing, while the other one's answer is buffered."""


def differences_folded(records, learner):
    """Return the records of the UPDATEs with differences that a learner has folded."""
    causes = {r.cause[1] for r in of_kind(records, Kind.UPDATE_FOLDED) if r.process == process_of(learner)}
    return [r for r in of_kind(records, Kind.UPDATE_SENT) if r.detail and r.seq in causes]


def lose_updates_of(run, journal, learner):
    """Cut the way down until each fragment has been merged twice."""
    run.cut(learner, direction="down")
    cut_at = len(journal.records())
    until(lambda: len(of_kind(journal.records()[cut_at:], Kind.MERGED)) > 6, "it has missed versions")
    run.heal(learner)


def until_differences_are_folded(journal, what):
    since = len(journal.records())
    until(lambda: all(len(differences_folded(journal.records()[since:], m)) > 2 for m in (0, 1)), what)


def assert_replays(source):
    report = wb.replay(source).report
    assert report.bit_exact, report.first_difference
    assert rerun_machines(source).equal


def test_lost_updates_and_kills_replay_with_two_merging_processes_and_local_slots(tmp_path, monkeypatch):
    monkeypatch.setenv("REMOTE_FOLDER", str(tmp_path))
    config = tiny(2, **SETTINGS).set({"machine.syncers": 2})
    journal = Journal(tmp_path / "run")
    with wb.launch(config, tmp_path / "run") as run:
        run.wait(rounds=6, timeout_s=GUARD_S)
        until(lambda: of_kind(journal.records(), Kind.CHECKPOINT_COMPLETED), "another node would find a checkpoint")
        lose_updates_of(run, journal, 1)
        until_differences_are_folded(journal, "the learner has caught up")
        run.kill(1, down_s=0.1)
        until(lambda: journal.has_merged(1, Kind.LEARNER_JOINED, 2.0), "the victim is merged again")
        run.kill("syncer", down_s=0.1)
        until(lambda: len(of_kind(journal.records(), Kind.SYNCER_STARTED)) == 2, "the syncer is back")
        until_differences_are_folded(journal, "the new syncer sends differences")
        kill_everything(run)
    first = local_folder(run.folder)
    until(lambda: not held(first.path), "the last thread of the syncer is gone")
    run.folder.slots.write_bytes(b"")  # whether or not its copies had caught up
    with wb.resume(run.path) as run:
        until_differences_are_folded(journal, "the resumed run sends differences")
        second = local_folder(run.folder)
    assert run.outcome() == (0, "")
    assert read_link(run.folder) is None and not first.path.exists() and not second.path.exists()
    merged = of_kind(journal.records(), Kind.MERGED)
    assert {record.epoch for record in merged} == {0}
    assert wb.load_weights(run.path).merges == len(merged)
    assert_replays(wb.open_tape(run.path))
