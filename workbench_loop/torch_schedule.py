"""PyTorch schedulers that follow the global step, which jumps when a learner has missed steps.

`GlobalStepSchedule` computes a scheduler's learning rates after any number of its steps. `ObservedSchedule` decides
which number is due: it takes over the script's calls of ``scheduler.step``, and adds those that the learner has missed.
"""

from __future__ import annotations

import copy
import functools
import math
import weakref
from collections import deque
from types import SimpleNamespace
from typing import Any

import torch

from workbench_loop.plan import NEVER_STEPPED
from workbench_loop.progress import LoopProgress
from workbench_loop.script_warnings import warn
from workbench_loop.state import LoopRefusal
from workbench_loop.torch_optimizers import SCHEDULED_KEYS
from workbench_loop.torch_tensors import is_instance_named

REMEMBERED_STEPS = 4096
"""Steps whose learning rates are kept. To go back further, the scheduler's copy starts again."""
_NOT_AT_EACH_UPDATE = "is not stepped at each update"

_observers: weakref.WeakValueDictionary[int, ObservedSchedule] = weakref.WeakValueDictionary()
"""By the `id` of their scheduler."""


class GlobalStepSchedule:
    """Sets the param groups of a scheduler's optimiser to their values at one of its steps.

    That step jumps at a rejoin and may repeat, but most schedulers compute a rate from the one before. So a private
    copy of the scheduler goes through all steps. They count from ``start``, where the scheduler was at ``join``.
    """

    def __init__(self, scheduler: Any) -> None:
        kind = type(scheduler).__name__
        if is_instance_named(scheduler, "ReduceLROnPlateau") or is_instance_named(scheduler, "GreedyLR"):
            raise LoopRefusal(
                "scheduler_type",
                f"{kind} follows the loss, not the step, so learners would disagree; "
                "remove it, or use a schedule of the step or epoch, such as CosineAnnealingLR",
            )
        if not (hasattr(scheduler, "optimizer") and hasattr(scheduler, "get_last_lr")):
            raise LoopRefusal("scheduler_type", f"scheduler= needs one of torch.optim.lr_scheduler, and got a {kind}")
        self._scheduler = scheduler
        self.start = _count_scheduler_steps(scheduler)
        # OneCycleLR raises after its last step.
        self._last_step = max(getattr(scheduler, "total_steps", math.inf) - 1 - self.start, 0)
        self._copy_at_join = _copy_scheduler(scheduler)
        self._restart_copy()

    def is_overridden(self) -> bool:
        """Return whether the script has changed a learning rate since the last `set_step`."""
        pairs = zip(self._scheduler.optimizer.param_groups, getattr(self._scheduler, "_last_lr", ()))
        return any(isinstance(group["lr"], float) and group["lr"] != last_lr for group, last_lr in pairs)

    def set_step(self, step: int, rate_scale: float) -> None:
        """Set the values of ``step`` steps after ``start``, with ``rate_scale`` as a factor on the learning rates."""
        step = int(min(step, self._last_step))
        if step <= self._copy_step - len(self._recent_values):  # it lies before the steps that are remembered
            self._restart_copy()
        while self._copy_step < step:
            self._copy.step()
            self._copy_step += 1
            self._recent_values.append(self._read_copy_values())

        groups = self._scheduler.optimizer.param_groups
        steps_back = self._copy_step - step
        for group, values in zip(groups, self._recent_values[-1 - steps_back]):
            learning_rate = values["lr"] * rate_scale
            if isinstance(group["lr"], torch.Tensor):  # a compiled step holds this tensor
                learning_rate = group["lr"].fill_(learning_rate)
            group.update(values, lr=learning_rate)
        self._scheduler.last_epoch = self.start + step
        self._scheduler._last_lr = [group["lr"] for group in groups]  # for the script's own log

    def _restart_copy(self) -> None:
        self._copy = _copy_scheduler(self._copy_at_join)
        self._copy_step = 0
        self._recent_values = deque([self._read_copy_values()], maxlen=REMEMBERED_STEPS)

    def _read_copy_values(self) -> list[dict[str, Any]]:
        groups = self._copy.optimizer.param_groups
        return [{key: copy.deepcopy(group[key]) for key in SCHEDULED_KEYS if key in group} for group in groups]


