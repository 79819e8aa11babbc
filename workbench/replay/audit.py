"""Audit of a run: its steps are recomputed on other hardware, to find where the run's hardware computed wrongly.

An audit is a serial replay whose learners also compare the digest of each tensor, after the steps for which the run
recorded them. Faults that were injected into the result of a step stand in for faulty hardware. The audit finds them
too, because it injects them only after it has compared the correct result.
"""

from contextlib import closing
from operator import itemgetter
from pathlib import Path
from typing import Any, NamedTuple

import xarray as xr

from workbench.faults.active import RESULT
from workbench.protocol.records import Kind, label_of
from workbench.replay.differences import UnreplayableStep
from workbench.replay.environment import environment_differences
from workbench.replay.exact import open_with_programs
from workbench.replay.execution import Progress, Replay
from workbench.replay.learners import ReplayedLearner
from workbench.replay.program import ProgramStep
from workbench.tape.run_files import folder_of
from workbench.training.learner_arithmetic import TENSORS, StepResult
from workbench.training.programs import open_program
from workbench.utils.call_scope import call_scope
from workbench.utils.paths import PathArgument
from workbench.utils.progress import resolve_progress


class AuditMismatch(NamedTuple):
    """A result of the run that differs when it is recomputed here.

    Attributes
    ----------
    process : str
        The process that computed it: ``L0``, ``L1``, … or ``syncer``.
    step : int
        The local step after which the error was found. For the syncer it is the row of /merges that was executed last.
    since : int
        The last local step that was found correct, so the error happened after it; -1 for the syncer.
    tensors : tuple of str
        Names of the tensors that may be wrong. It is empty if only the loss differs.
    injected : bool
        Whether an injected fault explains the error. The audit then continues from the wrong result, as the run did.
    """

    process: str
    step: int
    since: int
    tensors: tuple[str, ...]
    injected: bool

    def text(self) -> str:
        """Return one line that names the process, the steps and the tensors."""
        if self.process == "syncer":
            location = f"merge {self.step}"
        elif self.since == self.step - 1:
            location = f"local step {self.step}"
        else:
            location = f"local steps {self.since + 1} to {self.step}"
        line = f"{self.process}, {location}: {', '.join(self.tensors) or 'some tensor'}"
        if self.injected:
            line += "; a fault that was injected"
        return line


class AuditReport(NamedTuple):
    """Outcome of an audit.

    Attributes
    ----------
    wrong : tuple of AuditMismatch
        The errors, in journal order. The audit ends at the first one that no injected fault explains, because the
        numbers with which the run continued are unknown.
    steps : int
        Inner steps that were recomputed.
    noted : int
        How many of those have recorded digests of their tensors (``audit_every``).
    environment : tuple of str
        The ways in which this process differs from those of the run. They may be the cause, and not the hardware.
    """

    wrong: tuple[AuditMismatch, ...]
    steps: int
    noted: int
    environment: tuple[str, ...]

    @property
    def verdict(self) -> str:
        """One line with the conclusion."""
        if not self.wrong:
            return "nothing wrong was found"
        if self.environment and not all(mismatch.injected for mismatch in self.wrong):
            return f"cannot tell: this machine is another one ({'; '.join(self.environment)})"
        processes = dict.fromkeys(mismatch.process for mismatch in self.wrong)
        return f"{', '.join(processes)} computed wrongly"

    def to_json(self) -> dict[str, Any]:
        """Return the data of ``workbench audit --json``."""
        return {
            "verdict": self.verdict,
            "wrong": [mismatch._asdict() for mismatch in self.wrong],
            "steps": self.steps,
            "steps_noted": self.noted,
            "environment": list(self.environment),
        }


