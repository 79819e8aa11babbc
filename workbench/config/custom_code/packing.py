"""Long lists, tuples and dicts of plain data as two arrays: their structure in JSON, and the bytes of their arrays."""

from __future__ import annotations

import json
from typing import Any

PLAIN = frozenset({type(None), bool, int, float, str})
"""Types that JSON gives back exactly."""


def pack(value: Any) -> tuple[bytes, bytearray] | None:
    """Return the structure and the payload of plain data; None if it holds anything else, or itself.

    >>> unpack(*pack({"ids": [(1, b"a"), 2.5]}))
    {'ids': [(1, b'a'), 2.5]}
    """
    packer = _Packer()
    try:
        return json.dumps(packer.node(value), separators=(",", ":")).encode(), packer.payload
    except (TypeError, RecursionError):
        return None


def unpack(structure: Any, payload: Any) -> Any:
    """Return what `pack` was given, for two buffers; its arrays are views of the payload."""
    import numpy as np

    containers: list[Any] = []

    def value_of(node: dict[str, Any]) -> Any:
        ((tag, content),) = node.items()
        if tag == "same":
            return containers[content]
        if tag == "bytes":
            return bytes(payload[content[0] : content[1]])
        if tag in ("array", "scalar"):
            dtype, shape, offset = content
            array = np.ndarray(shape, dtype, payload, offset)
            return array if tag == "array" else array[()]
        containers.append({"list": list, "tuple": tuple, "dict": dict}[tag](content))
        return containers[-1]

    return json.loads(bytes(structure), object_hook=value_of)


class _Packer:
    """Nodes of JSON for values, with the bytes that they point to."""

    def __init__(self) -> None:
        self.payload = bytearray()
        self._numbers: dict[int, int] = {}  # of the containers by id, in the order in which `unpack` makes them

    def node(self, value: Any) -> Any:
        kind = type(value)
        if kind in PLAIN:
            return value
        if id(value) in self._numbers:
            return {"same": self._numbers[id(value)]}
        if kind is bytes:
            return {"bytes": [self._append(value), len(self.payload)]}
        if kind not in (list, tuple, dict):
            return self._array_node(value)
        if kind is dict:
            content = [[self.node(key), self.node(member)] for key, member in value.items()]
        else:
            content = value if PLAIN.issuperset(map(type, value)) else list(map(self.node, value))
        self._numbers[id(value)] = len(self._numbers)
        return {kind.__name__: content}

    def _array_node(self, value: Any) -> Any:
        import numpy as np

        is_array = type(value) in (np.ndarray, np.memmap)
        if not (is_array or isinstance(value, np.generic)) or value.dtype.kind not in "biufcSUmM" or not value.itemsize:
            raise TypeError(type(value))
        self.payload += bytes(-len(self.payload) % value.dtype.alignment)
        return {"array" if is_array else "scalar": [value.dtype.str, value.shape, self._append(value.tobytes())]}

    def _append(self, content: bytes) -> int:
        offset = len(self.payload)
        self.payload += content
        return offset
