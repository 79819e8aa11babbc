"""The ranks of one learner. Rank 0 has the socket and passes each order on, so that all can gather together."""

from __future__ import annotations

import json
import os
from datetime import timedelta
from typing import Any

import numpy as np
import torch
import torch.distributed as dist

from workbench_loop.state import Leaves, LoopRefusal
from workbench_loop.wire import WireMessage, lay_out_arrays, view_arrays

WAIT_LIMIT = timedelta(days=365)
"""Ranks wait for an order as long as the run is paused, and those of the evaluating copy do little else."""


class TorchRanks:
    """A gloo group of all ranks, beside the script's own groups. Each method is a collective of all of them."""

    def __init__(self) -> None:
        self.rank = dist.get_rank()
        self._world_size = dist.get_world_size()
        if int(os.environ.get("LOCAL_WORLD_SIZE", self._world_size)) != self._world_size:
            raise LoopRefusal("several_hosts", "the ranks of this script span several machines; a learner has one")
        self._group = dist.new_group(backend="gloo", timeout=WAIT_LIMIT)

    def require_same_tensors(self, shapes: dict[str, list[int]]) -> None:
        if any(other != shapes for other in self.all_gather(shapes)):
            message = "the ranks hold different tensors, as pipeline stages do; a learner's ranks may use DDP or FSDP2"
            raise LoopRefusal("pipeline_stages", message)

    def broadcast_order(self, order: WireMessage) -> None:
        """On rank 0, pass an order to the `receive_order` of the others: its arrays, followed by its head as JSON."""
        arrays = [*order.params.values(), *order.opt_state]
        layout, array_bytes = lay_out_arrays(arrays)
        text = json.dumps([order.head, list(order.params), layout]).encode()
        data = np.empty(array_bytes + len(text), np.uint8)
        for values, view in zip(arrays, view_arrays(data, layout)):
            np.copyto(view, values)
        data[array_bytes:] = np.frombuffer(text, np.uint8)
        self._broadcast(np.array([array_bytes, len(text)], np.int64))
        self._broadcast(data)

    def receive_order(self) -> WireMessage:
        """On a rank other than 0, wait for the run's message that rank 0 passes to `broadcast_order`."""
        array_bytes, text_bytes = self._broadcast(np.zeros(2, np.int64)).tolist()
        data = self._broadcast(np.empty(array_bytes + text_bytes, np.uint8))
        head, names, layout = json.loads(data[array_bytes:].tobytes())
        return WireMessage.from_arrays(head, names, view_arrays(data, layout))

    def all_sum(self, numbers: list[float]) -> list[float]:
        totals = torch.tensor(numbers, dtype=torch.float64, device="cpu")
        dist.all_reduce(totals, group=self._group)
        return totals.tolist()

    def all_gather(self, value: Any) -> list[Any]:
        """Return the values of all ranks, which JSON must be able to hold."""
        return [self._broadcast_json(value, source=rank) for rank in range(self._world_size)]

    def send_to_rank_0(self, source: int, arrays: Leaves) -> Leaves:
        """Return on rank 0 the arrays of the rank ``source``. The other ranks pass no arrays."""
        if source == 0:
            return arrays
        types = self._broadcast_json([[values.shape, values.dtype.str] for values in arrays], source)
        if self.rank == 0:
            arrays = [np.empty(shape, dtype) for shape, dtype in types]
        for values in arrays:
            if not values.size:
                continue
            data = torch.from_numpy(np.ascontiguousarray(values).reshape(-1).view(np.uint8))
            if self.rank == 0:
                dist.recv(data, src=source, group=self._group)
            else:
                dist.send(data, dst=0, group=self._group)
        return arrays

    def _broadcast_json(self, value: Any, source: int) -> Any:
        """Return the ``value`` of the rank ``source`` on all ranks."""
        text = b""
        if source == self.rank:
            text = json.dumps(value).encode()
        (text_bytes,) = self._broadcast(np.array([len(text)], np.int64), source)
        data = np.frombuffer(bytearray(text.ljust(text_bytes)), np.uint8)
        return json.loads(self._broadcast(data, source).tobytes())

    def _broadcast(self, values: np.ndarray, source: int = 0) -> Any:
        """Overwrite ``values`` with those of the rank ``source``, and return them."""
        dist.broadcast(torch.from_numpy(values), source, self._group)
        return values
