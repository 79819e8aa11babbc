"""Extents as the root attribute of a closed tape. A reader without them computes them.

See docs/design/files.md, "Extents of tapes".
"""

import base64
import zlib
from collections.abc import Mapping
from typing import Any

import numpy as np

from workbench.tape.journal.file import PROCESSES_MAX
from workbench.tape.slices.columns import Ints, SlicedTable
from workbench.tape.slices.extents import KINDS, Extent

ATTRIBUTE = "extents"
FORMAT = 1
_DTYPE = np.dtype("<i8")


def encode_extents(extents: Mapping[str, tuple[SlicedTable, Extent]]) -> dict[str, Any]:
    """Return the attribute, given each extent with its table by name."""
    attribute: dict[str, Any] = {"format": FORMAT}
    for name, (table, extent) in extents.items():
        values = extent.measured().astype(_DTYPE)
        attribute[name] = {
            "rows": table.count,
            "slice_rows": table.slice_rows,
            "values": base64.b64encode(zlib.compress(values.tobytes())).decode(),
        }
    return attribute


def decode_extent(attribute: Any, name: str, table: SlicedTable) -> Ints | None:
    """Return counts, lowest and highest keys, (3, slice, group); None unless they are intact and of this table."""
    try:
        entry = attribute[name]
        if (attribute["format"], entry["rows"], entry["slice_rows"]) != (FORMAT, table.count, table.slice_rows):
            return None
        # zlib has a checksum, the store's metadata none.
        stream = zlib.decompressobj()
        most = 3 * table.slices * max(PROCESSES_MAX, KINDS) * _DTYPE.itemsize
        data = stream.decompress(base64.b64decode(entry["values"]), most + 1)
        return np.frombuffer(data, _DTYPE).reshape(3, table.slices, -1) if stream.eof else None
    except KeyError, TypeError, ValueError, zlib.error:
        return None
