"""The three routes of a plan, up to the point where an answer is written or an arm of an effect is trained."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from workbench.config import RunConfig
from workbench.datasets import corpus_of
from workbench.protocol.events import SettingsRequested
from workbench.replay.environment import check_data, prepare_replay
from workbench.replay.what_if.changes import ARITHMETIC, plan_of
from workbench.replay.what_if.durations import RecordedDurations, durations_for
from workbench.replay.what_if.fault_spans import FaultSpans
from workbench.replay.what_if.fork import assemble
from workbench.replay.what_if.from_checkpoint import CheckpointReplay
from workbench.replay.what_if.incident_check import check_incidents
from workbench.replay.what_if.measured import MeasuredRun
from workbench.replay.what_if.measuring import measure
from workbench.replay.what_if.parent import BranchPoint, ParentRun
from workbench.replay.what_if.past import PastCheck
from workbench.replay.what_if.plan import BRANCH, RECOMPUTE, SIMULATE, ForkOnSharedLink, WhatIfPlan
from workbench.replay.what_if.recompute import WHO, BranchState, LearnerAtBranch, ScheduleReplay, learners_at
from workbench.replay.what_if.renumbering import InsertedRecords, Renumbering
from workbench.replay.what_if.simulation import from_start, patience_of
from workbench.replay.what_if.twin import at_recorded_times
from workbench.tape.run_files import folder_of
from workbench.training.batches.custom_data import check_global_batch
from workbench.training.checkpoints.frozen_file import check_frozen
from workbench.training.programs import open_program
from workbench.training.trainer import Program
from workbench.virtual.jax_backend import JaxBackend
from workbench.virtual.world import Journal, World

MergeCallback = Callable[[int], None]
"""Function that takes the merges done."""


def program_of(parent: ParentRun, config: RunConfig) -> Program:
    """Return the parent's model under a configuration; `ConfigError` if its corpus or frozen tensors have changed."""
    prepare_replay(parent.tape)
    corpus = corpus_of(parent.config, folder_of(parent.tape))
    check_data(parent.tape, corpus)
    program = open_program(config, corpus, source=folder_of(parent.tape))
    check_frozen(program.frozen, parent.header)
    return program


def open_changed_program(plan: WhatIfPlan) -> Program:
    """Return `program_of` a plan's settings; `ConfigError` if its data cannot have the global batch in question."""
    program = program_of(plan.parent, plan.config)
    if "global_batch" in plan.changes.values:  # a script has refused it already, so nothing is left open
        check_global_batch(plan.config)
    return program


@dataclass(frozen=True)
class Fork:
    """The end of what a ``plan`` takes from the recording; the plan has the route that was taken.

    `RECOMPUTE` has a ``replay`` of the whole schedule, `BRANCH` one up to the ``branch``, and `SIMULATE` none.
    ``approximation`` says how far another environment has moved the past from the tape's.
    """

    plan: WhatIfPlan
    replay: ScheduleReplay | None = None
    branch: BranchPoint | None = None
    measured: MeasuredRun | None = None
    learners: dict[int, LearnerAtBranch] = field(default_factory=dict)
    approximation: str = ""

    @property
    def patience_ns(self) -> int:
        """Time without a merge after which a simulation is ended."""
        parent = self.plan.parent
        # Another method may wait out an outage in which the parent went on merging.
        return patience_of(parent) + (parent.ended_ns if self.plan.changes.is_twin else 0)

    def durations(self, plan: WhatIfPlan, seed: int) -> RecordedDurations:
        """Return the time of one simulation of this fork's plan, or of its unchanged counterpart."""
        assert self.measured is not None
        epoch = self.replay.machine.state.epoch if self.replay is not None else 0
        return durations_for(self.measured, plan.parent.config, plan.changes, seed, epoch)

    def world(
        self, plan: WhatIfPlan, program: Program, times: RecordedDurations, journal: Journal | None, is_last: bool
    ) -> World:
        """Return a world that goes on from here. The last one uses the fork up; the others work on copies."""
        if self.replay is None or self.branch is None:
            return _world_from_start(plan, program, times, journal)
        faults = plan.faults
        now = self.branch.time_ns
        injected = [recorded for recorded in faults.kept if recorded.time_ns < now]
        later = plan_of(faults.kept, faults.added, now - 1, plan.config.learners)
        resumes = faults.list_resumes(plan.parent)
        state = BranchState(self.branch, self.learners, injected, faults.repeated, later, resumes, faults.undone)
        world = assemble(plan.parent, self.replay, state, times, journal, alone=is_last)
        if plan.question.paired and plan.changes.values:  # the fork serves both arms, so it lacks the request
            request = SettingsRequested(dict(plan.changes.values), WHO)
            if now < plan.fork_ns or any(resume.again_ns == now for resume in plan.parent.resumes):
                world.at(plan.fork_ns, world.ask, (request,))  # behind the resume, which would take it back
            else:
                world.ask(request)  # before the input that opens the round
        return world

    def check_incidents(self, plan: WhatIfPlan, world: World) -> None:
        """Raise `ConfigError` if the `world` of a plan has had other faults or outages than it should."""
        if self.replay is None or self.branch is None:
            check_incidents(plan, world.records, fork_ns=None)
        else:
            check_incidents(plan, [*self.replay.records, *world.records], fork_ns=self.branch.time_ns)


