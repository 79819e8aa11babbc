"""Execution of a run's programs: the steps of all processes, interleaved so that each has its inputs.

Every such order gives the same bits. `ProgramCursor` chooses one, and `Execution` holds what a serial and a parallel
replay have in common: the syncer, which always runs in this process. `Replay` adds the learners in this process, and
`workbench.replay.parallel.ParallelReplay` in workers.
"""

import random
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property
from pathlib import Path

import numpy as np

from workbench.config import RunConfig
from workbench.config.custom_code.loading import discard_instances
from workbench.datasets import corpus_of
from workbench.protocol.records import SYNCER, Kind
from workbench.replay.differences import DifferenceLog, UnreplayableStep
from workbench.replay.evaluations import EvaluationsByVersions, compare_evaluations
from workbench.replay.learners import ReplayedLearner, count_compared
from workbench.replay.program import Programs, ProgramStep
from workbench.replay.syncer import ReplayedSyncer
from workbench.training.programs import open_program
from workbench.training.tensors.initial_weights import fragmentation_of, frozen_values, initial_weights
from workbench.training.trainer import Program
from workbench.utils.call_scope import call_scope

type Limits = Mapping[int, int]
"""The number of steps that each process executes, counted from the start of its program, by process number."""

type Progress = Callable[[int, int], None]
"""A function that is called with (merges done, merges on the tape)."""

BURSTS = (1, 1, 3, 20, 100)
"""Numbers of steps that a random order lets one process make in a row. They range from lock-step to far apart."""


class ProgramCursor:
    """The position of an execution in the program of each process.

    Parameters
    ----------
    steps : mapping of int to list of ProgramStep
        The programs, by process number.
    ready : callable
        Returns whether a step has all that it needs from other processes.
    """

    def __init__(self, steps: Mapping[int, list[ProgramStep]], ready: Callable[[ProgramStep], bool]) -> None:
        self._steps = steps
        self._is_ready = ready
        self._positions = dict.fromkeys(steps, 0)

    def list_next_steps(self, processes: Iterable[int], limits: Limits) -> list[ProgramStep]:
        """Return the next step of each of these processes that has not reached its limit, in journal order."""
        next_steps = []
        for process in processes:
            position = self._positions[process]
            if position < limits.get(process, 0):
                next_steps.append(self._steps[process][position])
        return sorted(next_steps, key=lambda step: step.event)

    def advance(self, processes: Iterable[int], limits: Limits, order: str | int = "journal") -> Iterator[ProgramStep]:
        """Yield ready steps until there is none. Execute each one before asking for the next, which may need it.

        Parameters
        ----------
        processes : iterable of int
            The processes that may advance. It is iterated many times.
        limits : Limits
            The position at which each process stops.
        order : "journal" or int
            "journal" always takes the ready step that was recorded first. An integer seeds a random choice.
        """
        rng = random.Random(order) if isinstance(order, int) else None
        while True:
            ready_steps = filter(self._is_ready, self.list_next_steps(processes, limits))
            chosen = next(ready_steps, None)
            if chosen is None:
                return
            burst = 1
            if rng is not None:
                chosen = rng.choice([chosen, *ready_steps])
                burst = rng.choice(BURSTS)

            process = chosen.record.process
            start = self._positions[process]
            for step in self._steps[process][start : min(start + burst, limits[process])]:
                if not self._is_ready(step):
                    break
                self._positions[process] += 1
                yield step


