"""Fetching of many keys of a Zarr store in one call. A call to Icechunk costs far more than a small value in it."""

import asyncio
from collections.abc import Sequence
from typing import Any

from zarr.abc.buffer import BufferPrototype
from zarr.buffer import cpu
from zarr.core.sync import sync


class _OptionalBuffer(cpu.Buffer):
    """Buffer whose constructor lets None through.

    Icechunk's ``get_partial_values`` hands it None for a key without a value. With Zarr's own buffer that is a
    `TypeError`, which loses the values of all other keys.
    """

    @classmethod
    def from_bytes(cls, bytes_like: Any) -> Any:
        return None if bytes_like is None else super().from_bytes(bytes_like)


_PROTOTYPE = BufferPrototype(buffer=_OptionalBuffer, nd_buffer=cpu.NDBuffer)


def fetch_keys(store: Any, keys: Sequence[str]) -> list[bytes | None]:
    """Return the values of keys of a store; None for a key that was never written. Raises the store's read errors."""
    if not keys:
        return []
    return sync(_fetch_keys(store, keys))


async def _fetch_keys(store: Any, keys: Sequence[str]) -> list[bytes | None]:
    key_ranges = [(key, None) for key in keys]  # None asks for all bytes
    buffers = list(await store.get_partial_values(_PROTOTYPE, key_ranges))

    # In a batch, Icechunk also answers None for a key that it failed to read. Only ``get`` tells the two apart.
    unanswered = [index for index, buffer in enumerate(buffers) if buffer is None]
    second_answers = await asyncio.gather(*(store.get(keys[index], _PROTOTYPE) for index in unanswered))
    for index, buffer in zip(unanswered, second_answers, strict=True):
        buffers[index] = buffer

    return [None if buffer is None else buffer.to_bytes() for buffer in buffers]
