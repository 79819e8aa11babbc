"""The numbers that an object holds, in its attributes, items and closures. No code of the object runs to find them."""

from __future__ import annotations

import dis
from collections import deque
from collections.abc import Container, Iterator
from types import FunctionType, MethodType, ModuleType
from typing import Any

import numpy as np

DEPTH_MAX = 3
MEMBERS_MAX = 64
"""A longer list or dict is not looked into."""
LIBRARIES = ("accelerate", "flax", "jax", "jaxlib", "logging", "numpy", "torch", "tqdm", "workbench_loop")
"""Packages whose objects are not looked into. The client carries their state, or no update depends on it."""
_SEQUENCES = (list, tuple, deque)


def find_numbers(name: str, value: Any, skipped_ids: Container[int]) -> dict[str, str]:
    """Return the numbers within a value as text, each under the expression that leads to it.

    Parameters
    ----------
    name
        The variable that holds the value.
    value
        Any object. If it is a list, its length counts as one of its numbers.
    skipped_ids
        The `id` of each object to leave out.

    Examples
    --------
    >>> find_numbers("options", {"rates": [0.1], "name": "sgd"}, ())
    {"options['rates'][0]": '0.1'}
    """
    numbers = {}
    for path, member in walk_object(name, value, skipped_ids):
        if isinstance(member, (int, float, np.integer, np.floating, type(None))):
            numbers[path] = str(member)
        elif member is value and isinstance(member, _SEQUENCES):
            numbers[path] = str(len(member))
    return numbers


def walk_object(
    name: str, value: Any, skipped_ids: Container[int] = (), depth: int = DEPTH_MAX
) -> Iterator[tuple[str, Any]]:
    """Yield a value and all that it holds, each with the expression that leads to it.

    Parameters
    ----------
    name, value, skipped_ids
        As for `find_numbers`.
    depth
        Levels of nesting to look into.
    """
    if is_skipped(value, skipped_ids):
        return
    yield name, value
    if depth:
        for suffix, member in _list_members(value):
            yield from walk_object(name + suffix, member, skipped_ids, depth - 1)


def is_skipped(value: Any, skipped_ids: Container[int]) -> bool:
    """Return whether an object, or its ``vars``, has one of these ids."""
    return id(value) in skipped_ids or id(_get_attributes(value)) in skipped_ids


def _list_members(value: Any) -> list[tuple[str, Any]]:
    """Return the members of a value, each with the text that selects it, such as ``[0]`` or ``.lr``.

    A container with more than `MEMBERS_MAX` items gives none. Containers are copied before they are read, since a
    logger's thread may be changing them.
    """
    kind = type(value)
    if kind is MethodType:
        return [(".__self__", value.__self__)]
    if kind in _SEQUENCES:
        if len(value) > MEMBERS_MAX:
            return []
        return [(f"[{index}]", item) for index, item in enumerate(list(value))]
    if issubclass(kind, dict):
        if dict.__len__(value) > MEMBERS_MAX:
            return []
        return [(f"[{key!r}]", item) for key, item in list(dict.items(value)) if isinstance(key, (str, int))]
    variables = _get_function_state(value) if kind is FunctionType else _get_attributes(value)
    return [(f".{name}", member) for name, member in list(variables.items())]


def _get_attributes(value: Any) -> dict[str, Any]:
    """Return the ``vars`` of an object, unless it is a class, a module or a library's object."""
    kinds = type(value).__mro__
    if type in kinds or ModuleType in kinds or any(map(_is_from_library, kinds)):
        return {}
    try:
        return object.__getattribute__(value, "__dict__")
    except (AttributeError, RuntimeError):  # a proxy may have no target yet
        return {}


def _is_from_library(definition: Any) -> bool:
    package, _, _ = str(definition.__module__).partition(".")
    return package in LIBRARIES


def _get_function_state(function: FunctionType) -> dict[str, Any]:
    """Return the global and nonlocal variables that a function assigns, and the lists and dicts in its closure."""
    if _is_from_library(function):
        return {}
    instructions = dis.get_instructions(function.__code__)
    assigned = {each.argval for each in instructions if each.opname in ("STORE_DEREF", "STORE_GLOBAL")}
    variables = {name: function.__globals__[name] for name in sorted(assigned) if name in function.__globals__}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
        try:
            content = cell.cell_contents
        except ValueError:  # it has no value yet
            continue
        if name in assigned or type(content) in (dict, list):
            variables[name] = content
    return variables
