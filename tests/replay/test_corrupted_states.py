"""Bad numbers in weights, moments and gradients of real training: healed, on nobody else, and replayed bit for bit."""

import math
from pathlib import Path

from tests.replay.runs import SECOND, config_of, live, replayed
from workbench.faults.kinds import Fault
from workbench.protocol.records import RENEWED, Kind, process_of
from workbench.replay.machines import Rerun

FAULTS = (
    Fault("nan", int(0.6 * SECOND), learner=0, part="moments"),
    Fault("inf", int(1.0 * SECOND), learner=1, part="weights"),
    Fault("kill", int(1.1 * SECOND), learner=2, for_ns=SECOND // 5),  # its new process needs a peer's state
    Fault("nan", int(1.6 * SECOND), learner=0, part="gradient"),
    Fault("bits", int(1.7 * SECOND), learner=1, part="weights", seed=5),
)


def test_corrupted_learners_reset_and_the_run_replays(corpus_path: Path) -> None:
    run = live(config_of(corpus_path, rounds=28, recovery="peer"), FAULTS)
    applied = [(r.process, r.detail["round"]) for r in run.records if r.kind == Kind.FAULT_APPLIED]
    assert applied == [(process_of(0), -2), (process_of(1), -1), (process_of(0), -3), (process_of(1), -1)]
    renewed = [r.process for r in run.records if r.kind == Kind.STATE_ADOPTED and r.reason == RENEWED]
    assert renewed == [process_of(m) for m in (0, 1, 0, 1)]
    thrown_away = [r for r in run.records if r.kind == Kind.STEP_ENDED and not math.isfinite(r.value)]
    assert 3 <= len(thrown_away) <= 4 and process_of(2) not in {r.process for r in thrown_away}
    report = replayed(run)
    assert report.bit_exact, report.first_difference
    assert report.final_digest == run.digest
    again = Rerun(run.config, run.records).run(run.inputs)
    assert again.equal, again.first_difference
