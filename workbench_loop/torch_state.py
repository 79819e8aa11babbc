"""A PyTorch module and its optimisers, which are changed in place."""

from __future__ import annotations

import gc
import sys
from collections import deque
from collections.abc import Container, Iterator
from typing import Any

import numpy as np
import torch

from workbench_loop.local_tensors import is_check_due
from workbench_loop.plan import DEFAULT_PLAN, CopyPlan
from workbench_loop.progress import LoopProgress
from workbench_loop.script_warnings import warn
from workbench_loop.state import (
    ALL_ROWS,
    FlatState,
    Leaves,
    LoopRefusal,
    ScriptState,
    TensorListing,
    as_list,
    require_dtype,
)
from workbench_loop.torch_detectors import InputRecorder, RecurrenceDetector, UnsavedBuffers, WeightCopyDetector
from workbench_loop.torch_optimizers import (
    TorchOptimizers,
    add_inner_optimizers,
    get_group_rates,
    list_parameters,
    set_group_rates,
)
from workbench_loop.torch_schedule import GlobalStepSchedule, ObservedSchedule, find_unscheduled, require_all_schedulers
from workbench_loop.torch_tensors import (
    copy_into,
    get_dtype_name,
    is_instance_named,
    require_data_parallel,
    to_host,
    walk_saved_tensors,
)

STATISTICS = ("running_mean", "running_var")


