"""State of the syncer machine, its rounds and its learners, as plain data.

Checkpoints store these structs, so their fields keep their names, their order, and these sentinels:

- `UNSET` (-1): a time that has not come, or a number that is not set.
- `NEVER`: a time before all others, for something that has not happened yet.
- `NOT_MEASURED` (-1.0): a moving average without a sample.
- ``msgspec.UNSET``: a field without a value, which is not stored at all. It is false in a condition.

Times are in ns of the syncer's clock. A seq is the number of a record within its process. K is the quorum.
"""

from collections.abc import Callable, Sequence
from copy import replace
from enum import IntEnum
from typing import Any, Unpack

import msgspec

from workbench.algorithms.assignments import Assignment
from workbench.algorithms.fragments import FragmentLayout
from workbench.algorithms.logged.entries import LogEntry
from workbench.algorithms.sequence_ranges import Ranges
from workbench.config.registry import read_part
from workbench.config.requirements import STAR
from workbench.protocol.actions import Action, Append, Send
from workbench.protocol.details import Detail
from workbench.protocol.messages import BULK, CONTROL, BudgetNews, End, Message, RowRecipe
from workbench.protocol.records import (
    EMA_FACTOR,
    FOREVER,
    NEVER,
    SYNCER,
    UNSET,
    Kind,
    Record,
    RecordColumns,
    ema,
    merge_clocks,
    tick_clock,
)
from workbench.protocol.settings import BudgetSettings, FixedSettings, MergeSettings, VersionedSettings
from workbench.protocol.syncer import logged_values
from workbench.protocol.syncer.policy_view import PolicyView
from workbench.protocol.syncer.roster import Roster
from workbench.utils.unvalidated import Unvalidated

NOT_MEASURED = -1.0
"""Moving average of durations before its first sample."""


class RoundState(IntEnum):
    """States of a round (docs/design/protocol.md, "Rounds"); closed rounds leave the table."""

    OPEN = 0
    READY = 1
    GRACE = 2
    PULLING = 3
    MERGING = 4
    COMMITTING = 5


class PullState(IntEnum):
    """Outcomes of a PULL."""

    OUTSTANDING = 0  # no answer yet
    ARRIVED = 1  # the round has the contribution
    REFUSED = 2  # by the learner
    DROPPED = 3  # the syncer could not use the answer
    GONE = 4  # the learner was lost before it answered
    LIMIT = 5  # the round went on without the answer


class PullRecord(msgspec.Struct, gc=False):
    """A round's PULL to one learner, and its outcome."""

    incarnation: int  # of the learner when it was pulled
    sent_at: int  # [ns]
    base_version: int  # on which the requested work must build
    state: int = PullState.OUTSTANDING  # a `PullState`


class Contribution(msgspec.Struct, gc=False):
    """A learner's work on one fragment, as it has arrived at the syncer."""

    base_version: int  # version from which the learner has trained
    step: int  # local step after which the fragment was captured
    steps: int  # local steps of work in it
    tokens: int  # tokens of those steps
    digest: int  # xxh3-64, as the learner reports it
    handle: int  # number under which the driver keeps the payload; -1 without one
    norm: float = 0.0  # of its difference to the current version, measured by the receiver
    nbytes: int = 0  # size of the encoded payload
    is_far_out: bool | msgspec.UnsetType = msgspec.UNSET  # as in the event `Received`; unset for false


def contribution_columns(contribution: Any) -> dict[str, Any]:
    """Return the columns that a contribution, its message and its records share."""
    return {
        "base_version": contribution.base_version,
        "step": contribution.step,
        "steps": contribution.steps,
        "tokens": contribution.tokens,
        "digest": contribution.digest,
    }


class Reservation(msgspec.Struct):
    """A PULL that no round waits for, and then its answer (`workbench.protocol.syncer.late_contributions`)."""

    round: int  # that the PULL named
    base_version: int  # on which the requested work must build
    codec: str  # in which the answer must be encoded
    sent_at: int  # time of the PULL [ns]
    early: bool = False  # whether it was sent ahead of its round; otherwise its round merged without it
    contribution: Contribution | None = None  # the answer; None until it arrives
    arrived_seq: int = UNSET  # seq of the record FRAGMENT_BUFFERED; UNSET until then
    cause: tuple[int, int] | None = None  # process and seq of the learner's record of the capture
    detail: Unvalidated[Detail] = {}  # of FRAGMENT_BUFFERED, repeated when the contribution leaves the buffer
    taken: bool = False  # whether a round is merging it

    @property
    def is_buffered(self) -> bool:
        return self.contribution is not None and not self.taken


class GossipGroups(msgspec.Struct):
    """The groups of a round that may release rows ahead of its merge (`workbench.protocol.syncer.groups`)."""

    members: list[list[int]] = []  # all who were drawn, in the groups that average outer gradients
    ordered: list[int] = []  # learners whose rows the driver is computing
    released: dict[int, int] = {}  # digest of each released row, by learner
    has_failed: bool = False  # whether a part has failed, so that the rest is left to the round's merge
    merge_by: int = UNSET  # in an ending run, the time at which the round merges what it has


