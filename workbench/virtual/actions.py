"""Actions of the syncer and the learners in virtual time.

`do_for_syncer` and `do_for_learner` begin an action. If it takes time, they schedule a second function for its end.
That one does the arithmetic and tells the machine, unless the process has died meanwhile.

A parameter ``order`` is the action that is being carried out.
"""

from copy import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from workbench.config.combinations import FIXED
from workbench.config.layouts import get_batch_size
from workbench.faults.active import TO_LEARNER, TO_SYNCER
from workbench.protocol import actions as act
from workbench.protocol import events as ev
from workbench.protocol.messages import CONTROL
from workbench.protocol.records import AUTOSAVE
from workbench.supervisor.events import ProcessEnded, ProcessHealthy, exit_code
from workbench.virtual.backend import CaptureOutput
from workbench.virtual.background import cancel_state
from workbench.virtual.direct_states import cancel_fetches
from workbench.virtual.exchanges import time_all_reduce, time_step, time_straggler_wait
from workbench.virtual.messaging import (
    connect,
    send_to_learner,
    send_to_syncer,
)
from workbench.virtual.processes import VirtualLearner, VirtualSyncer

if TYPE_CHECKING:
    from workbench.virtual.world import World


# The syncer


def do_for_syncer(world: World, process: VirtualSyncer, action: Any) -> None:
    """Carry out one action of the syncer's machine; `workbench.protocol.actions` describes them."""
    kind = type(action)
    if kind is act.Append:
        world.journal_records(action.records)
    elif kind is act.Send:
        world.journal_inputs()  # no message may leave before the input that caused it is in the journal
        send_to_learner(world, process, action)
    elif kind is act.Merge:
        merge_ns = world.durations.merge_ns(action.fragment, action.round)
        world.call_later(merge_ns, finish_merge, world, process, action)
    elif kind is act.MergeRows:
        # Computed now, since the round may close meanwhile. Rows that the journal does not name have no effect.
        result = world.arithmetic.merge_rows(action)
        world.call_later(world.durations.merge_ns(action.fragment, action.round), world.give, process, result)
    elif kind is act.Commit:
        commit_ns = world.durations.commit_ns(action.fragment, action.round)
        world.call_later(commit_ns, finish_commit, world, process, action)
    elif kind is act.Release:
        world.arithmetic.release(action.handle)
    elif kind is act.CancelState:
        cancel_fetches(world, action)
        cancel_state(world, action, TO_LEARNER)
    elif kind is act.TakeCheckpoint:
        world.arithmetic.take_checkpoint(action.checkpoint, action.versions, action.previous)
        world.shards.collector.collect_for_checkpoint(action)
    elif kind is act.KeepCheckpointPart:
        world.arithmetic.keep_part(action.checkpoint, action.learner, action.handle)
    elif kind is act.WriteCheckpoint:
        write_ns = world.durations.write_ns(action.checkpoint)
        write = partial(world.call_later, write_ns, finish_checkpoint_write, world, process, action)
        world.shards.collector.await_checkpoint(action.checkpoint, write)
    elif kind is act.DropCheckpoint:
        world.arithmetic.drop_checkpoint(action.checkpoint)
        world.shards.collector.drop_checkpoint(action.checkpoint)
    elif kind is act.CollectFragments:
        world.shards.collector.collect_for_end(process, action)
    elif kind is act.Restart:
        world.shards.end_syncer()
    elif kind is act.Finish:
        world.finished = action.reason
    elif kind is act.Fail:
        world.failed = action.reason


def finish_merge(world: World, process: VirtualSyncer, order: act.Merge) -> None:
    """Compute a merge at its end, so that a syncer or a shard that was killed meanwhile has not made it."""
    if process.alive and world.shards.serves(order.fragment):
        world.give(process, world.arithmetic.merge(order))


def finish_commit(world: World, process: VirtualSyncer, order: act.Commit) -> None:
    """Make a merged version current at the end of its commit, and evaluate the weights if that is due."""
    if process.alive and world.shards.serves(order.fragment):
        world.arithmetic.commit(order.fragment, order.version)
        world.give(process, ev.CommitDone(order.round, order.fragment, order.version))
        world.evaluations.evaluate_if_due()


def finish_checkpoint_write(world: World, process: VirtualSyncer, order: act.WriteCheckpoint) -> None:
    """Store a checkpoint at the end of its write, so that a syncer that was killed meanwhile leaves none."""
    if process.alive:
        digest, error = world.arithmetic.write_checkpoint(order)
        world.give(process, ev.CheckpointWritten(order.checkpoint, digest, error))


# A learner


