"""States of custom parts as bytes, which checkpoints, digests and other processes can use without the parts' code.

Throughout `workbench.algorithms`, a ``memory`` is such a packed state, or several joined ones. Empty bytes stand for no
state. A fragment's memory at the syncer has up to five sections, in this order:

1. the evaluation params (`workbench.algorithms.eval_memory`);
2. the state of the merge rule;
3. the states of the correction;
4. the state of the outer optimiser;
5. the remainder and the newest difference of an update codec (`workbench.algorithms.update_coding`).
"""

from typing import Any

import msgspec
import numpy as np

_PLAIN_TYPES = (type(None), bool, int, float, str)
_NUMERIC_DTYPE_KINDS = "biufc"

_JOINED = b"\xc1"
"""First byte of two joined states. No single packed state starts with it."""
WITH_CORRECTION = b"\xc0"
"""First byte of the joined states of a merge rule and a correction."""
_LENGTH_BYTES = 8
"""Size of the first state's length, which follows that byte."""


def pack(state: Any) -> bytes:
    """Serialise a state of numbers, text and arrays in tuples, lists and dicts. Other types raise `TypeError`."""
    return msgspec.msgpack.encode(_add_type_tags(state))


def unpack(data: Any) -> Any:
    """Deserialise the bytes that `pack` returned. The state's arrays are new and writable."""
    return _restore_types(msgspec.msgpack.decode(data))


def _add_type_tags(value: Any) -> list[Any]:
    """Turn a value into nested lists ``[tag, *content]``, since msgpack has neither tuples nor numpy arrays."""
    value_type = type(value)
    if value_type in _PLAIN_TYPES:
        return ["value", value]
    if value_type in (tuple, list):
        items = [_add_type_tags(item) for item in value]
        return [value_type.__name__, items]
    if value_type is dict:
        pairs = [[_add_type_tags(key), _add_type_tags(item)] for key, item in value.items()]
        return ["dict", pairs]
    if hasattr(value, "__array__") and hasattr(value, "dtype"):
        array = np.asarray(value)
        if array.dtype.kind in _NUMERIC_DTYPE_KINDS:
            return ["array", array.dtype.str, list(array.shape), array.tobytes()]
    raise TypeError(
        f"its state holds a {value_type.__name__}; allowed: numbers, text, arrays; tuples, lists, dicts of them"
    )


def _restore_types(tagged: list[Any]) -> Any:
    """Rebuild the value that `_add_type_tags` turned into nested lists."""
    if tagged[0] == "array":
        _tag, dtype, shape, data = tagged
        flat = np.frombuffer(data, np.dtype(dtype))
        return flat.reshape(shape).copy()

    tag, content = tagged
    if tag == "value":
        return content
    if tag == "dict":
        mapping = {}
        for tagged_key, tagged_item in content:
            key = _make_hashable(_restore_types(tagged_key))
            mapping[key] = _restore_types(tagged_item)
        return mapping

    items = [_restore_types(item) for item in content]
    if tag == "tuple":
        return tuple(items)
    return items


def _make_hashable(key: Any) -> Any:
    """Restore the numpy scalars in a dict key, such as elements of ``ctx.learners``, which were packed as arrays."""
    if isinstance(key, tuple):
        return tuple(map(_make_hashable, key))
    if isinstance(key, np.ndarray):
        return key[()]
    return key


def join_states(first: bytes, second: bytes, mark: bytes = _JOINED) -> bytes:
    """Join two packed states, so that `split_states` can separate them again.

    Parameters
    ----------
    first, second : bytes
        Packed states. Either may be empty.
    mark : bytes
        One byte that announces the pair. A pair within ``first`` needs another mark.

    Returns
    -------
    bytes
        The mark, the length of ``first``, and both states. If ``second`` is empty, just ``first``.
    """
    if not second:
        return first
    first_length = len(first).to_bytes(_LENGTH_BYTES, "little")
    return mark + first_length + first + second


def split_states(memory: bytes, mark: bytes = _JOINED) -> tuple[bytes, bytes]:
    """Return the two packed states that `join_states` joined with this ``mark``. A missing state is empty."""
    if not memory.startswith(mark):
        return memory, b""
    first_start = 1 + _LENGTH_BYTES
    first_length = int.from_bytes(memory[1:first_start], "little")
    second_start = first_start + first_length
    return memory[first_start:second_start], memory[second_start:]


def read_state_owner(memory: bytes) -> str | None:
    """Return the name, with any digest, of the part that a packed state belongs to. None if there is no state."""
    if not memory:
        return None
    owner, _state = unpack(memory)
    return str(owner)
