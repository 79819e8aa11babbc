"""A joiner fetches its state from a peer, between real processes."""

import os

import psutil
import pytest

import workbench as wb
from tests.engine.real_runs import GUARD_S, of_kind, records_of, tiny, until
from workbench.analysis.reports import REPORTS
from workbench.host.priority import BATCH_NICE
from workbench.protocol.records import Kind

pytestmark = pytest.mark.usefixtures("real_processes")


def test_a_killed_learner_fetches_its_state_and_the_run_replays(tmp_path):
    kill = {"kind": "kill", "learner": 1, "at_merge": 4, "down_s": 0.1}
    with wb.launch(tiny(2, peer_listen="auto"), tmp_path / "run", faults=[kill]) as run:

        def has_adopted():
            return any(r.reason == "peer" for r in of_kind(records_of(run.path), Kind.STATE_ADOPTED))

        run.wait(rounds=4, timeout_s=GUARD_S)
        until(has_adopted, "the learner has a peer's state")
        replacement = psutil.Process(run.status()["learners"][1]["pid"])
        niceness = {os.getpriority(os.PRIO_PROCESS, thread.id) for thread in replacement.threads()}
        assert niceness == {min(os.nice(0) + BATCH_NICE, 19)}, "it has loaded at full priority, and now yields"
        run.wait(rounds=run.status()["merges"] + 6, timeout_s=GUARD_S)
    (recovery,) = REPORTS["overview"](wb.open_tape(run.path))["incidents"]["recoveries"]
    assert (recovery["donor"], recovery["route"]) == ("L0", "direct")
    assert wb.replay(run.path).bit_exact
    assert b"tcp://127.0.0.1" not in (run.path / "journal").read_bytes()  # nor the ticket, which travels beside it
