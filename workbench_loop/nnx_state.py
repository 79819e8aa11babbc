"""A Flax NNX module and its optimisers, whose variables are changed in place."""

from __future__ import annotations

from typing import Any

import jax
import numpy as np
from flax import nnx

from workbench_loop.jax_state import PytreeState, find_schedule_counts, is_prng_key, place_like, require_separate_state
from workbench_loop.plan import DEFAULT_PLAN, CopyPlan
from workbench_loop.progress import LoopProgress
from workbench_loop.state import ALL_ROWS, FlatState, Leaves, LoopRefusal, ScriptState, TensorListing, as_list


class NnxState(ScriptState):
    """The adapter of a module. Params that an optimiser trains and batch statistics are merged.

    A `PytreeState` of the variables' values does the work. What it changes is then assigned to the variables.
    """

    framework = "nnx"
    in_place = True

    def __init__(self, model: Any, optimizer: Any, plan: CopyPlan = DEFAULT_PLAN) -> None:
        optimizers = as_list(optimizer)
        if not all(isinstance(each, nnx.Optimizer) for each in optimizers):
            raise LoopRefusal("optimizer_type", "join needs the nnx.Optimizer of an NNX module, or a list of them")
        if plan.observes:
            require_separate_state(params=None, opt_state=[each.opt_state for each in optimizers])
        self._model = model
        self._optimizer = optimizer

        filters = [nnx.filterlib.to_predicate(each.wrt) for each in optimizers]
        self._merged: dict[str, Any] = {}
        self._local: dict[str, Any] = {}
        self._rngs = []
        statistics = []
        model_ids = set()
        for path, variable in _list_variables(model):
            model_ids.add(id(variable))
            name = ".".join(map(str, path))
            if isinstance(variable, nnx.RngState):
                self._rngs.append(variable)
            elif isinstance(variable, nnx.BatchStat) or name in plan.statistics:
                self._merged[name] = variable
                statistics.append(name)
            elif any(is_trained(path, variable) for is_trained in filters):
                self._merged[name] = variable
            else:
                self._local[name] = variable

        self._opt_variables = {}
        count_paths = []
        for index, each in enumerate(optimizers):
            for path, variable in _list_variables(each):
                if id(variable) not in model_ids:  # some optimisers hold the model
                    self._opt_variables[".".join(map(str, (index, *path)))] = variable
            count_paths += [(index, "opt_state", *path) for path in find_schedule_counts(each.opt_state)]

        self._pytrees = PytreeState(_get_values(self._merged), _get_values(self._opt_variables), plan, count_paths)
        self.dtypes = self._pytrees.dtypes
        local = {name: (list(value.shape), value.dtype.name) for name, value in _get_values(self._local).items()}
        self.listing = TensorListing(shapes=self._pytrees.listing.shapes, statistics=statistics, tied={}, local=local)

    def accept_state(self, state: Any) -> None:
        """Read the values that the step has left in the variables. ``state`` is ignored."""
        self._pytrees.accept_state((_get_values(self._merged), _get_values(self._opt_variables)))

    def get_state(self) -> tuple[Any, Any]:
        return self._model, self._optimizer

    def read_tensor(self, name: str, rows: Any = ALL_ROWS) -> np.ndarray:
        if name in self._local:
            return np.asarray(_get_value(self._local[name]))[rows]
        return self._pytrees.read_tensor(name, rows)

    def write_tensor(self, name: str, rows: Any, values: np.ndarray) -> None:
        if name in self._local:
            variable = self._local[name]
            _set_value(variable, place_like(_get_value(variable), np.array(values)))
            return
        self._pytrees.write_tensor(name, rows, values)
        _set_value(self._merged[name], self._pytrees.get_tensor(name))

    def get_opt_state(self) -> FlatState:
        return self._pytrees.get_opt_state()

    def set_opt_state(self, description: Any, leaves: Leaves) -> None:
        self._pytrees.set_opt_state(description, leaves)
        self._assign_opt_state()

    def _assign_opt_state(self) -> None:
        """Write the values that the `PytreeState` has replaced back to the optimisers' variables."""
        _params, opt_state = self._pytrees.get_state()
        for name, value in opt_state.items():
            if value is not _get_value(self._opt_variables[name]):
                _set_value(self._opt_variables[name], value)

    def move_schedules(self, progress: LoopProgress) -> None:
        if any(self.get_cadences()):
            self._pytrees.move_schedules(progress)
            self._assign_opt_state()

    def observe_step(self, progress: LoopProgress) -> float | None:
        return self._pytrees.observe_step(progress)

    def get_schedule_starts(self) -> list[int]:
        return self._pytrees.get_schedule_starts()

    def get_cadences(self) -> list[int | None]:
        return self._pytrees.get_cadences()

    def describe_device(self) -> tuple[str, bool]:
        return self._pytrees.describe_device()

    def set_seed(self, seed: int) -> None:
        """Seed the module's streams; else all learners would draw the same dropout masks."""
        generator = np.random.default_rng(seed)
        for variable in self._rngs:
            old = _get_value(variable)
            if isinstance(variable, nnx.RngKey):
                key_data = jax.random.key_data(old) if is_prng_key(old) else old
                new = generator.integers(1 << 32, size=key_data.shape, dtype=np.uint32)
            else:  # the count of the keys that a stream has given out
                new = np.zeros(old.shape, old.dtype)
            _set_value(variable, place_like(old, new))

    def evaluate(self, function: Any, seed: int) -> Any:
        self.set_seed(seed)
        model = nnx.clone(self._model)  # it shares the arrays, but not the mode
        model.eval()
        return function(model)


def _list_variables(node: Any) -> list[tuple[Any, Any]]:
    """Return path and variable of all variables that hold an array; a shared one comes once, as in `nnx.state`."""
    return [
        (path, variable)
        for path, variable in nnx.iter_graph(node)
        if isinstance(variable, nnx.Variable) and isinstance(_get_value(variable), (jax.Array, np.ndarray))
    ]


def _get_values(variables: dict[str, Any]) -> dict[str, Any]:
    return {name: _get_value(variable) for name, variable in variables.items()}


def _get_value(variable: Any) -> Any:
    if hasattr(type(variable), "get_value"):  # it depends on the version of Flax
        return variable.get_value()
    return variable.value


def _set_value(variable: Any, value: Any) -> None:
    if hasattr(type(variable), "set_value"):
        variable.set_value(value)
    else:
        variable.value = value
