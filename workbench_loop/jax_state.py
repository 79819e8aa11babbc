"""Params and opt_state as JAX pytrees, which the loop passes to `Learner.step` and takes back.

An optax schedule computes its learning rate from a count in the opt_state. The adapter sets that count, so that the
schedule follows the global step.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from workbench_loop.plan import DEFAULT_PLAN, CopyPlan
from workbench_loop.progress import LoopProgress
from workbench_loop.state import (
    ALL_ROWS,
    FlatState,
    Leaves,
    LoopRefusal,
    ScriptState,
    TensorListing,
    opt_state_refusal,
    require_dtype,
    weight_copies_refusal,
)

STATISTICS_COLLECTION = "batch_stats"
"""Flax Linen's name for running means and variances."""
SCHEDULE_STATES = ("ScaleByScheduleState", "WrappedScheduleState", "InjectHyperparamsState")
"""Classes of optax whose ``count`` is the step of a schedule."""
WEIGHT_COPY_STATES = ("ScheduleFreeState", "LookaheadState")
"""Classes of optax for optimisers that keep a second copy of the weights."""
_DETERMINISTIC_FLAG = re.compile(r"--xla_gpu_(deterministic_ops|exclude_nondeterministic_ops)(=true|=1)?(\s|$)")


class PytreeState(ScriptState):
    """The adapter of two pytrees. Nothing is kept that a step may donate.

    It has no random state to seed, since the loop makes its keys from `Learner.seed`.

    Parameters
    ----------
    params, opt_state
        The pytrees at ``join``.
    plan
        It names further statistics, and has the cadences of the schedules.
    count_paths
        Paths to the counts of schedules, if the types in ``opt_state`` do not show them.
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
        self.dtypes = {}
        self.listing = TensorListing(shapes={}, statistics=[], tied={}, local={})

        self._params_treedef: Any
        leaves_with_paths, self._params_treedef = jax.tree_util.tree_flatten_with_path(params)
        self._params = [leaf for _, leaf in leaves_with_paths]
        self._param_indices: dict[str, int] = {}
        for index, (path, leaf) in enumerate(leaves_with_paths):
            if isinstance(leaf, (jax.Array, np.ndarray)) and not is_prng_key(leaf):
                self._add_param(_format_path(path), index, leaf)

        self._opt_treedef: Any
        leaves_with_paths, self._opt_treedef = jax.tree_util.tree_flatten_with_path(opt_state)
        self._opt_names = [_format_path(path) for path, _ in leaves_with_paths]
        self._opt_state = [leaf for _, leaf in leaves_with_paths]
        self._opt_state_at_join = [_copy_compactly(_to_host(leaf)) for leaf in self._opt_state]

        count_names = set()
        if plan.observes:
            count_names = {_format_path(path) for path in count_paths or find_schedule_counts(opt_state)}
        self._cadences: dict[int, int | None] = {}  # by the index of a schedule's count in the opt_state
        self._learning_rate_indices = []
        for index, name in enumerate(self._opt_names):
            if name in count_names and self._opt_state_at_join[index].ndim == 0:
                self._cadences[index] = plan.get_cadence(len(self._cadences))
            if name.endswith("hyperparams.learning_rate"):
                self._learning_rate_indices.append(index)

    def _add_param(self, name: str, index: int, leaf: Any) -> None:
        """List a leaf of the params: as merged if it is a float or one of the plan's statistics, else as local."""
        if name in self._param_indices:
            raise LoopRefusal("same_name", f"two leaves of params have the name {name!r}; rename one")
        self._param_indices[name] = index
        if jnp.issubdtype(leaf.dtype, jnp.inexact):
            require_dtype(name, leaf.dtype.name)
        elif name not in self._plan.statistics:
            self.listing.local[name] = (list(leaf.shape), leaf.dtype.name)
            return
        self.listing.shapes[name] = list(leaf.shape)
        self.dtypes[name] = leaf.dtype.name
        if STATISTICS_COLLECTION in name.split(".") or name in self._plan.statistics:
            self.listing.statistics.append(name)

    def accept_state(self, state: Any) -> None:
        if state is None:
            message = "a JAX loop needs: params, opt_state = learner.step(loss, tokens, state=(params, opt_state))"
            raise LoopRefusal("state_missing", message)
        params, opt_state = state
        param_leaves, params_treedef = jax.tree_util.tree_flatten(params)
        opt_leaves, opt_treedef = jax.tree_util.tree_flatten(opt_state)
        if params_treedef != self._params_treedef or len(opt_leaves) != len(self._opt_names):
            raise LoopRefusal("params_changed", "state=(params, opt_state) has another structure than at join")
        for name, shape in self.listing.shapes.items():
            leaf = param_leaves[self._param_indices[name]]
            if isinstance(leaf, jax.Array) and leaf.is_deleted():
                raise LoopRefusal("donated", f"{name} was donated; pass learner.step what the step returned")
            if leaf.dtype != self.dtypes[name]:
                require_dtype(name, leaf.dtype.name, [self.dtypes[name]])
            if list(leaf.shape) != shape:
                raise LoopRefusal("params_changed", f"{name} has shape {leaf.shape}, another than at join")
        self._params = param_leaves
        self._opt_state = opt_leaves
        self._opt_treedef = opt_treedef

    def get_state(self) -> tuple[Any, Any]:
        return self._params_treedef.unflatten(self._params), self._opt_treedef.unflatten(self._opt_state)

    def get_tensor(self, name: str) -> Any:
        """Return a leaf of the params on its device."""
        return self._params[self._param_indices[name]]

    def read_tensor(self, name: str, rows: Any = ALL_ROWS) -> np.ndarray:
        leaf = self.get_tensor(name)
        if rows is not ALL_ROWS and is_on_one_accelerator(leaf):
            return np.asarray(leaf[rows])
        return np.asarray(leaf)[rows]

    def write_tensor(self, name: str, rows: Any, values: np.ndarray) -> None:
        old = self.get_tensor(name)
        if values.dtype != old.dtype:
            if not jnp.issubdtype(old.dtype, jnp.inexact):
                # A merged statistic of integers arrives as a float32 mean.
                values = np.rint(values)
            values = values.astype(old.dtype)
        if rows is ALL_ROWS:
            new = np.array(values)  # a copy, since the transfer may outlast the shared memory
        elif is_on_one_accelerator(old):
            new = old.at[rows].set(np.array(values))
        else:
            new = np.array(old)
            new[rows] = values
        self._params[self._param_indices[name]] = place_like(old, new)

    def get_opt_state(self) -> FlatState:
        return self._opt_names, [_to_host(leaf) for leaf in self._opt_state]

    def set_opt_state(self, description: Any, leaves: Leaves) -> None:
        if description is None:
            leaves = self._opt_state_at_join
        elif description != self._opt_names:
            different = sorted(set(map(str, description)) ^ set(self._opt_names))
            raise opt_state_refusal(f"only one of them has {', '.join(different[:3])}")
        for name, leaf, own_leaf in zip(self._opt_names, leaves, self._opt_state_at_join):
            if leaf.shape != own_leaf.shape:
                raise opt_state_refusal(f"{name} has shape {leaf.shape}, and {own_leaf.shape} here")
        for index, leaf in enumerate(leaves):  # one at a time: the device may have no room for two opt_states
            self._opt_state[index] = place_like(self._opt_state[index], np.array(leaf))

    def move_schedules(self, progress: LoopProgress) -> None:
        """Set the count of each schedule to the value that it has at ``progress.schedule_step``."""
        for index, cadence in self._cadences.items():
            if not cadence:  # None: not observed yet; 0: it does not move with each update
                continue
            count = self._opt_state[index]
            first_count = self._opt_state_at_join[index]
            due_count = int(first_count) + cadence * progress.schedule_step
            if due_count != int(count):
                self._opt_state[index] = place_like(count, np.array(due_count, first_count.dtype))

    def observe_step(self, progress: LoopProgress) -> float | None:
        """Learn from the first step how far each schedule's count moves in one update.

        Return the learning rate if the opt_state shows it, as under ``inject_hyperparams``; else None.
        """
        for index, cadence in self._cadences.items():
            if cadence is None:  # 0 under `optax.MultiSteps`, whose count then only travels
                self._cadences[index] = int(self._opt_state[index]) - int(self._opt_state_at_join[index])
        if not self._learning_rate_indices:
            return None
        learning_rate = self._opt_state[self._learning_rate_indices[0]]
        return float(np.ravel(learning_rate)[0])

    def get_schedule_starts(self) -> list[int]:
        return [int(self._opt_state_at_join[index]) for index in self._cadences]

    def get_cadences(self) -> list[int | None]:
        return list(self._cadences.values())

    def describe_device(self) -> tuple[str, bool]:
        device = jax.devices()[0]
        has_flag = _DETERMINISTIC_FLAG.search(os.environ.get("XLA_FLAGS", "")) is not None
        return device.device_kind, device.platform in ("cpu", "tpu") or has_flag

    def evaluate(self, function: Any, seed: int) -> Any:
        params, _opt_state = self.get_state()
        return function(params)


