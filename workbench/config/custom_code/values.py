"""Expressions for constants and importable objects, and words for values that cannot be stored."""

import dataclasses
import inspect
import io
import math
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from types import MappingProxyType
from typing import Any, NamedTuple

from workbench.config.custom_code.variable_keys import TextWriter
from workbench.config.stored_keys import with_stored_names
from workbench.errors import ConfigError
from workbench.host.jax_internals import is_initializer
from workbench.utils.signatures import read_signature

ARRAY_MAX = 10_000
"""Largest number of elements of an array that is stored as text."""
SOURCE_BYTES_MAX = 4 << 20
ELEMENTS_MAX = SOURCE_BYTES_MAX // 3
"""Number of elements beyond which no text of a container fits into a stored source."""
CONTAINERS = (list, tuple, dict)


class Use(NamedTuple):
    """The way to a value: the function ``user`` reads it, or what holds it, as the variable ``name``."""

    name: str
    user: str

    def __str__(self) -> str:
        return f"{self.user} uses {self.name}"


class Recipe(NamedTuple):
    """The call ``maker(*positional, **keywords)``."""

    maker: Any
    positional: Iterable[Any] = ()
    keywords: Mapping[str, Any] = MappingProxyType({})

    def write(self, expression: Callable[[Any], str]) -> str:
        """Return the text of the call, given a function that returns the text of any value."""
        arguments = list(map(expression, self.positional))
        arguments += [f"{name}={expression(value)}" for name, value in self.keywords.items()]
        return f"{expression(self.maker)}({', '.join(arguments)})"


def call_of(value: Any) -> Recipe | None:
    """Return the call that rebuilds a partial, an initializer of JAX or a plain dataclass; None for anything else."""
    if type(value) is partial:
        return Recipe(partial, (value.func, *value.args), value.keywords)
    if is_initializer(value):
        return _find_initializer_call(value)
    if dataclasses.is_dataclass(type(value)) and not hasattr(value, "__post_init__"):  # that would act twice
        return _find_dataclass_call(value)
    return None


def has_own_constructor(value: Any) -> bool:
    """Return whether a value is a dataclass whose ``__init__`` its author wrote, and so may do more than set fields."""
    if not dataclasses.is_dataclass(type(value)):
        return False
    code = getattr(inspect.unwrap(type(value).__init__), "__code__", None)
    return code is None or code.co_filename != "<string>"  # `dataclasses` compiles its methods from a text


def _find_initializer_call(initializer: Any) -> Recipe | None:
    """Return the call of an initializer's factory, whose arguments are in its closure or among its defaults."""
    factory = initializer.__globals__[initializer.__qualname__.partition(".")[0]]
    variables = {name: parameter.default for name, parameter in read_signature(initializer).parameters.items()}
    variables |= inspect.getclosurevars(initializer).nonlocals
    try:
        return Recipe(factory, keywords={name: variables[name] for name in read_signature(factory).parameters})
    except KeyError:  # it has not kept one of them
        return None


def _find_dataclass_call(instance: Any) -> Recipe | None:
    """Return the call of a dataclass with the fields that differ from their defaults."""
    defaults = {}
    for field in dataclasses.fields(instance):
        if not field.init:
            return None
        defaults[field.name] = field.default
    if getattr(instance, "__dict__", {}).keys() - defaults:
        return None

    keywords = {name: value for name, default in defaults.items() if (value := getattr(instance, name)) is not default}
    try:
        read_signature(type(instance).__init__).bind(None, **keywords)
    except TypeError:  # it has a constructor of its own, as a layer of Equinox has
        return None
    return Recipe(type(instance), keywords=with_stored_names(type(instance), keywords))


def home_of(value: Any) -> tuple[str, str] | None:
    """Return the module and name by which another process can import a value."""
    module = getattr(value, "__module__", None)
    name = getattr(value, "__name__", None)
    if not isinstance(module, str) or module == "__main__":
        return None
    if not isinstance(name, str) or not name.isidentifier():
        return None
    if getattr(sys.modules.get(module), name, None) is not value:
        return None
    return _find_public_module(module, name), name


def _find_public_module(module: str, name: str) -> str:
    """Return the outermost package of the workbench that exports a name of ``module``, else ``module`` itself.

    Stored code is executed by later releases, in which the defining module may have moved.
    """
    words = module.split(".")
    if words[0] != "workbench":
        return module
    for depth in range(1, len(words)):
        package = sys.modules[".".join(words[:depth])]
        if name in getattr(package, "__all__", ()) and getattr(package, name) is getattr(sys.modules[module], name):
            return package.__name__
    return module


