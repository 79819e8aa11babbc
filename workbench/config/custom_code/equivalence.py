"""Whether a rebuilt function is the live one: the same code, and equal values in everything that it can read."""

from __future__ import annotations

import ast
import dataclasses
import random
import re
from collections import deque
from collections.abc import Mapping
from enum import Enum
from functools import partial
from pathlib import PurePath
from types import FunctionType, MethodType, SimpleNamespace
from typing import Any, NamedTuple

from workbench.config.custom_code.array_files import chunks_of
from workbench.config.custom_code.inspection import (
    annotation_names,
    closure_of,
    definition_of,
    derivative_rules,
    innermost,
    only_speeds_up,
    read_globals,
)
from workbench.config.custom_code.packing import pack
from workbench.config.custom_code.values import ARRAY_MAX, home_of, is_longer

ClassAttribute = tuple[type, str]
SCALARS = (type(None), bool, int, float, complex, str, bytes, range, slice)
MISSING = object()


class Mismatch(NamedTuple):
    """The ``variable`` that differs, and the attribute of a live class through which it was reached, if any."""

    variable: str
    attribute: ClassAttribute | None = None


def first_difference(
    live: Any, rebuilt: Any, name: str, is_pure: bool = False, with_annotations: bool = True
) -> Mismatch | None:
    """Return where two objects differ; None if nowhere. Opaque objects of libraries are compared by their type.

    Two copies in the place of one list or dict are a difference, unless the code ``is_pure`` and so changes neither.
    Variables that only annotations use are compared only ``with_annotations``.
    """
    pending = deque([(live, rebuilt, Mismatch(name))])
    compared = {}  # it keeps the objects alive, so that no id is used twice
    counterparts: dict[int, int] = {}
    while pending:
        ours, theirs, place = pending.popleft()
        if ours is theirs or (id(ours), id(theirs)) in compared:
            continue
        compared[id(ours), id(theirs)] = ours, theirs
        if only_speeds_up(ours) and not only_speeds_up(theirs):
            pending.append((ours.__wrapped__, theirs, place))
            continue
        if (is_equal := _equal_data(ours, theirs)) is not None:
            if not is_equal or (not is_pure and counterparts.setdefault(id(ours), id(theirs)) != id(theirs)):
                return place
            continue
        was_duplicated = not is_pure and counterparts.setdefault(id(ours), id(theirs)) != id(theirs)
        if (was_duplicated and isinstance(ours, dict | list | set)) or not _look_alike(ours, theirs):
            return place
        # The same library code has the same globals, and one object needs no comparison with itself.
        with_globals = isinstance(ours, FunctionType) and ours.__globals__ is not theirs.__globals__
        their_members = _members(theirs, with_globals)
        our_members = _members(ours, with_globals)
        if not with_annotations and isinstance(ours, FunctionType) and ours.__code__ is not theirs.__code__:
            for unread in annotation_names(ours) - their_members.keys():
                our_members.pop(unread, None)
        for key, member in our_members.items():
            pending.append((member, their_members.get(key, MISSING), _place_of(place, ours, key)))
    return None


def _equal_data(ours: Any, theirs: Any) -> bool | None:
    """Compare a long list or dict of plain data at once; return None for anything else."""
    if type(ours) not in (list, dict) or not is_longer(ours, ARRAY_MAX, with_arrays=False):
        return None
    packed = pack(ours)
    return None if packed is None else packed == pack(theirs)


def _place_of(place: Mismatch, owner: Any, key: str | int) -> Mismatch:
    if isinstance(key, int):
        return place
    if isinstance(owner, type):
        return Mismatch(f"{owner.__name__}.{key}", (owner, key))
    return place._replace(variable=key if isinstance(owner, FunctionType) else f"{place.variable}.{key}")


def _look_alike(ours: Any, theirs: Any) -> bool:
    """Compare two objects without their `_members`."""
    if theirs is MISSING or _type_name(ours) != _type_name(theirs):
        return False
    if isinstance(ours, FunctionType):
        return ours.__code__ is theirs.__code__ or _statements(ours) == _statements(theirs)
    if isinstance(ours, (*SCALARS, Enum)):
        return repr(ours) == repr(theirs)
    if isinstance(ours, PurePath | re.Pattern):
        return bool(ours == theirs)
    if isinstance(ours, set | frozenset):
        return sorted(map(_label, ours)) == sorted(map(_label, theirs))
    if isinstance(ours, dict | list | tuple | deque):
        return len(ours) == len(theirs)
    if isinstance(ours, type):
        return bool(ours.__name__ == theirs.__name__)
    if hasattr(type(ours), "tobytes") and hasattr(ours, "dtype"):
        has_form = (ours.dtype, ours.shape) == (theirs.dtype, theirs.shape)
        return has_form and (str(ours.dtype) == "object" or _equal_bytes(ours, theirs))
    return _is_record(ours) or _label(ours) == _label(theirs)


def _type_name(value: Any) -> str:
    """Return the name of a value's type, or of the type that stands for it in a stored text."""
    name = type(value).__name__
    if type(value).__module__ == "datasets.table":
        return "InMemoryTable"
    return "ndarray" if name == "memmap" else name