class TorchState(ScriptState):
    """The adapter of a module, bare or under DDP, FSDP2 and `torch.compile`.

    Trainable parameters, batch statistics and the plan's statistics are merged. A tied tensor counts once, under its
    first name.

    Parameters
    ----------
    model, optimizer, scheduler, scaler
        The arguments of `join`. Optimisers and schedulers may be wrapped, as Accelerate's ``prepare`` returns them.
    plan
        It names further statistics, and has the cadences of the schedulers.

    Attributes
    ----------
    schedules
        An observer of each scheduler.
    """

    framework = "torch"
    in_place = True

    def __init__(self, model: Any, optimizer: Any, scheduler: Any, scaler: Any, plan: CopyPlan = DEFAULT_PLAN) -> None:
        self._model = model
        self._given_optimizer = optimizer
        self._plan = plan
        if any(is_instance_named(module, "FullyShardedDataParallel") for module in model.modules()):
            raise LoopRefusal("fsdp1", "FullyShardedDataParallel (FSDP1) flattens its tensors; use fully_shard (FSDP2)")
        self._fsdp_modules = [module for module in model.modules() if is_instance_named(module, "FSDPModule")]
        self._reshard()
        names = self._list_tensors()

        given_optimizers = [] if optimizer is None else as_list(optimizer)
        self._optimizers = [_unwrap(each, "AcceleratedOptimizer", "optimizer") for each in given_optimizers]
        if plan.observes and not given_optimizers:
            _require_no_optimizer(names)
        elif plan.observes and not scaler:
            scaler = getattr(given_optimizers[0], "scaler", None)  # Accelerate's wrapper has it
        self._all_optimizers = self._optimizers
        if plan.keeps_rank_states:
            self._all_optimizers = add_inner_optimizers(self._optimizers)
        self._opt_state = TorchOptimizers(self._all_optimizers, scaler, names)
        self._follow_schedulers([] if scheduler is None else as_list(scheduler))

        self._weight_copies = WeightCopyDetector(self._all_optimizers if plan.is_trial else [])
        self._unsaved_buffers = UnsavedBuffers(model)
        self._recurrence = RecurrenceDetector(model) if plan.is_trial else None
        self._input_recorder = InputRecorder(model) if plan.is_trial else None
        self._scaler = scaler
        self._loss_scales = deque([scaler.get_scale() if scaler else 1.0], maxlen=3)
        self._steps_without_update = 0
        self._idle_steps_max = 2  # steps without an update after which `_check_updates` searches
        self._learning_rate: Any = None  # of this step's update, once the first optimiser has made it
        if plan.observes and self._optimizers and hasattr(self._optimizers[0], "_optimizer_step_pre_hooks"):
            self._optimizers[0].register_step_pre_hook(self._record_learning_rate)

    def _list_tensors(self) -> dict[int, str]:
        """Make the ``listing``, and return the first name of each tensor by its `id`."""
        self.listing = TensorListing(shapes={}, statistics=[], tied={}, local={})
        self.dtypes = {}
        self._owners: dict[str, tuple[Any, str]] = {}  # module and attribute of each tensor
        self._frozen: dict[str, Any] = {}
        names: dict[int, str] = {}
        for name, owner, attribute in walk_saved_tensors(self._model):
            tensor = getattr(owner, attribute)
            first_name = names.setdefault(id(tensor), name)
            if first_name == name:
                self._add_tensor(name, tensor, attribute)
                self._owners[name] = owner, attribute
            else:
                self.listing.tied[name] = first_name
        return names

    def _add_tensor(self, name: str, tensor: Any, attribute: str) -> None:
        """List a tensor as trained, as a statistic or as local."""
        if tensor.is_meta or torch.nn.parameter.is_lazy(tensor):
            raise LoopRefusal("not_initialized", f"{name} has no values yet; call join after the model is initialised")
        require_data_parallel(name, tensor, has_fsdp=bool(self._fsdp_modules))
        dtype = get_dtype_name(tensor)
        if tensor.requires_grad:
            require_dtype(name, dtype)
        elif attribute in STATISTICS or name in self._plan.statistics:
            self.listing.statistics.append(name)
        else:
            self.listing.local[name] = (list(tensor.shape), dtype)
            if isinstance(tensor, torch.nn.Parameter):
                self._frozen[name] = tensor
            return
        self.listing.shapes[name] = list(tensor.shape)
        self.dtypes[name] = dtype

    def _follow_schedulers(self, given_schedulers: list[Any]) -> None:
        """Make each scheduler follow the global step; refuse an optimiser whose scheduler is not among them."""
        self._schedulers = [_unwrap(each, "AcceleratedScheduler", "scheduler") for each in given_schedulers]
        self.schedules: list[ObservedSchedule] = []
        self._unobserved_schedules = []  # under the first revision, they make one step in each global step
        for index, scheduler in enumerate(self._schedulers):
            if self._plan.observes:
                epoch_cadence = _count_steps_per_call(given_schedulers[index])
                self.schedules.append(ObservedSchedule(scheduler, self._plan.get_cadence(index), epoch_cadence))
            else:
                self._unobserved_schedules.append(GlobalStepSchedule(scheduler))
        require_all_schedulers(self._optimizers, self._schedulers)
        self._unscheduled = find_unscheduled(self._optimizers, self._schedulers) if self._plan.observes else []

    @property
    def is_recurrent(self) -> bool:
        """Whether the trial has seen the model take a state from one step to the next."""
        return self._recurrence is not None and self._recurrence.is_recurrent

    @property
    def model_input(self) -> Any:
        """The arguments of the model's last call in a trial; else None."""
        return None if self._input_recorder is None else self._input_recorder.inputs

    # Tensors

    def _reshard(self) -> None:
        """Make FSDP2 drop its gathered copies of the params, which a write would not reach.

        It keeps them after a forward pass without a backward one.
        """
        for module in self._fsdp_modules:
            module.reshard()

    def get_tensor(self, name: str) -> Any:
        """Return a tensor on its device."""
        return getattr(*self._owners[name])  # not kept: a module may replace its buffers

    def accept_state(self, state: Any) -> None:
        """Refuse a parameter that was unfrozen after ``join``.

        ``state`` is ignored, since the model changes in place.
        """
        self._reshard()
        for name, parameter in self._frozen.items():
            if parameter.requires_grad:
                raise LoopRefusal("params_changed", f"{name} was frozen at join and is trained now, but not merged")

    def get_state(self) -> tuple[Any, Any]:
        return self._model, self._given_optimizer

    def read_tensor(self, name: str, rows: Any = ALL_ROWS) -> np.ndarray:
        tensor = self.get_tensor(name)
        if name in self.dtypes and tensor.requires_grad:
            require_dtype(name, get_dtype_name(tensor), [self.dtypes[name]])
        return to_host(tensor, rows)

    def write_tensor(self, name: str, rows: Any, values: np.ndarray) -> None:
        copy_into(self.get_tensor(name), rows, values)

    # Optimisers and schedulers

    def get_opt_state(self) -> FlatState:
        description, leaves = self._opt_state.flatten()
        if self.schedules:
            description["withheld"] = [schedule.withheld for schedule in self.schedules]
        if self._unscheduled:
            description["group_rates"] = self.get_group_rates()
        return description, leaves

    def set_opt_state(self, description: Any, leaves: Leaves) -> None:
        self._opt_state.restore(description, leaves)
        if description is not None:
            for schedule, withheld in zip(self.schedules, description.get("withheld", ())):
                schedule.withheld = withheld
            self.set_group_rates(description.get("group_rates", []))
        if self._scaler:
            self._loss_scales.append(self._scaler.get_scale())

    def get_group_rates(self) -> list[Any]:
        """Return the learning rates of the optimisers without a scheduler, which the script may have set by hand."""
        return [get_group_rates(optimizer) for optimizer in self._unscheduled]

    def set_group_rates(self, rates: list[Any]) -> None:
        for optimizer, groups in zip(self._unscheduled, rates):
            set_group_rates(optimizer, groups)

    def move_schedules(self, progress: LoopProgress) -> None:
        for unobserved in self._unobserved_schedules:
            unobserved.set_step(progress.global_step, progress.rate_scale)
        for schedule in self.schedules:
            schedule.move_to(progress)

    def get_schedule_starts(self) -> list[int]:
        return [schedule.start for schedule in self.schedules]

    def get_cadences(self) -> list[int | None]:
        return [schedule.cadence for schedule in self.schedules]

    # Checks after a step

    def observe_step(self, progress: LoopProgress) -> float | None:
        self._weight_copies.require_no_copies()
        if self._recurrence is not None:
            self._recurrence.end_step()
        if is_check_due(progress.steps_made + 1):
            self._unsaved_buffers.warn_of_changes()
            if self._plan.keeps_rank_states:
                self._opt_state.require_visible_state()
        self._check_schedulers(progress)

        learning_rate = self._learning_rate
        self._learning_rate = None
        self._check_updates(progress, has_updated=learning_rate is not None)
        if learning_rate is None:
            return None
        return float(learning_rate)

    def _record_learning_rate(self, optimizer: Any, *_: Any) -> None:
        """Keep the learning rate of the first param group; a hook before each step of the first optimiser."""
        self._learning_rate = optimizer.param_groups[0].get("lr")
        if torch.is_tensor(self._learning_rate):
            self._learning_rate = self._learning_rate.clone()

    def _check_schedulers(self, progress: LoopProgress) -> None:
        require_all_schedulers(self._optimizers, self._schedulers)  # one may have been made after `join`
        if self._scaler and self.schedules:
            self._loss_scales.append(self._scaler.get_scale())
        # An overflow lowers the scale. The step before counts too, since a script may step its scheduler after
        # `learner.step`.
        has_overflowed = list(self._loss_scales) != sorted(self._loss_scales)
        for schedule in self.schedules:
            schedule.check_calls(progress, has_overflowed)

    def _check_updates(self, progress: LoopProgress, has_updated: bool) -> None:
        """Count the steps without an update by the first optimiser, and at times search for one that ``join`` lacks.

        The search runs in the trial's second step, and after 2, 4, 8, ... such steps in a row.
        """
        if has_updated:
            self._steps_without_update = 0
        else:
            self._steps_without_update += 1
        is_idle = self._steps_without_update >= self._idle_steps_max
        if is_idle:
            self._idle_steps_max *= 2  # the search is slow, and an optimiser may rest regularly
        if is_idle or (self._plan.is_trial and progress.steps_made == 1):
            self._warn_of_other_optimizers()

    def _warn_of_other_optimizers(self) -> None:
        """Name an optimiser that has replaced those of ``join``, or that trains beside them."""
        joined_groups = {id(group) for each in self._all_optimizers for group in each.param_groups}
        for optimizer in _find_optimizers(set(map(id, self._model.parameters()))):
            is_wrapper = id(optimizer.param_groups[0]) in joined_groups
            if not is_wrapper and (optimizer.state or self._steps_without_update):
                warn(
                    "unjoined_optimizer",
                    f"the script uses a {type(optimizer).__name__} that join did not get, so a restart loses its "
                    "state and rate; give join all optimisers, and change their param_groups instead of making "
                    "new ones",
                )

    # The device

    def _get_device(self) -> Any:
        first_name = next(iter(self.listing.shapes))
        return self.get_tensor(first_name).device

    def describe_device(self) -> tuple[str, bool]:
        device = self._get_device()
        if device.type == "cpu":
            return "cpu", True  # it is deterministic
        only_warns = torch.is_deterministic_algorithms_warn_only_enabled()
        is_strict = torch.are_deterministic_algorithms_enabled() and not only_warns
        kind = torch.cuda.get_device_name(device) if device.type == "cuda" else device.type
        return kind, is_strict and not torch.backends.cudnn.benchmark

    def set_seed(self, seed: int) -> None:
        """Seed the generators of the accelerators. That of the CPU is left to `seed_global_generators`."""
        if self._get_device().type != "cpu":
            torch.manual_seed(seed)

    def evaluate(self, function: Any, seed: int) -> Any:
        self.set_seed(seed)
        modes = [(module, module.training) for module in self._model.modules()]
        self._model.eval()
        try:
            with torch.no_grad():
                return function(self._model)
        finally:
            for module, training in modes:
                module.training = training
            self._reshard()


