"""Keys of `Run.status`. Those inherited from the syncer's status are absent until it has reported them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypedDict

from workbench.protocol.syncer_status import MemberStatus, TrainingStatus


class ProcessStatus(TypedDict):
    """Process that the supervisor restarts."""

    state: str  # see `ManagedProcess`; also stopped, and of a standalone learner connected, silent, lost or left
    pid: int  # 0 without a process on this machine
    number: int  # of its present start


class SyncerProcessStatus(ProcessStatus):
    """Syncer as the supervisor knows it."""

    silent_s: float  # since its last status


class LearnerCondition(MemberStatus):
    """Keys that decide the word for a learner's state, also at a moment of a tape."""

    state: str
    number: int
    acting: Sequence[str]  # kinds of the faults that act on it


class LearnerProcessStatus(LearnerCondition, ProcessStatus):
    """Learner as the syncer and the supervisor know it."""

    learner: int
    label: str
    device: str  # its accelerators, "" without any
    faults: list[str]  # the same as ``acting``
    line: str  # error of a process that failed
    line_of: int  # number of that start
    how: str  # end of its last process: exit 0, SIGKILL
    log: str  # path


class MirrorProgress(TypedDict):
    """Keys that the mirror process fills."""

    error: str  # "" while it works
    checkpoint: int | None  # newest in the mirror
    term: int  # of the lease, 0 before the log is read


class MirrorStatus(MirrorProgress):
    """Copy of the run in a bucket."""

    url: str
    standby: bool
    lag_s: float  # age of the newest mirrored event
    checkpoint_age_s: float | None


class RunStatus(TrainingStatus):
    """State of a run that goes on; it always has ``merges``."""

    rounds: int  # planned merges
    phase: str  # starting, running, storage_full or ending
    run: str  # path of its folder
    address: str  # for learners of other machines, else ""
    mirror: MirrorStatus | None
    elapsed_s: float  # the run's clock
    skipped: list[str]  # faults that came due while nothing ran
    skipped_files: str  # line on files that are not trained on
    model_note: str  # line on the model, such as on variables that are not among the weights
    script_finishing: bool  # the code after a script's loop runs
    val_loss: float | None
    val_merges: int | None  # merges at that evaluation
    loss_unit: str
    syncer: SyncerProcessStatus
    processes: list[int]  # pids
    learners: list[LearnerProcessStatus]
