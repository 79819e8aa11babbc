"""A simulated world that repeats its parent: its start, the events from outside, and its run to the end.

Those events are the commands that the run was given, the losses of all its processes, and its resumes.
"""

from collections.abc import Callable, Mapping
from copy import replace
from heapq import heappop, heappush
from itertools import pairwise
from typing import Any

from workbench.faults.kinds import NO_FAULTS, SCENARIO, FaultPlan
from workbench.protocol.divergence import FAILED
from workbench.protocol.events import SettingsRequested, StopRequested
from workbench.protocol.records import Kind, adopts_autosave, learner_of
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer import restart
from workbench.protocol.syncer.budget import REACHED
from workbench.replay.autosaves import ReplayedAutosaves
from workbench.replay.what_if.incidents.faults import plan_faults_after, untie_faults
from workbench.replay.what_if.parent import ParentRun
from workbench.replay.what_if.plan import WhatIfPlan
from workbench.replay.what_if.processes import RecordedResume
from workbench.replay.what_if.recompute.schedule import MergeCallback
from workbench.replay.what_if.records import select_records
from workbench.replay.what_if.simulation.outages import begin_outage, plan_outages
from workbench.replay.what_if.timing.durations import RecordedDurations
from workbench.supervisor.events import ProcessStarted
from workbench.tape.recorded_meshes import RecordedMeshes
from workbench.training.devices.environment import fingerprint
from workbench.virtual import lifecycle
from workbench.virtual.jax_backend import JaxBackend
from workbench.virtual.world import Journal, World

NO_MERGES = "no merges"
"""Reason with which a simulation is ended if its merges cease."""
NO_PAST = -1
"""The end of the shared past [ns] for a world that begins with the run."""
PROGRESS_EVERY_EVENTS = 256


class Stopped(RuntimeError):
    """A simulation that cannot continue."""


def create_world(
    backend: JaxBackend,
    durations: RecordedDurations,
    journal: Journal | None,
    environment: Mapping[str, str],
    meshes: RecordedMeshes,
    faults: FaultPlan = NO_FAULTS,
) -> World:
    """Return a new world on a tape's durations.

    Parameters
    ----------
    backend : JaxBackend
        Its arrays, and its configuration.
    durations : RecordedDurations
    journal : callable or None
        Takes its inputs and records.
    environment : mapping
        The fingerprint that it records with each start of a process.
    meshes : RecordedMeshes
        The meshes that the parent's learners had.
    faults : FaultPlan
        The faults to inject.
    """
    config = backend.config
    if config.virtual.bandwidth:  # the measured links have this limit already
        config = config.set({"virtual.bandwidth": 0.0})
    return World(
        config,
        backend,
        faults,
        journal,
        sizes=backend.fragmentation.sizes,
        identity={"fingerprint": dict(environment)},
        durations=durations,
        recorded_meshes=meshes,
    )


def build_world_from_start(
    plan: WhatIfPlan, backend: JaxBackend, durations: RecordedDurations, journal: Journal | None
) -> World:
    """Return a world that starts like the parent, with its processes, faults, outages and commands at their times.

    The arguments after the ``plan`` are those of `create_world`.
    """
    parent = plan.parent
    environment = fingerprint(model=plan.config.model)
    world = create_world(backend, durations, journal, environment, parent.meshes, _plan_all_faults(plan))
    repeat_outside_events(world, plan, durations)
    repeat_autosaves(world, parent)
    plan_outages(world, plan.incidents.repeated_outages, NO_PAST)
    return world


def _plan_all_faults(plan: WhatIfPlan) -> FaultPlan:
    """Return the faults for a world from the start: those of the parent that the plan keeps, and the added ones."""
    kept = plan.incidents.kept_faults
    if plan.changes.is_twin:  # it is another method, which reaches a round or a merge at another time
        kept = untie_faults(kept)
    faults = []
    for fault in plan_faults_after(kept, plan.incidents.added_faults, NO_PAST, plan.config.learners).faults:
        if fault.kind == "late":  # it delays a first start, and a world counts that delay from its own launch
            fault = replace(fault, for_ns=max(1, fault.at_ns + fault.for_ns))
        faults.append(fault)
    return FaultPlan(tuple(faults))