class Round(msgspec.Struct):
    """One round (t, p). Times are in ns of the syncer's clock, UNSET if not reached."""

    t: int  # its number, which with pace = steps is the global step at which it is due
    p: int  # index of its fragment
    state: int  # a `RoundState`
    revision: int  # of the settings at its opening
    settings: MergeSettings  # at its opening
    fresh_outer: bool  # whether the outer state is reset before the merge
    opened_at: int
    first_ready_at: int = UNSET  # when the first learner was ready
    quorum_at: int = UNSET  # start of the grace window; UNSET again if the quorum is lost
    window_ns: int = 0  # length of the grace window; FOREVER if it has no limit
    grace_ended_at: int = UNSET  # when it began to pull
    pull_until: int = UNSET  # deadline for the answers to its PULLs
    merge_at: int = UNSET  # when it first asked the driver for the merge
    pulls: dict[int, PullRecord] = {}  # by learner
    # those that have arrived and were not refused, by learner; stored states call them "here"
    contributions: dict[int, Contribution] = msgspec.field(default_factory=dict, name="here")
    guarded: list[int] = []  # learners refused by a guard or a codec: they count toward K, and are not pulled again
    left_out: dict[int, str] = {}  # by learner, the reason for which it is not merged, such as pull_limit
    merging: list[int] = []  # ids of the contributors in ascending order, from MERGING on
    weights: list[float] = []  # of these, not normalised
    stuck_since: int = UNSET  # when it lost its quorum; the time limit of unanswered PULLs starts then
    enough_at: int = UNSET  # when K contributions had arrived; UNSET while there are fewer
    kept_bases: list[int] = []  # versions that its merge keeps for reservations
    options: Unvalidated[Detail] = {}  # settings of its merge that are recorded only where they act
    not_fresh: list[int] | msgspec.UnsetType = msgspec.UNSET  # pulled although they ended no step in the window
    scheduled_rate: float | msgspec.UnsetType = msgspec.UNSET  # from its first outer step on, under a schedule
    trigger_memory: bytes | msgspec.UnsetType = msgspec.UNSET  # packed state after the trigger's decision, if it is new
    logged: list[LogEntry] | msgspec.UnsetType = msgspec.UNSET  # by its parts, until it has a record for them
    groups: GossipGroups | msgspec.UnsetType = msgspec.UNSET
    has_awaited_returns: bool | msgspec.UnsetType = msgspec.UNSET  # it has waited for learners after an outage

    @property
    def released(self) -> dict[int, int]:
        """By learner, the digests of the rows that it has released. With any, it cannot close without a merge."""
        return self.groups.released if self.groups else {}


RECENT_STEPS = 50
"""Number of steps for the median of durations."""
RECENT_PULLS = 5
"""Number of round trips that time an early PULL."""


class SentUpdate(msgspec.Struct, gc=False):
    """An UPDATE that was handed to the transport, and whose version no METADATA has shown yet."""

    version: int
    at: int  # time of the hand-over [ns]
    tries: int = 0  # how often this version was sent; 0 in a run without differences


class LinkFlow(msgspec.Struct, gc=False):
    """Last reports of incomplete payloads from a learner and to it [ns]."""

    uploaded_at: int  # NEVER without a report, like the next
    downloaded_at: int


class DirectRow(msgspec.Struct):
    """A learner's newest row of a fragment, and what it was told of it (`workbench.protocol.syncer.direct_rows`)."""

    version: int = UNSET
    outer: str = ""  # the optimiser that made it
    recipe: RowRecipe | None = None  # None if the learner cannot make it
    nbytes: int = 0  # of its params
    mixed_bytes: int = 0  # of the outer gradients that its group averages
    computed_version: int = UNSET  # that of its last UPDATE, if that had a recipe
    averaged: dict[int, tuple[int, ...]] = {}  # `Update.averaged` of the last two versions that it was sent


class LastStep(msgspec.Struct, gc=False, frozen=True):
    """A learner's last step in the journal, in a run with a budget."""

    tokens: int = 0
    global_step: int = 0  # that it reached with this step
    schedule_step: int = 0  # at which it read the learning rate schedule
    decay_steps: float = 0.0  # length of that schedule; 0 if the configuration gives it
    total_tokens: int = 0  # of all its steps so far, like the next
    total_sequences: int = 0


class Spending(msgspec.Struct, gc=False):
    """The count of a run's work beside its tokens (`workbench.protocol.syncer.spending`)."""

    sequences: int = 0  # of all steps
    largest_step: int = 0  # most tokens in a learner's step
    step_tokens: float = 0.0  # mean tokens of a joint step
    lock_step_offset: int = 0  # joint steps minus the learners' mean global step; 0 unless work was lost or added


