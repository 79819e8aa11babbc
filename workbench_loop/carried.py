"""State beside the optimiser's that travels with it, to a joiner and into checkpoints."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import numpy as np

from workbench_loop.notices import warn
from workbench_loop.progress import LoopProgress
from workbench_loop.provenance import batch_digest
from workbench_loop.rate_variables import RateVariables
from workbench_loop.state import ALL_ROWS, LoopRefusal, ScriptState, refuse_opt_state

REMEMBERED_EPOCHS = 16
_PLAIN = (bool, int, float, str, type(None))


class CarriedState:
    """The opt_state of a script with its integer buffers, its ``rates``, and the ``objects`` of ``carry=``.

    Loaders among these do not travel, since with a peer's state they would read that peer's data.
    """

    def __init__(
        self, state: ScriptState, progress: LoopProgress, rates: RateVariables, objects: Sequence[Any]
    ) -> None:
        for carried in objects:
            _check(carried)
        self._state = state
        self._progress = progress
        self._rates = rates
        self._epoch_rates: dict[int, list[Any]] = {}  # variables and param groups at the first batch of recent epochs
        self._at_boundary: dict[str, str] = {}
        self._counters = progress.plan.counters
        self._objects = [carried for carried in objects if not _is_loader(carried)]
        self._loaders = [carried for carried in objects if _is_loader(carried)]
        leaves: list[np.ndarray] = []
        self._fresh = self._describe_own(leaves), [np.array(leaf) for leaf in leaves]

    def describe(self) -> tuple[Any, list[np.ndarray]]:
        """Return the arguments of `restore`."""
        description, leaves = self._state.opt_state()
        if not (self._counters or self._objects or self._progress.plan.sets_rates):
            return description, leaves
        own: dict[str, Any] = {
            "leaves": len(leaves),
            "rates": self._rates.values(),
            "epoch": self._progress.state_epoch,
        }
        own["epoch_rates"] = sorted(self._epoch_rates.items())
        return {"optimizer": description, **own, "carried": self._describe_own(leaves)}, leaves

    def describe_objects(self) -> tuple[Any, list[np.ndarray]]:
        """Return the state of the objects of ``carry=`` for JSON, and the leaves that it refers to."""
        leaves: list[np.ndarray] = []
        return _encode(self._object_states(), leaves), leaves

    def _object_states(self) -> list[Any]:
        return [each if isinstance(each, dict) else each.state_dict() for each in self._objects]

    def copy(self) -> tuple[Any, list[np.ndarray]]:
        """Return the result of `describe` in arrays that no step changes."""
        description, leaves = self.describe()
        return description, [np.array(leaf) for leaf in leaves]

    def note_boundary(self) -> None:
        """Remember the state with which `learner.step` returns."""
        self._at_boundary = self._fingerprints()

    def check_boundary(self) -> None:
        """Warn of a change between `learner.step` and the end of the loop's body, which no restored copy makes."""
        before = self._at_boundary
        self._at_boundary = {}
        for name, value in self._fingerprints().items() if before else ():
            if before.get(name, value) != value:
                warn(
                    "changed_after_step",
                    f"the loop changes {name} after learner.step, so a restart or a resume loses one such change; "
                    "move that line before learner.step",
                )

    def _fingerprints(self) -> dict[str, str]:
        values = self._rates.lasting_values()
        if self._progress.plan.is_trial and self._objects:  # they may be as large as the model
            leaves: list[np.ndarray] = []
            values["an object of carry="] = batch_digest([self._describe_own(leaves), leaves])
        state: Any = self._state
        if self._progress.plan.sets_rates and state.framework == "torch":
            values["the rate of a param group"] = repr(state.group_rates())
        return values

    def follow_epoch_rates(self) -> None:
        """Note the rates with which an epoch begins, or take the known ones: a joiner may be behind its peer."""
        epoch = self._progress.epoch
        state: Any = self._state  # only PyTorch has param groups
        if epoch in self._epoch_rates:
            variables, groups = self._epoch_rates[epoch]
            self._rates.restore(variables)
            if groups:
                state.set_group_rates(groups)
        else:
            self._epoch_rates[epoch] = [self._rates.values(), state.group_rates() if state.framework == "torch" else []]
            self._epoch_rates.pop(epoch - REMEMBERED_EPOCHS, None)

    def require_dealt_loaders(self) -> None:
        """Refuse a step that has read a carried loader directly, since only a dealt one finds its place again."""
        if self._loaders and not self._progress.batches_taken:
            raise LoopRefusal(
                "carried_loader",
                f"a kill would lose the place of the {type(self._loaders[0]).__name__} in carry=; "
                "read it through learner.batches(loader), which returns it to this learner's place",
            )

    def restore(self, description: Any, leaves: list[np.ndarray]) -> None:
        """Copy a described state; without a description, that of the time of ``join``."""
        if description is None:
            self._state.set_opt_state(None, [])
            self._restore_own(*self._fresh)
        elif "carried" in description:
            self._state.set_opt_state(*optimizer_part(description, leaves))
            self._restore_own(description["carried"], leaves)
            self._rates.restore(description["rates"])
            self._progress.state_epoch = description["epoch"]
            self._epoch_rates = dict(description["epoch_rates"])
        elif self._counters or self._objects:
            raise refuse_opt_state("it lacks what this script carries")
        else:
            self._state.set_opt_state(description, leaves)

    def _describe_own(self, leaves: list[np.ndarray]) -> Any:
        counters = {name: self._state.read(name, ALL_ROWS) for name in self._counters}
        return _encode([counters, self._object_states()], leaves)

    def _restore_own(self, description: Any, leaves: list[np.ndarray]) -> None:
        counters, states = _decode(description, leaves)
        if len(states) != len(self._objects):
            raise refuse_opt_state(f"it carries {len(states)} objects, and the script {len(self._objects)}")
        for name, values in counters.items():
            self._state.write(name, ALL_ROWS, values)
        for carried, state in zip(self._objects, states):
            if isinstance(carried, dict):
                carried.clear()
                carried.update(state)
            else:
                carried.load_state_dict(state)


