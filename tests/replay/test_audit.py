"""Hardware that computes wrongly is named: learner, step and tensor."""

from pathlib import Path

import pytest

from tests.replay.runs import SECOND, config_of, live, replayed, tape_of
from workbench.algorithms.corruption import Corruption
from workbench.faults import active
from workbench.faults.kinds import RESULT, Fault
from workbench.protocol.actions import StartStep
from workbench.protocol.records import Kind, Record
from workbench.replay.audit import audit
from workbench.replay.machines import Rerun
from workbench.training.learner_arithmetic import LearnerArithmetic, StepResult

FAULT = Fault("miscompute", SECOND // 2, learner=1, count=3, share=0.3, part=RESULT)


def test_wrong_bits_that_were_injected_are_found_in_their_steps_and_the_run_replays(
    corpus_path: Path, tmp_path: Path
) -> None:
    run = live(config_of(corpus_path, audit_every=1, rounds=16), [FAULT])
    injected = [r for r in run.records if r.kind == Kind.FAULT_APPLIED]
    steps = [next(s.step for s in run.records[run.records.index(r) :] if _is_step(s, r.process)) for r in injected]
    assert len(steps) == 3 and steps[-1] - steps[0] > 2, "now and then"
    report = replayed(run)
    assert report.bit_exact and report.final_digest == run.digest, report.first_difference
    assert Rerun(run.config, run.records).run(run.inputs).equal
    audit_report = audit(tape_of(run, tmp_path / "run"))
    assert [(error.process, error.step, error.since, error.injected) for error in audit_report.wrong] == [
        ("L1", n, n - 1, True) for n in steps
    ]
    assert all(len(error.tensors) == 1 for error in audit_report.wrong) and audit_report.noted == audit_report.steps
    assert audit_report.verdict == "L1 computed wrongly"


def test_wrong_bits_that_were_injected_into_a_pending_gradient_are_recognised(
    corpus_path: Path, tmp_path: Path
) -> None:
    config = config_of(corpus_path, audit_every=1, rounds=12).set(method="elastic_data_parallel")
    run = live(config, [Fault("miscompute", SECOND // 2, learner=1, count=2, share=1.0, part=RESULT)])
    audit_report = audit(tape_of(run, tmp_path / "run"))
    assert [(error.process, error.injected) for error in audit_report.wrong] == [("L1", True)] * 2
    assert audit_report.steps == sum(record.kind == Kind.STEP_ENDED for record in run.records)


def _is_step(record: Record, process: int) -> bool:
    return record.kind == Kind.STEP_ENDED and record.process == process


@pytest.mark.parametrize(("every", "exact"), [(1, True), (0, False)])
def test_an_error_that_nobody_injected_is_found_too(
    corpus_path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, every: int, exact: bool
) -> None:
    step = LearnerArithmetic.make_step

    def broken(self: LearnerArithmetic, order: StartStep) -> StepResult:
        if (self.learner, order.step) == (2, 9):
            self.faults.poison(1, Corruption("miscompute", seed=3), active.RESULT)
        return step(self, order)

    with monkeypatch.context() as patch:
        patch.setattr(LearnerArithmetic, "make_step", broken)
        run = live(config_of(corpus_path, audit_every=every, rounds=12))
    audit_report = audit(tape_of(run, tmp_path / "run"))
    (wrong,) = audit_report.wrong
    assert wrong.process == "L2" and not wrong.injected and wrong.since < 9 <= wrong.step
    if exact:
        assert (wrong.step, wrong.since, len(wrong.tensors)) == (9, 8, 1)


def test_a_sound_run_has_nothing_wrong(corpus_path: Path, tmp_path: Path) -> None:
    run = live(config_of(corpus_path, audit_every=4, rounds=8))
    audit_report = audit(tape_of(run, tmp_path / "run"))
    assert audit_report.verdict.startswith("nothing wrong") and not audit_report.wrong
    assert 0.1 < audit_report.noted / audit_report.steps < 0.45, "one step in four, drawn"
