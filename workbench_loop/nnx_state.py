"""A Flax NNX module and its optimisers, whose variables are changed in place."""

from __future__ import annotations

from typing import Any

import jax
import numpy as np
from flax import nnx

from workbench_loop.jax_schedule import require_separate_state, schedule_counts
from workbench_loop.jax_state import PytreeState, is_key, placed_like
from workbench_loop.plan import DEFAULT_PLAN, CopyPlan
from workbench_loop.progress import LoopProgress
from workbench_loop.state import LoopRefusal, TensorListing


class NnxState:
    """The `ScriptState` of a module. Params that an optimiser trains and batch statistics are merged."""

    framework = "nnx"
    in_place = True

    def __init__(self, model: Any, optimizer: Any, plan: CopyPlan = DEFAULT_PLAN) -> None:
        optimizers = list(optimizer) if isinstance(optimizer, (list, tuple)) else [optimizer]
        if not all(isinstance(each, nnx.Optimizer) for each in optimizers):
            raise LoopRefusal("optimizer_type", "join needs the nnx.Optimizer of an NNX module, or a list of them")
        if plan.observes:
            require_separate_state(None, [each.opt_state for each in optimizers])
        self._model = model
        self._optimizer = optimizer
        filters = [nnx.filterlib.to_predicate(each.wrt) for each in optimizers]
        self._merged: dict[str, Any] = {}
        self._local: dict[str, Any] = {}
        self._rngs: list[Any] = []
        statistics = []
        variables = _variables(model)
        for path, variable in variables:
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
        in_model = {id(variable) for _, variable in variables}
        self._opt_variables = {
            ".".join(map(str, (index, *path))): variable
            for index, each in enumerate(optimizers)
            for path, variable in _variables(each)
            if id(variable) not in in_model  # some optimisers hold the model
        }
        counts = [
            (index, "opt_state", *path)
            for index, each in enumerate(optimizers)
            for path in schedule_counts(each.opt_state)
        ]
        self._pytrees = PytreeState(*self._values(), plan, counts)
        self.dtypes = self._pytrees.dtypes
        local = {name: (list(value.shape), value.dtype.name) for name, value in _values_of(self._local).items()}
        self.listing = TensorListing(self._pytrees.listing.shapes, statistics, {}, local)

    def _values(self) -> tuple[dict[str, Any], dict[str, Any]]:
        return _values_of(self._merged), _values_of(self._opt_variables)

    def take(self, state: Any) -> None:
        self._pytrees.take(self._values())

    def current(self) -> tuple[Any, Any]:
        return self._model, self._optimizer

    def read(self, name: str, rows: Any) -> np.ndarray:
        if name in self._local:
            return np.asarray(_value(self._local[name]))[rows]
        return self._pytrees.read(name, rows)

    def write(self, name: str, rows: Any, values: np.ndarray) -> None:
        if name in self._local:
            _assign(self._local[name], placed_like(_value(self._local[name]), np.array(values)))
            return
        self._pytrees.write(name, rows, values)
        _assign(self._merged[name], self._pytrees.leaf(name))

    def opt_state(self) -> tuple[Any, list[np.ndarray]]:
        return self._pytrees.opt_state()

    def set_opt_state(self, description: Any, leaves: list[np.ndarray]) -> None:
        self._pytrees.set_opt_state(description, leaves)
        self._assign_opt_state()

    def _assign_opt_state(self) -> None:
        for name, value in self._pytrees.current()[1].items():
            if value is not _value(self._opt_variables[name]):
                _assign(self._opt_variables[name], value)

    def move_schedules(self, progress: LoopProgress) -> None:
        if any(self.cadences()):
            self._pytrees.move_schedules(progress)
            self._assign_opt_state()

    def observe_step(self, progress: LoopProgress) -> float | None:
        return self._pytrees.observe_step(progress)

    def schedule_starts(self) -> list[int]:
        return self._pytrees.schedule_starts()

    def cadences(self) -> list[int | None]:
        return self._pytrees.cadences()

    def device(self) -> tuple[str, bool]:
        return self._pytrees.device()

    def seed(self, seed: int) -> None:
        """Seed the module's streams; else all learners would draw the same dropout masks."""
        generator = np.random.default_rng(seed)
        for variable in self._rngs:
            old = _value(variable)
            if isinstance(variable, nnx.RngKey):
                shape = jax.random.key_data(old).shape if is_key(old) else old.shape
                _assign(variable, placed_like(old, generator.integers(1 << 32, size=shape, dtype=np.uint32)))
            else:
                _assign(variable, placed_like(old, np.zeros(old.shape, old.dtype)))

    def evaluate(self, function: Any, seed: int) -> Any:
        self.seed(seed)
        model = nnx.clone(self._model)  # it shares the arrays, but not the mode
        model.eval()
        return function(model)


def _variables(node: Any) -> list[tuple[Any, Any]]:
    """Return path and variable of all variables that hold an array; a shared one comes once, as in `nnx.state`."""
    return [
        (path, variable)
        for path, variable in nnx.iter_graph(node)
        if isinstance(variable, nnx.Variable) and isinstance(_value(variable), (jax.Array, np.ndarray))
    ]


def _values_of(variables: dict[str, Any]) -> dict[str, Any]:
    return {name: _value(variable) for name, variable in variables.items()}


def _value(variable: Any) -> Any:
    return variable.get_value() if hasattr(type(variable), "get_value") else variable.value


def _assign(variable: Any, value: Any) -> None:
    if hasattr(type(variable), "set_value"):
        variable.set_value(value)
    else:
        variable.value = value