def warn_unless_carried(early_stopping: Any, carry: Sequence[Any]) -> None:
    """Warn of a trainer's callback whose patience does not travel."""
    if not any(carried is early_stopping for carried in carry):
        warn(
            "lost_state",
            f"a restart or a resume sets the patience of the {type(early_stopping).__name__} back; "
            "give that callback to join_trainer in carry=",
        )


def _check(carried: Any) -> None:
    if isinstance(carried, dict):
        return
    kind = type(carried).__name__
    if not (hasattr(carried, "state_dict") and hasattr(carried, "load_state_dict")):
        raise LoopRefusal("carry_type", f"carry= got a {kind}; it takes dicts, and objects with a state_dict")


def _is_loader(carried: Any) -> bool:
    is_iterable = isinstance(carried, Iterable) or hasattr(carried, "__next__")
    return is_iterable and not isinstance(carried, dict) and not hasattr(carried, "forward")


def optimizer_part(description: Any, leaves: list[Any]) -> tuple[Any, list[Any]]:
    """Return the result of `ScriptState.opt_state` within one of `CarriedState.describe`."""
    if "carried" not in description:
        return description, leaves
    return description["optimizer"], leaves[: description["leaves"]]


def counters_in(description: Any, leaves: list[np.ndarray]) -> dict[str, np.ndarray]:
    """Return the integer buffers in a result of `CarriedState.describe`, by name."""
    return _decode(description["carried"]["list"][0], leaves)


def _encode(value: Any, leaves: list[np.ndarray]) -> Any:
    """Return a nested value for JSON, and append its arrays to ``leaves``."""
    if isinstance(value, (np.ndarray, np.generic)) and value.dtype.kind in "biuf":
        leaves.append(np.asarray(value))
        return {"array": len(leaves) - 1}
    if isinstance(value, _PLAIN):
        return value
    if isinstance(value, Mapping):
        return {"dict": [_encode(item, leaves) for item in value.items()]}
    if type(value) in (list, tuple):
        return {type(value).__name__: [_encode(part, leaves) for part in value]}
    if "torch" in sys.modules and isinstance(value, sys.modules["torch"].Tensor):
        from workbench_loop.torch_tensors import dtype_name, is_sharded, to_host

        if not is_sharded(value):
            leaves.append(to_host(value))
            return {"tensor": len(leaves) - 1, "dtype": dtype_name(value), "device": value.device.type}
    message = f"carry= holds a {type(value).__name__}; numbers, text, numpy arrays and unsharded tensors can travel"
    raise LoopRefusal("carry_type", message)


def _decode(value: Any, leaves: list[np.ndarray]) -> Any:
    if not isinstance(value, dict):
        return value
    if "array" in value:
        return np.array(leaves[value["array"]])
    if "tensor" in value:
        from workbench_loop.torch_tensors import from_host

        return from_host(leaves[value["tensor"]], value["dtype"]).to(value["device"])
    ((kind, parts),) = value.items()
    return {"dict": dict, "list": list, "tuple": tuple}[kind](_decode(part, leaves) for part in parts)
