"""Params and opt_state as JAX pytrees, which the loop passes to `Learner.step` and takes back."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from workbench_loop.jax_schedule import require_separate_state, schedule_counts
from workbench_loop.plan import DEFAULT_PLAN, CopyPlan
from workbench_loop.progress import LoopProgress
from workbench_loop.state import ALL_ROWS, LoopRefusal, TensorListing, refuse_opt_state, require_dtype

STATISTICS_COLLECTION = "batch_stats"
"""Flax Linen's name for running means and variances."""
_DETERMINISTIC_FLAG = re.compile(r"--xla_gpu_(deterministic_ops|exclude_nondeterministic_ops)(=true|=1)?(\s|$)")


class PytreeState:
    """The `ScriptState` of two pytrees. Nothing is kept that a step may donate.

    ``count_paths`` lead to the counts of schedules, if the types in ``opt_state`` do not show them.
    """

    framework = "jax"
    in_place = False

    def __init__(
        self, params: Any, opt_state: Any, plan: CopyPlan = DEFAULT_PLAN, count_paths: Sequence[Any] = ()
    ) -> None:
        if jax.process_count() > 1:
            message = f"this JAX script spans {jax.process_count()} hosts; a learner's script must run on one"
            raise LoopRefusal("several_hosts", message)
        if plan.observes:
            require_separate_state(params, opt_state)
        self._plan = plan
        self.dtypes: dict[str, str] = {}
        self._params_tree: Any
        self._opt_tree: Any
        paths, self._params_tree = jax.tree_util.tree_flatten_with_path(params)
        self._params = [leaf for _, leaf in paths]
        self._places: dict[str, int] = {}
        self.listing = TensorListing({}, [], {}, {})
        for place, (path, leaf) in enumerate(paths):
            if isinstance(leaf, (jax.Array, np.ndarray)) and not is_key(leaf):
                self._list(name_of(path), place, leaf)
        paths, self._opt_tree = jax.tree_util.tree_flatten_with_path(opt_state)
        self._opt_names = [name_of(path) for path, _ in paths]
        self._opt_state = [leaf for _, leaf in paths]
        self._fresh = [_compact_copy(_on_host(leaf)) for leaf in self._opt_state]
        counts = {name_of(path) for path in count_paths or schedule_counts(opt_state)} if plan.observes else set()
        places = [place for place, name in enumerate(self._opt_names) if name in counts and not self._fresh[place].ndim]
        self._cadences = {place: plan.cadence(index) for index, place in enumerate(places)}
        self._rates = [at for at, name in enumerate(self._opt_names) if name.endswith("hyperparams.learning_rate")]

    def _list(self, name: str, place: int, leaf: Any) -> None:
        if name in self._places:
            raise LoopRefusal("same_name", f"two leaves of params have the name {name!r}; rename one")
        self._places[name] = place
        if jnp.issubdtype(leaf.dtype, jnp.inexact):
            require_dtype(name, leaf.dtype.name)
        elif name not in self._plan.statistics:
            self.listing.local[name] = (list(leaf.shape), leaf.dtype.name)
            return
        self.listing.shapes[name] = list(leaf.shape)
        self.dtypes[name] = leaf.dtype.name
        if STATISTICS_COLLECTION in name.split(".") or name in self._plan.statistics:
            self.listing.statistics.append(name)

    def take(self, state: Any) -> None:
        if state is None:
            message = "a JAX loop needs: params, opt_state = learner.step(loss, tokens, state=(params, opt_state))"
            raise LoopRefusal("state_missing", message)
        params, params_tree = jax.tree_util.tree_flatten(state[0])
        opt_state, opt_tree = jax.tree_util.tree_flatten(state[1])
        if params_tree != self._params_tree or len(opt_state) != len(self._opt_names):
            raise LoopRefusal("params_changed", "state=(params, opt_state) has another structure than at join")
        for name, shape in self.listing.shapes.items():
            leaf = params[self._places[name]]
            if isinstance(leaf, jax.Array) and leaf.is_deleted():
                raise LoopRefusal("donated", f"{name} was donated; pass learner.step what the step returned")
            if leaf.dtype != self.dtypes[name]:
                require_dtype(name, leaf.dtype.name, [self.dtypes[name]])
            if list(leaf.shape) != shape:
                raise LoopRefusal("params_changed", f"{name} has shape {leaf.shape}, another than at join")
        self._params = params
        self._opt_state = opt_state
        self._opt_tree = opt_tree

    def current(self) -> tuple[Any, Any]:
        return self._params_tree.unflatten(self._params), self._opt_tree.unflatten(self._opt_state)

    def leaf(self, name: str) -> Any:
        return self._params[self._places[name]]

    def read(self, name: str, rows: Any) -> np.ndarray:
        leaf = self.leaf(name)
        if rows is not ALL_ROWS and is_on_one_accelerator(leaf):
            return np.asarray(leaf[rows])
        return np.asarray(leaf)[rows]

    def write(self, name: str, rows: Any, values: np.ndarray) -> None:
        place = self._places[name]
        old = self._params[place]
        if values.dtype != old.dtype:
            values = (values if jnp.issubdtype(old.dtype, jnp.inexact) else np.rint(values)).astype(old.dtype)
        if rows is ALL_ROWS:
            new = np.array(values)  # a copy, since the transfer may outlast the shared memory
        elif is_on_one_accelerator(old):
            new = old.at[rows].set(np.array(values))
        else:
            new = np.array(old)
            new[rows] = values
        self._params[place] = placed_like(old, new)

    def opt_state(self) -> tuple[Any, list[np.ndarray]]:
        return self._opt_names, [_on_host(leaf) for leaf in self._opt_state]

    def set_opt_state(self, description: Any, leaves: list[np.ndarray]) -> None:
        if description is None:
            leaves = self._fresh
        elif description != self._opt_names:
            different = sorted(set(map(str, description)) ^ set(self._opt_names))
            raise refuse_opt_state(f"only one of them has {', '.join(different[:3])}")
        for name, leaf, fresh in zip(self._opt_names, leaves, self._fresh):
            if leaf.shape != fresh.shape:
                raise refuse_opt_state(f"{name} has shape {leaf.shape}, and {fresh.shape} here")
        for place, leaf in enumerate(leaves):  # one at a time: the device may have no room for two opt_states
            self._opt_state[place] = placed_like(self._opt_state[place], np.array(leaf))

    def seed(self, seed: int) -> None:
        pass  # keys are explicit: the loop makes them from `Learner.seed`

    def move_schedules(self, progress: LoopProgress) -> None:
        for place, cadence in self._cadences.items():
            old = self._opt_state[place]
            first = self._fresh[place]
            if cadence and (count := int(first) + cadence * progress.schedule_step) != int(old):
                self._opt_state[place] = placed_like(old, np.array(count, first.dtype))

    def observe_step(self, progress: LoopProgress) -> float | None:
        for place, cadence in self._cadences.items():
            if cadence is None:  # 0 under `optax.MultiSteps`, whose count then only travels
                self._cadences[place] = int(self._opt_state[place]) - int(self._fresh[place])
        return float(np.ravel(self._opt_state[self._rates[0]])[0]) if self._rates else None

    def schedule_starts(self) -> list[int]:
        return [int(self._fresh[place]) for place in self._cadences]

    def cadences(self) -> list[int | None]:
        return list(self._cadences.values())

    def device(self) -> tuple[str, bool]:
        device = jax.devices()[0]
        has_flag = _DETERMINISTIC_FLAG.search(os.environ.get("XLA_FLAGS", "")) is not None
        return device.device_kind, device.platform in ("cpu", "tpu") or has_flag

    def evaluate(self, function: Any, seed: int) -> Any:
        return function(self.current()[0])


