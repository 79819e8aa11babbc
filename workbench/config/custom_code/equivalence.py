"""Whether a rebuilt function is the live one: the same code, and equal values in everything that it can read."""

import ast
import dataclasses
import random
import re
from collections import deque
from collections.abc import Mapping
from enum import Enum
from functools import partial
from pathlib import PurePath
from types import FunctionType, MemberDescriptorType, MethodType, SimpleNamespace
from typing import Any, NamedTuple

from workbench.config.custom_code.array_files import chunks_of
from workbench.config.custom_code.inspection import (
    annotation_names,
    class_of,
    closure_of,
    definition_of,
    derivative_rules,
    innermost,
    only_speeds_up,
    read_globals,
)
from workbench.config.custom_code.packing import pack
from workbench.config.custom_code.values import ARRAY_MAX, home_of, is_longer

type ClassAttribute = tuple[type, str]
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

    Parameters
    ----------
    live, rebuilt
        An object, and what its stored text gives.
    name
        What to call them if they differ in no variable, but as a whole.
    is_pure
        Whether their code changes no list or dict. Otherwise two copies in the place of one are a difference.
    with_annotations
        Whether to compare the variables that only annotations use.
    """
    pending = deque([(live, rebuilt, Mismatch(name))])
    compared = {}  # it keeps the objects alive, so that no id is used twice
    counterparts: dict[int, Any] = {}  # by the id of a live container
    while pending:
        ours, theirs, place = pending.popleft()
        pair = id(ours), id(theirs)
        if ours is theirs or pair in compared:
            continue
        compared[pair] = ours, theirs
        if only_speeds_up(ours) and not only_speeds_up(theirs):
            pending.append((ours.__wrapped__, theirs, place))
            continue

        must_stay_shared = not is_pure and isinstance(ours, dict | list | set)
        if must_stay_shared and counterparts.setdefault(id(ours), theirs) is not theirs:
            return place
        is_long = type(ours) in (list, dict) and is_longer(ours, ARRAY_MAX, with_arrays=False)
        if is_long and (packed := pack(ours)):  # much faster than member by member
            if packed != pack(theirs):
                return place
            continue
        if not _look_alike(ours, theirs):
            return place

        is_function = isinstance(ours, FunctionType)
        # The same library code has the same globals, and one object needs no comparison with itself.
        with_globals = is_function and ours.__globals__ is not theirs.__globals__
        their_members = _list_members(theirs, with_globals)
        our_members = _list_members(ours, with_globals)
        if is_function and not with_annotations and ours.__code__ is not theirs.__code__:
            for unread in annotation_names(ours) - their_members.keys():
                our_members.pop(unread, None)
        for key, member in our_members.items():
            pending.append((member, their_members.get(key, MISSING), _locate_member(place, ours, key)))
    return None


def _locate_member(place: Mismatch, owner: Any, key: str | int) -> Mismatch:
    """Return how a difference in one of the members of ``owner``, which is at ``place``, is reported."""
    if isinstance(key, int):
        return place
    if isinstance(owner, type):
        return Mismatch(f"{owner.__name__}.{key}", (owner, key))
    if isinstance(owner, FunctionType):
        return Mismatch(key, place.attribute)
    return Mismatch(f"{place.variable}.{key}", place.attribute)


def _look_alike(ours: Any, theirs: Any) -> bool:
    """Compare two objects without their members."""
    if theirs is MISSING or _get_type_name(ours) != _get_type_name(theirs):
        return False
    if isinstance(ours, FunctionType):
        return ours.__code__ is theirs.__code__ or _read_body(ours) == _read_body(theirs)
    if isinstance(ours, (*SCALARS, Enum)):
        return repr(ours) == repr(theirs)
    if isinstance(ours, PurePath | re.Pattern):
        return bool(ours == theirs)
    if isinstance(ours, set | frozenset):
        return sorted(map(_get_label, ours)) == sorted(map(_get_label, theirs))
    if isinstance(ours, dict | list | tuple | deque):
        return len(ours) == len(theirs)
    if isinstance(ours, type):
        return bool(ours.__name__ == theirs.__name__)
    if hasattr(type(ours), "tobytes") and hasattr(ours, "dtype"):
        return _are_equal_arrays(ours, theirs)
    return _is_record(ours) or _get_label(ours) == _get_label(theirs)


def _get_type_name(value: Any) -> str:
    """Return the name of a value's type, or of the type that stands for it in a stored text."""
    kind = type(value)
    if kind.__module__ == "datasets.table":
        return "InMemoryTable"
    if kind.__name__ == "memmap":
        return "ndarray"
    return kind.__name__


def _are_equal_arrays(ours: Any, theirs: Any) -> bool:
    import numpy as np

    if ours.dtype != theirs.dtype or ours.shape != theirs.shape:
        return False
    if str(ours.dtype) == "object":  # its bytes are addresses
        return True
    if _get_type_name(ours) not in ("ndarray", "ArrayImpl"):
        return bool(ours.tobytes() == theirs.tobytes())
    if ours.dtype.hasobject:
        return bool(np.array_equal(ours, theirs))
    return all(map(bytes.__eq__, chunks_of(np.asarray(ours)), chunks_of(np.asarray(theirs)), strict=True))


