"""Detection of state in a PyTorch script that merges and restarts would miss.

Such state is a buffer that is not saved, a recurrent state, a second copy of the weights in an optimiser, or a random
split of the data.
"""

from __future__ import annotations

import gc
import zlib
from collections.abc import Iterator
from typing import Any

import numpy as np
import torch
from torch.utils.data import Subset, SubsetRandomSampler

from workbench_loop.local_tensors import SAMPLED_VALUES
from workbench_loop.script_warnings import warn
from workbench_loop.state import weight_copies_refusal
from workbench_loop.torch_optimizers import list_parameters
from workbench_loop.torch_tensors import gather_tensor, is_instance_named, is_sharded, to_host

RECURRENT_VALUES_MAX = 1 << 24
"""Larger outputs, such as logits, are not kept until the next step."""
COMPARED_VALUES = 1024
COMPARED_VALUES_MIN = 8
"""A parameter is compared with its optimiser's state in its first values, unless it has fewer than this."""
DISTANCE_MAX = 0.25
"""A copy is nearer to its parameter than this share of the spread of the initial values; moments are far from it."""
HARMLESS_KEYS = ("ax", "p0", "old_p")
"""The average of ASGD, the origin of Prodigy, and what SAM restores within a step; none of them undoes a merge."""


class UnsavedBuffers:
    """Checksums of the buffers with ``persistent=False``. One that changes its shape or dtype counts as a cache."""

    def __init__(self, model: Any) -> None:
        self._model = model
        self._checksums_at_join = dict(self._compute_checksums())

    def warn_of_changes(self) -> None:
        """Warn of the first buffer whose values differ from those at ``join``, with the same shape and dtype."""
        for key, checksum in self._compute_checksums():
            if self._checksums_at_join.get(key, checksum) != checksum:
                name, _shape, _dtype = key
                warn(
                    "buffer_not_persistent",
                    f"training changes the buffer {name}, which has persistent=False, so no merge, joiner or "
                    "validation sees that; unless it is a cache, register it with persistent=True",
                )
                return

    def _compute_checksums(self) -> Iterator[tuple[tuple[Any, ...], int]]:
        """Yield ``(name, shape, dtype)`` and a checksum of the first values, for each dense and unsharded buffer."""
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
        self.is_recurrent = False
        self._outputs: dict[int, list[Any]] = {}  # of the last call, by the id of the module
        self._last_step_outputs: list[Any] = []
        for module in model.modules():
            is_watched = module is model or isinstance(module, (torch.nn.RNNBase, torch.nn.RNNCellBase))
            if is_watched and not isinstance(module, torch.jit.ScriptModule):
                module.register_forward_hook(self._on_forward)

    def end_step(self) -> None:
        self._last_step_outputs = [tensor for tensors in self._outputs.values() for tensor in tensors]

    def _on_forward(self, module: Any, inputs: Any, outputs: Any) -> None:
        """Compare a module's inputs with the last step's outputs, and keep its new outputs; a forward hook."""
        if not _is_eager_training(module):
            return
        for tensor in _find_tensors(inputs):
            self.is_recurrent |= any(_is_equal_and_nonzero(tensor, output) for output in self._last_step_outputs)
        self._outputs[id(module)] = [tensor.detach() for tensor in _find_tensors(outputs) if tensor.requires_grad]


class InputRecorder:
    """Keeps the positional arguments of a model's last call in training, for `workbench_loop.step_inputs`."""

    def __init__(self, model: Any) -> None:
        self.inputs: Any = None
        if not isinstance(model, torch.jit.ScriptModule):
            model.register_forward_pre_hook(self._on_call)

    def _on_call(self, module: Any, inputs: Any) -> None:
        if _is_eager_training(module):
            self.inputs = inputs


def _is_eager_training(module: Any) -> bool:
    compiler: Any = getattr(torch, "compiler", None)  # older versions lack it
    return bool(module.training) and not (hasattr(compiler, "is_compiling") and compiler.is_compiling())


def _find_tensors(value: Any) -> Iterator[Any]:
    """Yield the tensors in any nesting of lists, tuples and dicts that could be a recurrent state."""
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, (list, tuple)):
        for part in value:
            yield from _find_tensors(part)
    elif type(value) is torch.Tensor and value.layout == torch.strided and 1 < value.numel() <= RECURRENT_VALUES_MAX:
        yield value


def _is_equal_and_nonzero(tensor: Any, other: Any) -> bool:
    is_comparable = tensor.dtype == other.dtype and tensor.device == other.device
    # Zeros prove nothing, since a state that is reset at each step has them too.
    return is_comparable and torch.equal(tensor, other) and bool(tensor.any())


class WeightCopyDetector:
    """Compares the state of optimisers with the parameters that they train. No merge would reach a copy of these."""

    def __init__(self, optimizers: list[Any]) -> None:
        self._spreads = []
        for optimizer in optimizers:
            if is_instance_named(optimizer, "Lookahead"):  # it makes its copy only after some steps
                raise weight_copies_refusal(type(optimizer).__name__)
            for parameter in list_parameters(optimizer.param_groups):
                if parameter.numel() >= COMPARED_VALUES_MIN:
                    values = _read_first_values(parameter)
                    self._spreads.append((optimizer, parameter, (values - values.mean()).norm()))

    def require_no_copies(self) -> None:
        """Refuse an optimiser that has a tensor in its state whose first values are near those of the parameter."""
        for optimizer, parameter, spread in self._spreads:
            for key, value in optimizer.state.get(parameter, {}).items():
                if key in HARMLESS_KEYS or not torch.is_tensor(value):
                    continue
                if value.numel() != parameter.numel() or value.is_sparse:
                    continue
                distance = (_read_first_values(value) - _read_first_values(parameter)).norm()
                if distance < DISTANCE_MAX * spread:
                    raise weight_copies_refusal(f"{type(optimizer).__name__} (in {key!r})")


def _read_first_values(tensor: Any) -> Any:
    return gather_tensor(tensor).flatten()[:COMPARED_VALUES].float().cpu()


def compute_subset_checksums() -> list[int]:
    """Return a checksum of the examples of each subset that the script has made, as ``random_split`` does."""
    checksums = set()
    for candidate in gc.get_objects():
        if type(candidate) not in (Subset, SubsetRandomSampler):
            continue
        indices = candidate.indices
        if torch.is_tensor(indices):
            indices = indices.cpu()
        indices = np.asarray(indices)
        if indices.dtype.kind in "iu":
            checksums.add(zlib.crc32(np.sort(indices, axis=None).tobytes()))
    return sorted(checksums)