def _equal_bytes(ours: Any, theirs: Any) -> bool:
    import numpy as np

    if _type_name(ours) not in ("ndarray", "ArrayImpl"):
        return bool(ours.tobytes() == theirs.tobytes())
    if ours.dtype.hasobject:
        return bool(np.array_equal(ours, theirs))
    return all(map(bytes.__eq__, chunks_of(np.asarray(ours)), chunks_of(np.asarray(theirs))))


def _label(value: Any) -> str:
    """Return what tells apart two constants, or two named objects such as modules and ufuncs."""
    return repr(value) if isinstance(value, SCALARS) else str(getattr(value, "__name__", ""))


def _statements(function: FunctionType) -> list[Any]:
    """Return the `_syntax` of a function's body; its arguments if it has no source."""
    node = definition_of(function)
    if node is None:
        code = function.__code__
        return list(code.co_varnames[: code.co_argcount])
    if isinstance(node, ast.Lambda):
        return [_syntax(ast.Return(node.body))]
    return [_syntax(statement) for statement in node.body]


def _syntax(node: Any) -> Any:
    """Return a syntax tree as nested lists of texts, without docstrings, whose indentation may differ.

    Only the fields of a node are read. All trees share nodes such as ``ast.Load``, and a traceback in IPython gives
    these a ``parent``, through which a deep copy would reach the tree of a whole library file.
    """
    if isinstance(node, list):
        return [_syntax(member) for member in node]
    if not isinstance(node, ast.AST):
        return repr(node)
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return "docstring"
    return [type(node).__name__, *(_syntax(value) for _, value in ast.iter_fields(node))]


def _members(value: Any, with_globals: bool) -> dict[Any, Any]:
    """Return what an object holds, by name, or by number where a name would not help its author."""
    if isinstance(value, FunctionType):
        members: dict[Any, Any] = {0: value.__defaults__, **(value.__kwdefaults__ or {}), **closure_of(value)}
        if with_globals and definition_of(value):
            members |= read_globals(value.__code__, value.__globals__, value.__name__) | _attributes(value)
        return {key: member for key, member in members.items() if key != "__name__"}
    if isinstance(value, type):
        return {0: value.__bases__, **_attributes(value)}
    if isinstance(value, partial):
        return {0: value.func, 1: value.args, **value.keywords}
    if isinstance(value, MethodType):
        return {0: value.__func__, 1: value.__self__}
    if isinstance(value, property):
        return {0: value.fget}
    if isinstance(value, dict | list | tuple | deque):
        return dict(enumerate([type(value), *(value.items() if isinstance(value, dict) else value)]))
    if type(value).__module__.startswith("flax.nnx.") and hasattr(type(value), "get_raw_value"):
        return {0: value.get_raw_value()}
    if _is_record(value) or type(value).__module__ == "flax.nnx.rnglib":
        return {0: type(value), **_attributes(value)}
    if isinstance(value, Mapping):
        return {0: tuple(value.items())}
    if callable(value) or isinstance(value, classmethod):
        return {0: getattr(value, "__wrapped__", None), **derivative_rules(value)}
    return {0: _random_state(value)}


def _random_state(value: Any) -> Any:
    """Return the state of a random generator of Python or NumPy, or of a key of JAX; None for anything else."""
    kind = type(value)
    if kind is random.Random:
        return value.getstate()
    if kind.__module__.startswith("numpy.random") and hasattr(value, "bit_generator"):
        return value.bit_generator.state
    if kind.__module__.startswith("numpy.random") and hasattr(value, "get_state"):
        return value.get_state(legacy=False)
    if kind.__name__ == "PRNGKeyArray":
        import jax

        return jax.random.key_data(value)
    return None


def _is_record(value: Any) -> bool:
    """Return whether an object's attributes are its content, and no bookkeeping of a library."""
    kind = type(value)
    is_own = kind.__module__.startswith(("__main__", "workbench_part_")) or not _is_of_library(kind)
    return is_own or isinstance(value, SimpleNamespace) or dataclasses.is_dataclass(kind)


def _is_of_library(kind: type) -> bool:
    return home_of(kind) is not None or not any(isinstance(member, FunctionType) for member in vars(kind).values())


def _attributes(value: Any) -> dict[str, Any]:
    """Return an object's own attributes. Of a class of a framework, most private ones are the framework's."""
    kind = value if isinstance(value, type) else type(value)
    is_managed = any(base is not object and not base.__module__.startswith(kind.__module__) for base in kind.__mro__)
    hidden = "_" if is_managed else "__"
    return {
        name: member
        for name, member in getattr(value, "__dict__", {}).items()
        if not name.startswith(hidden) or (isinstance(value, type) and _may_be_authors(value, name, member))
    }


def _may_be_authors(kind: type, name: str, member: Any) -> bool:
    """Return whether a private attribute of a class is a constant, a constructor or a method of the same module."""
    if isinstance(member, SCALARS):
        return not name.startswith("__")
    if name in ("__new__", "__init__", "__call__"):
        return True
    function = innermost(member.__func__ if isinstance(member, classmethod) else member)
    is_local = isinstance(function, FunctionType) and function.__globals__.get("__name__") == kind.__module__
    return is_local and definition_of(function) is not None
