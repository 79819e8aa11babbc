"""The state of PyTorch optimisers and a GradScaler, as a `FlatState`.

Its description has the ``scaler``'s state, and an entry in ``optimizers`` for each optimiser:

==========  =================================================================================
``class``   the name of its class
``state``   the state of each parameter by its name, with an index into the leaves for a tensor
``groups``  the numbers in each param group that have changed since ``join``
==========  =================================================================================
"""

from __future__ import annotations

import copy
from collections.abc import Iterable
from typing import Any

import torch

from workbench_loop.state import (
    JSON_SCALARS,
    FlatState,
    Leaves,
    LoopRefusal,
    as_list,
    copy_flat_state,
    opt_state_refusal,
)
from workbench_loop.torch_tensors import from_host, get_dtype_name, is_sharded, shard_like, to_host

SCHEDULED_KEYS = ("lr", "momentum", "betas")
"""Keys of a param group that a scheduler sets; they are copied from a peer only if there is none."""


class TorchOptimizers:
    """Reads and restores the state of a script's optimisers.

    An optimiser makes its moments at its first step, so a new process learns from the description which there are.

    Parameters
    ----------
    optimizers
        The optimisers, without Accelerate's wrappers.
    scaler
        The ``GradScaler``, or None.
    names
        The name of each tensor of the model, by its `id`.
    """

    def __init__(self, optimizers: list[Any], scaler: Any, names: dict[int, str]) -> None:
        self._optimizers = optimizers
        self._scaler = scaler
        self._parameters = [_name_parameters(optimizer, names) for optimizer in optimizers]
        self._first_groups = [[_get_group_numbers(group) for group in each.param_groups] for each in optimizers]
        description, leaves = self.flatten()  # Adagrad, for one, has a state before its first step
        self._at_join = copy_flat_state(copy.deepcopy(description), leaves)

    def flatten(self) -> FlatState:
        """Return the state of the optimisers and the scaler, as the arguments of `restore`."""
        leaves: Leaves = []
        entries = []
        for optimizer, parameters, first_groups in zip(self._optimizers, self._parameters, self._first_groups):
            state = {}
            for name, parameter in sorted(parameters.items()):
                if optimizer.state.get(parameter):
                    state[name] = _encode(optimizer.state[parameter], name, parameter, leaves)
            groups = []  # some optimisers, such as Prodigy, count in their groups
            for group, first_numbers in zip(optimizer.param_groups, first_groups):
                numbers = _get_group_numbers(group)
                groups.append({key: value for key, value in numbers.items() if first_numbers.get(key) != value})
            entries.append({"class": type(optimizer).__name__, "state": state, "groups": groups})
        scaler_state = self._scaler.state_dict() if self._scaler else {}
        return {"optimizers": entries, "scaler": scaler_state}, leaves

    def restore(self, description: Any, leaves: Leaves) -> None:
        """Load a result of `flatten`; without a description, the state of the time of ``join``."""
        if description is None:
            description, leaves = self._at_join
        entries = description["optimizers"]
        saved_classes = [entry["class"] for entry in entries]
        own_classes = [type(optimizer).__name__ for optimizer in self._optimizers]
        if saved_classes != own_classes:
            raise opt_state_refusal(f"it is of {', '.join(saved_classes)}, and the script has {', '.join(own_classes)}")
        for entry, optimizer, parameters, first_groups in zip(
            entries, self._optimizers, self._parameters, self._first_groups
        ):
            _restore_parameter_states(optimizer, parameters, entry["state"], leaves)
            for group, first_numbers, changed_numbers in zip(optimizer.param_groups, first_groups, entry["groups"]):
                group.update({**first_numbers, **changed_numbers})
        if self._scaler and description["scaler"]:
            self._scaler.load_state_dict(description["scaler"])

    def require_visible_state(self) -> None:
        """Refuse an optimiser that has made an inner one since ``join``: a new process could not take its state."""
        for inner in add_inner_optimizers(self._optimizers)[len(self._optimizers) :]:
            if inner.state:
                raise LoopRefusal(
                    "optimizer_type",
                    f"the optimiser keeps its state in a {type(inner).__name__} that it has made after join, so a "
                    "restart would lose it; make that before join, as ZeRO does without overlap_with_ddp",
                )


def add_inner_optimizers(optimizers: list[Any]) -> list[Any]:
    """Return the optimisers, and then those in their attributes that have a state of their own, as ZeRO's has."""
    result = list(optimizers)
    for optimizer in result:  # it grows
        for attribute in getattr(optimizer, "__dict__", {}).values():
            if isinstance(attribute, dict):
                attribute = list(attribute.values())
            for inner in as_list(attribute):
                if _is_optimizer(inner) and all(inner.state is not getattr(each, "state", None) for each in result):
                    result.append(inner)
    return result


def _is_optimizer(value: Any) -> bool:
    # The functional optimisers of torch.distributed have one `param_group`, and no base class.
    has_params = hasattr(value, "param_groups") or hasattr(value, "param_group")
    return has_params and isinstance(getattr(value, "state", None), dict)


# Param groups


def list_parameters(param_groups: Iterable[Any]) -> list[Any]:
    return [parameter for group in param_groups for parameter in group["params"]]


def get_group_rates(optimizer: Any) -> list[dict[str, Any]]:
    """Return the values of the `SCHEDULED_KEYS` in each param group, for JSON."""
    groups = optimizer.param_groups
    return [{key: _as_floats(group[key]) for key in SCHEDULED_KEYS if group.get(key) is not None} for group in groups]


