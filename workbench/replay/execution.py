"""Execution of a run's programs in a linear extension of the causal order: a step is ready when its inputs are there.

Any order of ready steps gives the same bits.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property
from pathlib import Path

import numpy as np

from workbench.config import RunConfig
from workbench.config.custom_code.loading import discard_instances
from workbench.datasets import corpus_of
from workbench.protocol.records import SYNCER, Kind
from workbench.replay.evaluations import EvaluationsByVersions, compare_evaluations
from workbench.replay.learners import ReplayedLearner
from workbench.replay.program import Programs, ProgramStep
from workbench.replay.report import DifferenceLog, UnreplayableStep
from workbench.replay.syncer import ReplayedSyncer
from workbench.training.programs import open_program
from workbench.training.tensors.initial_weights import fragmentation_of, frozen_values, initial_weights
from workbench.training.trainer import Program
from workbench.utils.call_scope import call_scope

Limits = Mapping[int, int]
"""Numbers of steps to execute, by process."""

Progress = Callable[[int, int], None]
"""Function that takes (merges done, merges on the tape)."""

BURSTS = (1, 1, 3, 20, 100)
"""Steps of one process that a random order takes at once: near lock-step, and far apart."""


class ProgramCursor:
    """Way through the programs of a run: so many steps of each process are ``done``."""

    def __init__(self, steps: Mapping[int, list[ProgramStep]], ready: Callable[[ProgramStep], bool]) -> None:
        self.steps = steps
        self.ready = ready
        self.done = dict.fromkeys(steps, 0)

    def heads(self, processes: Iterable[int], limits: Limits) -> list[ProgramStep]:
        """Return the next step of each of these processes that has one left, in journal order."""
        left = (p for p in processes if self.done[p] < limits.get(p, 0))
        return sorted((self.steps[p][self.done[p]] for p in left), key=lambda step: step.event)

    def go(self, processes: Iterable[int], limits: Limits, order: str | int = "journal") -> Iterator[ProgramStep]:
        """Yield steps of these processes, each when it is ready; execute it before asking for the next.

        ``order`` is "journal", as recorded, or the seed of a random order.
        """
        rng = random.Random(order) if isinstance(order, int) else None
        while True:
            runnable = filter(self.ready, self.heads(processes, limits))
            first = next(runnable, None)
            if first is None:
                return
            chosen = first
            count = 1
            if rng is not None:
                chosen = rng.choice([first, *runnable])
                count = rng.choice(BURSTS)
            process = chosen.record.process
            start = self.done[process]
            for step in self.steps[process][start : min(start + count, limits[process])]:
                if not self.ready(step):
                    break
                self.done[process] += 1
                yield step


class Execution:
    """One execution of the programs of the ``run``; events in ``before`` (events,), bool, are not compared.

    Differences are added to ``findings``, if the caller has a log of its own.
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
        self._run = run
        discard_instances()
        self.programs = programs
        self.merges = programs.merges
        self.start = programs.starting_point
        self.fragmentation = fragmentation_of(config, run)
        self.initial = initial_weights(config, run)
        self.here = findings or DifferenceLog(before)  # differences that this process has found
        self.syncer = ReplayedSyncer(config, self.fragmentation, self.initial, programs, self.here)
        self.walk = ProgramCursor(programs.steps, self.syncer.ready)
        self.stopped = False  # whether nothing more can be executed
        self.evaluations: EvaluationsByVersions = {}  # to compare when their weights are reached

    @cached_property
    def frozen(self) -> dict[str, np.ndarray]:
        """Frozen tensors by name."""
        return frozen_values(self.syncer.config, self._run)

    @property
    def findings(self) -> DifferenceLog:
        """All differences."""
        return self.here

    @property
    def compared(self) -> tuple[int, int]:
        """Number of inner steps and of contributions that were compared."""
        raise NotImplementedError

    @call_scope()
    def run(self, order: str | int = "journal", progress: Progress | None = None, upto: Limits | None = None) -> None:
        """Execute the remaining steps, as far as possible: all, or ``upto`` a number of each process."""
        if self.stopped:
            return
        limits = {process: len(steps) for process, steps in self.programs.steps.items()} if upto is None else upto
        self._compare_evaluations()
        self._execute(limits, order, progress)
        waiting = self.walk.heads(self.walk.done, limits)
        # Steps are left and none is ready: one of them needs something that the tape does not hold.
        if waiting and not self.stopped:
            self.stopped = True
            self.here.impossible(waiting[0], "tape", self.syncer.missing(waiting[0]))
        if self.programs.broken is not None and upto is None:
            self.stopped = True
            self.here.out_of_order(self.programs.broken)

    def _execute(self, limits: Limits, order: str | int, progress: Progress | None) -> None:
        """Execute what can be executed; nothing more after a step for which that is impossible."""
        raise NotImplementedError

    def _merge(self, step: ProgramStep, progress: Progress | None) -> None:
        """Execute a step of the syncer."""
        self.syncer.execute(step)
        if step.record.kind == Kind.MERGED:
            self._compare_evaluations()
        if step.record.kind == Kind.MERGED and progress is not None:
            progress(self.start.merges + self.syncer.merges, self.start.merges + len(self.merges))

    def _compare_evaluations(self) -> None:
        versions = tuple(self.syncer.versions)
        if steps := [step for step in self.evaluations.get(versions, ()) if self.here.compares(step.event)]:
            weights = [self.syncer.arithmetic.copy_params_to_evaluate(p) for p in range(len(versions))]
            compare_evaluations(self.here, steps, lambda: self._program.scores(weights))

    @cached_property
    def _program(self) -> Program:
        config = self.syncer.config
        return open_program(config, corpus_of(config, self._run), source=self._run)

    def close(self) -> None:
        """Let go of everything but the results."""
        if "_program" in vars(self):
            self._program.close()


class Replay(Execution):
    """Execution in this process."""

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
        self._program = program
        self.learners = {
            process: learner(config, process, program, self.initial, self.syncer, self.here)
            for process in programs.steps
            if process != SYNCER
        }

    @property
    def compared(self) -> tuple[int, int]:
        learners = self.learners.values()
        return sum(learner.steps for learner in learners), sum(learner.captures for learner in learners)

    def _execute(self, limits: Limits, order: str | int, progress: Progress | None) -> None:
        try:
            for step in self.walk.go(self.walk.done, limits, order):
                if step.record.process == SYNCER:
                    self._merge(step, progress)
                else:
                    self.learners[step.record.process].execute(step)
        except UnreplayableStep:
            self.stopped = True
