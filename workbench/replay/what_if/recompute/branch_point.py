"""The learners' state machines at a branch. Each one runs again on its recorded inputs, up to that time."""

from collections.abc import Mapping
from copy import deepcopy
from itertools import takewhile
from typing import Any, NamedTuple

from workbench.protocol.actions import Adopt, CopyState, Send, StartStep
from workbench.protocol.learner.input_log import JournalledLearner
from workbench.protocol.records import process_of
from workbench.replay.what_if.plan import NO_INPUTS, NeedsSimulation
from workbench.replay.what_if.processes import RecordedIncarnation
from workbench.replay.what_if.recompute.schedule import BranchPoint, ScheduleReplay
from workbench.replay.what_if.records import has_other_schedule
from workbench.tape.journal.rerun import LearnerRerun


class LearnerAtBranch(NamedTuple):
    """A learner's last process before a branch.

    Attributes
    ----------
    machine : JournalledLearner
        Its state machine.
    orders : dict
        The last action of each sort by which the machine ordered work, as (time on its own clock [ns], action).
        The keys are `StartStep`, `Adopt`, and (`CopyState`, number). The machine's state says which of them are still
        in progress.
    sent : list of Send
        Its messages, of which the last ones may be in flight.
    rebuilt_records, differing_records : int
        Number of records that the machine made again, and of those whose schedule is not the tape's.
    """

    machine: JournalledLearner
    orders: dict[Any, tuple[int, Any]]
    sent: list[Send]
    rebuilt_records: int
    differing_records: int


def rerun_learners(
    replay: ScheduleReplay, branch: BranchPoint, offsets_ns: Mapping[int, int]
) -> dict[int, LearnerAtBranch]:
    """Bring each learner's state machine and arrays to a branch.

    Parameters
    ----------
    replay : ScheduleReplay
        The recomputation, which has stopped at the branch.
    branch : BranchPoint
    offsets_ns : mapping of int to int
        By learner, what to add to a time of its clock to get the syncer's.

    Returns
    -------
    dict of int to LearnerAtBranch
        By learner. One whose process has ended is there too, since its messages may still be in flight.

    Raises
    ------
    NeedsSimulation
        The tape does not give the state of a learner at the branch.
    """
    parent = replay.parent
    if parent.outlived_resume is not None and parent.outlived_resume.resumed_ns <= branch.past_ns:
        raise NeedsSimulation(NO_INPUTS)  # since that resume, no one offset relates the clocks

    learners = {}
    training = []
    for learner in (*range(replay.config.learners), *replay.machine.state.added):
        incarnation = parent.find_incarnation(learner, branch.past_ns)
        if incarnation is None:
            continue
        at_branch = _rerun_learner(replay, incarnation, until_ns=branch.past_ns - offsets_ns[learner])
        if at_branch is None:
            continue
        learners[learner] = at_branch
        if at_branch.machine.state.has_state and not incarnation.has_ended(branch.past_ns):
            training.append(learner)

    for learner in training:
        replay.require_arrays(learner)
    return learners


def _rerun_learner(replay: ScheduleReplay, incarnation: RecordedIncarnation, until_ns: int) -> LearnerAtBranch | None:
    """Run one process of a learner up to a time of its own clock; None if its state machine had not begun by then.

    It also brings the learner's arrays in ``replay`` to that time. It raises `NeedsSimulation` if the tape lacks some
    of its inputs, or if another fold makes it act otherwise in a run with a budget.
    """
    parent = replay.parent
    learner = incarnation.learner
    process = process_of(learner)
    records = parent.records_by_process[process]
    inputs = parent.list_learner_inputs(process, incarnation.number)
    at_origin = parent.get_stored_learner(process, incarnation.number)

    member = replay.machine.state.members.get(learner)  # the syncer's view of this very process, if it has joined
    if member is not None and member.process_number != incarnation.number:
        member = None
    if not inputs and at_origin is None:
        if member is not None and any(record.incarnation == member.incarnation for record in records):
            raise NeedsSimulation(NO_INPUTS)
        return None

    mail = {sent.message.serial: (sent.connection, sent.message) for sent in replay.sent}

    def find_message(serial: int) -> tuple[int, Any]:
        """Return the connection and the syncer's message, which a learner's input names only by its serial."""
        if serial not in mail:
            raise NeedsSimulation(NO_INPUTS)
        return mail[serial]

    rerun = LearnerRerun(
        learner, replay.config, records, find_message, lambda checkpoint: replay.backend.facts(checkpoint, learner)
    )
    if at_origin is not None:
        rerun.restore(deepcopy(at_origin))

    orders: dict[Any, tuple[int, Any]] = {}
    sends: list[Any] = []
    for item in takewhile(lambda item: item.time_ns <= until_ns, inputs):
        for action in rerun.handle_input(item):
            if isinstance(action, Send):
                sends.append(action)
            elif isinstance(action, StartStep | Adopt):
                orders[type(action)] = item.time_ns, action
            elif isinstance(action, CopyState):
                orders[CopyState, action.number] = item.time_ns, action
    if rerun.machine is None:
        return None

    state = rerun.machine.state
    if member is not None and state.has_state and state.seq < member.known_seq:
        raise NeedsSimulation(NO_INPUTS)  # the syncer knows of records to which these inputs do not lead

    differing_records = sum(
        has_other_schedule(recorded, rebuilt)
        for recorded, rebuilt in zip(rerun.get_recorded_counterparts(), rerun.recomputed, strict=False)
        if recorded.incarnation <= rebuilt.incarnation
    )
    # Another fold keeps other steps. The syncer may first notice that in the last rounds, long after a learner has.
    has_other_fold = replay.config.fold != parent.config.fold or replay.config.fold_alpha != parent.config.fold_alpha
    if differing_records and has_other_fold and replay.machine.state.budget is not None:
        raise NeedsSimulation("with the steps that this fold keeps, the learners answer the syncer otherwise")

    # The machine has run on the tape's values, so the records that it still holds get the new ones.
    replay.advance_learner(process, rerun.recomputed)
    state.outbox.unacked = replay.update_records(state.outbox.unacked)
    for send in sends:
        send.message.records = replay.update_records(send.message.records)
    return LearnerAtBranch(rerun.machine, orders, sends, len(rerun.recomputed), differing_records)