def set_group_rates(optimizer: Any, rates: list[dict[str, Any]]) -> None:
    """Load a result of `get_group_rates`."""
    for group, values in zip(optimizer.param_groups, rates):
        for key, value in values.items():
            if torch.is_tensor(group[key]):  # a compiled step holds this tensor
                group[key].fill_(value)
            elif _as_floats(group[key]) != value:
                group[key] = tuple(value) if isinstance(value, list) else value


def _as_floats(value: Any) -> Any:
    """Return a number or a tensor as a float, and a list or tuple of them as a list; None for anything else."""
    if isinstance(value, (list, tuple)):
        return [_as_floats(part) for part in value]
    if hasattr(value, "__float__"):
        return float(value)
    return None


def _get_group_numbers(group: dict[str, Any]) -> dict[str, Any]:
    """Return the numbers in a param group, except those that a scheduler sets."""
    return {key: value for key, value in group.items() if key not in SCHEDULED_KEYS and isinstance(value, (int, float))}


def _name_parameters(optimizer: Any, names: dict[int, str]) -> dict[str, Any]:
    """Return an optimiser's parameters by their names; refuse one that trains other tensors than the model's."""
    kind = type(optimizer).__name__
    if not hasattr(optimizer, "param_groups"):
        raise LoopRefusal("optimizer_type", f"join needs the model's optimiser, or a list of them, and got a {kind}")
    parameters = {}
    for parameter in list_parameters(optimizer.param_groups):
        if id(parameter) not in names:
            raise LoopRefusal(
                "master_copies",
                f"{kind} trains a tensor of shape {tuple(parameter.shape)} that is not the model's; master copies "
                "(DeepSpeed, Megatron, offload) would undo each merge, so give join the module that holds them all",
            )
        parameters[names[id(parameter)]] = parameter
    return parameters


# The state of a parameter


def _encode(value: Any, name: str, parameter: Any, leaves: Leaves) -> Any:
    """Return a part of a parameter's state for JSON, and append its tensors to ``leaves``."""
    if isinstance(value, JSON_SCALARS):
        return value
    if isinstance(value, (list, tuple)):
        kind = "tuple" if isinstance(value, tuple) else "list"
        return {kind: [_encode(part, name, parameter, leaves) for part in value]}
    if isinstance(value, dict) and all(isinstance(key, str) for key in value):
        return {"dict": {key: _encode(value[key], name, parameter, leaves) for key in sorted(value)}}
    is_plain_tensor = type(value) in (torch.Tensor, torch.nn.Parameter) and not value.is_sparse
    if is_plain_tensor or (is_sharded(value) and value.placements == getattr(parameter, "placements", None)):
        leaves.append(to_host(value))
        return {
            "leaf": len(leaves) - 1,
            "dtype": get_dtype_name(value),
            "on_cpu": value.device.type == "cpu" and value.ndim == 0,  # counters of steps stay there
            "sharded": is_sharded(value),
        }
    message = f"the optimiser's state of {name} holds a {type(value).__name__}, which cannot travel to a peer"
    raise LoopRefusal("opt_state_type", message)


def _restore_parameter_states(optimizer: Any, parameters: dict[str, Any], states: Any, leaves: Leaves) -> None:
    """Replace ``optimizer.state`` by the encoded ``states``, which are by name as the ``parameters`` are."""
    old_states = dict(optimizer.state)
    # In these groups a step count must be on its parameter's device, also if it was saved on a CPU.
    device_groups = [group for group in optimizer.param_groups if group.get("fused") or group.get("capturable")]
    counting_on_device = set(map(id, list_parameters(device_groups)))
    optimizer.state.clear()
    for name, state in states.items():
        if name not in parameters:
            raise opt_state_refusal(f"it has moments of {name}, which this optimiser does not train")
        parameter = parameters[name]
        decoded = _decode(state, parameter, leaves, counts_on_device=id(parameter) in counting_on_device)
        optimizer.state[parameter] = _copy_in_place(old_states.pop(parameter, None), decoded)


def _decode(value: Any, parameter: Any, leaves: Leaves, counts_on_device: bool) -> Any:
    """Return the value that `_encode` was given, with each tensor where the parameter's optimiser needs it."""
    if not isinstance(value, dict):
        return value
    if "list" in value:
        return [_decode(part, parameter, leaves, counts_on_device) for part in value["list"]]
    if "tuple" in value:
        return tuple(_decode(part, parameter, leaves, counts_on_device) for part in value["tuple"])
    if "dict" in value:
        return {key: _decode(part, parameter, leaves, counts_on_device) for key, part in value["dict"].items()}

    tensor = from_host(leaves[value["leaf"]], value["dtype"])
    has_parameter_shape = tensor.shape == parameter.shape
    # A peer may have another number of ranks, or none.
    if is_sharded(parameter) and (value["sharded"] or (tensor.ndim > 0 and has_parameter_shape)):
        return shard_like(parameter, tensor)
    if value["on_cpu"] and not counts_on_device:
        return tensor
    if has_parameter_shape:  # fused optimisers need the parameter's strides
        return torch.empty_like(parameter, dtype=tensor.dtype).copy_(tensor)
    return tensor.to(parameter.device)


def _copy_in_place(old: Any, new: Any) -> Any:
    """Return ``new`` in the tensors of ``old`` where they fit: a captured CUDA graph holds their addresses."""
    if isinstance(old, dict) and isinstance(new, dict):
        return {key: _copy_in_place(old.get(key), part) for key, part in new.items()}
    if isinstance(old, (list, tuple)) and isinstance(new, (list, tuple)) and len(old) == len(new):
        return type(new)(map(_copy_in_place, old, new))
    if torch.is_tensor(old) and type(old) is type(new) and old.shape == new.shape and old.dtype == new.dtype:
        old.detach().copy_(new)
        return old
    return new
