"""Audit of a run: its steps are recomputed elsewhere, which finds hardware that computed wrongly."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import xarray as xr

from workbench.faults.active import RESULT
from workbench.protocol.records import Kind, label_of
from workbench.replay.environment import environment_differences
from workbench.replay.exact import Replay, open_with_programs
from workbench.replay.execution import Progress
from workbench.replay.learners import ReplayedLearner
from workbench.replay.program import ProgramStep
from workbench.replay.report import UnreplayableStep
from workbench.tape.run_files import folder_of
from workbench.training.learner_arithmetic import TENSORS, StepResult
from workbench.training.programs import open_program
from workbench.utils.call_scope import call_scope
from workbench.utils.paths import PathArgument
from workbench.utils.progress import resolve_progress


class AuditMismatch(NamedTuple):
    """A result that differs when it is recomputed here."""

    process: str  # ``L0``, ``L1``, … or ``syncer``
    step: int  # local step after which it was found; for the syncer, the merge
    since: int  # last local step that was found right: the error happened after it
    tensors: tuple[str, ...]  # candidates for the wrong tensor; empty if only the loss differs
    injected: bool  # a fault explains it; the audit then continues from the wrong result, as the run did

    def text(self) -> str:
        """One line."""
        if self.process == "syncer":
            where = f"merge {self.step}"
        elif self.since == self.step - 1:
            where = f"local step {self.step}"
        else:
            where = f"local steps {self.since + 1} to {self.step}"
        why = "; a fault that was injected" if self.injected else ""
        return f"{self.process}, {where}: {', '.join(self.tensors) or 'some tensor'}{why}"


class AuditReport(NamedTuple):
    """Outcome of an audit.

    Attributes
    ----------
    wrong : tuple of AuditMismatch
        In journal order. The audit ends at the first one without an injected fault, because the numbers with which the
        run continued are unknown.
    steps, noted : int
        Inner steps recomputed, and how many of them have recorded tensor digests (``audit_every``).
    environment : tuple of str
        Differences from the run's machines, which may be the reason instead.
    """

    wrong: tuple[AuditMismatch, ...]
    steps: int
    noted: int
    environment: tuple[str, ...]

    @property
    def verdict(self) -> str:
        """One line with the conclusion."""
        unexplained = [wrong for wrong in self.wrong if not wrong.injected]
        if unexplained and self.environment:
            return f"cannot tell: this machine is another one ({'; '.join(self.environment)})"
        if self.wrong:
            return f"{', '.join(dict.fromkeys(wrong.process for wrong in self.wrong))} computed wrongly"
        return "nothing wrong was found"

    def to_json(self) -> dict[str, Any]:
        """Return the data of ``workbench audit --json``."""
        return {
            "verdict": self.verdict,
            "wrong": [wrong._asdict() for wrong in self.wrong],
            "steps": self.steps,
            "steps_noted": self.noted,
            "environment": list(self.environment),
        }


class _AuditedLearner(ReplayedLearner):
    """Learner whose steps are made without the faults on their results, and with them only after the comparison."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.wrong: list[tuple[int, AuditMismatch]] = []
        self.noted = self.right = 0
        self._injected: list[ProgramStep] = []

    def execute(self, step: ProgramStep) -> None:
        """Execute one step of the program; nothing follows a difference that no fault explains."""
        if step.record.kind == Kind.FAULT_APPLIED and step.record.detail["round"] == RESULT:
            self._injected.append(step)
            return
        if self.findings.match != "bit":
            raise UnreplayableStep("the run went on with other numbers")
        super().execute(step)
        if self.findings.match != "bit" and not (self.wrong and self.wrong[-1][0] == step.event):
            self._blame(step)

    def make_step(self, step: ProgramStep) -> StepResult:
        """Make an inner step, and compare its tensors with those that the run has noted."""
        done = super().make_step(step)
        n = step.record.step
        recorded = step.record.detail.get("measures", {}).get(TENSORS)
        computed = done.measures.get(TENSORS)
        # The run went on from the faulty result, so the audit does too, once it has the digests of the right one.
        for fault in self._injected:
            assert fault.poison is not None
            self.executor.faults.poison(fault.record.fragment, fault.poison)
            self.executor.publisher.keep_due(step.record.global_step)
        if recorded is not None and computed is not None:
            self.noted += 1
            names = sorted(spec.name for spec in self.program.fragmentation.tensors)
            unlike = tuple(name for name, a, b in zip(names, recorded, computed, strict=True) if a != b)
            if self._injected:
                done.measures[TENSORS] = self.executor.params.digest_tensors()
            if unlike:
                self._note(step, n, unlike, injected=done.measures[TENSORS] == recorded)
            self.right = n
        self._injected.clear()
        return done

    def _blame(self, step: ProgramStep) -> None:
        """Note a difference that the loss of a step or the digest of a contribution shows."""
        r = step.record
        captured = r.kind == Kind.FRAGMENT_CAPTURED
        tensors = self.program.fragmentation.layout(r.fragment).names if captured else ()
        # A step's loss is computed from the weights before it, so a wrong one points at the previous step.
        n = self.n - 1 if r.kind == Kind.STEP_ENDED else self.n
        self._note(step, n, tuple(tensors), injected=False)

    def _note(self, step: ProgramStep, n: int, tensors: tuple[str, ...], injected: bool) -> None:
        mismatch = AuditMismatch(label_of(self.process), n, min(self.right, n - 1), tensors, injected)
        self.wrong.append((step.event, mismatch))