def _require_no_optimizer(parameter_ids: Container[int]) -> None:
    """Refuse a ``join`` without an optimiser if the model has one; a loop that updates by hand has none."""
    for optimizer in _find_optimizers(parameter_ids):
        message = f"join needs the model's {type(optimizer).__name__}, so that a joiner gets its state"
        raise LoopRefusal("optimizer_type", message)


def _find_optimizers(parameter_ids: Container[int]) -> Iterator[Any]:
    """Yield the optimisers in this process that have one of these parameters."""
    for candidate in gc.get_objects():
        if issubclass(type(candidate), torch.optim.Optimizer):
            parameters = list_parameters(getattr(candidate, "param_groups", ()))
            if any(id(parameter) in parameter_ids for parameter in parameters):
                yield candidate


def _count_steps_per_call(scheduler: Any) -> int:
    """Return how often a call of ``step`` moves the scheduler: Accelerate does so once for each rank."""
    is_accelerated = is_instance_named(scheduler, "AcceleratedScheduler")
    if is_accelerated and scheduler.step_with_optimizer and not scheduler.split_batches:
        return sys.modules["accelerate"].PartialState().num_processes
    return 1


def _unwrap(value: Any, wrapper_class: str, attribute: str) -> Any:
    """Return the ``attribute`` of a wrapper whose class has this name, and any other value as it is."""
    if is_instance_named(value, wrapper_class):
        return getattr(value, attribute)
    return value
