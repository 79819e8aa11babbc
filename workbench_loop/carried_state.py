"""The state that travels with the opt_state, to a joiner and into checkpoints.

Beside the optimiser's own state, that is the integer buffers that training changes, the learning rates that the script
sets by hand, and the objects of ``carry=``. If a script has any of these, the description of its state has these keys:

===============  ==================================================================================================
``optimizer``    the description that `ScriptState.get_opt_state` returns
``leaves``       how many of the leaves belong to that; they come first
``carried``      the integer buffers, and the states of the objects of ``carry=``
``rates``        the values of the `RateVariables`
``epoch``        the epoch to which the state belongs
``epoch_rates``  the learning rates with which recent epochs began
===============  ==================================================================================================
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import numpy as np

from workbench_loop.progress import LoopProgress
from workbench_loop.provenance import compute_batch_digest
from workbench_loop.rate_variables import RateVariables
from workbench_loop.script_warnings import warn
from workbench_loop.state import (
    ALL_ROWS,
    JSON_SCALARS,
    FlatState,
    Leaves,
    LoopRefusal,
    ScriptState,
    copy_flat_state,
    opt_state_refusal,
)

REMEMBERED_EPOCHS = 16
"""Epochs for which `CarriedState.sync_epoch_rates` keeps the learning rates."""
_CONTAINERS = {"dict": dict, "list": list, "tuple": tuple}


class CarriedState:
    """The opt_state of a script, and all that travels with it.

    Parameters
    ----------
    state
        Adapter of the script's params and opt_state.
    progress
        This copy's place in its loop.
    rates
        Learning rates in the script's own variables.
    objects
        The argument ``carry`` of `join`. Loaders among them do not travel, since with a peer's state they would read
        that peer's data.
    """

    def __init__(
        self, state: ScriptState, progress: LoopProgress, rates: RateVariables, objects: Sequence[Any]
    ) -> None:
        self._state: Any = state  # only that of PyTorch has param groups
        self._progress = progress
        self._plan = progress.plan
        self._rates = rates
        self._epoch_rates: dict[int, list[Any]] = {}  # variables and param groups at the first batch of recent epochs
        self._fingerprints_after_step: dict[str, str] = {}
        self._objects = []
        self._loaders = []
        for carried in objects:
            _require_state_dict(carried)
            if _is_loader(carried):
                self._loaders.append(carried)
            else:
                self._objects.append(carried)
        leaves: Leaves = []
        self._at_join = copy_flat_state(self._encode_carried(leaves), leaves)

    def flatten(self) -> FlatState:
        """Return the opt_state and all that travels with it, as the arguments of `restore`.

        If the script has no changing integer buffers, no ``carry=`` and no learning rates set by hand, this is the
        adapter's opt_state as it is. The leaves may change with the next step.
        """
        opt_description, leaves = self._state.get_opt_state()
        if not (self._plan.counters or self._objects or self._plan.sets_rates):
            return opt_description, leaves
        description = {
            "optimizer": opt_description,
            "leaves": len(leaves),
            "rates": self._rates.get_values(),
            "epoch": self._progress.state_epoch,
            "epoch_rates": sorted(self._epoch_rates.items()),
            "carried": self._encode_carried(leaves),  # it appends to the leaves, so it comes after their count
        }
        return description, leaves

    def flatten_objects(self) -> FlatState:
        """Return the state of the objects of ``carry=`` alone."""
        leaves: Leaves = []
        return _encode(self._get_object_states(), leaves), leaves

    def restore(self, description: Any, leaves: Leaves) -> None:
        """Load a result of `flatten`. A bare opt_state is refused if this script carries buffers or objects.

        With None as the description, the opt_state, the integer buffers and the objects go back to the time of
        ``join``.
        """
        if description is None:
            self._state.set_opt_state(description=None, leaves=[])
            self._restore_carried(*self._at_join)
        elif _has_carried(description):
            self._state.set_opt_state(*extract_opt_state(description, leaves))
            self._restore_carried(description["carried"], leaves)
            self._rates.restore(description["rates"])
            self._progress.state_epoch = description["epoch"]
            self._epoch_rates = dict(description["epoch_rates"])
        elif self._plan.counters or self._objects:
            raise opt_state_refusal("it lacks what this script carries")
        else:
            self._state.set_opt_state(description, leaves)

    def sync_epoch_rates(self) -> None:
        """Record the learning rates with which an epoch begins, or take those that a peer has recorded for it.

        A joiner may be in an earlier epoch than the peer whose state it has.
        """
        epoch = self._progress.epoch
        if epoch in self._epoch_rates:
            variables, group_rates = self._epoch_rates[epoch]
            self._rates.restore(variables)
            if group_rates:
                self._state.set_group_rates(group_rates)
            return
        group_rates = self._state.get_group_rates() if self._state.framework == "torch" else []
        self._epoch_rates[epoch] = [self._rates.get_values(), group_rates]
        self._epoch_rates.pop(epoch - REMEMBERED_EPOCHS, None)

    def record_state_after_step(self) -> None:
        """Remember the state with which `Learner.step` returns, for `warn_of_changes_after_step`."""
        self._fingerprints_after_step = self._compute_fingerprints()

    def warn_of_changes_after_step(self) -> None:
        """Warn if the script has changed a learning rate or a carried object since `Learner.step` returned.

        Peers and checkpoints take the state inside that call, so a copy that is restored from it misses the change.
        """
        before = self._fingerprints_after_step
        if not before:
            return
        self._fingerprints_after_step = {}
        for name, fingerprint in self._compute_fingerprints().items():
            if before.get(name, fingerprint) != fingerprint:
                warn(
                    "changed_after_step",
                    f"the loop changes {name} after learner.step, so a restart or a resume loses one such change; "
                    "move that line before learner.step",
                )

    def require_loaders_read_through_batches(self) -> None:
        """Refuse a step that has read a carried loader directly. Only `Learner.batches` finds its position again."""
        if self._loaders and not self._progress.batches_taken:
            raise LoopRefusal(
                "carried_loader",
                f"a kill would lose the place of the {type(self._loaders[0]).__name__} in carry=; "
                "read it through learner.batches(loader), which returns it to this learner's place",
            )

    def _compute_fingerprints(self) -> dict[str, str]:
        """Return a text for each watched part of the state, which differs whenever that part has changed.

        The keys are the words by which `warn_of_changes_after_step` names the parts.
        """
        fingerprints = self._rates.format_lasting_values()
        if self._plan.is_trial and self._objects:  # only there, since they may be as large as the model
            leaves: Leaves = []
            fingerprints["an object of carry="] = compute_batch_digest([self._encode_carried(leaves), leaves])
        if self._plan.sets_rates and self._state.framework == "torch":
            fingerprints["the rate of a param group"] = repr(self._state.get_group_rates())
        return fingerprints

    def _get_object_states(self) -> list[Any]:
        return [carried if isinstance(carried, dict) else carried.state_dict() for carried in self._objects]

    def _encode_carried(self, leaves: Leaves) -> Any:
        """Return the integer buffers and the objects' states for JSON, and append their arrays to ``leaves``."""
        counters = {name: self._state.read_tensor(name) for name in self._plan.counters}
        return _encode([counters, self._get_object_states()], leaves)

    def _restore_carried(self, description: Any, leaves: Leaves) -> None:
        """Load a result of `_encode_carried` into the model's integer buffers and the objects of ``carry=``."""
        counters, states = _decode(description, leaves)
        if len(states) != len(self._objects):
            raise opt_state_refusal(f"it carries {len(states)} objects, and the script {len(self._objects)}")
        for name, values in counters.items():
            self._state.write_tensor(name, ALL_ROWS, values)
        for carried, state in zip(self._objects, states):
            if isinstance(carried, dict):
                carried.clear()
                carried.update(state)
            else:
                carried.load_state_dict(state)


