"""A simulated world that continues a tape from a branch: every machine in its state, and all that was in progress.

Events of the same time happen in the order in which they were scheduled, so the order of the calls here matters.
"""

import pickle

from workbench.protocol import actions as act
from workbench.protocol import events as ev
from workbench.protocol.messages import Join
from workbench.protocol.records import EVALUATOR, SUPERVISOR, Kind, learner_of
from workbench.replay.what_if.plan import WhatIfPlan
from workbench.replay.what_if.recompute.backend_copies import copy_backend, park_backend
from workbench.replay.what_if.recompute.branch_point import LearnerAtBranch
from workbench.replay.what_if.recompute.schedule import BranchPoint, ScheduleReplay
from workbench.replay.what_if.simulation.branch_context import BranchContext
from workbench.replay.what_if.simulation.restore_faults import restore_faults
from workbench.replay.what_if.simulation.restore_learners import restore_learner
from workbench.replay.what_if.simulation.restore_syncer import restore_syncer
from workbench.replay.what_if.simulation.world import create_world, repeat_autosaves, repeat_outside_events
from workbench.replay.what_if.timing.durations import RecordedDurations
from workbench.supervisor.events import ProcessStarted
from workbench.virtual.network import VirtualConnection
from workbench.virtual.processes import VirtualSyncer
from workbench.virtual.world import Journal, World


def build_world_from_branch(
    plan: WhatIfPlan,
    replay: ScheduleReplay,
    branch: BranchPoint,
    learners: dict[int, LearnerAtBranch],
    durations: RecordedDurations,
    journal: Journal | None,
    is_last: bool,
) -> World:
    """Return a world that goes on from a branch.

    Parameters
    ----------
    plan : WhatIfPlan
        It says which faults, outages and commands still come.
    replay : ScheduleReplay
        The recomputation, which has stopped at the branch.
    branch : BranchPoint
    learners : dict of int to LearnerAtBranch
        The learners' state machines there.
    durations : RecordedDurations
    journal : callable or None
        Takes the world's inputs and records.
    is_last : bool
        Whether no further world will begin here. This one then uses the arrays and machines up, and copies nothing.
    """
    backend = replay.backend
    machine = replay.machine
    if not is_last:
        # Parking moves the arrays of a large model to disk, where they wait for the next world.
        park_backend(backend)
        replay.versions.park()
        # These are many small objects, for which `copy.deepcopy` is far slower.
        machine, branch, learners = pickle.loads(pickle.dumps((machine, branch, learners)))
    if not is_last or backend.is_parked:
        backend = copy_backend(backend)
    backend.next_handle = replay.free_handle

    parent = plan.parent
    world = create_world(backend, durations, journal, parent.header.get("fingerprint", {}), parent.meshes)
    world.heap.clear()  # a new world has planned the start of a run, which this one is past
    world.now = branch.time_ns
    syncer = world.syncer = VirtualSyncer(machine.state, replay.incarnation)
    world.dispatch(ProcessStarted(world.supervisor.syncer, replay.incarnation, detail=None))  # not recorded again
    syncer.machine = machine
    syncer.started = True
    # The messages among the branch's actions are numbered again when the world sends them.
    syncer.sent = replay.number - sum(isinstance(action, act.Send) for action in branch.actions)

    _restore_world(BranchContext(world, plan, replay, branch, learners))
    return world


def _restore_world(context: BranchContext) -> None:
    """Put back all that was in progress at the branch, and schedule what comes from outside after it."""
    world = context.world
    _restore_history(context)
    _restore_connections(context)
    for learner in (*range(world.fixed.learners), *context.syncer_state.added):
        restore_learner(context, learner)
    _restore_supervisor_and_evaluator(context)
    restore_faults(context)
    restore_syncer(context)
    repeat_outside_events(world, context.plan, context.durations, context.past_ns, context.branch.first_unhandled)
    repeat_autosaves(world, context.parent, context.replay.transfers.states.autosaves)


def _restore_history(context: BranchContext) -> None:
    """Tell the world what it would remember of the past: for a restart, for its evaluations, and for its durations."""
    recovery = context.world.earlier_recovery = context.replay.recovery
    evaluations = context.world.evaluations
    evaluations.begin_again(recovery.fragments)
    sendings = context.durations.sendings
    for record in context.replay.records:
        if record.kind == Kind.SYNCER_STARTED and record.detail.get("cut"):  # a return to a checkpoint
            sendings.clear()
            evaluations.evaluated_merges = -1  # none yet
        elif record.kind == Kind.UPDATE_SENT:
            sendings[learner_of(record.peer), record.fragment, record.version] += 1
        elif record.kind == Kind.EVALUATED:
            evaluations.evaluated_merges = record.steps  # in this record, the number of merges
            evaluations.last_loss = record.value


def _restore_connections(context: BranchContext) -> None:
    """Add every connection that the present syncer ever has on the tape.

    A connection is open if one of its ends uses it, and the syncer is not down.
    """
    parent = context.parent
    network = context.world.network
    network.message_count = parent.origin_place.syncer_inputs + context.branch.input_number - parent.first_input
    in_use = {(learner, member.connection) for learner, member in context.syncer_state.members.items()}
    in_use |= {(learner, at_branch.machine.state.connection) for learner, at_branch in context.learners.items()}

    for number, item in enumerate(parent.inputs):
        match parent.decode_input(number):
            case ev.Received(connection=connection, message=Join() as join):
                network.opened = max(network.opened, connection)
                if item.incarnation != context.replay.incarnation:
                    continue
                link = network.connections[connection] = VirtualConnection(
                    connection, join.learner, join.process_number
                )
                link.open = (join.learner, connection) in in_use and context.syncer_kill is None
                link.free_at = context.measured.find_free_times_ns(join.learner, context.now_ns)


def _restore_supervisor_and_evaluator(context: BranchContext) -> None:
    """Let both go on numbering their records, and send the supervisor's that were on their way to the journal."""
    world = context.world
    supervisor = world.supervisor_records
    for writer, process in ((supervisor, SUPERVISOR), (world.evaluations.process, EVALUATOR)):
        writer.seq = context.syncer_state.known_seq.get(process, 0)
        writer.epoch = context.syncer_state.epoch
        for record in reversed(context.replay.records):
            if record.process == process:
                writer.clock = record.clock
                writer.incarnation = record.incarnation
                break

    journalled_seq = supervisor.seq
    kept_injections = {recorded.event for recorded in context.earlier_faults}
    for event, record in enumerate(context.parent.records):
        if record.process != SUPERVISOR or record.seq <= journalled_seq or record.time_ns > context.past_ns:
            continue
        # A fault that the what-if removes must leave no record.
        if record.kind != Kind.FAULT_INJECTED or event in kept_injections:
            supervisor.record(
                record.time_ns,
                Kind(record.kind),
                peer=record.peer,
                value=record.value,
                reason=record.reason,
                detail=record.detail,
            )
    if supervisor.unsent:
        context.schedule(context.now_ns, world.send_unsent_records, supervisor)