def do_for_learner(world: World, process: VirtualLearner, action: Any) -> None:
    """Carry out one action of a learner's machine; `workbench.protocol.actions` describes them."""
    kind = type(action)
    learner = process.learner
    if kind is act.Send:
        send_to_syncer(world, action)
    elif kind is act.StartStep:
        _begin_step(world, process, action)
    elif kind is act.Publish:
        world.arithmetic.publish(learner, action.fragment)
    elif kind is act.CopyToHost:
        pass  # a step takes effect at its end, so until then every tensor can be read
    elif kind is act.Capture:
        _capture_fragment(world, process, action)
    elif kind is act.Fold:
        world.arithmetic.fold(learner, action)
    elif kind is act.ForgetCapture:
        world.arithmetic.forget(learner, action.fragment, action.step, action.taken)
    elif kind is act.Release:
        world.arithmetic.release(action.handle)
    elif kind is act.Adopt:
        _begin_adoption(world, process, action)
    elif kind is act.CopyState:
        state_copy = world.arithmetic.copy_state(learner, action)  # of this moment; only its encoding takes time
        # The number of a checkpoint is negated in the action, to tell it from that of a peer's request.
        copy_ns = world.durations.copy_ns(learner, abs(action.number), action.is_checkpoint)
        world.call_later(copy_ns, finish_state_copy, world, process, action, state_copy)
    elif kind is act.CancelState:
        cancel_state(world, action, TO_SYNCER)
    elif kind is act.Connect:
        connect(world, process)
    elif kind is act.Leave:
        _leave(world, process)


def _leave(world: World, process: VirtualLearner) -> None:
    """End a learner's process in order. As a real one does, it lingers for its last message.

    The syncer would refuse the records in that farewell if the supervisor's report of the exit came first.
    """
    process.alive = False
    world.arithmetic.drop(process.learner)
    state = process.machine.state
    connection = world.network.connections.get(state.connection)
    arrival_ns = world.now if connection is None else connection.last_arrival_ns[TO_SYNCER][CONTROL]
    ended = ProcessEnded(world.supervisor.learners[process.learner], process.number, f"exit {exit_code(state)}")
    if arrival_ns >= world.now and world.may_report_before(arrival_ns):
        world.at(arrival_ns, world.dispatch, (ended,))
    else:
        world.dispatch(ended)


def _capture_fragment(world: World, process: VirtualLearner, order: act.Capture) -> None:
    """Encode a learner's contribution, corrupted if a fault waits for it, and hand it to the machine."""
    corruption = None
    injection = process.corruptions.on_capture(order.fragment, order.round)
    if injection is not None:
        corruption, fault_acted = injection
        world.give(process, fault_acted)
        world.report_fault_uses(process.corruptions)

    captured = world.arithmetic.capture(
        process.learner, order.fragment, order.step, order.codec, corruption, order.time_s, order.elapsed
    )
    world.give(process, ev.Captured(order.round, order.fragment, *captured))


def _begin_adoption(world: World, process: VirtualLearner, order: act.Adopt) -> None:
    """Let a learner take a new state: after the time that this needs, or within this event if it needs none."""
    adopt_ns = world.durations.adopt_ns(process.learner, process.number, order.source)
    if adopt_ns:
        world.call_later(adopt_ns, finish_adoption, world, process, order)
    else:
        finish_adoption(world, process, order)


def finish_adoption(world: World, process: VirtualLearner, order: act.Adopt) -> None:
    """End an adoption: give a learner the state that its machine asked for, if its process is still alive."""
    if not process.alive:
        return

    is_from_checkpoint = order.source == "snapshot"  # only its opt_state is taken from there
    if order.source == "initial":
        answer = ev.Adopted(digest=world.arithmetic.adopt(process.learner, order.source))
    elif is_from_checkpoint and order.checkpoint == AUTOSAVE:  # this number stands for the autosave
        answer = world.opt_states.adopt(process.learner)
    else:
        digest, is_whole = world.arithmetic.adopt_state(process.learner, order)
        is_absent = not is_whole and is_from_checkpoint and not world.arithmetic.has_checkpoint(order.checkpoint)
        answer = ev.Adopted(digest=digest, whole=is_whole, absent=is_absent)
    world.give(process, answer)


def finish_state_copy(world: World, process: VirtualLearner, order: act.CopyState, state_copy: CaptureOutput) -> None:
    """Hand the encoded copy of a learner's state to its machine, or free it if the process has ended."""
    if not process.alive:
        world.arithmetic.release(state_copy.handle)
        return

    # A direct state is fetched from this learner by the joiner, and does not pass the syncer.
    is_direct = order.allows_direct and world.durations.listens(
        process.learner, by_config=bool(world.config.peer_listen)
    )
    event = ev.StateCopied(
        number=order.number,
        digest=state_copy.digest,
        nbytes=state_copy.nbytes,
        handle=state_copy.handle,
        sound=state_copy.sound,
        is_direct=is_direct or msgspec.UNSET,  # false is stored as unset
    )
    world.give(process, event)


