"""A PyTorch module and its optimisers, which are changed in place."""

from __future__ import annotations

import gc
import sys
from collections import deque
from collections.abc import Container, Iterator
from functools import partial
from typing import Any

import numpy as np
import torch

from workbench_loop.local_tensors import is_check_due
from workbench_loop.notices import warn
from workbench_loop.plan import DEFAULT_PLAN, CopyPlan
from workbench_loop.progress import LoopProgress
from workbench_loop.state import LoopRefusal, TensorListing, require_dtype
from workbench_loop.torch_cadence import ObservedSchedule
from workbench_loop.torch_optimizers import TorchOptimizers, group_rates, set_group_rates, with_inner_optimizers
from workbench_loop.torch_schedule import GlobalStepSchedule, require_schedules
from workbench_loop.torch_side_state import RecurrenceDetector, UnsavedBuffers
from workbench_loop.torch_tensors import (
    copy_into,
    dtype_name,
    is_instance_of,
    require_data_parallel,
    saved_tensors,
    to_host,
)
from workbench_loop.torch_weight_copies import WeightCopyDetector

STATISTICS = ("running_mean", "running_var")


class TorchState:
    """The `ScriptState` of a module, bare or under DDP, FSDP2 and `torch.compile`.

    Trainable parameters, batch statistics and the plan's statistics are merged.
    A tied tensor counts once, under its first name.
    """

    framework = "torch"
    in_place = True

    def __init__(self, model: Any, optimizer: Any, scheduler: Any, scaler: Any, plan: CopyPlan = DEFAULT_PLAN) -> None:
        self._model = model
        self._optimizer = optimizer
        self._plan = plan
        self.dtypes: dict[str, str] = {}
        if any(is_instance_of(module, "FullyShardedDataParallel") for module in model.modules()):
            raise LoopRefusal("fsdp1", "FullyShardedDataParallel (FSDP1) flattens its tensors; use fully_shard (FSDP2)")
        self._fsdp_modules = [module for module in model.modules() if is_instance_of(module, "FSDPModule")]
        self._reshard()
        self.listing = TensorListing({}, [], {}, {})
        self._owners: dict[str, tuple[Any, str]] = {}
        self._frozen: dict[str, Any] = {}
        names: dict[int, str] = {}
        for name, owner, attribute in saved_tensors(model):
            tensor = getattr(owner, attribute)
            if names.setdefault(id(tensor), name) != name:
                self.listing.tied[name] = names[id(tensor)]
            else:
                self._list(name, tensor, attribute)
                self._owners[name] = owner, attribute
        # As the `prepare` of Accelerate returns them, optimisers and schedulers are wrapped.
        optimizers = [_unwrapped(each, "AcceleratedOptimizer", "optimizer") for each in _as_list(optimizer)]
        schedulers = [_unwrapped(each, "AcceleratedScheduler", "scheduler") for each in _as_list(scheduler)]
        if plan.observes:
            _require_all_optimizers(optimizers, names)
            scaler = scaler or next((getattr(each, "scaler", None) for each in _as_list(optimizer)), None)
        holders = with_inner_optimizers(optimizers) if plan.keeps_rank_states else optimizers
        self._optimizers = TorchOptimizers(holders, scaler, names)
        self._unobserved = [] if plan.observes else [GlobalStepSchedule(each) for each in schedulers]
        self.schedules = [
            ObservedSchedule(schedulers[index], plan.cadence(index), _steps_in_a_call(each))
            for index, each in enumerate(_as_list(scheduler) if plan.observes else ())
        ]
        self._require_schedules = partial(require_schedules, optimizers, schedulers)
        self._require_schedules()
        self._weight_copies = WeightCopyDetector(holders if plan.is_trial else [])
        scheduled = [id(each.optimizer.param_groups) for each in schedulers]
        unscheduled = [each for each in optimizers if id(each.param_groups) not in scheduled]
        self._set_by_hand = unscheduled if plan.observes else []
        self._unsaved_buffers = UnsavedBuffers(model)
        self._recurrence = RecurrenceDetector(model) if plan.is_trial else None
        self._joined_optimizers = holders
        self._steps_without_update = 0
        self._idle_limit = 2
        self._scaler = scaler
        self._loss_scales = deque([scaler.get_scale() if scaler else 1.0], 3)
        self._learning_rate: Any = None
        if plan.observes and optimizers and hasattr(optimizers[0], "_optimizer_step_pre_hooks"):
            optimizers[0].register_step_pre_hook(self._note_learning_rate)

    @property
    def is_recurrent(self) -> bool:
        return self._recurrence is not None and self._recurrence.has_found

    def _note_learning_rate(self, optimizer: Any, *_: Any) -> None:
        learning_rate = optimizer.param_groups[0].get("lr")
        self._learning_rate = learning_rate.clone() if torch.is_tensor(learning_rate) else learning_rate

    def _list(self, name: str, tensor: Any, attribute: str) -> None:
        if tensor.is_meta or torch.nn.parameter.is_lazy(tensor):
            raise LoopRefusal("not_initialized", f"{name} has no values yet; call join after the model is initialised")
        require_data_parallel(name, tensor, bool(self._fsdp_modules))
        if tensor.requires_grad or attribute in STATISTICS or name in self._plan.statistics:
            self.listing.shapes[name] = list(tensor.shape)
            self.dtypes[name] = dtype_name(tensor)
            if tensor.requires_grad:
                require_dtype(name, dtype_name(tensor))
            else:
                self.listing.statistics.append(name)
        else:
            self.listing.local[name] = (list(tensor.shape), dtype_name(tensor))
            if isinstance(tensor, torch.nn.Parameter):
                self._frozen[name] = tensor

    def _reshard(self) -> None:
        """After a forward pass without a backward one FSDP2 keeps gathered copies, which a write would not reach."""
        for module in self._fsdp_modules:
            module.reshard()

    def leaf(self, name: str) -> Any:
        return getattr(*self._owners[name])  # not kept: a module may replace its buffers

    def take(self, state: Any) -> None:
        self._reshard()
        for name, parameter in self._frozen.items():
            if parameter.requires_grad:
                raise LoopRefusal("params_changed", f"{name} was frozen at join and is trained now, but not merged")

    def current(self) -> tuple[Any, Any]:
        return self._model, self._optimizer

    def read(self, name: str, rows: Any) -> np.ndarray:
        tensor = self.leaf(name)
        if name in self.dtypes and tensor.requires_grad:
            require_dtype(name, dtype_name(tensor), [self.dtypes[name]])
        return to_host(tensor, rows)

    def write(self, name: str, rows: Any, values: np.ndarray) -> None:
        copy_into(self.leaf(name), rows, values)

    def opt_state(self) -> tuple[Any, list[np.ndarray]]:
        description, leaves = self._optimizers.describe()
        if self.schedules:
            description["withheld"] = [schedule.withheld for schedule in self.schedules]
        if self._set_by_hand:
            description["group_rates"] = self.group_rates()
        return description, leaves

    def set_opt_state(self, description: Any, leaves: list[np.ndarray]) -> None:
        self._optimizers.restore(description, leaves)
        for schedule, withheld in zip(self.schedules, (description or {}).get("withheld", ())):
            schedule.withheld = withheld
        self.set_group_rates((description or {}).get("group_rates", []))
        if self._scaler:
            self._loss_scales.append(self._scaler.get_scale())

    def group_rates(self) -> list[Any]:
        """Return the rates of the optimisers without a scheduler, which the script may have set by hand."""
        return [group_rates(optimizer) for optimizer in self._set_by_hand]

    def set_group_rates(self, rates: list[Any]) -> None:
        for optimizer, groups in zip(self._set_by_hand, rates):
            set_group_rates(optimizer, groups)

    def move_schedules(self, progress: LoopProgress) -> None:
        for rates in self._unobserved:
            rates.set(progress.global_step, progress.rate_scale)
        for schedule in self.schedules:
            schedule.move(progress)

    def observe_step(self, progress: LoopProgress) -> float | None:
        self._weight_copies.check()
        if self._recurrence is not None:
            self._recurrence.end_step()
        if is_check_due(progress.steps_made + 1):
            self._unsaved_buffers.check()
            if self._plan.keeps_rank_states:
                self._optimizers.require_visible_state()
        self._require_schedules()  # one may have been made after `join`
        if self._scaler and self.schedules:
            self._loss_scales.append(self._scaler.get_scale())
        # The step before counts too, since a script may step its scheduler after `learner.step`.
        has_overflowed = list(self._loss_scales) != sorted(self._loss_scales)
        for schedule in self.schedules:
            schedule.end_step(progress, has_overflowed)
        learning_rate = self._learning_rate
        self._learning_rate = None
        self._steps_without_update = self._steps_without_update + 1 if learning_rate is None else 0
        is_idle = self._steps_without_update >= self._idle_limit
        self._idle_limit *= 2 if is_idle else 1  # the search is slow, and an optimiser may rest regularly
        if is_idle or (self._plan.is_trial and progress.steps_made == 1):
            self._warn_of_other_optimizers()
        return None if learning_rate is None else float(learning_rate)

    def _warn_of_other_optimizers(self) -> None:
        """Name an optimiser that has replaced those of ``join``, or that trains beside them."""
        joined = {id(group) for each in self._joined_optimizers for group in each.param_groups}
        for optimizer in _optimizers_of(set(map(id, self._model.parameters()))):
            is_wrapper = id(optimizer.param_groups[0]) in joined
            if not is_wrapper and (optimizer.state or self._steps_without_update):
                warn(
                    "unjoined_optimizer",
                    f"the script uses a {type(optimizer).__name__} that join did not get, so a restart loses its "
                    "state and rate; give join all optimisers, and change their param_groups instead of making "
                    "new ones",
                )

    def schedule_starts(self) -> list[int]:
        return [schedule.start for schedule in self.schedules]

    def cadences(self) -> list[int | None]:
        return [schedule.cadence for schedule in self.schedules]

    def device(self) -> tuple[str, bool]:
        device = self.leaf(next(iter(self.listing.shapes))).device
        if device.type == "cpu":
            return "cpu", True
        only_warns = torch.is_deterministic_algorithms_warn_only_enabled()
        is_strict = torch.are_deterministic_algorithms_enabled() and not only_warns
        kind = torch.cuda.get_device_name(device) if device.type == "cuda" else device.type
        return kind, is_strict and not torch.backends.cudnn.benchmark

    def seed(self, seed: int) -> None:
        if self.leaf(next(iter(self.listing.shapes))).device.type != "cpu":
            torch.manual_seed(seed)

    def evaluate(self, function: Any, seed: int) -> Any:
        self.seed(seed)
        modes = [(module, module.training) for module in self._model.modules()]
        self._model.eval()
        try:
            with torch.no_grad():
                return function(self._model)
        finally:
            for module, training in modes:
                module.training = training
            self._reshard()