def members_of(value: Any) -> Iterator[Any]:
    """Yield a value and all that its lists, tuples and dicts hold, each of these only once."""
    pending: list[Iterable[Any]] = [[value]]
    seen = set()
    while pending:
        for member in pending.pop():
            yield member
            if type(member) not in CONTAINERS or id(member) in seen:
                continue
            seen.add(id(member))
            if type(member) is dict:
                pending.append(member.values())
            else:
                pending.append(member)


def is_longer(value: Any, limit: int, with_arrays: bool = True) -> bool:
    """Return whether a value has more elements than a limit.

    Parameters
    ----------
    value
        Any value. Nested containers are searched, and three characters of a string count as one element.
    limit
        Number of elements.
    with_arrays
        Whether each element of a numpy array counts. Otherwise the array counts as one.

    Examples
    --------
    >>> is_longer({"a": [1, 2]}, 4), is_longer("abc" * 9, 4)
    (False, True)
    """
    count = 0
    for member in members_of(value):
        if type(member) in (str, bytes):
            count += max(1, len(member) // 3)
        elif with_arrays and type(member).__name__ == "ndarray":
            count += max(1, member.size)
        else:
            count += 1
        if count > limit:
            return True
    return False


def literal_of(value: Any) -> str | None:
    """Return the literal of a constant, None for anything else."""
    if is_longer(value, ELEMENTS_MAX):
        return None
    try:
        return _write_literal(value, TextWriter())
    except _NoLiteral:
        return None


class _NoLiteral(Exception):
    """A value is no constant, or holds something that is none."""


def _write_literal(value: Any, texts: TextWriter) -> str:
    kind = type(value)
    write_member = partial(_write_literal, texts=texts)
    if kind is float and not math.isfinite(value):
        return f'float("{value}")'
    if value is None or kind in (bool, int, float):
        return repr(value)
    if kind in (str, bytes):
        return texts.write(value)
    if kind in (tuple, list, set, frozenset):
        return f"{kind.__name__}([{', '.join(map(write_member, value))}])"
    if kind is dict:
        return write_dict(value, write_member)
    if type(kind).__module__ == "numpy" and getattr(value, "isbuiltin", False):
        return f'numpy.dtype("{value.name}")'

    is_array = kind.__module__ == "numpy" and hasattr(value, "dtype")
    if not is_array or value.size > ARRAY_MAX or value.dtype.kind not in "biuf":
        raise _NoLiteral
    array = f'numpy.array({write_member(value.tolist())}, "{value.dtype}")'
    if value.ndim:
        return array
    return f"{array}[()]"


def write_dict(table: dict[Any, Any], expression: Callable[[Any], str]) -> str:
    """Return the text of a dict, given a function that returns the text of any value."""
    entries = ", ".join(f"{expression(key)}: {expression(value)}" for key, value in table.items())
    return f"{{{entries}}}"


def name_of(value: Any) -> str:
    return str(getattr(value, "__name__", None) or repr(value)[:60])


def kind_of(value: Any) -> str:
    """Return what a value is, for a message: "an open file", "a lambda"."""
    module = type(value).__module__
    if isinstance(value, io.IOBase):
        return "an open file"
    if hasattr(value, "acquire") and hasattr(value, "release"):
        return "a lock"
    if module.startswith(("numpy.random", "random")):
        return "a random generator"
    if isinstance(value, Iterator):
        return "an iterator"
    if module.startswith("jax"):
        if hasattr(value, "shape"):
            return "an array on a device"
        return f"a {type(value).__name__} of jax"
    if module == "numpy" and hasattr(value, "size"):
        return f"an array of {value.size:,} elements"
    if name_of(value) == "<lambda>":
        return "a lambda"
    if isinstance(value, type):
        return "a class"
    return f"a value of type {type(value).__name__}"


def unstorable(value: Any, use: Use) -> ConfigError:
    """Return the error for a value that cannot be stored, with what to do instead."""
    kind = kind_of(value)
    if use.name == use.user:  # the part is no function, but an optimiser or a data set
        return ConfigError(
            f"{use.name} holds {kind}, which cannot be stored with the run; pass a function that makes it"
        )
    advice = f"make it inside {use.user}"
    if kind == "a random generator":
        advice += " from its arguments, as np.random.default_rng([seed, n])"
    elif kind == "an iterator":
        advice = "keep the examples in an array or a list, and index that"
    return ConfigError(f"{use}, which is or holds {kind}, and so cannot be stored with the run; {advice}")
