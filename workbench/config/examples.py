"""Examples in memory as the value of ``data``: arrays with a row for each example, or a random-access data set.

They are stored as a part whose function returns them, and so is their validation split, the value of
``data.validation``. `workbench.training.batches.example_batches` makes the batches.
"""

import math
import os
import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from workbench.config.custom_code.capture import capture_data
from workbench.config.custom_code.loading import execute, line_about
from workbench.config.custom_code.recipes import is_instance
from workbench.config.custom_code.sources import keep_source
from workbench.errors import ConfigError

SPLIT_KEY = "data.validation"
NAME = "examples_in_memory"
"""Name of the part."""
PROBES = 64
"""Examples of a data set that are read when it is passed."""
TUPLE_ADVICE = "a list holds examples, so write arrays that belong together as a tuple, (x, y)"
_SPLIT = re.compile(rf"{NAME}\(count=([1-9]\d*)\)@[0-9a-f]{{16}}")
_SPLIT_ADVICE = "pass the training examples alone as data, and a validation split as data.validation"


def names_examples(value: str) -> bool:
    """Return whether a value of ``data.custom`` stands for examples, and not for a function that makes batches."""
    return value.startswith(f"{NAME}@")


def names_split(value: str) -> bool:
    """Return whether a value of ``data.validation`` stands for examples, and not for files."""
    return count_split(value) is not None


def count_split(value: str) -> int | None:
    """Return the examples in a value of ``data.validation``, without executing its part; None if it names files.

    >>> count_split("examples_in_memory(count=360)@3f2a90bc12345678"), count_split("val*.txt")
    (360, None)
    """
    match = _SPLIT.fullmatch(value)
    if match is None:
        return None
    return int(match[1])


def count_split_batches(value: str, batch_size: int) -> int | None:
    """Return the batches that hold all of `count_split`; None for files."""
    count = count_split(value)
    if count is None:
        return None
    return math.ceil(count / batch_size)


def is_examples(value: Any) -> bool:
    """Return whether a value of ``data`` is meant as examples, and not as a function, paths or a group of settings.

    >>> is_examples([{"x": 1}]), is_examples(["a.txt"]), is_examples({"path": ["a.txt"]})
    (True, False, False)
    """
    if isinstance(value, str | bytes | os.PathLike) or callable(value):
        return False
    if isinstance(value, Mapping):
        return any(map(is_examples, value.values()))
    if isinstance(value, tuple):
        return any(map(is_examples, value))
    if isinstance(value, list):
        return bool(value) and not isinstance(value[0], str | os.PathLike) and not callable(value[0])
    if _is_array(value):
        return bool(value.shape)
    return isinstance(value, Iterable) or _is_data_set(value)


def complete(data: Any) -> str:
    """Keep examples as they are now; return the value of ``data.custom`` for them."""
    if isinstance(data, list):
        _refuse_listed_columns(data)
        data = _stack_examples(list(enumerate(data)))
    if is_columns(data) or _is_frame(data):
        source = capture_data(_convert_columns(data), NAME)
    else:
        _check_data_set(data)
        source = capture_data(data, NAME)
        _check_copy(data, execute(NAME, source)())
    return f"{NAME}@{keep_source(source)}"


def complete_split(split: Any) -> str:
    """Keep a validation split as it is now; return the value of ``data.validation`` for it."""
    if not is_examples(split):
        raise _refusal(
            f"{SPLIT_KEY} = {split!r:.60} holds no examples; allowed: examples in the form of data, or a glob",
            SPLIT_KEY,
        )
    try:
        _, _, digest = complete(split).partition("@")
    except ConfigError as error:
        raise ConfigError(f"in {SPLIT_KEY}, {error}", code=error.code, key=SPLIT_KEY) from error
    count = count_examples(split)
    if not count:
        raise _refusal(f"{SPLIT_KEY} has no examples", SPLIT_KEY)
    return f"{NAME}(count={count})@{digest}"


def is_columns(data: Any) -> bool:
    """Return whether examples are the rows of an array, or of a tuple or dict of arrays."""
    return _is_array(data) or isinstance(data, tuple | Mapping)


def count_examples(data: Any) -> int:
    if is_columns(data):
        first_column = next(iter(_list_leaves(data).values()))
        return len(first_column)
    return len(data)


def batch_of(data: Any, indices: Sequence[int]) -> Any:
    """Return the examples with some indices, on the leading axis of new numpy arrays."""
    if is_columns(data):
        return _map_leaves(lambda _, column: column[list(indices)], data)
    return _stack_examples([(index, _read_example(data, index)) for index in indices])


def _stack_examples(examples: Sequence[tuple[int, Any]]) -> Any:
    """Return examples, each with its index, as one batch; tuples and dicts keep their structure, a list is an array."""
    import numpy as np

    first_index, first_example = examples[0]
    rows = [(index, _list_leaves(example)) for index, example in examples]
    paths = _list_leaves(first_example).keys()
    for index, row in rows:
        if row.keys() != paths:
            raise _refusal(f"example {index} of data has other fields than example {first_index}; give all the same")

    def stack_column(path: str, _: Any) -> Any:
        arrays = [_as_numbers(row[path], f"data[{index}]{path}") for index, row in rows]
        for (index, _), array in zip(rows, arrays, strict=True):
            if array.shape != arrays[0].shape:
                raise _refusal(
                    f"data[{index}]{path} has the shape {array.shape}, and data[{first_index}]{path} has "
                    f"{arrays[0].shape}; pad or cut all examples to one shape"
                )
        return np.stack(arrays)

    return _map_leaves(stack_column, first_example)


