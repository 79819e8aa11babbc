"""States as safetensors files, which are written as a stream and read through views.

The data section of a learner's file is exactly the bytes of its state (`state_layout`), with their header as a tensor
of its own. So one file serves a peer, which checks those bytes, and becomes the part of a checkpoint by a hard link.
The safetensors library opens these files, but it can neither write a stream nor read numpy arrays without a copy.
"""

import os
import stat
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

import msgspec
import numpy as np

from workbench.config.footprint import JOURNAL_RESERVE_BYTES
from workbench.training.checkpoints.disk_arrays import (
    ALIGNMENT,
    as_bytes,
    has_room,
    is_large,
    map_file,
    no_space,
    remove_file,
)
from workbench.training.checkpoints.state_layout import (
    HEADER_BYTES_MAX,
    LENGTH_BYTES,
    ArraySpec,
    header_end,
    layout_of,
    views_of,
)
from workbench.training.checkpoints.write_errors import MakeRoom, write_with_retry
from workbench.utils.files import private

HEADER = "header"
"""Name of the tensor that holds the bytes before a state's arrays."""
INDEX_BYTES_MAX = 100_000_000
"""Limit of the safetensors format on the JSON before the data."""
DTYPE_CODES = {
    "float32": "F32",
    "int32": "I32",
    "uint32": "U32",
    "bfloat16": "BF16",
    "float16": "F16",
    "int64": "I64",
    "bool": "BOOL",
    "uint8": "U8",
}


class _IndexEntry(msgspec.Struct):
    dtype: str
    shape: tuple[int, ...]
    data_offsets: tuple[int, int]


def _index(layout: Mapping[str, ArraySpec]) -> bytes:
    """Return what precedes the data in a file of these arrays."""
    entries = {}
    offset = 0
    for name, spec in layout.items():
        entries[name] = _IndexEntry(DTYPE_CODES[spec.dtype], spec.shape, (offset, offset + spec.nbytes))
        offset += spec.nbytes
    text = msgspec.json.encode(entries)
    header_bytes = layout[HEADER].nbytes if HEADER in layout else 0
    text += b" " * (-(LENGTH_BYTES + len(text) + header_bytes) % ALIGNMENT)
    return len(text).to_bytes(LENGTH_BYTES, "little") + text


def _require_room(folder: Path, nbytes: int, make_room: MakeRoom) -> None:
    """Make room until the disk shows enough for a file of ``nbytes``; `OSError` if it does not."""
    # Checked ahead, because a write up to the last byte of a disk would stop the journal too.
    while not has_room(folder, nbytes + JOURNAL_RESERVE_BYTES):
        if not make_room():
            raise no_space(folder)


class StateFileWriter:
    """Writer of a new private file from pieces of any size. After an `OSError` the file must be discarded.

    Parameters
    ----------
    path
        The file. One that is there is unlinked first, since a checkpoint may share its content.
    nbytes
        Size of all pieces.
    make_room
        As for `_require_room`.
    layout
        Arrays of the pieces by name. By default they are a learner's state, whose header tells them.
    """

    def __init__(
        self, path: Path, nbytes: int, make_room: MakeRoom = bool, layout: Mapping[str, ArraySpec] | None = None
    ) -> None:
        self.path = path
        self._nbytes = nbytes
        self._head = bytearray() if layout is None else None  # pieces that wait for the index
        path.unlink(missing_ok=True)
        _require_room(path.parent, nbytes, make_room)
        self._file = open(path, "x+b", buffering=0, opener=private)  # noqa: SIM115
        if layout is not None:
            self._append(memoryview(_index(layout)))

    def write(self, piece: np.ndarray) -> None:
        """Append the bytes of an array."""
        data = as_bytes(piece).data
        if self._head is not None:
            self._head += data[: LENGTH_BYTES + HEADER_BYTES_MAX]
            data = data[LENGTH_BYTES + HEADER_BYTES_MAX :]
            head = np.frombuffer(bytes(self._head), np.uint8)
            if head.nbytes < min(header_end(head), LENGTH_BYTES + HEADER_BYTES_MAX, self._nbytes):
                return
            self._head = None
            self._append(memoryview(_index(self._layout(head))))
            self._append(head.data)
        self._append(data)

    def _layout(self, head: np.ndarray) -> dict[str, ArraySpec]:
        try:
            return {HEADER: ArraySpec((header_end(head),), "uint8"), **layout_of(head, self._nbytes)}
        except ValueError:  # whoever takes these bytes as a state refuses them
            return {HEADER: ArraySpec((self._nbytes,), "uint8")}

    def _append(self, data: memoryview) -> None:
        while len(data):
            try:
                data = data[self._file.write(data) :]
            except OSError:
                with suppress(OSError):
                    self._file.close()
                raise

    def close(self) -> None:
        """Close the complete file."""
        self._file.close()

    def discard(self) -> None:
        """Remove the file."""
        with suppress(OSError):
            self._file.close()
        remove_file(self.path)

    def write_all(self, pieces: Iterable[np.ndarray]) -> None:
        """Append all pieces, and close the file."""
        with self._file:
            for piece in pieces:
                self.write(piece)


