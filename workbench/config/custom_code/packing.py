"""Long lists, tuples and dicts of plain data as two arrays: their structure in JSON, and the bytes of their arrays."""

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
        return json.dumps(packer.encode(value), separators=(",", ":")).encode(), packer.payload
    except TypeError, RecursionError:
        return None


def unpack(structure: Any, payload: Any) -> Any:
    """Return what `pack` was given, for two buffers; its arrays are views of the payload."""
    import numpy as np

    containers: list[Any] = []

    def decode(node: dict[str, Any]) -> Any:
        ((tag, content),) = node.items()
        if tag == "same":
            return containers[content]
        if tag == "bytes":
            return bytes(payload[content[0] : content[1]])
        if tag == "array":
            dtype, shape, offset = content
            return np.ndarray(shape, dtype, payload, offset)
        if tag == "scalar":
            return decode({"array": content})[()]
        containers.append({"list": list, "tuple": tuple, "dict": dict}[tag](content))
        return containers[-1]

    return json.loads(bytes(structure), object_hook=decode)


class _Packer:
    """Nodes of JSON for values, with the bytes that they point to."""

    def __init__(self) -> None:
        self.payload = bytearray()
        self._numbers: dict[int, int] = {}  # of the containers by id, in the order in which `unpack` makes them

    def encode(self, value: Any) -> Any:
        kind = type(value)
        if kind in PLAIN:
            return value
        if id(value) in self._numbers:
            return {"same": self._numbers[id(value)]}
        if kind is bytes:
            return {"bytes": [self._append(value), len(self.payload)]}
        if kind not in (list, tuple, dict):
            return self._encode_array(value)
        if kind is dict:
            content = [[self.encode(key), self.encode(member)] for key, member in value.items()]
        elif PLAIN.issuperset(map(type, value)):  # much faster than a call for each member
            content = value
        else:
            content = list(map(self.encode, value))
        self._numbers[id(value)] = len(self._numbers)
        return {kind.__name__: content}

    def _encode_array(self, value: Any) -> Any:
        import numpy as np

        if type(value) in (np.ndarray, np.memmap):
            tag = "array"
        elif isinstance(value, np.generic):
            tag = "scalar"
        else:
            raise TypeError(type(value))
        dtype = value.dtype
        if dtype.kind not in "biufcSUmM" or not dtype.itemsize:
            raise TypeError(dtype)
        self.payload += bytes(-len(self.payload) % dtype.alignment)
        return {tag: [dtype.str, value.shape, self._append(value.tobytes())]}

    def _append(self, content: bytes) -> int:
        """Add bytes to the payload; return their offset."""
        offset = len(self.payload)
        self.payload += content
        return offset