def _is_array(value: Any) -> bool:
    return all(hasattr(type(value), name) for name in ("shape", "dtype", "__array__"))


def _is_frame(value: Any) -> bool:
    """Return whether a value is a DataFrame of pandas, whose ``[i]`` is a column and not an example."""
    return is_instance(value, "pandas.DataFrame")


def _is_data_set(value: Any) -> bool:
    return all(hasattr(type(value), name) for name in ("__len__", "__getitem__"))


def _map_leaves(function: Callable[[str, Any], Any], tree: Any, path: str = "") -> Any:
    """Return tuples and dicts with ``function(path, leaf)`` for each leaf; a path is written as ``['x'][0]``."""
    if isinstance(tree, Mapping):
        return {key: _map_leaves(function, member, f"{path}[{key!r}]") for key, member in tree.items()}
    if isinstance(tree, tuple):
        members = [_map_leaves(function, member, f"{path}[{index}]") for index, member in enumerate(tree)]
        if hasattr(tree, "_fields"):  # a named tuple
            return type(tree)(*members)
        return tuple(members)
    return function(path, tree)


def _list_leaves(tree: Any) -> dict[str, Any]:
    """Return the leaves of tuples and dicts by path."""
    leaves: dict[str, Any] = {}
    _map_leaves(leaves.__setitem__, tree)
    return leaves


def _as_numbers(value: Any, place: str) -> Any:
    """Return a value as a numpy array of numbers, if possible without a copy."""
    import numpy as np

    try:
        if hasattr(value, "detach"):  # a tensor of PyTorch
            value = value.detach().cpu()
        array = np.asarray(value)
    except (TypeError, ValueError) as error:
        raise _refusal(f"{place} is no array ({line_about(error)}); pad or cut its rows to one shape") from error
    if array.dtype.kind not in "biufc" and array.dtype.isbuiltin != 2:  # 2 is a type such as bfloat16
        raise _refusal(f"{place} holds {array.dtype}, and a batch only numbers; leave it out, or turn it into numbers")
    return array


def _convert_columns(data: Any) -> Any:
    """Return arrays as those of numpy; refuse them unless each has a row for each example."""

    def convert_column(path: str, value: Any) -> Any:
        if _is_data_set(value) and not (_is_array(value) or _is_frame(value) or isinstance(value, list | str)):
            raise _refusal(f"data{path} is a data set of its own; {_SPLIT_ADVICE}")
        array = _as_numbers(value, f"data{path}")
        if not array.ndim:
            raise _refusal(f"data{path} is one number; give an array with a row for each example")
        return array

    columns = _map_leaves(convert_column, data)
    lengths = {f"data{path}": len(array) for path, array in _list_leaves(columns).items()}
    if len(set(lengths.values())) > 1:
        listed = ", ".join(f"{place} has {length:,}" for place, length in lengths.items())
        line = f"the arrays of data need one row for each example, but {listed:.200}"
        if isinstance(data, Mapping) and "train" in data:
            line += f"; {_SPLIT_ADVICE}"
        raise _refusal(line)
    return columns


def _refuse_listed_columns(data: list[Any]) -> None:
    """Refuse ``[x, y]``: a few arrays that differ in shape, but have the same number of rows."""
    if not all(_is_array(member) or _is_frame(member) for member in data):
        return
    shapes = {tuple(member.shape) for member in data}
    leading_axes = {shape[:1] for shape in shapes}
    if len(shapes) > 1 and len(leading_axes) == 1 and len(data) < len(data[0]):
        raise _refusal(
            f"data is a list of {len(data)} arrays with {len(data[0]):,} rows each, but of different shapes; "
            f"{TUPLE_ADVICE}; if they are examples, pad or cut them to one shape"
        )


def _check_data_set(data: Any) -> None:
    if not _is_data_set(data):
        raise _refusal(
            f"data is a {type(data).__name__}, whose examples cannot be read by index, as a replay needs; pass arrays, "
            "a list of examples, or an object with __len__ and __getitem__, such as the data set of a loader"
        )
    if len(data) >= sys.maxsize:
        raise _refusal("data repeats without end; leave out repeat(), since the run goes through epochs itself")
    if not len(data):
        raise _refusal("data has no examples")


def _check_copy(data: Any, copy: Any) -> None:
    """Refuse a data set whose stored copy gives other examples, or other ones at a second reading."""
    import numpy as np

    indices = sorted({probe * (len(data) - 1) // (PROBES - 1) for probe in range(PROBES)})
    first = _list_leaves(batch_of(copy, indices))
    for data_set, step in ((copy, -1), (data, 1)):  # backwards, in case an example depends on the one before
        for path, column in _list_leaves(batch_of(data_set, indices[::step])).items():
            if path not in first or np.asarray(column[::step]).tobytes() != first[path].tobytes():
                raise _refusal(
                    f"data[i]{path} differs from one reading to the next, so the run could not be replayed; seed "
                    "random numbers with the index, as np.random.default_rng(i), or draw them in the loss from its key"
                )


def _read_example(data: Any, index: int) -> Any:
    try:
        return data[index]
    except Exception as error:
        raise _refusal(f"data[{index}] fails with {line_about(error)}; it must give one example") from error


def _refusal(line: str, key: str = "data.custom") -> ConfigError:
    return ConfigError(line, code="wrong_type", key=key)
