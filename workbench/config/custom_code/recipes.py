"""Calls that make objects of JAX, Flax, Hugging Face and `typing` again, where copying their attributes would be wrong.

They use public functions where there are any, so that a stored text outlives the version of its library.
"""

from __future__ import annotations

import collections
import dataclasses
import inspect
import sys
import typing
from collections.abc import Mapping
from types import FunctionType, MappingProxyType, NoneType
from typing import Any, NamedTuple

from workbench.config.custom_code.inspection import closure_of
from workbench.host.jax_internals import is_jitted, read_jit_keywords

JAX_TRANSFORMS = {
    "vmap.<locals>.vmap_f": "vmap",
    "value_and_grad.<locals>.value_and_grad_f": "value_and_grad",
    "grad.<locals>.grad_f": "grad",
    "grad.<locals>.grad_f_aux": "grad",
    "jacfwd.<locals>.jacfun": "jacfwd",
    "jacrev.<locals>.jacfun": "jacrev",
    "checkpoint.<locals>.fun_remat": "checkpoint",
}
"""Transformations of JAX, by the function that each returns. Its closure has their arguments under their names."""


class Recipe(NamedTuple):
    """The call ``maker(*positional, **keywords)``."""

    maker: Any
    positional: tuple[Any, ...] = ()
    keywords: Mapping[str, Any] = MappingProxyType({})


def recipe_of(value: Any) -> Recipe | None:
    """Return the call that makes a value; None if it needs none of its own."""
    if value is NoneType:  # a member of every optional type, and no variable of its module
        return Recipe(type, (None,))
    if isinstance(value, type):
        return _lifted_class(value)
    if type(value).__module__ in ("typing", "typing_extensions", "annotationlib"):
        return _typing_object(value)
    if isinstance(value, FunctionType):
        return _transformed(value)
    if is_jitted(value):
        return _jitted(value)
    if is_instance(value, "flax.linen", "Module") and value.scope is None:  # a copy would have the id of another module
        names = (field.name for field in dataclasses.fields(value) if field.init and field.name != "parent")
        return Recipe(type(value), (), {name: getattr(value, name) for name in names} | {"parent": None})
    if is_instance(value, "flax.core", "FrozenDict"):  # a copy would sort its keys
        return Recipe(type(value), (dict(value.items()),))
    if is_instance(value, "jax.sharding", "Mesh"):
        return Recipe(type(value), (value.devices, value.axis_names, value.axis_types))
    if is_instance(value, "datasets.table", "Table"):  # it may only name files of a cache
        return Recipe(sys.modules["datasets.table"].InMemoryTable, (value.table,))
    return None


def is_instance(value: Any, module: str, name: str) -> bool:
    """Return whether a value is of a library's class, without importing the library."""
    return isinstance(value, getattr(sys.modules.get(module), name, ()))


def plain_named_tuple(kind: type) -> Recipe | None:
    """Return the call of `collections.namedtuple` that makes a class; None for any other class."""
    if kind.__bases__ != (tuple,) or not hasattr(kind, "_fields") or inspect.get_annotations(kind):
        return None
    defaults = tuple(kind._field_defaults.values())  # type: ignore[attr-defined]
    return Recipe(collections.namedtuple, (kind.__name__, kind._fields), {"defaults": defaults or None})


def _typing_object(value: Any) -> Recipe | None:
    """Return the call that makes what `pickle` refuses, or only names. It does make the aliases built from these."""
    kind = type(value)
    match kind.__name__:
        case "ForwardRef":
            return Recipe(typing.ForwardRef, (value.__forward_arg__,))
        case "TypeVar":
            variance = {"covariant": value.__covariant__, "contravariant": value.__contravariant__}
            return Recipe(kind, (value.__name__, *value.__constraints__), {"bound": value.__bound__, **variance})
        case "ParamSpec" | "TypeVarTuple":
            return Recipe(kind, (value.__name__,))
        case "NewType":
            return Recipe(kind, (value.__name__, value.__supertype__))
        case "TypeAliasType":
            return Recipe(kind, (value.__name__, value.__value__), {"type_params": value.__type_params__})
    return None


def _below_boundary(function: Any) -> Any:
    """Return a function without the wrapper by which JAX shortens tracebacks."""
    is_boundary = isinstance(function, FunctionType) and function.__code__.co_qualname.startswith("api_boundary.")
    return closure_of(function).get("fun", function) if is_boundary else function


def _transformed(function: FunctionType) -> Recipe | None:
    inner = _below_boundary(function)
    if not isinstance(inner, FunctionType) or not inner.__globals__.get("__name__", "").startswith("jax."):
        return None
    if (name := JAX_TRANSFORMS.get(inner.__code__.co_qualname)) is None:
        return None
    held = closure_of(inner)
    if "value_and_grad_f" in held:
        held = closure_of(_below_boundary(held["value_and_grad_f"]))
    if "fun" not in held:
        return None
    maker = getattr(sys.modules["jax"], name)
    parameters = inspect.signature(maker).parameters
    keywords = {
        key: held[key]
        for key, parameter in parameters.items()
        # A bare object stands for an argument that was not given.
        if key in held and key != "fun" and held[key] is not parameter.default and type(held[key]) is not object
    }
    return Recipe(maker, (held["fun"],), keywords)


def _jitted(function: Any) -> Recipe | None:
    keywords = read_jit_keywords(function)
    if keywords is None:
        return None
    return Recipe(sys.modules["jax"].jit, (function.__wrapped__,), keywords)


def _lifted_class(kind: type) -> Recipe | None:
    """Return the call that makes a class such as ``linen.remat(Block)``."""
    if kind.__module__ != "flax.linen.transforms":
        return None
    closures = {name: closure_of(member) for name, member in vars(kind).items() if isinstance(member, FunctionType)}
    lifted = {name: held for name, held in closures.items() if "trafo_kwargs" in held}
    if not lifted:
        return None
    first = next(iter(lifted.values()))
    if first["trafo_args"]:
        keywords = {"methods": list(lifted), **first["trafo_kwargs"]}
    else:
        keywords = {"methods": {name: held["trafo_kwargs"] for name, held in lifted.items()}}
    maker = sys.modules[kind.__module__].module_class_lift_transform
    return Recipe(maker, (first["transform"], kind.__base__, *first["trafo_args"]), keywords)