def reach_fork(
    plan: WhatIfPlan,
    program: Program,
    progress: MergeCallback | None = None,
    measured: MeasuredRun | None = None,
    checks_beyond: bool = True,
) -> Fork:
    """Recompute the recording as far as it holds, and compare that with the tape.

    It raises `ReplayDiffers` if this process does not reproduce the run, and what `Planner.follow` handles.
    Without ``checks_beyond``, steps after the fork are left to the caller to compare.
    """
    past = PastCheck(plan.parent, 0 if plan.route == SIMULATE else plan.changed_at, plan.checkpoint is not None)
    # Any other question only repeats the run, and its answer is how many records differ.
    if checks_beyond and (plan.is_changed or plan.question.paired or plan.question.resimulate):
        past.replay_beyond(program, plan.checkpoint)
    fork = _follow_route(plan, program, past, progress, measured)
    return replace(fork, approximation=past.approximation)


def _follow_route(
    plan: WhatIfPlan, program: Program, past: PastCheck, progress: MergeCallback | None, measured: MeasuredRun | None
) -> Fork:
    if plan.route == SIMULATE:
        return Fork(plan, measured=measured or measure(plan.parent))
    if plan.route == RECOMPUTE and (plan.faults.removed or plan.turn is not None):
        replay = _replay(plan, program, past, renumbered=_renumbering(plan))
        if replay.run(progress) is None:
            return Fork(plan, replay)
        # A decision differs after all. No world can go on from renumbered records, so fork at the change instead.
    if plan.question.paired:
        replay = _replay(plan, program, past, stop_ns=plan.fork_ns)
    else:
        asked = None if plan.turn is None else (plan.turn, plan.changes.values)
        replay = _replay(plan, program, past, stop_ns=_choose_stop_ns(plan), asked=asked)
    branch = replay.run(progress)
    if branch is None:
        reason = plan.reason if plan.kind == ARITHMETIC else "no decision comes out otherwise"
        return Fork(plan.by_route(RECOMPUTE, reason), replay)
    if plan.parent.has_shared_link:
        raise ForkOnSharedLink
    if plan.route == RECOMPUTE:
        plan = plan.by_route(BRANCH, "a decision that depends on values comes out otherwise")
    fork = Fork(plan, replay, branch, measured or measure(plan.parent))
    offsets = fork.durations(plan, 0).measured.offsets
    return replace(fork, learners=learners_at(plan.parent, replay, branch, offsets))


def _choose_stop_ns(plan: WhatIfPlan) -> int | None:
    """Return the time at which a changed fault ends the replay; within a pause of the syncer, the start of that pause.

    Learners connect anew to a syncer that stands still, and a fork cannot restore the order of their waiting joins.
    """
    cut_ns = plan.faults.cut_ns
    if cut_ns is None:
        return None
    pauses = FaultSpans.of_parent(plan.parent).of(("stall_syncer",), -1)
    return min((start_ns for start_ns, end_ns in pauses if start_ns < cut_ns < end_ns), default=cut_ns)


def _renumbering(plan: WhatIfPlan) -> Renumbering:
    parent = plan.parent
    inserted = None
    if plan.turn is not None:
        inserted = InsertedRecords(parent.records, plan.turn, plan.changes.values)
    return Renumbering(parent.records, plan.faults.removed, inserted)


def _replay(plan: WhatIfPlan, program: Program, past: PastCheck, **change: Any) -> ScheduleReplay:
    if plan.checkpoint is None:
        return ScheduleReplay(plan.parent, plan.config, _new_backend(plan, program), past, **change)
    return CheckpointReplay(plan.parent, plan.config, program, plan.checkpoint, plan.changed_at, past, **change)


def _new_backend(plan: WhatIfPlan, program: Program) -> JaxBackend:
    program.close()  # the copies of a script that an earlier attempt or seed has left
    return JaxBackend(plan.config, program, plan.parent.checkpoint_store())


def _world_from_start(plan: WhatIfPlan, program: Program, times: RecordedDurations, journal: Journal | None) -> World:
    faults = plan.faults
    learners = plan.config.learners
    is_twin = plan.changes.is_twin
    planned = plan_of(at_recorded_times(faults.kept) if is_twin else faults.kept, faults.added, -1, learners)
    resumes = faults.list_resumes(plan.parent)
    backend = _new_backend(plan, program)
    world = from_start(plan.parent, backend, times, planned, faults.repeated, resumes, journal, is_twin, faults.undone)
    if plan.turn is not None and plan.changes.values:
        world.at(plan.turn.time_ns, world.ask, (SettingsRequested(dict(plan.changes.values), WHO),))
    return world