class ObservedSchedule:
    """A scheduler whose step is the script's own calls of ``step``, plus those of skipped steps and epochs.

    So a learner that skips nothing has the learning rates of the script alone, wherever the calls are.

    Parameters
    ----------
    scheduler
        The script's scheduler.
    cadence
        Its calls in one update. It is 0 if it is stepped once per epoch, `NEVER_STEPPED` if the script leaves it to
        the client, and None until it is observed. The attribute of this name has the present value.
    epoch_cadence
        The calls that it is expected to get in an epoch, if its cadence is 0.

    Attributes
    ----------
    start
        Steps that the scheduler had made at ``join``.
    withheld
        Calls that the script has left out, as Accelerate does after an overflow. They travel with the opt_state.
    """

    def __init__(self, scheduler: Any, cadence: int | None, epoch_cadence: int) -> None:
        self.cadence = cadence
        self.withheld = 0
        self._epoch_cadence = epoch_cadence
        self._name = type(scheduler).__name__
        self._schedule = GlobalStepSchedule(scheduler)
        self.start = self._schedule.start
        self._calls = 0  # of `step` in this process, with those that it has counted as withheld
        self._skipped_calls = 0  # that the client adds, for steps or epochs without a call in this process
        self._calls_before_step = 0
        self._epochs_before_step = 0
        self._rate_scale = 1.0
        self._applied = (0, 1.0)  # the step and the rate scale that the param groups have
        self._interval_epochs = 0  # above 0 after `follow_epochs`
        self._irregularity: str | None = None  # how the calls have deviated, in the words of the refusal
        self._takes_arguments = False
        _observers[id(scheduler)] = self
        _intercept_step(type(scheduler))

    def follow_epochs(self, interval_epochs: int) -> None:
        """Ignore the calls, and step once in so many epochs, as a Trainer has declared."""
        self.cadence = 0
        self._interval_epochs = interval_epochs

    def handle_call(self, has_arguments: bool) -> bool:
        """Count a call of ``step`` and set the learning rates; return False if the scheduler itself must handle it.

        It must from the first call with an argument on. After `follow_epochs`, calls without one are ignored.
        """
        self._takes_arguments |= has_arguments
        if self._takes_arguments:
            self._irregularity = "is stepped with an argument"
            return False
        if not self._interval_epochs:
            self._calls += 1
            self._apply_rates()
        return True

    def move_to(self, progress: LoopProgress) -> None:
        """Set the learning rates for the step or the epoch that begins, making up for calls that the learner missed."""
        if self._interval_epochs:
            self._skipped_calls = progress.due_epoch // self._interval_epochs
            if progress.loop.steps_read:  # a resumed Trainer counts the epochs before its checkpoint too
                self._skipped_calls -= self.start
        elif self.cadence == NEVER_STEPPED:
            self._skipped_calls = progress.schedule_step
        elif self.cadence == 0:  # it is stepped once per epoch
            epochs_due = max(progress.epoch - progress.first_epoch, 0)
            epochs_made = max(progress.epochs_entered - 1, 0)
            self._skipped_calls = self._epoch_cadence * (epochs_due - epochs_made)
        elif self.cadence is not None:  # it is stepped at each update
            self._skipped_calls = self.cadence * (progress.schedule_step - progress.steps_made)
        self._rate_scale = progress.rate_scale
        if not self._takes_arguments:
            self._apply_rates()

    def check_calls(self, progress: LoopProgress, has_overflowed: bool) -> None:
        """Compare the calls since the last step with the cadence; refuse if skipped calls cannot be made up for.

        Irregular calls are allowed only for a single learner that has skipped no step and whose ``rate_scale`` is 1.
        ``has_overflowed`` says that a loss scaler has just skipped an update, which excuses a missing call. In the
        trial, a scheduler that the script never steps becomes `NEVER_STEPPED`.
        """
        if self._interval_epochs:
            return
        if self.cadence == NEVER_STEPPED:
            if self._calls or self._takes_arguments:
                raise self._cadence_refusal(_NOT_AT_EACH_UPDATE)
            return

        calls = self._calls - self._calls_before_step
        epochs = progress.epochs_entered - self._epochs_before_step
        # The first step lacks the calls that follow `learner.step`.
        if progress.steps_made or (has_overflowed and self.cadence and not calls):
            self._compare_with_cadence(calls, epochs, has_overflowed)
        self._calls_before_step = self._calls
        self._epochs_before_step = progress.epochs_entered

        if self.cadence == 0 and not progress.epochs_entered:  # no calls in an update, and no epochs to explain that
            if progress.plan.is_trial and not (progress.steps_scheduler or self._calls or self._takes_arguments):
                self.cadence = NEVER_STEPPED
                warn(
                    "scheduler_never_stepped",
                    f"the script never steps its {self._name}, so the run steps it once for each update",
                )
                return
            self._irregularity = self._irregularity or _NOT_AT_EACH_UPDATE
        has_skipped_nothing = progress.plan.learners == 1 and progress.global_step == progress.steps_made
        if self._irregularity and not (has_skipped_nothing and progress.rate_scale == 1):
            raise self._cadence_refusal(self._irregularity)

    def _compare_with_cadence(self, calls: int, epochs: int, has_overflowed: bool) -> None:
        """Learn the cadence from a step's ``calls``, count missing ones as withheld, or note an irregularity.

        ``epochs`` is the number of epochs that have begun since the step before. A step without calls after an overflow
        of the loss scaler says nothing about the cadence.
        """
        if self.cadence is None:
            if calls or not has_overflowed:
                self.cadence = calls
            return
        expected = self.cadence or self._epoch_cadence * epochs
        # A scheduler that steps with each micro-batch gets fewer calls in an epoch's last step.
        if calls < self.cadence and (calls or has_overflowed):
            self.withheld += expected - calls
            self._calls += expected - calls
        elif calls != expected and self._irregularity is None:
            self._irregularity = f"was stepped {calls} times where {expected} were expected"

    def _apply_rates(self) -> None:
        """Give the param groups the values of the scheduler's due step, if that step or the scale has changed."""
        step = max(self._calls + self._skipped_calls - self.withheld, 0)
        if (step, self._rate_scale) == self._applied:  # a rate that the script has set by hand stays, as it does alone
            return
        if self._schedule.is_overridden():
            warn(
                "rate_beside_scheduler",
                f"the script sets a learning rate by hand beside its {self._name}, which replaces it at its next "
                "step and in a joiner; write the whole schedule as one LambdaLR",
            )
        self._applied = step, self._rate_scale
        self._schedule.set_step(step, self._rate_scale)

    def _cadence_refusal(self, irregularity: str) -> LoopRefusal:
        return LoopRefusal(
            "scheduler_cadence",
            f"{self._name} {irregularity}, so its rate at a global step is unknown; call its step() at each "
            "update, or once in each pass of a loop over learner.epochs(n) with learner.batches(loader)",
        )


