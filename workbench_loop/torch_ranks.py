"""The ranks of one learner. Rank 0 has the socket and passes each order on, so that all can gather together."""

from __future__ import annotations

import json
import os
from datetime import timedelta
from typing import Any

import numpy as np
import torch
import torch.distributed as dist

from workbench_loop.state import LoopRefusal
from workbench_loop.wire import WireMessage, message_of, places_of, views_of

WAIT_LIMIT = timedelta(days=365)
"""Ranks wait for an order as long as the run is paused, and those of the evaluating copy do little else."""


class TorchRanks:
    """A gloo group of all ranks, beside the script's own groups."""

    def __init__(self) -> None:
        self.rank = dist.get_rank()
        self.count = dist.get_world_size()
        if int(os.environ.get("LOCAL_WORLD_SIZE", self.count)) != self.count:
            raise LoopRefusal("several_hosts", "the ranks of this script span several machines; a learner has one")
        self._group = dist.new_group(backend="gloo", timeout=WAIT_LIMIT)

    def require_same_tensors(self, shapes: dict[str, list[int]]) -> None:
        if any(other != shapes for other in self.exchange(shapes)):
            message = "the ranks hold different tensors, as pipeline stages do; a learner's ranks may use DDP or FSDP2"
            raise LoopRefusal("pipeline_stages", message)

    def send(self, order: WireMessage) -> None:
        """On rank 0, pass an order to the `receive` of the others."""
        arrays = [*order.params.values(), *order.opt_state]
        places, nbytes = places_of(arrays)
        text = json.dumps([order.head, list(order.params), places]).encode()
        data = np.empty(nbytes + len(text), np.uint8)
        for values, view in zip(arrays, views_of(data, places)):
            np.copyto(view, values)
        data[nbytes:] = np.frombuffer(text, np.uint8)
        self._broadcast(np.array([nbytes, len(text)], np.int64))
        self._broadcast(data)

    def receive(self) -> WireMessage:
        nbytes, text_bytes = self._broadcast(np.zeros(2, np.int64)).tolist()
        data = self._broadcast(np.empty(nbytes + text_bytes, np.uint8))
        head, names, places = json.loads(data[nbytes:].tobytes())
        return message_of(head, names, views_of(data, places))

    def sum(self, numbers: list[float]) -> list[float]:
        totals = torch.tensor(numbers, dtype=torch.float64, device="cpu")
        dist.all_reduce(totals, group=self._group)
        return totals.tolist()

    def exchange(self, value: Any) -> list[Any]:
        """Return the values of all ranks, which JSON must be able to hold."""
        return [self._value_of(rank, value) for rank in range(self.count)]

    def collect(self, source: int, arrays: list[np.ndarray]) -> list[np.ndarray]:
        """Return on rank 0 the arrays of the rank ``source``; all ranks must call this."""
        if source == 0:
            return arrays
        types = self._value_of(source, [[values.shape, values.dtype.str] for values in arrays])
        if self.rank == 0:
            arrays = [np.empty(shape, dtype) for shape, dtype in types]
        for values in (values for values in arrays if values.size):
            data = torch.from_numpy(np.ascontiguousarray(values).reshape(-1).view(np.uint8))
            if self.rank == 0:
                dist.recv(data, source, self._group)
            else:
                dist.send(data, 0, self._group)
        return arrays

    def _value_of(self, source: int, value: Any) -> Any:
        text = json.dumps(value).encode() if source == self.rank else b""
        (nbytes,) = self._broadcast(np.array([len(text)], np.int64), source)
        data = np.frombuffer(bytearray(text.ljust(nbytes)), np.uint8)
        return json.loads(self._broadcast(data, source).tobytes())

    def _broadcast(self, values: np.ndarray, source: int = 0) -> Any:
        dist.broadcast(torch.from_numpy(values), source, self._group)
        return values
