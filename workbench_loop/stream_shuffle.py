"""Another order for batches that can only be read one after the other: they are shuffled within windows.

In a pair of an effect, each rank reads the batches of 512 steps ahead, copies them, and shuffles them. Such a window
ends earlier with its pass, or at 1 GiB. The batches of a sequence, an array or a map-style dataset need no window, and
are permuted over a whole pass.

A stream may reuse one buffer. PyTorch tensors wait in host memory, and JAX arrays on their device. A curriculum is
shuffled within a window too, in both arms, and so are the epochs of a generator that repeats its data.
"""

from __future__ import annotations

import copy
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from workbench_loop.state import LoopRefusal

WINDOW_STEPS = 512
"""Steps whose batches are read ahead. With few, all pairs of an effect would see nearly the same data at each step."""
WINDOW_STEPS_MIN = 128
"""Fewest steps in a window of large batches. Shorter windows give an interval that is too narrow."""
WINDOW_BYTES_MAX = 1 << 30


class _HostTensor:
    """Values of a PyTorch tensor in host memory. Its deep copy is a tensor on the original's device."""

    def __init__(self, tensor: Any) -> None:
        self._values = tensor.detach().to("cpu", copy=True)  # deepcopy would take the whole corpus along with a slice
        self._device = tensor.device
        self._requires_grad = tensor.requires_grad

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        return self._values.to(self._device).requires_grad_(self._requires_grad)


class BufferedBatch:
    """A copy of a batch, of about ``nbytes``. A loader may write its next batch into the same buffer."""

    def __init__(self, batch: Any) -> None:
        torch = sys.modules.get("torch")
        tensors = {}
        self.nbytes = 0
        for leaf in _walk_leaves(batch, seen_ids=set()):
            if torch is not None and isinstance(leaf, torch.Tensor):
                tensors[id(leaf)] = _HostTensor(leaf)
                self.nbytes += leaf.numel() * leaf.element_size()
            else:
                self.nbytes += getattr(leaf, "nbytes", 0) or sys.getsizeof(leaf)
        self._has_tensors = bool(tensors)
        try:
            self._batch = copy.deepcopy(batch, memo=tensors)  # each tensor is replaced by its `_HostTensor`
        except (TypeError, copy.Error) as error:
            message = f"an effect shuffles copies of a stream's batches, and one cannot be copied ({error})"
            raise LoopRefusal("fixed_order", f"{message}; let the loader yield arrays, numbers and text") from error

    def restore(self) -> Any:
        """Return the batch as the loader gave it. The deep copy turns each `_HostTensor` into a tensor again."""
        return copy.deepcopy(self._batch) if self._has_tensors else self._batch


def shuffle_in_windows(
    batches: Iterable[Any], accumulation: int, draw_order: Callable[[int, int], list[int]]
) -> Iterator[Any]:
    """Yield each batch once, in another order.

    Parameters
    ----------
    batches
        The batches in the loader's order.
    accumulation
        Batches that a step takes.
    draw_order
        Returns a permutation, given a window's length and its number.
    """
    for number, window in enumerate(_read_windows(batches, accumulation)):
        for index in draw_order(len(window), number):
            yield window[index].restore()
        window.clear()  # before the next one is read


def _read_windows(batches: Iterable[Any], accumulation: int) -> Iterator[list[BufferedBatch]]:
    """Yield copies of the batches in lists of `WINDOW_STEPS` steps, each of ``accumulation`` batches.

    A list ends earlier at `WINDOW_BYTES_MAX`, which is refused if it leaves fewer than `WINDOW_STEPS_MIN` steps. The
    last list has the rest.
    """
    window: list[BufferedBatch] = []
    nbytes = 0
    for batch in map(BufferedBatch, batches):
        if len(window) == WINDOW_STEPS * accumulation or nbytes + batch.nbytes > WINDOW_BYTES_MAX:
            if len(window) < WINDOW_STEPS_MIN * accumulation:
                raise LoopRefusal(
                    "fixed_order",
                    f"an effect shuffles the batches of at least {WINDOW_STEPS_MIN} steps of a stream, and these take "
                    f"more than {WINDOW_BYTES_MAX >> 20} MiB; give learner.batches indices or file names, and load "
                    "them in the loop, or ask without pairs",
                )
            yield window
            window = []
            nbytes = 0
        window.append(batch)
        nbytes += batch.nbytes
    yield window


def _walk_leaves(value: Any, seen_ids: set[int]) -> Iterator[Any]:
    """Yield the arrays and other values in any nesting of containers and attributes."""
    if id(value) in seen_ids:
        return
    if isinstance(value, Mapping):
        parts: Iterable[Any] = value.values()
    elif isinstance(value, (list, tuple)):
        parts = value
    elif hasattr(value, "__dict__") and not (hasattr(value, "dtype") or callable(value)):
        parts = vars(value).values()
    else:
        yield value
        return
    seen_ids.add(id(value))
    for part in parts:
        yield from _walk_leaves(part, seen_ids)
