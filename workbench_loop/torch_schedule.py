"""Learning rates of a PyTorch scheduler after any number of its steps."""

from __future__ import annotations

import copy
import math
from collections import deque
from types import SimpleNamespace
from typing import Any

import torch

from workbench_loop.state import LoopRefusal
from workbench_loop.torch_optimizers import SCHEDULED
from workbench_loop.torch_tensors import is_instance_of

REMEMBERED_STEPS = 4096


class GlobalStepSchedule:
    """Sets the param groups of a scheduler's optimiser to their values at one of its steps.

    That step jumps at a rejoin and may repeat, but most schedulers compute a rate from the one before. So a private
    copy of the scheduler goes through all steps. They count from ``start``, where the scheduler was at ``join``.
    """

    def __init__(self, scheduler: Any) -> None:
        kind = type(scheduler).__name__
        if is_instance_of(scheduler, "ReduceLROnPlateau") or is_instance_of(scheduler, "GreedyLR"):
            raise LoopRefusal(
                "scheduler_type",
                f"{kind} follows the loss, not the step, so learners would disagree; "
                "remove it, or use a schedule of the step or epoch, such as CosineAnnealingLR",
            )
        if not (hasattr(scheduler, "optimizer") and hasattr(scheduler, "get_last_lr")):
            raise LoopRefusal("scheduler_type", f"scheduler= needs one of torch.optim.lr_scheduler, and got a {kind}")
        self._scheduler = scheduler
        self.start = _steps_made(scheduler)
        # OneCycleLR raises after its last step.
        self._last_step = max(getattr(scheduler, "total_steps", math.inf) - 1 - self.start, 0)
        self._first = _detached_copy(scheduler)
        self._start_again()

    def _start_again(self) -> None:
        self._copy = _detached_copy(self._first)
        self._position = 0
        self._recent = deque([self._values()], REMEMBERED_STEPS)

    def _values(self) -> list[dict[str, Any]]:
        groups = self._copy.optimizer.param_groups
        return [{key: copy.deepcopy(group[key]) for key in SCHEDULED if key in group} for group in groups]

    def is_overridden(self) -> bool:
        """Return whether the script has changed a rate since the last `set`."""
        pairs = zip(self._scheduler.optimizer.param_groups, getattr(self._scheduler, "_last_lr", ()))
        return any(isinstance(group["lr"], float) and group["lr"] != last for group, last in pairs)

    def set(self, global_step: int, rate_scale: float) -> None:
        step = int(min(global_step, self._last_step))
        if step <= self._position - len(self._recent):
            self._start_again()
        while self._position < step:
            self._copy.step()
            self._position += 1
            self._recent.append(self._values())
        groups = self._scheduler.optimizer.param_groups
        for group, values in zip(groups, self._recent[step - self._position - 1]):
            learning_rate = values["lr"] * rate_scale
            if isinstance(group["lr"], torch.Tensor):  # a compiled step holds this tensor
                learning_rate = group["lr"].fill_(learning_rate)
            group.update(values, lr=learning_rate)
        self._scheduler.last_epoch = self.start + step
        self._scheduler._last_lr = [group["lr"] for group in groups]  # for the script's own log


def _steps_made(scheduler: Any) -> int:
    """Return a scheduler's count of steps; a ChainedScheduler leaves that to its members."""
    counter = scheduler if hasattr(scheduler, "last_epoch") else getattr(scheduler, "_schedulers", [None])[0]
    return max(int(getattr(counter, "last_epoch", 0)), 0)


def _detached_copy(scheduler: Any) -> Any:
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
    return copy.deepcopy(scheduler, {id(optimizer): stand_in})


def require_schedules(optimizers: list[Any], schedulers: list[Any]) -> None:
    """Refuse an optimiser whose scheduler ``join`` was not given: after a rejoin it would start again at step 0."""
    scheduled = [id(scheduler.optimizer.param_groups) for scheduler in schedulers]
    if len(set(scheduled)) < len(scheduled):
        raise LoopRefusal("scheduler_type", "two schedulers act on one optimiser; give join a ChainedScheduler of them")
    for optimizer in optimizers:
        has_scheduler = hasattr(optimizer.step, "_wrapped_by_lr_sched") or hasattr(optimizer.step, "_with_counter")
        if has_scheduler and id(optimizer.param_groups) not in scheduled:
            message = f"{type(optimizer).__name__} has a scheduler, which must follow the global step"
            raise LoopRefusal("scheduler_missing", f"{message}; call join(model, optimizer, scheduler=scheduler)")