class Closing(msgspec.Struct):
    """The end of a run whose budget is spent (`workbench.protocol.syncer.last_rounds`)."""

    reason: str  # the budget: tokens or seconds; or the reason of a stop that waits for the last rounds
    since: int  # start of the wait for the last steps [ns]
    stopped_at: int = UNSET  # end of that wait [ns]
    merged: list[int] = []  # fragments that have had their last round
    settled: dict[int, list[int]] = {}  # by fragment, the learners from which nothing more is expected
    misses: dict[int, int] = {}  # by learner, the last rounds that have waited for it in vain
    deadline: int = FOREVER  # at which a stop gives up the last rounds, since the machine will be taken away [ns]


class Member(msgspec.Struct):
    """A learner from the syncer's view.

    The lists from ``base`` to ``anew`` have an entry for each fragment. ``base``, ``c_steps``, ``healed``, ``n`` and
    ``g`` are as its latest METADATA or JOIN reported them.
    """

    learner: int  # its id, from 0
    process_number: int  # rises with each new process of this learner; -1 before its first JOIN
    incarnation: int  # rises with each new process, and with each return after it was declared lost
    connection: int  # the driver's number for its channels; UNSET without a connection
    connected: bool  # whether the connection counts as alive
    base: list[int]  # version that it has last folded, -1 for none
    c_steps: list[int]  # local steps of work that it holds on top of that version
    last_merged: list[int]  # version with its last merged contribution, -1 for none
    last_merged_step: list[int]  # local step of that contribution, -1 for none
    blocked: list[str]  # reason for which a PULL has failed since its latest METADATA; "" if none has
    anew: list[int]  # number of an open request to overwrite the fragment with the current version; 0 for none
    ended: int = -1  # highest number of a process that has ended, -1 for none
    healed: bool = False  # whether it has every fragment, has made a step on them, and its state is not corrupt
    quarantined: bool = False  # whether a guard or a user keeps it out of all merges
    last_heard: int = NEVER  # time of its latest message or bytes
    metadata_at: int = NEVER  # time of its latest METADATA or JOIN
    n: int = 0  # its local step, which counts the steps that it has made
    g: int = 0  # its global step, which UPDATEs raise too
    recent: list[int] = []  # durations of its last steps [ns]
    median_ns: int = 0  # of these; 0 before the first
    step_ema: float = NOT_MEASURED  # moving average of its step time [ns]; xi_step is the median over learners
    pull_ema: float = NOT_MEASURED  # moving average of its round trip, from a PULL to the answer [ns]
    send_ema: float = NOT_MEASURED  # moving average from an UPDATE to the METADATA that confirms it [ns]
    known_seq: int = 0  # seq of its last record in the journal
    joined_seq: int = 0  # seq of the syncer's record of its join
    asked_again_at: int = NEVER  # time of the last request for missing records
    last_step: int = 0  # last local step in the journal
    asked: dict[int, int] = {}  # times of unanswered PULLs of this incarnation, by round
    unanswered: int = 0  # consecutive losses because of a missing answer
    pending: dict[int, int] = {}  # queue of its UPDATEs: the version to send, by fragment
    sending: dict[int, int] = {}  # by fragment, when the transport got an UPDATE that has not left; one for each shard
    sent: dict[int, SentUpdate] = {}  # by fragment, the UPDATE that has left and that no METADATA has confirmed
    rounds_missed: int = 0  # consecutive closed rounds without it
    missed_why: dict[str, int] = {}  # the same by cause
    stalled: bool = False  # whether its latest METADATA is too old to count
    norms: dict[int, list[float]] = {}  # of its last merged contributions, by fragment
    norm_steps: dict[int, list[int]] = {}  # local steps of these
    opposed: int = 0  # consecutive rounds in which it opposed the others
    poisonings: int = 0  # consecutive contributions that were refused for their content
    suspect: bool = False  # one was refused for its content since its last merge: no peer gets its state
    relapses: int = 0  # quarantines by the guard since its last merge
    kept_since: int = UNSET  # local step at the start of a quarantine by the guard; UNSET outside one
    renewal: int = 0  # number of an open request to replace its params and opt_state; 0 for none
    source: str = "initial"  # where its process gets its state: initial, peer, snapshot or own (see `Welcome`)
    begin_seq: int = 0  # seq of the record of a later decision about that source; 0 for none
    recent_pulls: list[int] = []  # its last round trips from PULL to answer [ns]
    lagging: str = ""  # "far" or "slow" if it is pulled early, otherwise ""
    reserved: dict[int, Reservation] = {}  # its early and late PULLs; by fragment, like the next three
    asked_early: dict[int, tuple[int, int]] = {}  # round and time of an unanswered early PULL
    offered: dict[int, int] = {}  # version of the last UPDATE to this incarnation
    merged_buffered: dict[int, int] = {}  # last version with a buffered contribution of it while it was not far
    first_number: int = UNSET  # process number of the first incarnation of its present process
    accounted: dict[int, tuple[int, int]] = {}  # steps and tokens that the journal has of each process, by that number
    # By fragment, under an emulated topology: its last merged version, and the `Update.link_bytes` of that.
    link_bytes: dict[int, tuple[int, tuple[int, int]]] = {}
    link_hops: dict[int, int] | msgspec.UnsetType = msgspec.UNSET  # likewise; unset leaves stored states as they were
    summaries: dict[int, tuple[int, list[float]]] = {}  # base version, and the latest summary for the trigger
    summary_error: str = ""  # of the trigger, in place of its latest summary
    recent_sequence_s: list[float] = []  # time for one sequence in its last steps, under a work policy
    progress: float = 1.0  # share of its last step that was done by the deadline
    unusable_parts: list[int] = []  # checkpoints whose part its present process could not use
    reached_round: int | msgspec.UnsetType = msgspec.UNSET  # with pace = any_step: for which its last step counts
    read: Ranges | msgspec.UnsetType = msgspec.UNSET  # under a budget of epochs, the sequences of all its steps
    read_by_part: Ranges | msgspec.UnsetType = msgspec.UNSET  # in the state at a checkpoint: those up to its own part
    flow: LinkFlow | msgspec.UnsetType = msgspec.UNSET  # unset, it leaves stored states as they were
    hand_off_ema: float | msgspec.UnsetType = msgspec.UNSET  # moving average of an UPDATE's time at the transport [ns]
    counted_step: LastStep | msgspec.UnsetType = msgspec.UNSET  # only in a run with a budget, like the next
    has_stopped: bool | msgspec.UnsetType = msgspec.UNSET  # as its latest METADATA reported; unset for false
    # Its last refused norm over the usual ones; unset once it is merged again.
    refused_growth: float | msgspec.UnsetType = msgspec.UNSET
    reached: tuple[int, ...] | msgspec.UnsetType = msgspec.UNSET  # as in its latest METADATA; unset for none
    grad_sketch: tuple[int, list[float]] | msgspec.UnsetType = msgspec.UNSET  # its latest, after the local step of that
    # (batch, accumulation) in its latest WELCOME or CHANGE; of these, those that are new and that no step has had yet.
    told_sizes: list[tuple[int, int]] | msgspec.UnsetType = msgspec.UNSET
    untried_sizes: list[tuple[int, int]] | msgspec.UnsetType = msgspec.UNSET
    direct_rows: dict[int, DirectRow] | msgspec.UnsetType = msgspec.UNSET  # by fragment, once it has reached a peer
    busy_at: int | msgspec.UnsetType = msgspec.UNSET  # time of its last heartbeat that told of work on a fragment

    @property
    def uploaded_at(self) -> int:
        """Time of the last report that a payload from this learner is under way [ns]; NEVER without one."""
        return self.flow.uploaded_at if isinstance(self.flow, LinkFlow) else NEVER

    @property
    def downloaded_at(self) -> int:
        """Time of its last report that a payload of the syncer is still arriving [ns]; NEVER without one."""
        return self.flow.downloaded_at if isinstance(self.flow, LinkFlow) else NEVER

    def supersedes(self, process_number: int) -> bool:
        """Return whether a process of this learner has ended, or a later one has joined."""
        return process_number <= self.ended or process_number < self.process_number

    def sample_pull(self, round_trip_ns: int) -> None:
        """Sample the time from a PULL to its answer."""
        self.unanswered = 0
        self.pull_ema = ema(self.pull_ema, round_trip_ns)
        self.recent_pulls = [*self.recent_pulls, round_trip_ns][-RECENT_PULLS:]

    def sample_hand_off(self, duration_ns: int) -> None:
        """Sample the time that an UPDATE took to leave, which tells a narrow link from a long one."""
        average = NOT_MEASURED if self.hand_off_ema is msgspec.UNSET else self.hand_off_ema
        self.hand_off_ema = ema(average, duration_ns)

    def sample_step(self, step_ns: int) -> None:
        """Sample a local step: the moving average (xi_step is the median of these) and the median."""
        self.recent.append(step_ns)
        if len(self.recent) > RECENT_STEPS:
            del self.recent[0]
        self.median_ns = sorted(self.recent)[len(self.recent) // 2]
        self.step_ema = ema(self.step_ema, step_ns)

    def forget_steps(self) -> None:
        """Forget the step times of an earlier process."""
        self.recent = []
        self.recent_sequence_s = []
        self.median_ns = 0
        self.step_ema = NOT_MEASURED


def new_member(learner: int, fragments: int) -> Member:
    """Return an unknown learner: no process, no connection, nothing to merge."""
    return Member(
        learner=learner,
        process_number=-1,
        incarnation=0,
        connection=UNSET,
        connected=False,
        base=[-1] * fragments,
        c_steps=[0] * fragments,
        last_merged=[-1] * fragments,
        last_merged_step=[-1] * fragments,
        blocked=[""] * fragments,
        anew=[0] * fragments,
    )


_STORED_NAMES = {
    "checkpoint": "snapshot",
    "checkpoint_wanted": "snapshot_wanted",
    "checkpoint_serial": "snapshot_serial",
    "checkpoint_done": "snapshot_done",
    "checkpoint_steps": "snapshot_steps",
    "checkpoint_at": "snapshot_at",
    "checkpoint_merges": "snapshot_merges",
}
"""Fields of `SyncerState` that have another name in its files."""


class LoadingLearner(msgspec.Struct):
    """Times of the signs that a learner has given before it joined [ns]."""

    first_sign_at: int
    last_sign_at: int


class Shards(msgspec.Struct):
    """The shards of one process of the syncer (`workbench.protocol.syncer.shards`)."""

    count: int
    joined: list[int] = []
    collecting: list[int] = []  # versions that the end of the run has ordered back; empty before that
    collected: list[int] = []  # those that have come
    give_up_at: int = FOREVER  # after a stop, the end of the wait for missing shards
    has_lost_disk: bool = False  # whether one came without its versions, so that a resume must go back


class SyncerState(msgspec.Struct, rename=_STORED_NAMES):
    """Complete state of the syncer machine. The lists from ``versions`` to ``outer_revision`` are by fragment."""

    fixed: FixedSettings  # the settings that cannot change during the run
    book: VersionedSettings  # the live settings in force
    members: dict[int, Member]  # by id, ascending
    versions: list[int]  # current version; 0 is the initial weights, and each merge adds 1
    version_rounds: list[int]  # round that made the current version; 0 before the first merge
    merged_at: list[int]  # time of its commit; NEVER before the first merge
    sync_since: list[int]  # start of its sync time xi_sync; UNSET once the transport has taken an UPDATE of it
    outer_revision: list[int]  # settings revision of the outer state
    rules: int = 0  # revision of the protocol's rules at the syncer's last start
    incarnation: int = 0  # rises with each start of the syncer
    epoch: int = 0  # rises when a resume returns to a checkpoint
    seq: int = 0  # number of the syncer's last record
    clock: tuple[int, ...] = ()  # vector clock: the last known seq of each process
    known_seq: dict[int, int] = {}  # last record in the journal of processes other than learners
    changed_seq: int = 0  # record of the last change of settings
    rounds: dict[int, Round] = {}  # in flight, by t, ascending
    opened_t: int = 0  # last opened round
    next_t: int = 1  # number of the next round to open
    next_p: int = 0  # fragment of that round
    closed_below: int = 1  # oldest round that is not closed
    merges: int = 0  # committed so far, over all fragments
    began: bool = False  # whether rounds may open
    start_until: int = UNSET  # time at which rounds begin even if some learners have not joined
    short_since: int = UNSET  # since when fewer than K learners are available, before rounds begin; else UNSET
    next_beat: int = 0  # time of the next heartbeat
    xi_quorum: float = 0.0  # moving average of the time from a round's first ready learner to its quorum [ns]
    xi_sync: float = 0.0  # moving average of the time to pull, merge and send [ns]
    xi_quorum_known: bool = False  # whether that average has a sample, like the next
    xi_sync_known: bool = False
    transfers: dict[int, StateTransfer] = {}  # states on their way, by joiner
    transfer_serial: int = 0  # number of the last request
    checkpoint: CheckpointInProgress | None = None  # the checkpoint in progress
    checkpoint_wanted: str = ""  # author of a request for another one; "" without a request
    checkpoint_serial: int = 0  # number of the last started one
    checkpoint_done: int = -1  # newest complete one, -1 for none
    checkpoint_steps: dict[int, int] = {}  # local steps of the learners in it
    checkpoint_at: int = 0  # start of the last one
    checkpoint_merges: int = 0  # `rounds_done` at that time
    resumed_from: int = -1  # checkpoint to which this epoch returned, -1 for none
    added: list[int] = []  # learners that were added during the run
    removed: list[int] = []  # learners that are gone for good
    shares: dict[int, int] = {}  # micro-batches of a step by learner, for a constant global batch
    quorum_lost: bool = False  # fewer than K learners can become ready
    anew_serial: int = 0  # number of the last request to fold anew
    ending: str = ""  # reason for which the run is ending; "" while it goes on
    ending_until: int = UNSET  # time limit for the learners to leave
    finished: bool = False
    wake_at: int = UNSET  # time at which the machine wants the input `Woken`
    began_at: int = UNSET  # start of training
    tokens_made: int = 0  # of all steps; like the next only in runs with such a budget
    loss_reached: bool = False  # an evaluation has reached the target loss
    declined: int = 0  # rounds closed without a merge by the trigger, or at the end of a script's loop
    assignments: dict[int, Assignment] = {}  # of the work policy, by learner
    work_error: str = ""  # its last recorded error
    stored_parts: dict[int, list[int]] = {}  # by learner, the newest checkpoints with a part of it, ascending
    saves_at_end: bool | msgspec.UnsetType = msgspec.UNSET  # unset, it leaves stored states as they were
    loop_end: int | msgspec.UnsetType = msgspec.UNSET  # global step at which the first script ended its loop
    global_step: int | msgspec.UnsetType = msgspec.UNSET  # with pace = any_step: the highest of any learner
    save_until: int = UNSET  # time limit for the parts of a stop's checkpoint; UNSET once the learners may leave
    write_until: int = UNSET  # time limit for writing a checkpoint at the end of the run
    # Bytes of the newest differences by fragment and version. In a run without any it is unset, and so never stored.
    difference_bytes: dict[int, dict[int, int]] | msgspec.UnsetType = msgspec.UNSET
    # Under an all-gather, by fragment: the version of its newest difference, and each learner's bytes in that.
    gathered_bytes: dict[int, tuple[int, dict[int, int]]] | msgspec.UnsetType = msgspec.UNSET
    # Learners whose autosave is newer than their checkpoint, each with its last local step before the resume.
    autosaved: dict[int, int] | msgspec.UnsetType = msgspec.UNSET
    logged: dict[str, LogEntry] | msgspec.UnsetType = msgspec.UNSET  # newest by name, for a policy or a trigger
    staleness_ceiling: int | msgspec.UnsetType = msgspec.UNSET  # see `SyncerMachine.start`
    part_states: dict[str, str] | msgspec.UnsetType = msgspec.UNSET  # see `workbench.protocol.syncer.part_states`
    policy_view: PolicyView | msgspec.UnsetType = msgspec.UNSET  # only under a custom work policy or trigger
    spending: Spending | msgspec.UnsetType = msgspec.UNSET  # in a run with a budget, from its first step on
    closing: Closing | msgspec.UnsetType = msgspec.UNSET  # once the budget is spent
    loading: dict[int, LoadingLearner] | msgspec.UnsetType = msgspec.UNSET  # by learner, until rounds begin
    dealt: dict[int, Ranges] | msgspec.UnsetType = msgspec.UNSET  # by learner, the unread sequences of the epochs
    returning: dict[int, int] | msgspec.UnsetType = msgspec.UNSET  # by learner, until when it is awaited
    reconnecting_until: int | msgspec.UnsetType = msgspec.UNSET  # end of that wait after the last long suspension
    shards: Shards | msgspec.UnsetType = msgspec.UNSET  # unset if the syncer merges by itself

    @property
    def budget(self) -> BudgetSettings | None:
        """The settings of the run's budget; None without one."""
        return self.fixed.budget or None

    @property
    def is_in_lock_step(self) -> bool:
        """Whether learners and rounds wait for each other, so that every learner makes every global step."""
        policy = self.book.policy
        awaits_all = policy.grace == "all" or policy.quorum >= self.fixed.learners
        return awaits_all and self.book.learner.lead is not None and self.fixed.pace == "steps"

    @property
    def awaits_all_work(self) -> bool:
        """Whether rounds wait for every learner that is alive, and one that is left out would lose several steps."""
        return self.book.policy.grace == "all" and self.is_in_lock_step and self.fixed.sync_interval > 1

    @property
    def joint_steps(self) -> float:
        """The work so far, in steps of all learners with the configured batch; 0 without a budget of tokens."""
        budget = self.budget
        if budget is None or not budget.joint_sequences or self.spending is msgspec.UNSET:
            return 0.0
        return self.spending.sequences / budget.joint_sequences

    def budget_news_for(self, member: Member) -> BudgetNews:
        """Return what a message tells a learner about the budget."""
        spending = self.spending or Spending()
        offset = spending.lock_step_offset if self.is_in_lock_step else self.joint_steps - member.last_step
        return BudgetNews(
            is_spent=self.closing is not msgspec.UNSET,
            offset=float(offset),
            is_in_lock_step=self.is_in_lock_step,
            step_tokens=spending.step_tokens,
        )

    @property
    def rounds_done(self) -> int:
        """Rounds that count towards ``rounds``."""
        return self.merges + self.declined

    @property
    def has_released_rows(self) -> bool:
        """Whether some learners may hold a version that is not current yet."""
        return self.fixed.topology != STAR and any(round_.released for round_ in self.rounds.values())

    def versions_for(self, learner: int) -> list[int]:
        """Return the version of each fragment that a learner is to have: the next one if its row is released."""
        if not self.has_released_rows:
            return self.versions
        ahead = {round_.p for round_ in self.rounds.values() if learner in round_.released}
        return [version + (fragment in ahead) for fragment, version in enumerate(self.versions)]

    def member(self, learner: int) -> Member:
        """Return a learner, which is added if it is unknown."""
        if learner not in self.members:
            self.members[learner] = new_member(learner, self.fixed.fragments)
            self.members = dict(sorted(self.members.items()))
        return self.members[learner]

    def show_policy(self, records: Sequence[Record]) -> None:
        """Let a custom work policy or trigger know of the journal's next records."""
        if self.policy_view is msgspec.UNSET:
            if not (read_part(self.fixed.trigger).digest or read_part(self.fixed.work).digest):
                return
            self.policy_view = PolicyView()
        for record in records:
            self.policy_view.note(record)

    def open_round(self, t: int, p: int, revision: int, now: int) -> None:
        """Add (t, p) to the table with the current arithmetic settings, which have this revision."""
        fresh_outer = self.outer_revision[p] < self.book.outer_since
        self.rounds[t] = Round(
            t=t,
            p=p,
            state=RoundState.OPEN,
            revision=revision,
            settings=self.book.merge,
            fresh_outer=fresh_outer,
            opened_at=now,
        )

    def sample_quorum(self, wait_ns: int) -> None:
        """Sample xi_quorum: from the first ready learner to the K-th."""
        self.xi_quorum = _sampled(self.xi_quorum, wait_ns, self.xi_quorum_known)
        self.xi_quorum_known = True

    def sample_sync(self, sync_ns: int) -> None:
        """Sample xi_sync: from the end of grace to the UPDATE's hand-over to the transport."""
        self.xi_sync = _sampled(self.xi_sync, sync_ns, self.xi_sync_known)
        self.xi_sync_known = True

    def closed_for(self, member: Member) -> int:
        """Return the oldest round that a learner with a lead must not count as closed by a message's header.

        A heartbeat overtakes an UPDATE on a slow link. The learner would step on, and the fold overwrite those steps.
        """
        lead = self.book.learner.lead
        if lead is None:
            return self.closed_below
        if self.fixed.fold_at == "due" and lead < self.fixed.overlap:  # the fold needs steps beyond the lead
            return self.closed_below
        versions = zip(member.base, self.versions, self.version_rounds, strict=True)
        # A new process waits for all fragments anyway. A restored one has bases, which it has still to report.
        base_min = -1 if member.source == "own" else 0
        unfolded_rounds = [t for base, version, t in versions if base_min <= base < version and version > 0]
        return min([self.closed_below, *unfolded_rounds])

    def renew_closed_below(self) -> None:
        """Update the oldest round that is not closed."""
        self.closed_below = min(self.rounds, default=self.next_t)


def _sampled(average: float, sample: float, known: bool) -> float:
    if not known:
        return float(sample)
    return average + EMA_FACTOR * (sample - average)


def shift(state: SyncerState, gap: int, heard_least: int = NEVER) -> None:
    """Shift all times by ``gap`` after this process was suspended (docs/design/protocol.md, "Suspended processes").

    No learner counts as last heard of before ``heard_least``: messages that arrived meanwhile are handled before any
    timeout.
    """

    def moved(at: int) -> int:
        return at if at in (UNSET, NEVER) else at + gap

    def move(owner: Any, *names: str) -> None:
        for name in names:
            setattr(owner, name, moved(getattr(owner, name)))

    move(state, "start_until", "short_since", "ending_until", "next_beat", "checkpoint_at", "save_until", "write_until")
    if state.closing is not msgspec.UNSET:
        move(state.closing, "since", "stopped_at")
    if state.loading is not msgspec.UNSET:
        for signs in state.loading.values():
            move(signs, "first_sign_at", "last_sign_at")
    if state.returning is not msgspec.UNSET:
        state.returning = {learner: moved(at) for learner, at in state.returning.items()}
    if state.reconnecting_until is not msgspec.UNSET:
        move(state, "reconnecting_until")
    if state.checkpoint is not None:
        move(state.checkpoint, "started_at")
        for part in state.checkpoint.parts.values():
            move(part, "progress_at")
    for transfer in state.transfers.values():
        move(transfer, "asked_at")
    state.merged_at = [moved(at) for at in state.merged_at]
    state.sync_since = [moved(at) for at in state.sync_since]
    for member in state.members.values():
        move(member, "last_heard", "metadata_at", "asked_again_at")
        member.last_heard = max(member.last_heard, heard_least)
        if member.busy_at is not msgspec.UNSET:
            move(member, "busy_at")
        if isinstance(member.flow, LinkFlow):
            move(member.flow, "uploaded_at", "downloaded_at")
        member.sending = {p: moved(at) for p, at in member.sending.items()}
        member.asked = {t: moved(at) for t, at in member.asked.items()}
        member.asked_early = {p: (t, moved(at)) for p, (t, at) in member.asked_early.items()}
        for reservation in member.reserved.values():
            move(reservation, "sent_at")
        for sent in member.sent.values():
            move(sent, "at")
    for round_ in state.rounds.values():
        move(round_, "opened_at", "first_ready_at", "quorum_at", "grace_ended_at", "pull_until", "merge_at")
        move(round_, "stuck_since", "enough_at")
        if round_.groups:
            move(round_.groups, "merge_by")
        for pull in round_.pulls.values():
            move(pull, "sent_at")


class StateTransfer(msgspec.Struct):
    """Transfer of a peer's state to a joiner."""

    joiner: int
    incarnation: int
    number: int = UNSET  # of the current request
    donor: int = UNSET  # learner that was asked, UNSET before the first request
    tried: list[int] = []  # learners that were asked before
    stamp: list[int] = []  # versions at the time of the request
    asked_at: int = UNSET  # start of its time limit: the request, the sending to the joiner, or its last bytes [ns]
    relayed: bool = False  # whether the state was sent to the joiner
    handle: int = UNSET  # its payload until it has arrived
    paused_ns: int | msgspec.UnsetType = msgspec.UNSET  # time since then in which the link carried other payloads
    is_copying: bool | msgspec.UnsetType = msgspec.UNSET  # whether the donor has begun its copy, and not finished it
    silent: list[int] | msgspec.UnsetType = msgspec.UNSET  # peers that stayed silent once, and may be asked again
    is_direct: bool | msgspec.UnsetType = msgspec.UNSET  # whether the joiner was told to fetch it from the donor
    unreachable: list[int] | msgspec.UnsetType = msgspec.UNSET  # peers from which such a fetch has failed


class CheckpointParticipant(msgspec.Struct):
    """Participant of a checkpoint: its received MARKERs, and its state."""

    incarnation: int
    marked: list[bool] = msgspec.field(default_factory=lambda: [False, False])
    kept: bool = False
    seq: int = UNSET
    step: int = UNSET
    base: list[int] = []
    digest: int = 0
    nbytes: int = 0
    facts: dict[str, Any] = {}
    progress_at: int = UNSET  # when bytes of its state last arrived [ns]


class CheckpointInProgress(msgspec.Struct):
    """A checkpoint in progress."""

    number: int
    seq: int  # record of the syncer's own state
    started_at: int  # [ns]
    manifest: Unvalidated[Detail]  # the syncer's part, from `checkpoints.manifest_of`
    parts: dict[int, CheckpointParticipant] = {}  # participants that are not lost
    # headers of messages from before their channel's MARKER that came after the syncer's state
    in_flight: list[dict[str, Any]] = []
    handles: list[int] = []  # payloads of the parts
    writing: bool = False
    late: dict[int, str] = {}  # learners that were not waited for any longer: silent, damaged or stop


LATE_WAKE_NS = 500_000_000
"""Delay of a wake-up above which the process counts as suspended (docs/design/protocol.md, "Suspended processes")."""


class SyncerCore:
    """State with its indexes, time, and the actions for the current input."""

    __slots__ = ("layouts", "now", "out", "roster", "state")

    def __init__(self, state: SyncerState, layouts: Sequence[FragmentLayout] = ()) -> None:
        self.state = state
        self.layouts = layouts  # by fragment; empty in a simulation without a model
        self.roster = Roster(state)  # cached groups and rankings of the members
        self.now = 0  # time of the current input [ns]
        self.out: list[Action] = []  # for the driver to carry out, in this order

    def tensors_of(self, p: int) -> FragmentLayout:
        """Return the tensors of a fragment, for the context of a part."""
        return self.layouts[p] if self.layouts else FragmentLayout((), (), (), (0,), 0)

    def record(self, kind: Kind, cause: tuple[int, int] | None = None, **columns: Unpack[RecordColumns]) -> int:
        """Make the syncer's next record, written before any later action; return its seq."""
        state = self.state
        state.seq += 1
        state.clock = tick_clock(state.clock, SYNCER, state.seq)
        record = Record(
            kind, SYNCER, state.incarnation, state.seq, self.now, state.clock, cause, epoch=state.epoch, **columns
        )
        self.append([record])
        return state.seq

    def append(self, records: list[Record]) -> None:
        """Write ``records`` to the journal before everything that follows."""
        self.state.show_policy(records)
        logged_values.note(self.state, records)
        if self.out and type(self.out[-1]) is Append:
            self.out[-1].records.extend(records)
        else:
            self.out.append(Append(list(records)))

    def amend(self, amended: Callable[[Detail], Detail]) -> Record:
        """Change the detail of the syncer's last record, which must be one of the present input; return the record."""
        batches = [action.records for action in self.out if type(action) is Append]
        places = [(batch, at) for batch in batches for at, record in enumerate(batch) if record.process == SYNCER]
        batch, at = places[-1]
        batch[at] = replace(batch[at], detail=amended(batch[at].detail))
        return batch[at]

    def merge_clock(self, clock: tuple[int, ...]) -> None:
        """Update the clock at a receive: elementwise maximum."""
        self.state.clock = merge_clocks(self.state.clock, clock)

    def send(self, member: Member, kind: Callable[..., Message], bulk: bool = False, **fields: Any) -> None:
        """Send a learner a message of a kind; the fields that all messages have are filled in here."""
        state = self.state
        acked = member.known_seq
        common = {"acked": acked, "closed_below": state.closed_for(member), "clock": state.clock}
        if state.began_at != UNSET:
            common["began_ns"] = state.began_at
        if state.budget is not None and not bulk:
            common["budget"] = state.budget_news_for(member)
        if state.dealt and not bulk:
            common["dealt"] = state.dealt.get(member.learner, ())
        message = kind(incarnation=member.incarnation, **common, **fields)
        self.out.append(Send(member.connection, BULK if bulk else CONTROL, message))

    def dismiss(self, connection: int, reason: str, acked: int = 0) -> None:
        """Send away a process that is not wanted."""
        state = self.state
        # It may never have got an incarnation; a learner obeys an END with -1 whatever its own is.
        end = End(incarnation=-1, reason=reason, acked=acked, closed_below=state.closed_below, clock=state.clock)
        self.out.append(Send(connection, CONTROL, end))

    def available_members(self) -> list[Member]:
        """Return the learners that may count toward a quorum: connected and not quarantined."""
        return [member for member in self.state.members.values() if member.connected and not member.quarantined]
