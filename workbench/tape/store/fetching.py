"""Fetching of many keys of a Zarr store in one call. A call to Icechunk costs far more than a small value in it."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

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


class OverlaidStore(NamedTuple):
    """The store of a commit, and values in memory that replace some of its keys or add to them."""

    committed: Any  # None if all values are in memory
    values: Mapping[str, bytes]


def fetch_keys(store: Any, keys: Sequence[str]) -> list[bytes | None]:
    """Return the values of keys of a store; None for a key that was never written. Raises the store's read errors."""
    if isinstance(store, OverlaidStore):
        stored_keys = [key for key in keys if key not in store.values]
        stored = dict(zip(stored_keys, fetch_keys(store.committed, stored_keys), strict=True))
        return [stored[key] if key in stored else store.values[key] for key in keys]
    if store is None or not keys:
        return [None] * len(keys)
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


def list_chunk_numbers(store: Any, path: str) -> set[int]:
    """Return the numbers along the rows of the chunks that a store has of the array at ``path``."""
    if store is None:
        return set()
    if not isinstance(store, OverlaidStore):
        return sync(_list_chunk_numbers(store, path))
    prefix = f"{path}/c/"
    coordinates = [key.removeprefix(prefix) for key in store.values if key.startswith(prefix)]
    return list_chunk_numbers(store.committed, path) | {int(text.partition("/")[0]) for text in coordinates}


async def _list_chunk_numbers(store: Any, path: str) -> set[int]:
    return {coordinates[0] async for coordinates in store.session.chunk_coordinates(f"/{path}")}
