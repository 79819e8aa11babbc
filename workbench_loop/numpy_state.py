"""Params and opt_state as dicts of numpy arrays, which are changed in place."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any

import numpy as np

from workbench_loop.progress import LoopProgress
from workbench_loop.state import LoopRefusal, TensorListing, refuse_opt_state, require_dtype

_NUMBERS = (bool, int, float)


def is_numpy_state(params: Any, opt_state: Any) -> bool:
    """Return whether both are flat dicts of numpy arrays; opt_state may also hold numbers, or be None."""
    opt_state = {} if opt_state is None else opt_state
    if not (isinstance(params, dict) and isinstance(opt_state, dict)):
        return False
    return (
        all(isinstance(name, str) for name in (*params, *opt_state))
        and all(isinstance(values, np.ndarray) for values in params.values())
        and all(isinstance(values, (np.ndarray, np.generic, *_NUMBERS)) for values in opt_state.values())
    )


class NumpyState:
    """The `ScriptState` of two dicts. A step may change their arrays, replace them, or pass new dicts."""

    framework = "numpy"
    in_place = True

    def __init__(self, params: dict[str, np.ndarray], opt_state: dict[str, Any] | None) -> None:
        self._params = params
        self._opt_state = opt_state
        self._fresh = copy.deepcopy(opt_state or {})
        self.listing = TensorListing({name: list(params[name].shape) for name in sorted(params)}, [], {}, {})
        self.dtypes = dict.fromkeys(params, "float32")
        self.take(None)

    def take(self, state: Any) -> None:
        if state is not None:
            self._params, self._opt_state = state
        if not isinstance(self._params, Mapping) or self._params.keys() != self.listing.shapes.keys():
            raise LoopRefusal("params_changed", "params have other names than at join")
        for name, values in self._params.items():
            require_dtype(name, values.dtype.name, ["float32"])
            if list(values.shape) != self.listing.shapes[name]:
                raise LoopRefusal("params_changed", f"{name} has shape {values.shape}, another than at join")

    def current(self) -> tuple[Any, Any]:
        return self._params, self._opt_state

    def read(self, name: str, rows: Any) -> np.ndarray:
        return np.asarray(self._params[name])[rows]

    def write(self, name: str, rows: Any, values: np.ndarray) -> None:
        self._params[name] = _writable(self._params[name])
        self._params[name][rows] = values

    def opt_state(self) -> tuple[Any, list[np.ndarray]]:
        entries = self._opt_state or {}
        numbers = {name: value for name, value in entries.items() if type(value) in _NUMBERS}
        names = sorted(entries.keys() - numbers.keys())
        return {"numbers": numbers, "arrays": names}, [np.asarray(entries[name]) for name in names]

    def set_opt_state(self, description: Any, leaves: list[np.ndarray]) -> None:
        entries = self._fresh
        if description is not None:
            entries = {**description["numbers"], **dict(zip(description["arrays"], leaves))}
        if self._opt_state is None:
            if entries:
                raise refuse_opt_state("join got no opt_state")
            return
        for name, fresh in self._fresh.items():
            if name not in entries or np.shape(entries[name]) != np.shape(fresh):
                raise refuse_opt_state(f"it lacks {name} of shape {np.shape(fresh)}")
        for name in self._opt_state.keys() - entries.keys():
            del self._opt_state[name]
        for name, value in entries.items():
            present = self._opt_state.get(name)
            if isinstance(present, np.ndarray) and isinstance(value, np.ndarray) and present.dtype == value.dtype:
                self._opt_state[name] = _writable(present)
                self._opt_state[name][...] = value  # the script may hold this array under another name
            else:
                self._opt_state[name] = copy.copy(value)

    def seed(self, seed: int) -> None:
        pass

    def move_schedules(self, progress: LoopProgress) -> None:
        pass

    def observe_step(self, progress: LoopProgress) -> float | None:
        return None

    def schedule_starts(self) -> list[int]:
        return []

    def cadences(self) -> list[int | None]:
        return []

    def device(self) -> tuple[str, bool]:
        return "cpu", True

    def evaluate(self, function: Any, seed: int) -> Any:
        return function(self._params)


def _writable(values: Any) -> np.ndarray:
    return values if isinstance(values, np.ndarray) and values.flags.writeable else np.array(values)
