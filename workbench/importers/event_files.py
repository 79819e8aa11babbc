"""Scalars of TensorBoard's event files.

A file is a sequence of records: 8 bytes of length, 4 of its checksum, a protocol buffer, and 4 bytes of its checksum.
"""

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from workbench.tape.errors import TapeError
from workbench.utils.files import read_head

RECORD_BYTES_MAX = 256 << 20
_RECORD_HEAD = struct.Struct("<QI")
_CHECKSUM_BYTES = 4
_FIRST_EVENT_BYTES = range(9, 4096)
"""Lengths of the first event, which holds a time and the version of the format."""
_TIME_FIELD = b"\x09"
"""First byte of an event: field 1, eight bytes wide."""
_FLOAT_FORMATS = {1: struct.Struct("<f"), 2: struct.Struct("<d")}
"""Layout of a tensor's element by its dtype, for ``DT_FLOAT`` and ``DT_DOUBLE``."""


def is_event_file(path: Path) -> bool:
    """Return whether a file starts like an event file."""
    head = read_head(path, _RECORD_HEAD.size + 1)
    if head[_RECORD_HEAD.size :] != _TIME_FIELD:
        return False
    length, _checksum = _RECORD_HEAD.unpack_from(head)
    return length in _FIRST_EVENT_BYTES


def read_events(path: Path) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield the number of each event that holds scalars, and its ``step``, ``wall_time`` [s] and scalars by tag."""
    from tensorboardX.proto.event_pb2 import Event

    for number, record in _read_records(path):
        try:
            event = Event.FromString(record)
        except Exception as error:  # its class belongs to protobuf, which only tensorboardX depends on
            raise TapeError(f"{path}, record {number}: no event; the file is damaged from here on") from error

        scalars = {}
        for value in event.summary.value:
            scalar = _read_scalar(value)
            if value.tag and scalar is not None:
                scalars[value.tag] = scalar
        if scalars:
            yield number, {"step": event.step, "wall_time": event.wall_time, **scalars}


def _read_records(path: Path) -> Iterator[tuple[int, bytes]]:
    """Yield the records with their numbers, from 1. A last one that a crash cut off is left out."""
    number = 0
    with path.open("rb") as stream:
        while len(head := stream.read(_RECORD_HEAD.size)) == _RECORD_HEAD.size:
            number += 1
            length, _checksum = _RECORD_HEAD.unpack(head)
            if length > RECORD_BYTES_MAX:
                raise TapeError(f"{path}, record {number}: {length:,} bytes; the file is damaged from here on")
            record = stream.read(length + _CHECKSUM_BYTES)
            if len(record) < length + _CHECKSUM_BYTES:
                return
            yield number, record[:length]


def _read_scalar(value: Any) -> float | None:
    """Return the number in a value of a summary, which may be a tensor of one float; None for any other value."""
    if value.HasField("simple_value"):
        return float(value.simple_value)

    tensor = value.tensor
    element = _FLOAT_FORMATS.get(tensor.dtype)
    if element is None:
        return None
    if len(tensor.tensor_content) == element.size:
        return float(element.unpack(tensor.tensor_content)[0])
    numbers = tensor.float_val or tensor.double_val
    if len(numbers) == 1:
        return float(numbers[0])
    return None
