"""Calls that make objects of JAX, Flax, Hugging Face and `typing` again, where copying their attributes would be wrong.

They use public functions where there are any, so that a stored text outlives the version of its library.
"""

import collections
import dataclasses
import sys
import typing
from annotationlib import Format, get_annotations
from types import FunctionType, NoneType
from typing import Any

from workbench.config.custom_code.inspection import closure_of
from workbench.config.custom_code.values import Recipe
from workbench.host.jax_internals import is_jitted, read_jit_keywords
from workbench.utils.signatures import read_signature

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


def recipe_of(value: Any) -> Recipe | None:
    """Return the call that makes a value; None if it needs none of its own."""
    if value is NoneType:  # a member of every optional type, and no variable of its module
        return Recipe(type, (None,))
    if isinstance(value, type):
        return _find_lifting_call(value)
    if type(value).__module__ in ("typing", "typing_extensions", "annotationlib"):
        return _find_typing_call(value)
    if isinstance(value, FunctionType):
        return _find_transform_call(value)
    if is_jitted(value):
        keywords = read_jit_keywords(value)
        if keywords is None:
            return None
        return Recipe(sys.modules["jax"].jit, [value.__wrapped__], keywords)
    if is_instance(value, "flax.linen.Module") and value.scope is None:  # a copy would have the id of another module
        names = (field.name for field in dataclasses.fields(value) if field.init and field.name != "parent")
        return Recipe(type(value), keywords={name: getattr(value, name) for name in names} | {"parent": None})
    if is_instance(value, "flax.core.FrozenDict"):  # a copy would sort its keys
        return Recipe(type(value), [dict(value.items())])
    if is_instance(value, "jax.sharding.Mesh"):
        return Recipe(type(value), (value.devices, value.axis_names, value.axis_types))
    if is_instance(value, "datasets.table.Table"):  # it may only name files of a cache
        return Recipe(sys.modules["datasets.table"].InMemoryTable, [value.table])
    return None


def is_instance(value: Any, *classes: str) -> bool:
    """Return whether a value is of one of some classes, such as ``"torch.Tensor"``, without importing their library."""
    for dotted_name in classes:
        module, _, name = dotted_name.rpartition(".")
        if isinstance(value, getattr(sys.modules.get(module), name, ())):
            return True
    return False


def plain_named_tuple(kind: type) -> Recipe | None:
    """Return the call of `collections.namedtuple` that makes a class; None for any other class."""
    if kind.__bases__ != (tuple,) or not hasattr(kind, "_fields") or get_annotations(kind, format=Format.FORWARDREF):
        return None
    defaults = tuple(kind._field_defaults.values())  # type: ignore[attr-defined]
    return Recipe(collections.namedtuple, (kind.__name__, kind._fields), {"defaults": defaults or None})


def _find_typing_call(value: Any) -> Recipe | None:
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


def _strip_api_boundary(function: Any) -> Any:
    """Return a function without the wrapper by which JAX shortens tracebacks."""
    if isinstance(function, FunctionType) and function.__code__.co_qualname.startswith("api_boundary."):
        return closure_of(function).get("fun", function)
    return function


def _find_transform_call(function: FunctionType) -> Recipe | None:
    """Return the call of one of `JAX_TRANSFORMS` that has made a function."""
    function = _strip_api_boundary(function)
    if not isinstance(function, FunctionType) or not function.__globals__.get("__name__", "").startswith("jax."):
        return None
    name = JAX_TRANSFORMS.get(function.__code__.co_qualname)
    if name is None:
        return None
    arguments = closure_of(function)
    if "value_and_grad_f" in arguments:  # grad leaves the work to value_and_grad
        arguments = closure_of(_strip_api_boundary(arguments["value_and_grad_f"]))
    if "fun" not in arguments:
        return None

    transformed = arguments.pop("fun")
    transform = getattr(sys.modules["jax"], name)
    keywords = {}
    for key, parameter in read_signature(transform).parameters.items():
        argument = arguments.get(key, parameter.default)
        if argument is not parameter.default and type(argument) is not object:  # a bare object means "not given"
            keywords[key] = argument
    return Recipe(transform, [transformed], keywords)


def _find_lifting_call(kind: type) -> Recipe | None:
    """Return the call that makes a class such as ``linen.remat(Block)``."""
    if kind.__module__ != "flax.linen.transforms":
        return None
    closures = {}  # of the lifted methods
    for name, member in vars(kind).items():
        if isinstance(member, FunctionType) and "trafo_kwargs" in (closure := closure_of(member)):
            closures[name] = closure
    if not closures:
        return None

    first, *_ = closures.values()
    if first["trafo_args"]:
        keywords = {"methods": list(closures), **first["trafo_kwargs"]}
    else:
        keywords = {"methods": {name: closure["trafo_kwargs"] for name, closure in closures.items()}}
    lift = sys.modules[kind.__module__].module_class_lift_transform
    return Recipe(lift, (first["transform"], kind.__base__, *first["trafo_args"]), keywords)
