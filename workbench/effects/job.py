"""The job that a worker gets for the arms of one effect."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from workbench.effects.design import Design
from workbench.effects.store import ARMS, CHANGED, ArmSpec, Pair
from workbench.replay.what_if.plan import BRANCH, WhatIfQuestion
from workbench.replay.what_if.timing.measured import MeasuredRun
from workbench.sweeps.recording import UserFiles

EARLY_FORK_SHARE = 0.25
"""Merges before a fork over those after it, up to which restoring a script would save little more than its check."""


class EffectJob(NamedTuple):
    """Everything that a process needs to train the arms of one effect."""

    ticket: str  # differs for each call, so that a process checks what it has kept from an earlier one
    run: str
    events: int | None  # of a growing tape, as the caller saw it
    question: WhatIfQuestion
    design: Design
    route: str
    checkpoint: int | None  # number of the one that the caller has planned to start from
    measured: MeasuredRun  # one model of time for all arms, whichever checkpoint each can use
    sources: dict[str, str]  # code that the caller trusts, by digest
    files: UserFiles  # those that its arms rest on
    array_folders: tuple[str, ...] = ()  # with the arrays of the trusted code
    drafts_folder: str | None = None  # in which arms report how far they are
    is_restore_checked: bool = False  # a process has run `ArmTrainer.restore_script` for this job
    restore_failure: str | None = None  # what that returned
    spec: ArmSpec | None = None  # of its unchanged arms, if other questions may share them
    shared_pairs: frozenset[int] = frozenset()  # those whose unchanged arm another question has trained

    def list_arms_to_train(self, pair_number: int) -> tuple[str, ...]:
        if pair_number in self.shared_pairs:
            return (CHANGED,)
        return ARMS

    @property
    def has_late_fork(self) -> bool:
        """Whether the arms branch off late enough that restoring a script at the fork saves time."""
        return self.route == BRANCH and self.design.fork_merge > EARLY_FORK_SHARE * self.design.horizon


class PairTask(NamedTuple):
    """A pair that is to be trained."""

    job: EffectJob
    pair_number: int


type PairCallback = Callable[[EffectJob, int, Pair], object]
"""Receiver of a job, the number of a pair, and the arms that were trained for it."""


def count_arms(tasks: Sequence[PairTask]) -> int:
    """Count the arms that these pairs need, without those that another question has trained."""
    return sum(len(job.list_arms_to_train(pair_number)) for job, pair_number in tasks)


def collect_custom_sources(tasks: Sequence[PairTask]) -> set[str]:
    """Return the source code of all custom parts that these pairs use."""
    return {source for task in tasks for source in task.job.files.sources}