def name_of(path: Sequence[Any]) -> str:
    """Return the keys, attributes and indices that lead to a leaf, joined by dots."""
    parts = [next((getattr(key, a) for a in ("key", "name", "idx") if hasattr(key, a)), key) for key in path]
    return ".".join(map(str, parts)) or "params"


def is_key(leaf: Any) -> bool:
    return isinstance(leaf, jax.Array) and jnp.issubdtype(leaf.dtype, jax.dtypes.prng_key)


def placed_like(old: Any, values: Any) -> Any:
    """Return ``values`` as a leaf with the sharding of ``old``, so that the step is not compiled again."""
    if isinstance(old, (bool, int, float)):
        return values.item()
    if is_key(old):
        values = jax.random.wrap_key_data(values, impl=jax.random.key_impl(old))
    return jax.device_put(values, old.sharding if getattr(old, "committed", False) else None)


def is_on_one_accelerator(leaf: Any) -> bool:
    """Return whether a leaf is on one accelerator. Rows of a sharded one need not divide among its devices."""
    return isinstance(leaf, jax.Array) and [device.platform != "cpu" for device in leaf.devices()] == [True]


def _on_host(leaf: Any) -> np.ndarray:
    values = np.asarray(jax.random.key_data(leaf) if is_key(leaf) else leaf)
    if values.dtype.kind in "OUS":
        raise LoopRefusal("opt_state_type", f"opt_state holds a {type(leaf).__name__}; only arrays and numbers travel")
    return values


def _compact_copy(values: np.ndarray) -> np.ndarray:
    """Return a copy, which takes no memory for the zeros that fresh moments are."""
    return np.array(values) if values.any() else np.broadcast_to(np.zeros((), values.dtype), values.shape)