class StateBackup:
    """Host copies of params, opt_state and carried state, with which a step can be undone."""

    def __init__(self, state: ScriptState, carried: CarriedState) -> None:
        self._state = state
        self._carried = carried
        self._params = {name: np.array(state.read_tensor(name)) for name in state.listing.shapes}
        self._opt_state = copy_flat_state(*carried.flatten())

    def restore(self) -> None:
        for name, values in self._params.items():
            self._state.write_tensor(name, ALL_ROWS, values)
        self._carried.restore(*self._opt_state)


def warn_unless_carried(early_stopping: Any, carry: Sequence[Any]) -> None:
    """Warn if a Trainer's callback for early stopping is not in ``carry``, so that its patience does not travel."""
    if not any(carried is early_stopping for carried in carry):
        warn(
            "lost_state",
            f"a restart or a resume sets the patience of the {type(early_stopping).__name__} back; "
            "give that callback to join_trainer in carry=",
        )


def extract_opt_state(description: Any, leaves: Leaves) -> FlatState:
    """Return the optimiser's own part of a result of `CarriedState.flatten`."""
    if not _has_carried(description):
        return description, leaves
    return description["optimizer"], leaves[: description["leaves"]]


def extract_counters(description: Any, leaves: Leaves) -> dict[str, np.ndarray]:
    """Return the integer buffers in a result of `CarriedState.flatten`, by name."""
    counters, _object_states = description["carried"]["list"]
    return _decode(counters, leaves)


