"""State of PyTorch optimisers and a GradScaler, as named arrays."""

from __future__ import annotations

import copy
from typing import Any

import numpy as np
import torch

from workbench_loop.state import LoopRefusal, refuse_opt_state
from workbench_loop.torch_tensors import dtype_name, from_host, is_sharded, sharded_like, to_host

SCHEDULED = ("lr", "momentum", "betas")
"""Keys of a param group that a scheduler sets; they are copied from a peer only if there is none."""
_PLAIN = (bool, int, float, str, type(None))


class TorchOptimizers:
    """Optimisers of the parameters in ``names``, which are keyed by `id`.

    An optimiser makes its moments at its first step, so a new process learns from the description which there are.
    """

    def __init__(self, optimizers: list[Any], scaler: Any, names: dict[int, str]) -> None:
        self._optimizers = optimizers
        self._scaler = scaler
        self._parameters: list[dict[str, Any]] = []
        for optimizer in optimizers:
            _check(optimizer, names)
            parameters = [parameter for group in optimizer.param_groups for parameter in group["params"]]
            self._parameters.append({names[id(parameter)]: parameter for parameter in parameters})
        self._first_groups = [[_group_numbers(group) for group in each.param_groups] for each in optimizers]
        description, leaves = self.describe()  # Adagrad, for one, has a state before its first step
        self._fresh = copy.deepcopy(description), [np.array(leaf) for leaf in leaves]

    def describe(self) -> tuple[Any, list[np.ndarray]]:
        """Return the arguments of `restore`."""
        leaves: list[np.ndarray] = []
        described = []
        for optimizer, parameters, first_groups in zip(self._optimizers, self._parameters, self._first_groups):
            state = {
                name: _encode(optimizer.state[parameter], name, parameter, leaves)
                for name, parameter in sorted(parameters.items())
                if optimizer.state.get(parameter)
            }
            # Some optimisers, such as Prodigy, count in their groups.
            groups = [
                {key: value for key, value in _group_numbers(group).items() if first.get(key) != value}
                for group, first in zip(optimizer.param_groups, first_groups)
            ]
            described.append({"class": type(optimizer).__name__, "state": state, "groups": groups})
        return {"optimizers": described, "scaler": self._scaler.state_dict() if self._scaler else {}}, leaves

    def restore(self, description: Any, leaves: list[np.ndarray]) -> None:
        """Copy a described state; without a description, that of the time of ``join``."""
        if description is None:
            description, leaves = self._fresh
        theirs = [entry["class"] for entry in description["optimizers"]]
        ours = [type(optimizer).__name__ for optimizer in self._optimizers]
        if theirs != ours:
            raise refuse_opt_state(f"it is of {', '.join(theirs)}, and the script has {', '.join(ours)}")
        for index, entry in enumerate(description["optimizers"]):
            optimizer = self._optimizers[index]
            parameters = self._parameters[index]
            present = dict(optimizer.state)
            counting_on_device = _counting_on_device(optimizer)
            optimizer.state.clear()
            for name, state in entry["state"].items():
                if name not in parameters:
                    raise refuse_opt_state(f"it has moments of {name}, which this optimiser does not train")
                parameter = parameters[name]
                decoded = _decode(state, parameter, leaves, id(parameter) in counting_on_device)
                optimizer.state[parameter] = _in_place(present.pop(parameter, None), decoded)
            for group, first, changed in zip(optimizer.param_groups, self._first_groups[index], entry["groups"]):
                group.update({**first, **changed})
        if self._scaler and description["scaler"]:
            self._scaler.load_state_dict(description["scaler"])

    def require_visible_state(self) -> None:
        """Refuse an optimiser that has made an inner one since ``join``: a new process could not take its state."""
        for inner in with_inner_optimizers(self._optimizers)[len(self._optimizers) :]:
            if inner.state:
                raise LoopRefusal(
                    "optimizer_type",
                    f"the optimiser keeps its state in a {type(inner).__name__} that it has made after join, so a "
                    "restart would lose it; make that before join, as ZeRO does without overlap_with_ddp",
                )


def with_inner_optimizers(optimizers: list[Any]) -> list[Any]:
    """Return the optimisers, and then those in their attributes that have a state of their own, as ZeRO's has."""
    holders = list(optimizers)
    for holder in holders:  # it grows
        for attribute in getattr(holder, "__dict__", {}).values():
            members = list(attribute.values()) if isinstance(attribute, dict) else attribute
            for inner in members if isinstance(members, (list, tuple)) else [members]:
                if _is_optimizer(inner) and all(inner.state is not getattr(each, "state", None) for each in holders):
                    holders.append(inner)
    return holders


def _is_optimizer(value: Any) -> bool:
    # The functional optimisers of torch.distributed have one `param_group`, and no base class.
    has_params = hasattr(value, "param_groups") or hasattr(value, "param_group")
    return has_params and isinstance(getattr(value, "state", None), dict)


