"""Place of a copy in its script's loop, which follows from the global step."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from workbench_loop.plan import CopyPlan, LoopStart
from workbench_loop.state import LoopRefusal

UNEVEN_STEPS_MAX = 3
"""Steps in a row with an unexpected number of batches. An epoch's end or a dropped batch explains fewer."""


class LoopProgress:
    """The run's ``global_step``, the learner's ``own_step``, and what this process has seen of the loop.

    ``epoch`` is the one that the script believes itself in, and ``epochs_entered`` counts those that it has begun.
    ``batches_taken`` counts the dealt batches of the present step, of which ``batch`` is the last.
    ``state_epoch`` is the epoch to which the carried state belongs; a peer's may be older than the global step.
    ``stopped_at`` is the global step at which this copy has left its loop early.
    Steps count from the run's beginning, and ``loop`` turns them into the script's own numbers.
    """

    def __init__(self, plan: CopyPlan) -> None:
        self.plan = plan
        self.shape = plan.shape
        self.loop = plan.loop or LoopStart()
        self.global_step = 0
        self.own_step = 1
        self.rate_scale = 1.0
        self.steps_made = self.epoch = self.epochs_entered = self.batches_taken = 0
        self.batch: Any = None
        self.has_read_epoch = self.steps_scheduler = False
        self.state_epoch: int | None = None
        self.stopped_at: int | None = None
        self._loader: Any = None
        self._uneven_steps = 0

    def declare(self, **lengths: int) -> None:
        """Note fields of the `LoopShape`."""
        self.shape = replace(self.shape, **lengths)

    def declare_loop(self, loop: LoopStart, **length: int) -> None:
        """Note where the loop begins, and its ``steps`` or ``epochs``, unless the first copy's began elsewhere."""
        was_in_trial = self.plan.loop is not None and all(getattr(self.plan.shape, unit) for unit in length)
        if not was_in_trial or loop.first == self.loop.first:
            self.loop = loop
            self.declare(**length)

    @property
    def data_step(self) -> int:
        """Steps whose batches lie before those of the global step."""
        return self.loop.steps_read + self.global_step

    @property
    def first_epoch(self) -> int:
        """Epoch in which the run begins; above 0 only for a resumed trainer."""
        return self.loop.steps_read // self.epoch_steps if self.epoch_steps else 0

    @property
    def epoch_steps(self) -> int:
        return self.shape.epoch_steps(self.plan.learners)

    @property
    def step(self) -> int:
        """Global step that the script sees. A trial may be beyond the loop's last step."""
        total = self.shape.total_steps(self.plan.learners)
        is_bounded = total > 0 and (self.plan.ends_with_script or self.plan.is_trial)
        return min(self.global_step, total - 1) if is_bounded else self.global_step

    @property
    def final_step(self) -> int:
        """Steps of a run that is over. The copy that leaves its loop may have been behind the others."""
        if self.stopped_at is not None:
            return self.stopped_at
        return self.shape.total_steps(self.plan.learners) if self.plan.ends_with_script else self.global_step + 1

    @property
    def due_epoch(self) -> int:
        """Epoch of `step`. A trial stays in the first, since the code between epochs validates and saves."""
        if self.plan.is_trial or not self.epoch_steps:
            return self.first_epoch
        return (self.loop.steps_read + self.step) // self.epoch_steps

    @property
    def schedule_step(self) -> int:
        """Step at which the script alone is as far through its epochs: it planned with the whole loader's length."""
        if not (self.shape.epochs and self.epoch_steps):
            return self.step
        return self.step * self.shape.epoch_steps(1) // self.epoch_steps

    def enter_epoch(self, epoch: int) -> None:
        self.epoch = self.state_epoch = epoch
        self.epochs_entered += 1
        self.has_read_epoch = False

    def leave_epoch(self) -> None:
        """Refuse an epoch that the script has cut short, and that would therefore come again."""
        if not self.has_read_epoch and self.due_epoch == self.epoch and self.step == self.global_step:
            raise LoopRefusal(
                "epoch_left",
                "an epoch ended before its learner.batches(loader) did; loop over that once in each epoch, and give it "
                "length=N in place of a break",
            )

    def count_batch(self, batch: Any, loader: Any) -> Any:
        """Note a batch that is dealt, and return it."""
        if self.batches_taken and loader is not self._loader:
            message = "a step reads two loaders through learner.batches; give it one that yields both batches"
            raise LoopRefusal("two_loaders", message)
        self.batches_taken += 1
        self.batch = batch
        self._loader = loader
        return batch

    def end_step(self) -> None:
        """Count a step, and compare its number of batches with that on which the length of an epoch rests."""
        # Outside epochs the first step may have taken a batch in advance.
        measured_step = 0 if self.shape.epochs else 1
        if self.plan.is_trial and self.steps_made == measured_step and not self.shape.share:
            self.declare(accumulation=max(self.batches_taken, 1))
        if self.shape.epochs:
            self._check_accumulation()
        self.steps_made += 1
        self.batches_taken = 0
        self.batch = None

    def _check_accumulation(self) -> None:
        self._uneven_steps = 0 if self.batches_taken == self.shape.accumulation else self._uneven_steps + 1
        if not self.batches_taken or self._uneven_steps > UNEVEN_STEPS_MAX:
            raise LoopRefusal(
                "uneven_steps",
                f"a step took {self.batches_taken} of learner.batches and the first took {self.shape.accumulation}, so "
                "an epoch has no length; loop over learner.steps(n), and take the batches with next()",
            )