def _has_carried(description: Any) -> bool:
    """Return whether a state is more than a bare opt_state, whose description may be a list of its leaves' names."""
    return isinstance(description, dict) and "carried" in description


def _require_state_dict(carried: Any) -> None:
    has_state_dict = isinstance(carried, dict) or (
        hasattr(carried, "state_dict") and hasattr(carried, "load_state_dict")
    )
    if not has_state_dict:
        message = f"carry= got a {type(carried).__name__}; it takes dicts, and objects with a state_dict"
        raise LoopRefusal("carry_type", message)


def _is_loader(carried: Any) -> bool:
    """Return whether an object of ``carry=`` yields batches. Dicts and modules such as ``Sequential`` do not."""
    is_iterable = isinstance(carried, Iterable) or hasattr(carried, "__next__")
    return is_iterable and not isinstance(carried, dict) and not hasattr(carried, "forward")


def _encode(value: Any, leaves: Leaves) -> Any:
    """Return a nested value for JSON, and append its arrays to ``leaves``."""
    if isinstance(value, (np.ndarray, np.generic)) and value.dtype.kind in "biuf":
        leaves.append(np.asarray(value))
        return {"array": len(leaves) - 1}
    if isinstance(value, JSON_SCALARS):
        return value
    if isinstance(value, Mapping):
        return {"dict": [_encode(item, leaves) for item in value.items()]}
    if type(value) in (list, tuple):
        return {type(value).__name__: [_encode(part, leaves) for part in value]}
    if "torch" in sys.modules and isinstance(value, sys.modules["torch"].Tensor):
        from workbench_loop.torch_tensors import get_dtype_name, is_sharded, to_host

        if not is_sharded(value):
            leaves.append(to_host(value))
            return {"tensor": len(leaves) - 1, "dtype": get_dtype_name(value), "device": value.device.type}
    message = f"carry= holds a {type(value).__name__}; numbers, text, numpy arrays and unsharded tensors can travel"
    raise LoopRefusal("carry_type", message)


def _decode(value: Any, leaves: Leaves) -> Any:
    """Return the value that `_encode` was given, with copies of its arrays.

    Any mapping comes back as a plain dict, and a numpy scalar as an array without axes.
    """
    if not isinstance(value, dict):
        return value
    if "array" in value:
        return np.array(leaves[value["array"]])
    if "tensor" in value:
        from workbench_loop.torch_tensors import from_host

        return from_host(leaves[value["tensor"]], value["dtype"]).to(value["device"])
    ((kind, parts),) = value.items()
    return _CONTAINERS[kind](_decode(part, leaves) for part in parts)
