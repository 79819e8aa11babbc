"""UPDATEs of an all-gather between real processes, whose learners repeat the merges."""

import pytest

import workbench as wb
from tests.engine.real_runs import GUARD_S, Journal, of_kind, tiny, until
from tests.engine.test_real_update_codec import assert_replays, until_differences_are_folded
from workbench.protocol.records import Kind, process_of

pytestmark = pytest.mark.usefixtures("real_processes")


def lose_an_update_of(run, journal, learner):
    """Cut the way down until an UPDATE has been sent into the cut, and again."""

    def is_sent_again():
        sent = [r for r in of_kind(journal.records()[cut_at:], Kind.UPDATE_SENT) if r.peer == process_of(learner)]
        return len(sent) > len({(r.fragment, r.version) for r in sent})

    run.cut(learner, direction="down")
    cut_at = len(journal.records())
    until(is_sent_again, "it has missed an update")
    run.heal(learner)


def test_a_lost_update_kills_and_a_resume_replay(tmp_path):
    journal = Journal(tmp_path / "run")
    with wb.launch(tiny(2).set(method="sparseloco").set(quorum=1), tmp_path / "run") as run:
        run.wait(rounds=2, timeout_s=GUARD_S)
        until_differences_are_folded(journal, "both repeat merges")
        lose_an_update_of(run, journal, 1)
        until_differences_are_folded(journal, "the learner has caught up")
        run.kill(1, down_s=0.1)
        until(lambda: journal.has_merged(1, Kind.LEARNER_JOINED, 2.0), "the victim is merged again")
        run.kill("syncer", down_s=0.1)
        until(lambda: len(of_kind(journal.records(), Kind.SYNCER_STARTED)) == 2, "the syncer is back")
        until_differences_are_folded(journal, "the new syncer passes contributions on")
        run.stop()
    assert run.outcome() == (0, "")
    with wb.resume(tmp_path / "run") as run:
        until_differences_are_folded(journal, "the resumed run passes contributions on")
        run.stop()
    assert run.outcome() == (0, "")
    assert_replays(wb.open_tape(run.path))
