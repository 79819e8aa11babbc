"""Copies to the host that overlap a step: a copy on the accelerator is quick, and the transfer runs beside it.

The fragments that the syncer may pull are copied to the host before each step. If the quorum is all learners, or with
``eligibility=step``, that is only the fragment that is due. Otherwise up to ``overlap`` further fragments are copied.
If the params are unsharded CUDA tensors, or a JAX pytree on one accelerator, they are first copied on the device, and a
background thread transfers them during the step. The client starts no other thread.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import numpy as np

from workbench_loop.message_heads import MessageHead
from workbench_loop.state import ALL_ROWS, split_rows
from workbench_loop.wire import ScriptChannel

Transfer = Callable[[], np.ndarray]
"""Waits until a device copy is on the host, and returns it. Any thread may call it."""


class BackgroundSender:
    """The client's only thread. It starts with the first `send`, so a script on a CPU never has it."""

    def __init__(self) -> None:
        self._executor = ThreadPoolExecutor(max_workers=1)
        self._sending: Future[None] | None = None

    def send(self, channel: ScriptChannel, head: MessageHead, transfers: dict[str, Transfer]) -> None:
        """Send device copies once they are on the host.

        Parameters
        ----------
        channel
            The connection to the run. Only the thread may use it until `wait` returns.
        head
            Head of the message.
        transfers
            Results of `begin_transfer`, by the names of the message's params.
        """

        def wait_and_send() -> None:
            channel.send(head, {name: wait() for name, wait in transfers.items()})

        self._sending = self._executor.submit(wait_and_send)

    def wait(self) -> None:
        """Wait until the last `send`, if any, has finished, and raise its error if it has failed."""
        if self._sending is not None:
            self._sending.result()


def can_overlap(state: Any) -> bool:
    """Return whether params can be sent to the host during a step: if each is unsharded on one accelerator.

    ``state`` is the script's `ScriptState`. On a CPU nothing is gained, since a device copy costs as much as the
    transfer.
    """
    if not hasattr(state, "get_tensor"):  # only the adapters of PyTorch and of JAX pytrees have it
        return False
    tensors = map(state.get_tensor, state.listing.shapes)
    if state.framework == "torch":
        from workbench_loop.torch_tensors import is_sharded

        return all(tensor.is_cuda and not is_sharded(tensor) for tensor in tensors)
    from workbench_loop.jax_state import is_on_one_accelerator

    return all(map(is_on_one_accelerator, tensors))


def begin_transfer(state: Any, name: str) -> Transfer:
    """Copy a tensor on its device, and begin to move that copy to the host as float32.

    ``name`` is that of a tensor of the `ScriptState`, or of a block of its rows. The step may then change or donate the
    original.
    """
    tensor_name, rows = split_rows(name)
    tensor = state.get_tensor(tensor_name)
    if state.framework == "torch":
        from workbench_loop.torch_tensors import begin_to_host

        return begin_to_host(tensor, rows)
    if rows is not ALL_ROWS:
        tensor = tensor[rows]
    device_copy = tensor.copy()
    device_copy.copy_to_host_async()
    return lambda: np.asarray(device_copy).astype(np.float32, copy=False)
