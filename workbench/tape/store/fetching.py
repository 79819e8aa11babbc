"""Fetching of many keys of a Zarr store at once. A call to Icechunk costs far more than a small value in it."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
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


class _ChunkFile(NamedTuple):
    """The bytes of a chunk in a file of a repository's folder ``chunks``."""

    name: str
    offset: int
    length: int


class ChunkFiles:
    """Reader of one commit's chunks straight from their files, in the repository at ``folder``.

    Icechunk takes ten times as long to hand a chunk over as its file takes to read, and reports pass over the same few
    columns again and again. So it is only asked where the chunks of an array lie, once, and for those that are not
    there: it tells a chunk that was never written from a damaged one.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = str(folder / "chunks")
        self._places_by_array: dict[str, dict[str, _ChunkFile | bytes]] = {}

    def fetch(self, store: Any, keys: Sequence[str]) -> list[bytes | None]:
        """Return what `fetch_keys` does, for keys of chunks in the commit's store."""
        chunks = {key: self._read(store, key) for key in keys}
        unread_keys = [key for key, chunk in chunks.items() if chunk is None]
        chunks.update(zip(unread_keys, fetch_keys(store, unread_keys), strict=True))
        return [chunks[key] for key in keys]

    def _read(self, store: Any, key: str) -> bytes | None:
        """Return a chunk, or None to leave it to Icechunk."""
        if isinstance(store, OverlaidStore):
            return store.values[key] if key in store.values else self._read(store.committed, key)
        if store is None:
            return None
        array = key.rpartition("/c/")[0]
        if array not in self._places_by_array:
            self._places_by_array[array] = sync(_locate_chunks(store, array))

        place = self._places_by_array[array].get(key)
        if not isinstance(place, _ChunkFile):
            return place
        with suppress(OSError), open(f"{self._folder}/{place.name}", "rb", buffering=0) as file:
            return file.readall()[place.offset : place.offset + place.length]
        return None


async def _locate_chunks(store: Any, array: str) -> dict[str, _ChunkFile | bytes]:
    """Return the file of each chunk of an array by key, or its bytes if the manifest holds them."""
    from icechunk import ChunkType, IcechunkError  # the store has imported it

    places: dict[str, _ChunkFile | bytes] = {}
    with suppress(IcechunkError, KeyError):  # the array may be newer than the commit; `fetch_keys` reports any damage
        async for coordinates, kinds, names, offsets, lengths, inlined in store.array_chunk_iterator(array):
            files = map(_ChunkFile, names, offsets.tolist(), lengths.tolist(), strict=True)
            for row, (position, kind, file) in enumerate(zip(coordinates.tolist(), kinds.tolist(), files, strict=True)):
                key = f"{array}/c/{'/'.join(map(str, position))}"
                if kind == ChunkType.native:
                    places[key] = file
                elif kind == ChunkType.inline:
                    places[key] = inlined[row]
    return places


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
