"""Compressed updates between real processes: through shared memory, over TCP, and after a failover."""

import shutil

import numpy as np
import pytest

import workbench as wb
from tests.engine.mirror.mirror_helpers import Host, MirroredRun
from tests.engine.multihost_helpers import Command
from tests.engine.real_runs import GUARD_S, Journal, kill_everything, of_kind, tiny, until
from workbench.engine.remote.auth import make_key_folder
from workbench.protocol.records import Kind, process_of
from workbench.replay.machines import rerun_machines
from workbench.tape.local_slots import local_folder, read_link
from workbench.tape.run_folder import held

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_processes")]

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


def finish_at(standby, learners):
    """Wait until a standby has taken over and its differences are folded; then stop the run and replay it."""
    standby.merge_more(3)
    until_differences_are_folded(Journal(standby.folder), "the standby sends differences")
    wb.attach(standby.folder).stop()
    assert [command.ended() for command in (standby.command, *learners)] == [0, 0, 0]
    assert not any("is dropped" in learner.output for learner in learners)
    tape = wb.open_tape(standby.folder)
    assert {record.epoch for record in of_kind(tape.wb.records(), Kind.MERGED)} == {0, 1}
    assert_replays(tape)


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


def inexact():
    """Float16, which a learner decodes to other bits than the syncer's merging thread."""
    import threading

    def decode(data, size):
        return data.view(np.float16) + np.float32(0 if threading.current_thread().name == "merge" else 1e-3)

    return lambda v, state: v.astype(np.float16).tobytes(), decode


def test_a_learner_that_decodes_other_bits_folds_only_whole_fragments(tmp_path):
    with wb.launch(tiny(1, rounds=6), tmp_path / "run", update_codec=inexact) as run:
        run.wait(timeout_s=GUARD_S)
    records = Journal(run.path).records()
    assert len(of_kind(records, Kind.MERGED)) == 6 and any(r.detail for r in of_kind(records, Kind.UPDATE_SENT))
    assert differences_folded(records, 0) == []
    assert (run.path / "logs" / "L0.log").read_text().count("is dropped") == 1


def test_lost_updates_a_kill_and_a_failover_in_one_run_replay(tmp_path):
    url = (tmp_path / "mirror").as_uri()
    first = tmp_path / "first"
    keys = tmp_path / "keys"
    journal = Journal(first)
    with wb.launch(tiny(2, **SETTINGS), first, mirror=url, lease_s=8.0) as run:
        run.wait(rounds=6, timeout_s=GUARD_S)
        lose_updates_of(run, journal, 1)
        run.kill(0, down_s=0.1)
        until(lambda: journal.has_merged(0, Kind.LEARNER_JOINED, 2.0), "the victim is merged again")
        checkpoint = run.checkpoint()
        until(lambda: run.status()["mirror"]["checkpoint"] == checkpoint, "the checkpoint is mirrored")
        kill_everything(run)
    config = shutil.copy(first / "config.toml", tmp_path)
    shutil.rmtree(first)
    make_key_folder(keys, 2)
    standby = Host(tmp_path, "standby", "--standby", url)
    joining = ("--connect", url, "--config", config, "--keys", str(keys))
    learners = [Command(tmp_path, f"L{m}", "learner", "--learner", str(m), *joining) for m in range(2)]
    try:
        finish_at(standby, learners)
    finally:
        for learner in learners:
            learner.kill()
        if standby.command.process.poll() is None:
            standby.destroy()


def test_learners_over_tcp_outlive_their_syncer_and_get_differences_from_the_standby(tmp_path):
    url = (tmp_path / "mirror").as_uri()
    with MirroredRun(tmp_path, url, 8.0, checkpoint_every=30, quorum=1, **SETTINGS) as run:
        run.start_learners()
        until(lambda: bool(run.primary.mirror().get("checkpoint")), "a checkpoint is mirrored")
        standby = run.standby("standby")
        until(lambda: standby.mirror().get("standby"), "the standby is ready")
        run.primary.destroy()
        finish_at(standby, run.learners)