@call_scope()
def audit(
    run: PathArgument | xr.DataTree,
    progress: Progress | None = None,
    trust: Any = False,
    data: str | Path | None = None,
) -> AuditReport:
    """Recompute the steps of a run from its tape, and name learner, step and tensor where hardware computed wrongly.

    With ``audit_every = N``, each learner records the digests of all its tensors after one step in N, drawn at random.
    Without these digests, an error is found from the losses of later steps and the digests of contributions, which
    locate it less precisely.

    Parameters
    ----------
    run : path or xarray.DataTree
        Run folder, tape, or an open tape.
    progress : callable, optional
        Called after every merge with (merges done, merges on the tape).
    trust : bool, function or list of functions
        Allows functions that are stored with the run to be executed: all, or those equal to these functions.
    data : path, optional
        New location of the run's corpus, if it has moved. Its bytes must be unchanged.

    Raises
    ------
    TapeError
        There is no tape, it is damaged, or it lacks what a replay needs.
    ConfigError
        The data differs from that of the run, or a custom part is not trusted.

    Notes
    -----
    An audit names the steps since the last one whose hashes were right. It stops at an error that the tape does not
    explain, because the values with which the run continued are unknown.
    """
    progress = resolve_progress(progress)
    tape, config, text, programs = open_with_programs(run, trust, data)
    program = open_program(config, text, source=folder_of(tape))
    execution = Replay(config, program, programs, learner=_AuditedLearner)
    with closing(execution):
        execution.run(progress=progress)
    learners = [learner for learner in execution.learners.values() if isinstance(learner, _AuditedLearner)]
    entries = [entry for learner in learners for entry in learner.wrong]
    first = execution.findings.first
    # A difference that no learner is blamed for is in a merge.
    if first is not None and all(wrong.injected for _, wrong in entries):
        tensors = execution.fragmentation.layout(first.fragment).names if first.fragment >= 0 else ()
        entries.append(
            (first.event, AuditMismatch(first.process, execution.syncer.merges - 1, -1, tuple(tensors), False))
        )
    return AuditReport(
        tuple(wrong for _, wrong in sorted(entries, key=lambda entry: entry[0])),
        sum(learner.steps for learner in learners),
        sum(learner.noted for learner in learners),
        tuple(environment_differences(tape)),
    )
