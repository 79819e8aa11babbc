"""Schedulers that the script steps at a cadence of its own, and that the client moves on when the global step jumps."""

from __future__ import annotations

import functools
import weakref
from typing import Any

from workbench_loop.notices import warn
from workbench_loop.plan import NEVER_STEPPED
from workbench_loop.progress import LoopProgress
from workbench_loop.state import LoopRefusal
from workbench_loop.torch_schedule import GlobalStepSchedule

_observers: weakref.WeakValueDictionary[int, ObservedSchedule] = weakref.WeakValueDictionary()
"""By the `id` of their scheduler."""


class ObservedSchedule:
    """A scheduler whose place is the script's own calls of ``step``, plus those of skipped steps and epochs.

    So a learner that skips nothing has the rates of the script alone, wherever the calls are. ``cadence`` is their
    number in one update, None until it is observed. A scheduler with 0 is expected to get ``epoch_cadence`` calls in
    an epoch. ``withheld`` counts calls that the script left out, as Accelerate does after an overflow.
    """

    def __init__(self, scheduler: Any, cadence: int | None, epoch_cadence: int = 1) -> None:
        self.cadence = cadence
        self.withheld = 0
        self._epoch_cadence = epoch_cadence
        self._name = type(scheduler).__name__
        self._rates = GlobalStepSchedule(scheduler)
        self.start = self._rates.start
        self._calls = self._calls_before_step = self._skipped_calls = self._epochs_entered = 0
        self._rate_scale = 1.0
        self._applied = (0, 1.0)
        self._interval_epochs = 0
        self._irregularity = ""
        self._takes_arguments = False
        _observers[id(scheduler)] = self
        _intercept_step(type(scheduler))

    def follow_epochs(self, interval: int) -> None:
        """Ignore the calls, and step once in ``interval`` epochs, as a trainer has declared."""
        self.cadence = 0
        self._interval_epochs = interval

    def take_call(self, has_arguments: bool) -> bool:
        """Count a call of ``step``; return False if the scheduler itself must handle it."""
        self._takes_arguments |= has_arguments
        if self._takes_arguments:
            self._irregularity = "is stepped with an argument"
        elif not self._interval_epochs:
            self._calls += 1
            self._apply()
        return not self._takes_arguments

    def move(self, progress: LoopProgress) -> None:
        """Set the rates for the step or the epoch that begins."""
        if self._interval_epochs:
            made_before = self.start if progress.loop.steps_read else 0
            self._skipped_calls = progress.due_epoch // self._interval_epochs - made_before
        elif self.cadence == NEVER_STEPPED:
            self._skipped_calls = progress.schedule_step
        elif self.cadence == 0:
            epochs = max(progress.epoch - progress.first_epoch, 0)
            self._skipped_calls = self._epoch_cadence * (epochs - max(progress.epochs_entered - 1, 0))
        elif self.cadence is not None:
            self._skipped_calls = self.cadence * (progress.schedule_step - progress.steps_made)
        self._rate_scale = progress.rate_scale
        if not self._takes_arguments:
            self._apply()

    def end_step(self, progress: LoopProgress, has_overflowed: bool) -> None:
        """Compare the calls since the last step with the cadence; refuse if skipped calls cannot be made up for."""
        if self._interval_epochs:
            return
        if self.cadence == NEVER_STEPPED:
            if self._calls or self._takes_arguments:
                raise self._refusal("is not stepped at each update")
            return
        calls = self._calls - self._calls_before_step
        epochs = progress.epochs_entered - self._epochs_entered
        # The first step lacks the calls that follow `learner.step`.
        if progress.steps_made or (has_overflowed and self.cadence and not calls):
            self._compare(calls, epochs, has_overflowed)
        self._calls_before_step = self._calls
        self._epochs_entered = progress.epochs_entered
        if self.cadence == 0 and not progress.epochs_entered:
            if progress.plan.is_trial and not (progress.steps_scheduler or self._calls or self._takes_arguments):
                self.cadence = NEVER_STEPPED
                warn(
                    "scheduler_never_stepped",
                    f"the script never steps its {self._name}, so the run steps it once for each update",
                )
                return
            self._irregularity = self._irregularity or "is not stepped at each update"
        is_as_alone = progress.plan.learners == 1 and progress.global_step == progress.steps_made
        if self._irregularity and not (is_as_alone and progress.rate_scale == 1):
            raise self._refusal(self._irregularity)

    def _refusal(self, irregularity: str) -> LoopRefusal:
        return LoopRefusal(
            "scheduler_cadence",
            f"{self._name} {irregularity}, so its rate at a global step is unknown; call its step() at each "
            "update, or once in each pass of a loop over learner.epochs(n) with learner.batches(loader)",
        )

    def _compare(self, calls: int, epochs: int, has_overflowed: bool) -> None:
        if self.cadence is None:
            if calls or not has_overflowed:
                self.cadence = calls
            return
        expected = self.cadence or self._epoch_cadence * epochs
        # A scheduler that steps with each micro-batch gets fewer calls in an epoch's last step.
        if calls < self.cadence and (calls or has_overflowed):
            self.withheld += expected - calls
            self._calls += expected - calls
        elif calls != expected and not self._irregularity:
            self._irregularity = f"was stepped {calls} times where {expected} were expected"

    def _apply(self) -> None:
        place = max(self._calls + self._skipped_calls - self.withheld, 0), self._rate_scale
        if place != self._applied:  # else a rate that the script has set by hand stays, as it does alone
            if self._rates.is_overridden():
                warn(
                    "rate_beside_scheduler",
                    f"the script sets a learning rate by hand beside its {self._name}, which replaces it at its next "
                    "step and in a joiner; write the whole schedule as one LambdaLR",
                )
            self._applied = place
            self._rates.set(*place)


def _intercept_step(scheduler_class: Any) -> None:
    """Wrap the method of the class: an attribute of the instance would be part of its ``state_dict``."""
    own_step = scheduler_class.step
    if hasattr(own_step, "is_observed"):
        return

    @functools.wraps(own_step)
    def step(scheduler: Any, *args: Any, **kwargs: Any) -> Any:
        observer = _observers.get(id(scheduler))
        has_arguments = any(value is not None for value in (*args, *kwargs.values()))
        if observer is not None and observer.take_call(has_arguments):
            return None
        return own_step(scheduler, *args, **kwargs)

    vars(step)["is_observed"] = True
    scheduler_class.step = step