def _require_all_optimizers(optimizers: list[Any], names: dict[int, str]) -> None:
    """Refuse a ``join`` without an optimiser if the model has one; a loop that updates by hand has none."""
    for candidate in () if optimizers else _optimizers_of(names):
        message = f"join needs the model's {type(candidate).__name__}, so that a joiner gets its state"
        raise LoopRefusal("optimizer_type", message)


def _optimizers_of(parameters: Container[int]) -> Iterator[Any]:
    """Yield the optimisers in this process that have one of these parameters, which are given by their `id`."""
    for candidate in gc.get_objects():
        if issubclass(type(candidate), torch.optim.Optimizer):
            groups = getattr(candidate, "param_groups", ())
            if any(id(parameter) in parameters for group in groups for parameter in group["params"]):
                yield candidate


def _steps_in_a_call(scheduler: Any) -> int:
    """Return how often a call of ``step`` moves the scheduler: Accelerate does so once for each rank."""
    if is_instance_of(scheduler, "AcceleratedScheduler") and scheduler.step_with_optimizer:
        return 1 if scheduler.split_batches else sys.modules["accelerate"].PartialState().num_processes
    return 1


def _as_list(value: Any) -> list[Any]:
    if value is None:
        return []
    return list(value) if isinstance(value, (list, tuple)) else [value]


def _unwrapped(value: Any, wrapper: str, attribute: str) -> Any:
    return getattr(value, attribute) if is_instance_of(value, wrapper) else value