def repeat_outside_events(
    world: World, plan: WhatIfPlan, durations: RecordedDurations, past_ns: int = NO_PAST, first_input: int = 0
) -> None:
    """Schedule the parent's resumes and commands at their recorded times, as far as the plan keeps them.

    Parameters
    ----------
    world : World
    plan : WhatIfPlan
    durations : RecordedDurations
        The world's, which follow it into each new epoch.
    past_ns : int
        Resumes up to this time have happened already.
    first_input : int
        Commands before this input of the syncer have been taken already.
    """
    parent = plan.parent
    # The loss of all processes cancels what is scheduled, except calls of these functions.
    world.outlasting = (
        begin_outage,
        lifecycle.lose_everything,
        _lose_after_instant,
        _ask_in_turn,
        _repeat_resume,
        world.opt_states.request,
    )
    for resume in plan.incidents.resumes:  # first, since a resume may bring other settings at the same time
        if resume.resumed_ns > past_ns:
            if resume.lost_ns < resume.resumed_ns:
                world.at(resume.lost_ns + 1, lifecycle.lose_everything, (world,))
            else:
                world.at(resume.resumed_ns, _lose_after_instant, (world,))
            world.at(resume.resumed_ns, _repeat_resume, (world, resume, durations))

    for number, command in parent.commands.items():
        if number >= first_input and _is_repeated(plan, number, command):
            time_ns = parent.inputs[number].time_ns
            if isinstance(command, StopRequested) and parent.inputs[number - 1].time_ns == time_ns:
                tied_inputs = sum(taken.time_ns == time_ns for taken in parent.inputs[first_input:number])
                world.at(time_ns, _ask_in_turn, (world, command, tied_inputs))
            else:
                world.at(time_ns, world.ask, (command,))


def _ask_in_turn(world: World, command: StopRequested, tied_inputs: int) -> None:
    """Repeat a stop once the syncer has taken as many inputs of this instant as the parent's had, if so many are due.

    In virtual time Ctrl-C has the time of the last event, and may come between two simultaneous contributions.
    """
    turn = world.syncer_inputs + tied_inputs
    while world.syncer_inputs < turn and world.heap and world.heap[0][0] == world.now:
        world.step()
    world.ask(command)


def _lose_after_instant(world: World) -> None:
    """Lose all processes once they have done what is due now, such as completing the checkpoint of a stop.

    A run in virtual time resumes at the very time of its last record. The resume and its commands come afterwards.
    """
    held = []
    while world.heap and world.heap[0][0] == world.now:
        _time_ns, _order, call, _arguments = world.heap[0]
        if call in (world.ask, _repeat_resume, _lose_after_instant):
            held.append(heappop(world.heap))
        else:
            world.step()
    for scheduled in held:
        heappush(world.heap, scheduled)
    lifecycle.lose_everything(world)


def _is_repeated(plan: WhatIfPlan, input_number: int, command: Any) -> bool:
    """Return whether a simulation repeats a command that the parent's syncer took."""
    if getattr(command, "who", None) == SCENARIO:  # it came from a fault, which is injected again
        return False
    if isinstance(command, SettingsRequested):
        is_removed = any(change.input_number == input_number for change in plan.incidents.removed_changes)
        return not is_removed and not plan.changes.is_twin  # live changes belong to the parent's method
    if isinstance(command, StopRequested):
        # A failure is the parent's own outcome, which the change may avoid.
        return command.reason not in FAILED and not _was_ending_anyway(plan.parent, input_number, command)
    return True


def _was_ending_anyway(parent: ParentRun, input_number: int, stop: StopRequested) -> bool:
    """Return whether the run ended for another reason than that of a request to stop it."""
    later_records = parent.records[parent.input_positions[input_number] :]
    end = next(select_records(later_records, Kind.RUN_ENDED), None)
    return end is not None and end.reason != stop.reason