class _AuditedLearner(ReplayedLearner):
    """A replayed learner that locates each of its differences from the tape, and stops after an unexplained one."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.mismatch_by_event: dict[int, AuditMismatch] = {}
        self.steps_with_digests = 0
        self._last_checked_step = 0  # the last local step whose tensors were compared
        self._deferred_faults: list[ProgramStep] = []  # on the result of the next inner step

    def execute(self, step: ProgramStep) -> None:
        """Execute the next step, and locate any difference from the tape that it shows.

        A fault on the result of an inner step is only put aside for `make_step`. Any other step raises
        `UnreplayableStep` once the replay has found a difference that no fault explains.
        """
        # In place of a round, such a fault records the code `RESULT`.
        if step.record.kind == Kind.FAULT_APPLIED and step.record.detail["round"] == RESULT:
            self._deferred_faults.append(step)
            return
        if self.findings.match != "bit":  # "bit" means that no value has differed so far
            raise UnreplayableStep("the run went on with other numbers")
        super().execute(step)
        if self.findings.match != "bit" and step.event not in self.mismatch_by_event:
            self._locate_difference(step)

    def make_step(self, step: ProgramStep) -> StepResult:
        """Make an inner step, inject the faults on its result, and compare its tensors if the run recorded digests."""
        result = super().make_step(step)
        # The result has the digests of the correct tensors. From here on, the audit follows the run's faulty ones.
        for fault in self._deferred_faults:
            assert fault.poison is not None
            self.executor.faults.poison(fault.record.fragment, fault.poison, RESULT)
            self.executor.faults.inject_result_faults()
            # A copy that the step has made for a later pull must have the faulty values too.
            self.executor.publisher.keep_due(step.record.global_step)
        self._compare_tensors(step, result.measures)
        self._deferred_faults.clear()
        return result

    def _compare_tensors(self, step: ProgramStep, metrics: dict[str, Any]) -> None:
        """Add a mismatch if a step's recorded digests are not the correct ones in its recomputed ``metrics``.

        After a fault, ``metrics`` get the digests of the faulty tensors, so that the replay sees no difference there.
        The mismatch counts as injected if those are the recorded ones. A step without digests is passed over.
        """
        recorded = step.record.detail.get("measures", {}).get(TENSORS)
        correct = metrics.get(TENSORS)
        if recorded is None or correct is None:
            return
        self.steps_with_digests += 1

        names = sorted(tensor.name for tensor in self.program.fragmentation.tensors)
        wrong = tuple(name for name, on_tape, here in zip(names, recorded, correct, strict=True) if on_tape != here)
        if self._deferred_faults:
            metrics[TENSORS] = self.executor.params.digest_tensors()
        if wrong:
            self._add_mismatch(step, self.local_step, wrong, injected=metrics[TENSORS] == recorded)
        self._last_checked_step = self.local_step

    def _locate_difference(self, step: ProgramStep) -> None:
        """Add a mismatch for a difference that showed elsewhere than in the digests of tensors."""
        record = step.record
        local_step = self.local_step
        tensors: tuple[str, ...] = ()
        if record.kind == Kind.FRAGMENT_CAPTURED:
            tensors = tuple(self.program.fragmentation.layout(record.fragment).names)
        elif record.kind == Kind.STEP_ENDED:
            local_step -= 1  # a loss is computed from the weights before its step, so it points at the previous one
        self._add_mismatch(step, local_step, tensors, injected=False)

    def _add_mismatch(self, step: ProgramStep, local_step: int, tensors: tuple[str, ...], injected: bool) -> None:
        """Note at the event of ``step`` that ``tensors`` went wrong by ``local_step``, since the last check."""
        self.mismatch_by_event[step.event] = AuditMismatch(
            process=label_of(self.process),
            step=local_step,
            since=min(self._last_checked_step, local_step - 1),
            tensors=tensors,
            injected=injected,
        )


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
        New location of the run's corpus, or of the standard library that it trained on. Its bytes must be unchanged.

    Returns
    -------
    AuditReport
        ``verdict`` has the conclusion in one line. ``wrong`` has an `AuditMismatch` for each error, with its process,
        steps and tensors.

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
    tape, config, corpus, programs = open_with_programs(run, trust, data)
    program = open_program(config, corpus, source=folder_of(tape))
    with closing(Replay(config, program, programs, learner=_AuditedLearner)) as execution:
        execution.run(progress=progress)

    learners = [learner for learner in execution.learners.values() if isinstance(learner, _AuditedLearner)]
    return AuditReport(
        wrong=_collect_mismatches(execution, learners),
        steps=sum(learner.steps_compared for learner in learners),
        noted=sum(learner.steps_with_digests for learner in learners),
        environment=tuple(environment_differences(tape)),
    )


def _collect_mismatches(execution: Replay, learners: list[_AuditedLearner]) -> tuple[AuditMismatch, ...]:
    """Return the mismatches of the learners, and any of a merge, in journal order."""
    events_and_mismatches = [item for learner in learners for item in learner.mismatch_by_event.items()]

    # Injected faults cause no difference from the tape. So if the learners have found only those, it is in a merge.
    difference = execution.findings.first
    if difference is not None and all(mismatch.injected for _, mismatch in events_and_mismatches):
        tensors = execution.fragmentation.layout(difference.fragment).names if difference.fragment >= 0 else ()
        merge_mismatch = AuditMismatch(
            process=difference.process,
            step=execution.syncer.merges - 1,
            since=-1,
            tensors=tuple(tensors),
            injected=False,
        )
        events_and_mismatches.append((difference.event, merge_mismatch))

    events_and_mismatches.sort(key=itemgetter(0))
    return tuple(mismatch for _, mismatch in events_and_mismatches)