def group_rates(optimizer: Any) -> list[dict[str, Any]]:
    """Return the `SCHEDULED` values of each param group, for JSON."""
    groups = optimizer.param_groups
    return [{key: _as_floats(group[key]) for key in SCHEDULED if group.get(key) is not None} for group in groups]


def set_group_rates(optimizer: Any, rates: list[dict[str, Any]]) -> None:
    """Copy a result of `group_rates`."""
    for group, values in zip(optimizer.param_groups, rates):
        for key, value in values.items():
            if torch.is_tensor(group[key]):  # a compiled step holds this tensor
                group[key].fill_(value)
            elif _as_floats(group[key]) != value:
                group[key] = tuple(value) if isinstance(value, list) else value


def _as_floats(value: Any) -> Any:
    if isinstance(value, (list, tuple)):
        return [_as_floats(part) for part in value]
    return float(value) if hasattr(value, "__float__") else None


def _check(optimizer: Any, names: dict[int, str]) -> None:
    kind = type(optimizer).__name__
    if not hasattr(optimizer, "param_groups"):
        raise LoopRefusal("optimizer_type", f"join needs the model's optimiser, or a list of them, and got a {kind}")
    for group in optimizer.param_groups:
        for parameter in group["params"]:
            if id(parameter) not in names:
                raise LoopRefusal(
                    "master_copies",
                    f"{kind} trains a tensor of shape {tuple(parameter.shape)} that is not the model's; master copies "
                    "(DeepSpeed, Megatron, offload) would undo each merge, so give join the module that holds them all",
                )


def _group_numbers(group: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in group.items() if key not in SCHEDULED and isinstance(value, (int, float))}


def _encode(value: Any, name: str, parameter: Any, leaves: list[np.ndarray]) -> Any:
    """Return a part of a parameter's state for JSON, and append its tensors to ``leaves``."""
    if isinstance(value, _PLAIN):
        return value
    if isinstance(value, (list, tuple)):
        kind = "tuple" if isinstance(value, tuple) else "list"
        return {kind: [_encode(part, name, parameter, leaves) for part in value]}
    if isinstance(value, dict) and all(isinstance(key, str) for key in value):
        return {"dict": {key: _encode(value[key], name, parameter, leaves) for key in sorted(value)}}
    is_plain_tensor = type(value) in (torch.Tensor, torch.nn.Parameter) and not value.is_sparse
    if is_plain_tensor or (is_sharded(value) and value.placements == getattr(parameter, "placements", None)):
        leaves.append(to_host(value))
        on_cpu = value.device.type == "cpu" and value.ndim == 0  # counters of steps stay there
        return {"leaf": len(leaves) - 1, "dtype": dtype_name(value), "on_cpu": on_cpu, "sharded": is_sharded(value)}
    message = f"the optimiser's state of {name} holds a {type(value).__name__}, which cannot travel to a peer"
    raise LoopRefusal("opt_state_type", message)


def _in_place(old: Any, new: Any) -> Any:
    """Return ``new`` in the tensors of ``old`` where they fit: a captured CUDA graph holds their addresses."""
    if isinstance(old, dict) and isinstance(new, dict):
        return {key: _in_place(old.get(key), part) for key, part in new.items()}
    if isinstance(old, (list, tuple)) and isinstance(new, (list, tuple)) and len(old) == len(new):
        return type(new)(map(_in_place, old, new))
    if torch.is_tensor(old) and type(old) is type(new) and (old.shape, old.dtype) == (new.shape, new.dtype):
        old.detach().copy_(new)
        return old
    return new


def _counting_on_device(optimizer: Any) -> set[int]:
    """Return the `id` of each parameter whose step count must be on its device, also if it was saved on a CPU."""
    groups = [group for group in optimizer.param_groups if group.get("fused") or group.get("capturable")]
    return {id(parameter) for group in groups for parameter in group["params"]}


def _decode(value: Any, parameter: Any, leaves: list[np.ndarray], counts_on_device: bool) -> Any:
    if not isinstance(value, dict):
        return value
    if "list" in value:
        return [_decode(part, parameter, leaves, counts_on_device) for part in value["list"]]
    if "tuple" in value:
        return tuple(_decode(part, parameter, leaves, counts_on_device) for part in value["tuple"])
    if "dict" in value:
        return {key: _decode(part, parameter, leaves, counts_on_device) for key, part in value["dict"].items()}
    tensor = from_host(leaves[value["leaf"]], value["dtype"])
    # A peer may have another number of ranks, or none.
    if is_sharded(parameter) and (value["sharded"] or (tensor.ndim > 0 and tensor.shape == parameter.shape)):
        return sharded_like(parameter, tensor)
    if value["on_cpu"] and not counts_on_device:
        return tensor
    if tensor.shape == parameter.shape:  # fused optimisers need the parameter's strides
        return torch.empty_like(parameter, dtype=tensor.dtype).copy_(tensor)
    return tensor.to(parameter.device)