def find_unscheduled(optimizers: list[Any], schedulers: list[Any]) -> list[Any]:
    """Return the optimisers on which none of the schedulers acts."""
    scheduled = [id(scheduler.optimizer.param_groups) for scheduler in schedulers]
    if len(set(scheduled)) < len(scheduled):
        raise LoopRefusal("scheduler_type", "two schedulers act on one optimiser; give join a ChainedScheduler of them")
    return [optimizer for optimizer in optimizers if id(optimizer.param_groups) not in scheduled]


def require_all_schedulers(optimizers: list[Any], schedulers: list[Any]) -> None:
    """Refuse an optimiser whose scheduler ``join`` was not given: after a rejoin it would start again at step 0."""
    for optimizer in find_unscheduled(optimizers, schedulers):
        # A scheduler marks its optimiser's `step` with one of these, by the version of PyTorch.
        if hasattr(optimizer.step, "_wrapped_by_lr_sched") or hasattr(optimizer.step, "_with_counter"):
            raise LoopRefusal(
                "scheduler_missing",
                f"{type(optimizer).__name__} has a scheduler, which must follow the global step; "
                "call join(model, optimizer, scheduler=scheduler)",
            )


def _count_scheduler_steps(scheduler: Any) -> int:
    if not hasattr(scheduler, "last_epoch") and hasattr(scheduler, "_schedulers"):
        scheduler = scheduler._schedulers[0]  # a ChainedScheduler leaves the count to its members
    return max(int(getattr(scheduler, "last_epoch", 0)), 0)


def _copy_scheduler(scheduler: Any) -> Any:
    """Return a copy that acts on copies of the param groups."""
    optimizer = scheduler.optimizer
    groups = [{key: value for key, value in group.items() if key != "params"} for group in optimizer.param_groups]
    # The marks tell a scheduler that the optimiser has stepped; else it warns.
    marked_step = SimpleNamespace(_wrapped_by_lr_sched=True, _with_counter=True)
    stand_in = SimpleNamespace(
        param_groups=copy.deepcopy(groups),
        defaults=optimizer.defaults,
        step=marked_step,
        _opt_called=True,
        _step_count=1,
    )
    return copy.deepcopy(scheduler, memo={id(optimizer): stand_in})


def _intercept_step(scheduler_class: Any) -> None:
    """Send the calls of a class's ``step`` to the observers. An instance's attribute would enter its ``state_dict``."""
    own_step = scheduler_class.step
    if hasattr(own_step, "is_observed"):
        return

    @functools.wraps(own_step)
    def step(scheduler: Any, *args: Any, **kwargs: Any) -> Any:
        observer = _observers.get(id(scheduler))
        has_arguments = any(value is not None for value in (*args, *kwargs.values()))
        if observer is not None and observer.handle_call(has_arguments):
            return None
        return own_step(scheduler, *args, **kwargs)

    vars(step)["is_observed"] = True
    scheduler_class.step = step
