"""Names of a PyTorch module's tensors, and copies between host and tensors, sharded ones too."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any

import numpy as np
import torch

from workbench_loop.state import ALL_ROWS, LoopRefusal, refuse_opt_state

WRAPPED = ("_orig_mod", "_checkpoint_wrapped_module")
"""Attributes under which `torch.compile` and activation checkpointing hold a module; saved names leave them out."""


def saved_tensors(module: Any, prefix: str = "") -> Iterator[tuple[str, Any, str]]:
    """Yield name, owner and attribute of all parameters and persistent buffers, as if nothing wrapped the model."""
    for attribute, parameter in module._parameters.items():
        if parameter is not None:
            yield prefix + attribute, module, attribute
    for attribute, buffer in module._buffers.items():
        if buffer is not None and attribute not in module._non_persistent_buffers_set:
            yield prefix + attribute, module, attribute
    replicates = isinstance(module, (torch.nn.parallel.DistributedDataParallel, torch.nn.DataParallel))
    for attribute, child in module._modules.items():
        if child is not None:
            yield from saved_tensors(child, prefix if replicates or attribute in WRAPPED else f"{prefix}{attribute}.")


def is_instance_of(value: Any, class_name: str) -> bool:
    """Return `isinstance` for a class that is dear to import, or that this version of PyTorch lacks."""
    return any(base.__name__ == class_name for base in type(value).__mro__)


def is_sharded(tensor: Any) -> bool:
    return hasattr(tensor, "full_tensor")


def dtype_name(tensor: Any) -> str:
    return str(tensor.dtype).rpartition(".")[2]


def whole(tensor: Any) -> Any:
    """Return a tensor without its graph; for a sharded one all ranks must call this."""
    return tensor.detach().full_tensor() if is_sharded(tensor) else tensor.detach()


def to_host(tensor: Any, rows: Any = ALL_ROWS) -> np.ndarray:
    """Return rows of a tensor, without a copy on the CPU; as float32 if numpy lacks its type."""
    tensor = whole(tensor)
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
    stream = _transfer_stream(device_copy.device)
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
def _transfer_stream(device: Any) -> Any:
    return torch.cuda.Stream(device)


def from_host(values: np.ndarray, dtype: str) -> Any:
    """Return a copy on the CPU, whatever the script's default device is."""
    if not isinstance(getattr(torch, dtype, None), torch.dtype):
        raise refuse_opt_state(f"{dtype!r} is no type of PyTorch")
    return torch.tensor(values, dtype=getattr(torch, dtype), device="cpu")


def sharded_like(parameter: Any, tensor: Any) -> Any:
    """Return this rank's shard of a tensor that all ranks have."""
    from torch.distributed.tensor import distribute_tensor

    return distribute_tensor(tensor, parameter.device_mesh, parameter.placements, src_data_rank=None)


def copy_into(tensor: Any, rows: Any, values: np.ndarray) -> None:
    """Write in place, so that ties hold, the optimiser keeps its tensors, and nothing is compiled again."""
    if values.dtype.kind == "f" and not tensor.is_floating_point():
        values = np.asarray(np.rint(values))
    if is_sharded(tensor):
        full = torch.empty(tensor.shape, dtype=tensor.dtype, device="cpu") if rows is ALL_ROWS else whole(tensor).cpu()
        full[rows].copy_(_view_of(values))
        tensor.detach().to_local().copy_(sharded_like(tensor, full).to_local())
    elif tensor.device.type == "cpu" and tensor.dtype == torch.float32:
        tensor.detach().numpy()[rows] = values
    else:
        tensor.detach()[rows].copy_(_view_of(values))


def _view_of(values: np.ndarray) -> Any:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", UserWarning)  # the shared memory is read-only, and is only read
        return torch.from_numpy(values)


def require_data_parallel(name: str, tensor: Any, has_fsdp: bool) -> None:
    """Refuse a tensor that something other than FSDP2 has sharded: its ranks would need equal data and seeds."""
    if not is_sharded(tensor):
        return
    replicated = all(placement.is_replicate() for placement in tensor.placements[:-1])
    if not (has_fsdp and replicated) or "tp" in (tensor.device_mesh.mesh_dim_names or ()):
        message = f"{name} is sharded for tensor parallelism; the ranks of a learner may use DDP or FSDP2"
        raise LoopRefusal("tensor_parallel", message)
