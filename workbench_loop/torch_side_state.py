"""State of a PyTorch script that is in no ``state_dict``: unsaved buffers, a recurrent state, and splits of data."""

from __future__ import annotations

import gc
import zlib
from collections.abc import Iterator
from typing import Any

import numpy as np
import torch
from torch.utils.data import Subset, SubsetRandomSampler

from workbench_loop.local_tensors import SAMPLED_VALUES
from workbench_loop.notices import warn
from workbench_loop.torch_tensors import is_sharded, to_host

RECURRENT_VALUES_MAX = 1 << 24
"""Larger outputs, such as logits, are not kept until the next step."""


class UnsavedBuffers:
    """Checksums of the buffers with ``persistent=False``. One that changes its shape or type counts as a cache."""

    def __init__(self, model: Any) -> None:
        self._model = model
        self._first = dict(self._checksums())

    def check(self) -> None:
        for key, checksum in self._checksums():
            if self._first.get(key, checksum) != checksum:
                warn(
                    "buffer_not_persistent",
                    f"training changes the buffer {key[0]}, which has persistent=False, so no merge, joiner or "
                    "validation sees that; unless it is a cache, register it with persistent=True",
                )
                return

    def _checksums(self) -> Iterator[tuple[tuple[Any, ...], int]]:
        for prefix, module in self._model.named_modules():
            for attribute in sorted(module._non_persistent_buffers_set):
                buffer = getattr(module, attribute, None)
                if buffer is None or buffer.is_meta or buffer.layout != torch.strided or is_sharded(buffer):
                    continue
                key = f"{prefix}.{attribute}".lstrip("."), buffer.shape, buffer.dtype
                yield key, zlib.crc32(to_host(buffer.reshape(-1)[:SAMPLED_VALUES]).tobytes())


class RecurrenceDetector:
    """Notices that a model or one of its recurrent layers gets an output of the step before as an input."""

    def __init__(self, model: Any) -> None:
        self.has_found = False
        self._outputs: dict[int, list[Any]] = {}  # of the last call, by the id of the module
        self._earlier: list[Any] = []
        layers = (torch.nn.RNNBase, torch.nn.RNNCellBase)
        for module in model.modules():
            if (module is model or isinstance(module, layers)) and not isinstance(module, torch.jit.ScriptModule):
                module.register_forward_hook(self._on_forward)

    def end_step(self) -> None:
        self._earlier = [tensor for tensors in self._outputs.values() for tensor in tensors]

    def _on_forward(self, module: Any, inputs: Any, outputs: Any) -> None:
        if not module.training or getattr(getattr(torch, "compiler", None), "is_compiling", bool)():
            return
        for tensor in _tensors_in(inputs):
            self.has_found |= any(_is_same(tensor, earlier) for earlier in self._earlier)
        self._outputs[id(module)] = [tensor.detach() for tensor in _tensors_in(outputs) if tensor.requires_grad]


def _tensors_in(value: Any) -> Iterator[Any]:
    if isinstance(value, (list, tuple, dict)):
        for part in value.values() if isinstance(value, dict) else value:
            yield from _tensors_in(part)
    elif type(value) is torch.Tensor and value.layout == torch.strided and 1 < value.numel() <= RECURRENT_VALUES_MAX:
        yield value


def _is_same(tensor: Any, other: Any) -> bool:
    is_alike = (tensor.dtype, tensor.device) == (other.dtype, other.device)
    return is_alike and torch.equal(tensor, other) and bool(tensor.any())


def split_digests() -> list[int]:
    """Return a checksum of the examples of each subset that the script has made, as ``random_split`` does."""
    subsets = (candidate for candidate in gc.get_objects() if type(candidate) in (Subset, SubsetRandomSampler))
    indices = (np.asarray(each.indices.cpu() if torch.is_tensor(each.indices) else each.indices) for each in subsets)
    return sorted({zlib.crc32(np.sort(values, None).tobytes()) for values in indices if values.dtype.kind in "iu"})