def write_state(path: Path, pieces: list[np.ndarray], make_room: MakeRoom = bool) -> None:
    """Write a learner's state from `StateArrays.pieces`; `OSError` if there is no room, or if it fails twice."""
    _write(path, pieces, None, make_room)


def write_arrays(path: Path, arrays: Mapping[str, np.ndarray], make_room: MakeRoom = bool) -> None:
    """Write arrays by name; `OSError` if there is no room, or if it fails twice."""
    names = sorted(arrays, key=lambda name: -arrays[name].itemsize)  # the format has no padding to align them
    layout = {name: ArraySpec(arrays[name].shape, str(arrays[name].dtype)) for name in names}
    _write(path, [arrays[name] for name in names], layout, make_room)


def _write(path: Path, pieces: list[np.ndarray], layout: Mapping[str, ArraySpec] | None, make_room: MakeRoom) -> None:
    nbytes = sum(piece.nbytes for piece in pieces)
    # Only before the first attempt: a server may still count the failed file during the second.
    _require_room(path.parent, nbytes, make_room)
    write_with_retry(path, lambda: StateFileWriter(path, nbytes, layout=layout).write_all(pieces), make_room)


class StateFile:
    """A file for reading: `OSError` if it is missing, `ValueError` if it is damaged.

    ``data`` is its data section, read-only uint8 (nbytes,), which stays valid after the file is removed. A small file
    is read into memory, unless ``always_map`` is set.
    """

    def __init__(self, path: Path, always_map: bool = False) -> None:
        # Without O_NONBLOCK, a FIFO in a folder from elsewhere would block for ever.
        with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK)) as file:
            info = os.fstat(file.fileno())
            if not stat.S_ISREG(info.st_mode):
                raise ValueError("it is not a regular file")
            content = map_file(file) if always_map or is_large(info.st_size) else np.frombuffer(file.read(), np.uint8)
        end = header_end(content)
        if end > min(content.nbytes, INDEX_BYTES_MAX):
            raise ValueError(f"its {content.nbytes} bytes are no safetensors file")
        self._index = content[LENGTH_BYTES:end]
        self.data = content[end:]

    def _layout(self) -> dict[str, ArraySpec]:
        dtypes = {code: dtype for dtype, code in DTYPE_CODES.items()}
        try:
            entries = msgspec.json.decode(self._index.data, type=dict[str, _IndexEntry])
        except msgspec.MsgspecError as error:
            raise ValueError(f"its list of tensors is damaged: {error}") from error
        in_order = sorted(entries.items(), key=lambda item: item[1].data_offsets)
        return {name: ArraySpec(entry.shape, dtypes.get(entry.dtype, entry.dtype)) for name, entry in in_order}

    @property
    def is_state(self) -> bool:
        """Whether ``data`` is the bytes of a learner's state."""
        return HEADER in self._layout()

    def arrays(self) -> dict[str, np.ndarray]:
        """Return read-only views of the arrays by name, without a state's header."""
        layout = self._layout()
        arrays = views_of(self.data, layout)
        if HEADER in layout:
            del layout[HEADER], arrays[HEADER]
            if layout != layout_of(self.data, self.data.nbytes):
                raise ValueError("its tensors are not those of its header")
        return arrays
