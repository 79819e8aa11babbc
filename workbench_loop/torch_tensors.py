"""Names of a PyTorch module's tensors, and copies between host and tensors, sharded ones too."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any

import numpy as np
import torch

from workbench_loop.copying import copy_arrays
from workbench_loop.state import ALL_ROWS, LoopRefusal, opt_state_refusal

WRAPPER_ATTRIBUTES = ("_orig_mod", "_checkpoint_wrapped_module")
"""Attributes under which `torch.compile` and activation checkpointing hold a module; saved names leave them out."""


def walk_saved_tensors(module: Any, prefix: str = "") -> Iterator[tuple[str, Any, str]]:
    """Yield name, owner and attribute of all parameters and persistent buffers, as if nothing wrapped the model."""
    for attribute, parameter in module._parameters.items():
        if parameter is not None:
            yield prefix + attribute, module, attribute
    for attribute, buffer in module._buffers.items():
        if buffer is not None and attribute not in module._non_persistent_buffers_set:
            yield prefix + attribute, module, attribute
    is_data_parallel = isinstance(module, (torch.nn.parallel.DistributedDataParallel, torch.nn.DataParallel))
    for attribute, child in module._modules.items():
        if child is None:
            continue
        if is_data_parallel or attribute in WRAPPER_ATTRIBUTES:
            yield from walk_saved_tensors(child, prefix)
        else:
            yield from walk_saved_tensors(child, f"{prefix}{attribute}.")


def is_instance_named(value: Any, class_name: str) -> bool:
    """Return whether a value's class, or a base of it, has this name.

    It replaces `isinstance` for a class that is slow to import, or that the installed version lacks.
    """
    return any(base.__name__ == class_name for base in type(value).__mro__)


def is_sharded(tensor: Any) -> bool:
    """Return whether a tensor is a ``DTensor``, as those of FSDP2 are; also one that is only replicated."""
    return hasattr(tensor, "full_tensor")


def get_dtype_name(tensor: Any) -> str:
    """Return a name such as ``bfloat16``."""
    _, _, name = str(tensor.dtype).rpartition(".")
    return name


def gather_tensor(tensor: Any) -> Any:
    """Return a whole tensor without its graph; for a sharded one all ranks must call this."""
    if is_sharded(tensor):
        return tensor.detach().full_tensor()
    return tensor.detach()


def to_host(tensor: Any, rows: Any = ALL_ROWS) -> np.ndarray:
    """Return rows of a tensor as an array; as float32 if numpy lacks its type.

    The array may share its memory with a tensor on the CPU. For a sharded tensor, all ranks must call this.
    """
    tensor = gather_tensor(tensor)
    if rows is not ALL_ROWS:
        tensor = tensor[rows]
    if tensor.is_floating_point() and tensor.dtype not in (torch.float16, torch.float32, torch.float64):
        tensor = tensor.float()
    return tensor.cpu().numpy()


def begin_to_host(tensor: Any, rows: Any) -> Callable[[], np.ndarray]:
    """Start the transfer of a float32 device copy of rows; the returned function waits for it."""
    device_copy = tensor.detach()[rows].to(torch.float32, copy=True)
    if not device_copy.is_cuda:
        return lambda: device_copy.cpu().numpy()
    pinned = torch.empty(device_copy.shape, dtype=torch.float32, device="cpu", pin_memory=True)
    stream = _get_transfer_stream(device_copy.device)
    stream.wait_stream(torch.cuda.current_stream(device_copy.device))
    with torch.cuda.stream(stream):
        pinned.copy_(device_copy, non_blocking=True)
    device_copy.record_stream(stream)  # else the step could reuse its memory during the transfer
    transferred = stream.record_event()

    def wait() -> np.ndarray:
        transferred.synchronize()
        return pinned.numpy()

    return wait


@lru_cache(maxsize=None)
def _get_transfer_stream(device: Any) -> Any:
    return torch.cuda.Stream(device)


def from_host(values: np.ndarray, dtype: str) -> Any:
    """Return a copy on the CPU, whatever the script's default device is."""
    if not isinstance(getattr(torch, dtype, None), torch.dtype):
        raise opt_state_refusal(f"{dtype!r} is no type of PyTorch")
    return torch.tensor(values, dtype=getattr(torch, dtype), device="cpu")


def shard_like(parameter: Any, tensor: Any) -> Any:
    """Return this rank's shard of a tensor that all ranks have."""
    from torch.distributed.tensor import distribute_tensor

    return distribute_tensor(tensor, parameter.device_mesh, parameter.placements, src_data_rank=None)


def copy_into(tensor: Any, rows: Any, values: np.ndarray) -> None:
    """Write in place, so that ties hold, the optimiser keeps its tensors, and nothing is compiled again.

    Parameters
    ----------
    tensor
        The tensor to write to. If it is sharded, all ranks must call this.
    rows
        A slice of its first axis, or `ALL_ROWS`.
    values
        An array with the shape of those rows. It is rounded for a tensor of integers.
    """
    if values.dtype.kind == "f" and not tensor.is_floating_point():
        values = np.asarray(np.rint(values))
    if is_sharded(tensor):
        if rows is ALL_ROWS:
            full = torch.empty(tensor.shape, dtype=tensor.dtype, device="cpu")
        else:
            full = gather_tensor(tensor).cpu()
        full[rows].copy_(_view_as_tensor(values))
        tensor.detach().to_local().copy_(shard_like(tensor, full).to_local())
    elif tensor.device.type == "cpu" and tensor.dtype == torch.float32:
        copy_arrays([tensor.detach().numpy()[rows]], [values])
    else:
        tensor.detach()[rows].copy_(_view_as_tensor(values))


def _view_as_tensor(values: np.ndarray) -> Any:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", UserWarning)  # the shared memory is read-only, and is only read
        return torch.from_numpy(values)


def require_data_parallel(name: str, tensor: Any, has_fsdp: bool) -> None:
    """Refuse a tensor that something other than FSDP2 has sharded: its ranks would need equal data and seeds.

    Parameters
    ----------
    name, tensor
        A tensor of the model, with its name for the message.
    has_fsdp
        Whether any module of the model is under FSDP2.
    """
    if not is_sharded(tensor):
        return
    # FSDP2 shards along the last axis of its mesh only, and replicates along any other.
    is_sharded_once = all(placement.is_replicate() for placement in tensor.placements[:-1])
    mesh_axes = tensor.device_mesh.mesh_dim_names or ()
    if not (has_fsdp and is_sharded_once) or "tp" in mesh_axes:
        message = f"{name} is sharded for tensor parallelism; the ranks of a learner may use DDP or FSDP2"
        raise LoopRefusal("tensor_parallel", message)