def _get_label(value: Any) -> str:
    """Return what tells apart two constants, or two named objects such as modules and ufuncs."""
    if isinstance(value, SCALARS):
        return repr(value)
    return str(getattr(value, "__name__", ""))


def _read_body(function: FunctionType) -> list[Any]:
    """Return a function's body as nested lists; its arguments if it has no source."""
    node = definition_of(function)
    if node is None:
        code = function.__code__
        return list(code.co_varnames[: code.co_argcount])
    if isinstance(node, ast.Lambda):
        return [_flatten_syntax(ast.Return(node.body))]
    return [_flatten_syntax(statement) for statement in node.body]


def _flatten_syntax(node: Any) -> Any:
    """Return a syntax tree as nested lists of texts, without docstrings, whose indentation may differ.

    Only the fields of a node are read. All trees share nodes such as ``ast.Load``, and a traceback in IPython gives
    these a ``parent``, through which a deep copy would reach the tree of a whole library file.
    """
    if isinstance(node, list):
        return [_flatten_syntax(member) for member in node]
    if not isinstance(node, ast.AST):
        return repr(node)
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return "docstring"
    return [type(node).__name__, *(_flatten_syntax(value) for _, value in ast.iter_fields(node))]


def _list_members(value: Any, with_globals: bool) -> dict[Any, Any]:
    """Return what an object holds, by name, or by number where a name would not help its author."""
    if isinstance(value, FunctionType):
        members: dict[Any, Any] = {0: value.__defaults__, **(value.__kwdefaults__ or {}), **closure_of(value)}
        if with_globals and definition_of(value):
            members |= read_globals(value.__code__, value.__globals__, value.__name__) | _list_attributes(value)
        members.pop("__name__", None)  # a stored text is a module of another name
        return members
    if isinstance(value, type):
        return {0: value.__bases__, **_list_attributes(value)}
    if isinstance(value, partial):
        return {0: value.func, 1: value.args, **value.keywords}
    if isinstance(value, MethodType):
        return {0: value.__func__, 1: value.__self__}
    if isinstance(value, property):
        return {0: value.fget}
    kind = type(value)
    if isinstance(value, dict):
        return dict(enumerate([kind, *value.items()]))
    if isinstance(value, list | tuple | deque):
        return dict(enumerate([kind, *value]))
    if kind.__module__.startswith("flax.nnx.") and hasattr(kind, "get_raw_value"):
        return {0: value.get_raw_value()}
    if _is_record(value) or kind.__module__ == "flax.nnx.rnglib":
        return {0: kind, **_list_slots(value), **_list_attributes(value)}
    if isinstance(value, Mapping):
        return {0: tuple(value.items())}
    if callable(value) or isinstance(value, classmethod):
        return {0: getattr(value, "__wrapped__", None), **derivative_rules(value)}
    return {0: _get_random_state(value)}


def _get_random_state(value: Any) -> Any:
    """Return the state of a random generator of Python or NumPy, or of a key of JAX; None for anything else."""
    kind = type(value)
    if kind is random.Random:
        return value.getstate()
    if kind.__module__.startswith("numpy.random"):
        if hasattr(value, "bit_generator"):
            return value.bit_generator.state
        if hasattr(value, "get_state"):
            return value.get_state(legacy=False)
    if kind.__name__ == "PRNGKeyArray":
        import jax

        return jax.random.key_data(value)
    return None


def _is_record(value: Any) -> bool:
    """Return whether an object's attributes are its content, and no bookkeeping of a library."""
    kind = type(value)
    if kind.__module__.startswith(("__main__", "workbench_part_")):
        return True
    if isinstance(value, SimpleNamespace) or dataclasses.is_dataclass(kind):
        return True
    return not home_of(kind) and any(isinstance(member, FunctionType) for member in vars(kind).values())


def _list_slots(value: Any) -> dict[str, Any]:
    """Return the fields that a dataclass keeps in slots, where `_list_attributes` does not look."""
    kind = type(value)
    if not dataclasses.is_dataclass(kind):
        return {}
    names = [field.name for field in dataclasses.fields(kind)]
    return {
        name: getattr(value, name, None)
        for name in names
        if isinstance(getattr(kind, name, None), MemberDescriptorType)
    }


def _list_attributes(value: Any) -> dict[str, Any]:
    """Return an object's own attributes. Of a class of a framework, most private ones are the framework's."""
    kind = class_of(value)
    hidden_prefix = "__"
    if any(base is not object and not base.__module__.startswith(kind.__module__) for base in kind.__mro__):
        hidden_prefix = "_"
    return {
        name: member
        for name, member in getattr(value, "__dict__", {}).items()
        if not name.startswith(hidden_prefix) or (value is kind and _may_be_authors(kind, name, member))
    }


def _may_be_authors(kind: type, name: str, member: Any) -> bool:
    """Return whether a private attribute of a class is a constant, a constructor or a method of the same module."""
    if isinstance(member, SCALARS):
        return not name.startswith("__")
    if name in ("__new__", "__init__", "__call__"):
        return True
    if isinstance(member, classmethod):
        member = member.__func__
    function = innermost(member)
    is_local = isinstance(function, FunctionType) and function.__globals__.get("__name__") == kind.__module__
    return is_local and definition_of(function) is not None