class SplitTrainState(PytreeState):
    """The adapter of a Flax ``TrainState``, which holds params and opt_state in one pytree.

    Its ``params`` and ``batch_stats`` are merged. All other fields, such as ``step``, travel as opt_state. So does
    ``others``, the second argument of `join`.
    """

    def __init__(self, train_state: Any, others: Any, plan: CopyPlan = DEFAULT_PLAN) -> None:
        self._has_statistics = getattr(train_state, STATISTICS_COLLECTION, None) is not None
        super().__init__(*self._split(train_state, others), plan)

    def _split(self, train_state: Any, others: Any) -> tuple[Any, Any]:
        """Return the pytree that is merged, and the one that travels as opt_state."""
        if not self._has_statistics:
            return train_state.params, (train_state.replace(params=None), others)
        variables = {"params": train_state.params, STATISTICS_COLLECTION: train_state.batch_stats}
        return variables, (train_state.replace(params=None, batch_stats=None), others)

    def accept_state(self, state: Any) -> None:
        if state is None or not is_train_state(state[0]):
            message = "a loop over a TrainState needs: state, _ = learner.step(loss, tokens, state=(state, None))"
            raise LoopRefusal("state_missing", message)
        super().accept_state(self._split(*state))

    def get_state(self) -> tuple[Any, Any]:
        merged, (train_state, others) = super().get_state()
        if self._has_statistics:
            return train_state.replace(**merged), others
        return train_state.replace(params=merged), others


