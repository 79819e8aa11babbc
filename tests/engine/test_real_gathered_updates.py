"""UPDATEs of an all-gather between real processes, whose learners repeat the merges."""

import pytest

import workbench as wb
from tests.engine.real_runs import GUARD_S, Journal, of_kind, tiny, until
from tests.engine.test_real_update_codec import assert_replays, differences_folded, until_differences_are_folded
from workbench.protocol.records import Kind, process_of

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_processes")]


def lose_an_update_of(run, journal, learner):
    """Cut the way down until an UPDATE has been sent into the cut, and again."""

    def is_sent_again():
        sent = [r for r in of_kind(journal.records()[cut_at:], Kind.UPDATE_SENT) if r.peer == process_of(learner)]
        return len(sent) > len({(r.fragment, r.version) for r in sent})

    run.cut(learner, direction="down")
    cut_at = len(journal.records())
    until(is_sent_again, "it has missed an update")
    run.heal(learner)


@pytest.mark.parametrize(
    ("method", "settings"),
    [
        ("sparseloco", {"fragments": 2, "machine.syncers": 2, "quorum": 1}),
        ("sparseloco", {"quorum": 1}),
        ("demo", {"pull_limit_min_s": 0.5}),
    ],
    ids=["two merging processes", "sparseloco", "demo"],
)
def test_a_lost_update_kills_and_a_resume_replay(method, settings, tmp_path):
    journal = Journal(tmp_path / "run")
    with wb.launch(tiny(2).set(method=method).set(settings), tmp_path / "run") as run:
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


def slow_to_decode():
    """Int8, which the learner's thread for UPDATEs decodes for many heartbeats."""
    import threading
    import time

    import numpy as np

    def decode(data, size):
        time.sleep(1.5 if threading.current_thread().name == "decode" else 0)
        return data.view(np.int8) * np.float32(1e-3)

    return lambda v, state: np.rint(v * 1e3).clip(-127, 127).astype(np.int8).tobytes(), decode


def test_a_learner_that_decodes_for_long_sends_heartbeats_and_no_metadata(tmp_path):
    config = tiny(1).set(method="sparseloco").set(rounds=2, heartbeat_s=0.1)
    with wb.launch(config, tmp_path / "run", codec=slow_to_decode) as run:
        run.wait(timeout_s=GUARD_S)
    tape = wb.open_tape(run.path)
    records = tape.wb.records()
    assert [r.version for r in differences_folded(records, 0)][:1] == [1]
    assert all(r.detail for r in of_kind(records, Kind.UPDATE_SENT) if r.version)  # METADATA would bring the whole
    assert any(b"still_decoding" in item.data for item in tape.wb.inputs())
    assert_replays(tape)