def _repeat_resume(world: World, resume: RecordedResume, durations: RecordedDurations) -> None:
    """Resume as the parent did: from the last merge, or from its checkpoint.

    If this world lacks that checkpoint, it takes its newest one. Without any, it goes on from the last merge.
    """
    cut = None
    if resume.cut is not None:
        cuts = world.read_recovery_state().cuts
        # A cut has the number of its checkpoint under "snapshot".
        cut = restart.chosen_cut(cuts, resume.cut["snapshot"]) or restart.chosen_cut(cuts)
    # This world starts all learners at once. Each shall be ready when it was in the parent.
    durations.start_lags_ns = dict(resume.start_lags_ns)
    if cut is None:
        lifecycle.resume_run(world, checkpoint=None, num_shards=resume.num_shards)
    else:
        durations.begin_next_epoch()
        world.opt_states.saved.clear()
        lifecycle.resume_run(world, cut["snapshot"], num_shards=resume.num_shards)
    durations.start_lags_ns = {}

    if resume.failover_ns is not None:  # it costs this world as much as the parent
        syncer = world.supervisor.syncer
        world.dispatch(ProcessStarted(syncer, syncer.number, {"off_clock_ns": resume.failover_ns, "failover": 1}))


def repeat_autosaves(world: World, parent: ParentRun, recomputed: ReplayedAutosaves | None = None) -> None:
    """Let learners save their opt_states at the steps whose autosaves the parent's resumes adopted.

    An autosave from before the world's start is taken from the ``recomputed`` ones, if it is there. Otherwise the
    learner saves after its next step.
    """
    # The record of an adoption has the local step of the autosave in its ``version``.
    adoptions = {
        (adoption.process, adoption.epoch, adoption.version): adoption
        for adoption in filter(adopts_autosave, parent.select(Kind.STATE_ADOPTED))
    }
    for step in parent.select(Kind.STEP_ENDED):
        adoption = adoptions.get((step.process, step.epoch, step.step))
        if adoption is None:
            continue
        learner = learner_of(step.process)
        if step.time_ns > world.now:
            # A request is served when the learner next ends a step, so it comes just before that end.
            world.at(step.time_ns - 1, world.opt_states.request, (learner,))
        elif recomputed is not None and (saved := recomputed.find_adopted(adoption)) is not None:
            world.opt_states.saved[learner] = saved
        else:
            world.opt_states.request(learner)


def run_to_end(
    world: World, patience_ns: int, progress: MergeCallback | None = None, until: Callable[[], bool] | None = None
) -> None:
    """Run a world to its end, through all resumes.

    Parameters
    ----------
    world : World
    patience_ns : int
        If no merge comes for so long, the syncer is asked to stop.
    progress : callable, optional
        Called now and then with the merges that are done, including rounds that a trigger declined.
    until : callable, optional
        Called after every event. If it returns True, the world is left as it is.

    Raises
    ------
    Stopped
        The syncer found an invalid state, or there are no further events.
    """
    events = 0
    merges = -1
    merged_ns = world.now
    while not world.failed and (not world.finished or _has_pending_resume(world)):
        if not world.heap:
            raise Stopped(f"the counterfactual stopped at {world.now / SECOND:.1f} s: there are no further events")
        world.step()
        if until is not None and until():
            return

        state = world.syncer.machine.state
        if state.rounds_done != merges:
            merges = state.rounds_done
            merged_ns = world.now
        is_overdue = world.now - merged_ns > patience_ns
        if is_overdue and world.syncer.alive and not state.ending and not _has_pending_resume(world):
            world.give(world.syncer, StopRequested(NO_MERGES))

        events += 1
        if progress is not None and events % PROGRESS_EVERY_EVENTS == 0:
            progress(merges)

    if world.failed:
        raise Stopped(f"the counterfactual's syncer stopped: {world.failed}")
    world.evaluations.evaluate_if_due(last=True)


def _has_pending_resume(world: World) -> bool:
    """Return whether a resume will come. A run that has reached its length resumes only to return to a checkpoint."""
    for _time_ns, _order, call, arguments in world.heap:
        if call is _repeat_resume:
            _world, resume, _durations = arguments
            if world.finished not in REACHED or resume.cut is not None:
                return True
    return False


def choose_patience_ns(parent: ParentRun) -> int:
    """Return the time without a merge after which a simulation is ended: well above the parent's longest."""
    times_ns = [merge.time_ns for merge in parent.select(Kind.MERGED)]
    gaps_ns = [later - earlier for earlier, later in pairwise(times_ns)]
    first_wait_ns = min(times_ns, default=0) - parent.origin_place.time_ns
    return max(10 * max(first_wait_ns, parent.began_ns, *gaps_ns), 30 * SECOND)