# Pytrees


def is_train_state(value: Any) -> bool:
    """Return whether a value looks like a Flax ``TrainState``."""
    return all(hasattr(value, name) for name in ("params", "opt_state", "step", "replace"))


def find_schedule_counts(opt_state: Any) -> Iterator[Any]:
    """Yield the paths of the counts of schedules, and of the step of a ``TrainState``."""
    for path, node in _walk_nodes(opt_state):
        if type(node).__name__ in SCHEDULE_STATES:
            yield (*path, "count")
        elif is_train_state(node):
            yield (*path, "step")


def require_separate_state(params: Any, opt_state: Any) -> None:
    """Refuse opt_state among the params, which an outer step would corrupt, and params in the opt_state."""
    for _, node in _walk_nodes(opt_state):
        if type(node).__name__ in WEIGHT_COPY_STATES:
            raise weight_copies_refusal(type(node).__name__)
    for _, node in _walk_nodes(params):
        kind = type(node)
        if kind.__module__.startswith("optax.") and kind.__name__.endswith("State"):
            message = f"the params hold a {kind.__name__}, which must not be merged; call join(params, opt_state)"
            raise LoopRefusal("moments_in_params", message)


def _walk_nodes(tree: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[Any, Any]]:
    """Yield the path and the value of each node of a pytree, and not only of its leaves."""
    yield path, tree
    children, _ = jax.tree_util.tree_flatten_with_path(tree, is_leaf=lambda node: node is not tree)
    for keys, child in children:
        if keys:  # else the tree is a leaf
            yield from _walk_nodes(child, (*path, *keys))


def _format_path(path: Sequence[Any]) -> str:
    """Return the keys, attributes and indices that lead to a leaf, joined by dots; ``params`` for a bare leaf."""
    return ".".join(map(_format_key, path)) or "params"


def _format_key(key: Any) -> str:
    for attribute in ("key", "name", "idx"):
        if hasattr(key, attribute):
            return str(getattr(key, attribute))
    return str(key)


# Leaves


def is_prng_key(leaf: Any) -> bool:
    return isinstance(leaf, jax.Array) and jnp.issubdtype(leaf.dtype, jax.dtypes.prng_key)


def place_like(old: Any, values: Any) -> Any:
    """Return ``values`` as a leaf of the kind and sharding of ``old``, so that the step is not compiled again.

    A Python number stays one, and for a PRNG key the ``values`` are its key data.
    """
    if isinstance(old, (bool, int, float)):
        return values.item()
    if is_prng_key(old):
        values = jax.random.wrap_key_data(values, impl=jax.random.key_impl(old))
    if getattr(old, "committed", False):
        return jax.device_put(values, old.sharding)
    return jax.device_put(values)


def is_on_one_accelerator(leaf: Any) -> bool:
    """Return whether a leaf is on one accelerator. Rows of a sharded one need not divide among its devices."""
    if not isinstance(leaf, jax.Array):
        return False
    device, *other_devices = leaf.devices()
    return device.platform != "cpu" and not other_devices


def _to_host(leaf: Any) -> np.ndarray:
    if is_prng_key(leaf):
        leaf = jax.random.key_data(leaf)
    values = np.asarray(leaf)
    if values.dtype.kind in "OUS":  # objects and text
        raise LoopRefusal("opt_state_type", f"opt_state holds a {type(leaf).__name__}; only arrays and numbers travel")
    return values


def _copy_compactly(values: np.ndarray) -> np.ndarray:
    """Return a copy, which takes no memory for the zeros that fresh moments are."""
    if values.any():
        return np.array(values)
    return np.broadcast_to(np.zeros((), values.dtype), values.shape)
