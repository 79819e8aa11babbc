"""Comparison of real values with the TypedDicts that declare them."""

from collections.abc import Mapping
from functools import cache
from types import UnionType
from typing import Any, Literal, NotRequired, TypeAliasType, Union, get_args, get_origin, get_type_hints, is_typeddict


def mismatches(value: object, typed_dict: Any, path: str = "") -> list[str]:
    """Return a line for each undeclared key, missing required key and value of another type, at any depth."""
    if isinstance(typed_dict, TypeAliasType):
        return mismatches(value, typed_dict.__value__, path)
    origin = get_origin(typed_dict)
    arguments = get_args(typed_dict)
    if origin is NotRequired:
        return mismatches(value, arguments[0], path)
    if origin in (Union, UnionType):
        return min((mismatches(value, member, path) for member in arguments), key=len)
    if not _is_instance(value, typed_dict):
        return [f"{path}: {value!r} is not {typed_dict}"]
    if is_typeddict(typed_dict):
        return _key_mismatches(value, typed_dict, path)
    lines = []
    if origin in (dict, Mapping):
        for key, item in value.items():
            lines += mismatches(key, arguments[0], f"{path}/{key}")
            lines += mismatches(item, arguments[1], f"{path}/{key}")
    elif origin not in (None, Literal):
        for index, item in enumerate(value):
            lines += mismatches(item, arguments[0], f"{path}/{index}")
    return lines


def _is_instance(value, declared):
    if declared in (Any, object):
        return True
    if get_origin(declared) is Literal:
        return value in get_args(declared)
    if declared in (int, float):
        return isinstance(value, int | declared) and not isinstance(value, bool)
    return isinstance(value, dict if is_typeddict(declared) else get_origin(declared) or declared)


@cache
def _hints(typed_dict):
    return get_type_hints(typed_dict, include_extras=True)


def _key_mismatches(value, typed_dict, path):
    hints = _hints(typed_dict)
    # With postponed annotations, __required_keys__ does not see NotRequired.
    required = {key for key in typed_dict.__required_keys__ if get_origin(hints[key]) is not NotRequired}
    lines = [f"{path}/{key}: missing" for key in sorted(required - value.keys())]
    for key, item in value.items():
        lines += mismatches(item, hints[key], f"{path}/{key}") if key in hints else [f"{path}/{key}: not declared"]
    return lines
