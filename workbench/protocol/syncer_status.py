"""Keys of the status that the syncer sends to the supervisor and to telemetry. Times are on the run's clock."""

from __future__ import annotations

from typing import Any, NotRequired, TypedDict


class LinkStatus(TypedDict, total=False):
    """Traffic of a learner's link [B/s]."""

    up_per_s: float
    down_per_s: float
    up_needed_per_s: float  # if the learner were in every merge
    down_needed_per_s: float

    # from the kernel, over TCP only
    rtt_s: float
    resent: float  # fraction of the outgoing segments
    speed_per_s: float  # of the last outgoing burst


class StarvedStatus(TypedDict):
    """Reason for which a learner keeps missing merges."""

    cause: str
    remedy: str
    rounds: int  # missed


class LostWork(TypedDict):
    """Learner that loses half of its work, or whose link is too narrow. Steps are those that set the pace."""

    learner: int
    cause: str  # see `workbench.health.diagnosis`
    merged_share: float
    settings: dict[str, Any]  # that would help, by key

    has_custom_fold: NotRequired[bool]  # which may keep the unmerged work, so that the share is a lower bound

    # unknown of an unreachable learner
    bytes_per_s: NotRequired[float | None]  # of its link; None if that is too fast to measure
    is_upper_bound: NotRequired[bool]  # whether no payload got through in time, so that the link may be slower still
    needed_bytes_per_s: NotRequired[float]
    round_trip_steps: NotRequired[float]
    slowdown: NotRequired[float]  # duration of its own step [steps]

    first_s: NotRequired[float]  # on a tape: start of the first window with this cause, from the start of training
    last_s: NotRequired[float]  # end of the last one


class LongRounds(TypedDict):
    """Rounds that stretch the sync interval."""

    round_steps: float
    period: int  # sync interval as it was set [steps]
    interval_steps: float  # as it is
    run_steps: int | None  # length of the run, if that outlasts the learning rate schedule
    schedule_steps: int | None  # length of that schedule
    settings: dict[str, Any]  # that would help, by key


class MemberStatus(TypedDict, total=False):
    """Learner as the syncer knows it."""

    connected: bool
    lost: str  # reason, while it is not connected
    silent_s: float | None  # since its last message
    healed: bool
    counts: bool  # for the quorum
    stalled: bool
    quarantined: bool
    flagged: bool  # against the others in several rounds running
    step: int  # local step n
    g: int  # global step
    behind: float  # versions, the mean over fragments by their sizes
    starved: StarvedStatus | None
    fresh_opt_state_at_s: float | None  # its first step, if no peer or checkpoint gave it an opt_state
    loss: float | None  # of its last step
    tokens_per_s: float
    stepped: int  # number of its last process that made a step, 0: none
    starts: int  # processes that have joined
    where: str  # host and pid, if it reported them
    link: LinkStatus


class MergeStatus(TypedDict, total=False):
    """Last merge; empty before the first."""

    round: int
    fragment: int
    learners: list[int]
    time_s: float


class CheckpointStatus(TypedDict, total=False):
    """Protection of the run by checkpoints (docs/reference/status.md)."""

    number: int | None  # of the newest complete one
    age_s: float | None  # of its cut
    unprotected_s: float  # training that no checkpoint holds
    due_s: float | None  # age at which the next should be complete; None without a schedule
    saving: int | None  # number of the one in progress
    without: list[str]  # labels of the learners that the newest lacks
    failed: str  # why the last one was abandoned
    cuts_s: dict[str, float]  # times of the recent cuts, by number
    notices: dict[str, str]  # recent lines, by the seq of their record


class CheckpointResult(TypedDict):
    """End of a checkpoint."""

    snapshot: int  # its number
    why_not: str | None  # None if it is complete


class CheckpointAnswer(CheckpointResult):
    """End of a checkpoint that was requested."""

    answer: int  # ticket of the request


class TrainingStatus(TypedDict, total=False):
    """Keys that the supervisor passes on into the status of the run."""

    merges: int
    declined: int  # rounds in which the trigger saw no need for a merge
    tokens_merged: int
    round: int  # last opened
    began: bool  # whether rounds may open
    began_s: float | None
    gathers: bool  # it has had no quorum yet, and waits for learners to start
    ending: str  # reason, "" while it goes on
    quorum: int
    quorum_lost: bool
    quorum_lost_since_s: float | None
    grace: str  # policy
    window_s: float | None  # last grace window
    last_merge: MergeStatus
    storage_full: str  # error, while the journal cannot be written
    rule_failed: str  # error of a custom part since the last merge
    log_refusals: list[str]  # why values of ``wb.log`` are not recorded
    revision: int  # of the settings
    settings: dict[str, Any]  # live settings in force, by key
    added: list[int]  # learners
    removed: list[int]
    checkpoint: CheckpointStatus
    lost_work: list[LostWork]  # in the last few sync intervals, like the next
    long_rounds: LongRounds | None
    refused: dict[str, int]  # frames and connections, by reason


class SyncerStatus(TrainingStatus, total=False):
    """Run as the syncer knows it; the supervisor's copy is empty before the first report."""

    learners: dict[str, MemberStatus]  # by learner, as text