class Execution:
    """One execution of a run's programs. It only moves forwards, and can be continued by calling `run` again.

    Parameters
    ----------
    config : RunConfig
        The run's configuration.
    programs : Programs
        The steps to execute.
    before : array (events,), bool, optional
        Events that are executed, but not compared.
    run : Path, optional
        The run's folder, which may hold its initial weights, tokenizer and corpus.
    findings : DifferenceLog, optional
        A log of the caller's to add the differences to. It takes the place of ``before``.

    Attributes
    ----------
    merges : list of ProgramStep
        All merges of the programs. ``syncer.merges`` of them have been executed.
    start : StartingPoint
        Where the programs start.
    initial : list of arrays (size,), float32
        The run's initial params by fragment.
    local_findings : DifferenceLog
        The differences that this process has found. `findings` adds those of any workers.
    evaluations : EvaluationsByVersions
        Evaluations to repeat when their weights are reached. There are none unless the caller sets them.
    is_stopped : bool
        Whether a step could not be executed, so that nothing more can be.
    """

    @call_scope()
    def __init__(
        self,
        config: RunConfig,
        programs: Programs,
        before: np.ndarray | None = None,
        run: Path | None = None,
        findings: DifferenceLog | None = None,
    ) -> None:
        discard_instances()  # custom parts must not keep anything from an earlier run in this process
        self.config = config
        self.programs = programs
        self.merges = programs.merges
        self.start = programs.starting_point
        self.fragmentation = fragmentation_of(config, run)
        self.initial = initial_weights(config, run)
        self.local_findings = findings or DifferenceLog(before)
        self.syncer = ReplayedSyncer(config, self.fragmentation, self.initial, programs, self.local_findings)
        self.evaluations: EvaluationsByVersions = {}
        self.is_stopped = False
        self._folder = run
        self._cursor = ProgramCursor(programs.steps, self.syncer.is_ready)

    @cached_property
    def frozen(self) -> dict[str, np.ndarray]:
        """Frozen tensors by name."""
        return frozen_values(self.config, self._folder)

    @property
    def findings(self) -> DifferenceLog:
        """All differences from the tape so far."""
        return self.local_findings

    def count_compared(self) -> tuple[int, int]:
        """Return how many inner steps and how many captures have been compared."""
        raise NotImplementedError

    @call_scope()
    def run(self, order: str | int = "journal", progress: Progress | None = None, upto: Limits | None = None) -> None:
        """Execute the remaining steps. A step that cannot be executed raises nothing, but is added to `findings`.

        Parameters
        ----------
        order : "journal" or int
            As recorded, or the seed of a random order.
        progress : callable, optional
            Called after every merge with (merges done, merges on the tape).
        upto : Limits, optional
            The position at which each process stops. By default it is the end of its program.
        """
        if self.is_stopped:
            return
        limits = upto
        if limits is None:
            limits = {process: len(steps) for process, steps in self.programs.steps.items()}
        self._compare_evaluations()
        self._execute_ready_steps(limits, order, progress)

        # If steps are left and none is ready, one of them needs something that the tape does not hold.
        waiting = self._cursor.list_next_steps(self.programs.steps, limits)
        if waiting and not self.is_stopped:
            self.is_stopped = True
            self.local_findings.add_unreplayable(waiting[0], "tape", self.syncer.explain_not_ready(waiting[0]))
        # The programs end before a record that is out of order. Only an execution to their end reports that.
        if self.programs.broken is not None and upto is None:
            self.is_stopped = True
            self.local_findings.add_out_of_order(self.programs.broken)

    def close(self) -> None:
        """Release the training program. The results stay available."""
        if "_training_program" in vars(self):  # otherwise it was never opened
            self._training_program.close()

    def _execute_ready_steps(self, limits: Limits, order: str | int, progress: Progress | None) -> None:
        """Execute steps until none is ready. Set `is_stopped` and return if one cannot be executed."""
        raise NotImplementedError

    def _execute_syncer_step(self, step: ProgramStep, progress: Progress | None) -> None:
        """Execute a step of the syncer. After a merge, repeat the evaluations of its result, and report progress."""
        self.syncer.execute(step)
        if step.record.kind != Kind.MERGED:
            return
        self._compare_evaluations()
        if progress is not None:
            progress(self.start.merges + self.syncer.merges, self.start.merges + len(self.merges))

    def _compare_evaluations(self) -> None:
        """Repeat the recorded evaluations of the syncer's current weights, if there are any."""
        versions = tuple(self.syncer.versions)
        steps = [step for step in self.evaluations.get(versions, ()) if self.local_findings.is_compared(step.event)]
        if steps:
            weights = [self.syncer.arithmetic.copy_params_to_evaluate(fragment) for fragment in range(len(versions))]
            compare_evaluations(self.local_findings, steps, lambda: self._training_program.scores(weights))

    @cached_property
    def _training_program(self) -> Program:
        """The model and the data. A parallel replay opens them in this process only if it repeats an evaluation."""
        return open_program(self.config, corpus_of(self.config, self._folder), source=self._folder)


class Replay(Execution):
    """An execution with all learners in this process.

    Parameters
    ----------
    program : Program
        The opened model, data and inner optimiser, which the learners share. `close` closes it.
    learner : type
        The class of the learners, for a caller that observes their steps.
    config, programs, before, findings
        As for `Execution`.
    """

    def __init__(
        self,
        config: RunConfig,
        program: Program,
        programs: Programs,
        before: np.ndarray | None = None,
        learner: type[ReplayedLearner] = ReplayedLearner,
        findings: DifferenceLog | None = None,
    ) -> None:
        super().__init__(config, programs, before, program.source, findings)
        self.frozen = program.frozen
        self._training_program = program
        self.learners = {
            process: learner(config, process, program, self.initial, self.syncer, self.local_findings)
            for process in programs.steps
            if process != SYNCER
        }

    def count_compared(self) -> tuple[int, int]:
        return count_compared(self.learners.values())

    def _execute_ready_steps(self, limits: Limits, order: str | int, progress: Progress | None) -> None:
        try:
            for step in self._cursor.advance(self.programs.steps, limits, order):
                if step.record.process == SYNCER:
                    self._execute_syncer_step(step, progress)
                else:
                    self.learners[step.record.process].execute(step)
        except UnreplayableStep:
            self.is_stopped = True
