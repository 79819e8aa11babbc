"""Params and opt_state as dicts of numpy arrays, which are changed in place."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any

import numpy as np

from workbench_loop.copying import copy_arrays
from workbench_loop.state import (
    ALL_ROWS,
    FlatState,
    Leaves,
    LoopRefusal,
    ScriptState,
    TensorListing,
    opt_state_refusal,
    require_dtype,
)

_NUMBERS = (bool, int, float)


def is_numpy_state(params: Any, opt_state: Any) -> bool:
    """Return whether both are flat dicts of numpy arrays; opt_state may also hold numbers, or be None."""
    if opt_state is None:
        opt_state = {}
    return (
        isinstance(params, dict)
        and isinstance(opt_state, dict)
        and all(isinstance(name, str) for name in (*params, *opt_state))
        and all(isinstance(values, np.ndarray) for values in params.values())
        and all(isinstance(values, (np.ndarray, np.generic, *_NUMBERS)) for values in opt_state.values())
    )


class NumpyState(ScriptState):
    """The adapter of two dicts. A step may change their arrays, replace them, or pass new dicts."""

    framework = "numpy"
    in_place = True

    def __init__(self, params: dict[str, np.ndarray], opt_state: dict[str, Any] | None) -> None:
        self._params = params
        self._opt_state = opt_state
        self._opt_state_at_join = copy.deepcopy(opt_state or {})
        shapes = {name: list(params[name].shape) for name in sorted(params)}
        self.listing = TensorListing(shapes=shapes, statistics=[], tied={}, local={})
        self.dtypes = dict.fromkeys(params, "float32")
        self.accept_state(state=None)  # for its checks

    def accept_state(self, state: Any) -> None:
        """Check names, shapes and dtypes of the params. ``state`` has new dicts, or is None if the old ones go on."""
        if state is not None:
            self._params, self._opt_state = state
        if not isinstance(self._params, Mapping) or self._params.keys() != self.listing.shapes.keys():
            raise LoopRefusal("params_changed", "params have other names than at join")
        for name, values in self._params.items():
            require_dtype(name, values.dtype.name, ["float32"])
            if list(values.shape) != self.listing.shapes[name]:
                raise LoopRefusal("params_changed", f"{name} has shape {values.shape}, another than at join")

    def get_state(self) -> tuple[Any, Any]:
        return self._params, self._opt_state

    def read_tensor(self, name: str, rows: Any = ALL_ROWS) -> np.ndarray:
        return np.asarray(self._params[name])[rows]

    def write_tensor(self, name: str, rows: Any, values: np.ndarray) -> None:
        self._params[name] = _make_writable(self._params[name])
        copy_arrays([self._params[name][rows]], [values])

    def get_opt_state(self) -> FlatState:
        entries = self._opt_state or {}
        numbers = {name: value for name, value in entries.items() if type(value) in _NUMBERS}
        array_names = sorted(entries.keys() - numbers.keys())
        return {"numbers": numbers, "arrays": array_names}, [np.asarray(entries[name]) for name in array_names]

    def set_opt_state(self, description: Any, leaves: Leaves) -> None:
        if description is None:
            entries = self._opt_state_at_join
        else:
            entries = dict(description["numbers"])
            entries.update(zip(description["arrays"], leaves))
        opt_state = self._opt_state
        if opt_state is None:
            if entries:
                raise opt_state_refusal("join got no opt_state")
            return
        for name, own_value in self._opt_state_at_join.items():
            if name not in entries or np.shape(entries[name]) != np.shape(own_value):
                raise opt_state_refusal(f"it lacks {name} of shape {np.shape(own_value)}")

        for name in opt_state.keys() - entries.keys():
            del opt_state[name]
        for name, value in entries.items():
            present = opt_state.get(name)
            if isinstance(present, np.ndarray) and isinstance(value, np.ndarray) and present.dtype == value.dtype:
                opt_state[name] = _make_writable(present)
                opt_state[name][...] = value  # the script may hold this array under another name
            else:
                opt_state[name] = copy.copy(value)

    def describe_device(self) -> tuple[str, bool]:
        return "cpu", True  # it is deterministic

    def evaluate(self, function: Any, seed: int) -> Any:
        return function(self._params)


def _make_writable(values: Any) -> np.ndarray:
    """Return the array itself if it can be written to, and else a copy."""
    if isinstance(values, np.ndarray) and values.flags.writeable:
        return values
    return np.array(values)