# A learner's step


def _begin_step(world: World, process: VirtualLearner, order: act.StartStep) -> None:
    """Begin an inner step under the faults that act on its learner, and schedule its end."""
    learner = process.learner
    for part, fragment, corruption, fault_acted in process.corruptions.before_step(world.fixed.fragments, order.step):
        world.give(process, fault_acted)
        world.arithmetic.poison(learner, fragment, corruption, part)
    world.report_fault_uses(process.corruptions)

    # A deadline cuts the step off, and sooner if a fault slows it down.
    whole_ns = time_whole_step(world, learner, order)
    slow_factor = max(world.network.active_faults.slow_factor(learner), 1.0)
    process.progress = order.progress(whole_ns * slow_factor)
    process.time_factor = process.progress * order.slowdown
    process.compute_ns = int(whole_ns * process.progress)
    process.injected_ns = int(process.compute_ns * (slow_factor - 1.0))

    note_step_waits(world, process, order)
    process.step = _shrink_batch(world, learner, order)
    world.arithmetic.begin_step(learner, process.step)

    begin_ns = world.now + time_all_reduce(world)  # before the step, so that it counts as waiting and not as work
    # The pause is a part of the step's time, so it moves the start and not the end.
    process.step_start_ns = begin_ns + min(world.durations.pause_ns(learner, order.step), process.compute_ns)
    process.step_end_ns = begin_ns + process.compute_ns + process.injected_ns
    process.step_token += 1  # cancels any end that is still scheduled
    if process.is_hung:  # its end is scheduled when it is freed
        process.step_left_ns = process.step_end_ns - world.now
        world.hangs.update_clock(process)
    else:
        world.at(process.step_end_ns, finish_step, (world, process, process.step_token))


def note_step_waits(world: World, process: VirtualLearner, order: act.StartStep) -> None:
    """Note for how much of the step that a process begins it will wait for data, and for the slowest learner."""
    work = _measure_work(world, process.learner, order) * process.time_factor
    process.data_wait_ns = world.durations.data_wait_ns(process.learner, order.step, work)
    process.straggler_wait_ns = time_straggler_wait(world, order.step, work)


def time_whole_step(world: World, learner: int, order: act.StartStep) -> int:
    """Return the time of a step without faults and deadline [ns].

    It is in proportion to the step's sequences, and includes a work policy's slowdown and the time to compile.
    """
    work = _measure_work(world, learner, order)
    if world.fixed.work == FIXED:  # no work policy adapts the steps
        step_ns = time_step(world, learner, order.step, work)
    else:
        step_ns = int(time_step(world, learner, order.step) * work * order.slowdown)
    return step_ns + world.durations.compile_ns(learner, order.step)


def _measure_work(world: World, learner: int, order: act.StartStep) -> float:
    """Return the sequences of a step relative to the configured ones."""
    config = world.config
    configured_batch_size = get_batch_size(config, learner)
    batch_size = order.batch
    if config.data.custom:  # a user's batch function has its own size
        batch_size = configured_batch_size
    return batch_size * order.accumulation / (configured_batch_size * config.inner.gradient_accumulation_steps)


def _shrink_batch(world: World, learner: int, order: act.StartStep) -> act.StartStep:
    """Return the action with a smaller batch if a fault has taken some of the learner's slices, else as it is."""
    if world.config.data.custom:  # a user's batch function always returns all
        return order
    batch_size = world.network.active_faults.compute_batch_size(learner, order.batch, order.step)
    if batch_size == order.batch:
        return order
    return replace(order, batch=batch_size)


def finish_step(world: World, process: VirtualLearner, token: int) -> None:
    """Compute an inner step at its end, and tell the learner's machine.

    ``token`` is that of the process when this call was scheduled. It has changed if the process was killed, suspended
    or blocked meanwhile, and then the step does not end now.
    """
    if token != process.step_token or not process.alive or process.step is None:
        return

    output = world.arithmetic.step(process.learner, process.step)
    if process.learner in world.opt_states.wanted:  # an autosave or a what-if waits for its opt_state
        world.opt_states.hold(process, process.step.step)
    process.step = None
    world.hangs.note_step_end(process)

    managed = world.supervisor.learners[process.learner]
    if not managed.steady:  # the supervisor knows of no step of this process yet
        world.dispatch(ProcessHealthy(managed))

    event = ev.StepEnded(
        loss=output.loss,
        tokens=output.tokens,
        batch=output.batch,
        accumulation=output.accumulation,
        start_ns=process.step_start_ns,
        injected_ns=process.injected_ns,
        measures=output.measures,
        progress=process.progress,
        time_factor=process.time_factor,
        data_wait_ns=process.data_wait_ns,
        straggler_wait_ns=process.straggler_wait_ns,
    )
    world.give(process, event)
