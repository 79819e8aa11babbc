"""Expressions for constants and importable objects, and words for values that cannot be stored."""

from __future__ import annotations

import dataclasses
import inspect
import io
import math
import sys
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from workbench.errors import ConfigError
from workbench.host.jax_internals import is_initializer

ARRAY_MAX = 10_000
"""Largest number of elements of an array that is stored as text."""
SOURCE_BYTES_MAX = 4 << 20
ELEMENTS_MAX = SOURCE_BYTES_MAX // 3
"""Number of elements beyond which no text of a container fits into a stored source."""


def call_of(value: Any, expression: Callable[[Any], str]) -> str | None:
    """Return the call that rebuilds a partial, an initializer of JAX or a plain dataclass; None for anything else."""
    maker: Any = type(value)
    if type(value) is partial:
        positional = [value.func, *value.args]
        keywords = dict(value.keywords)
    elif is_initializer(value):
        maker = value.__globals__[value.__qualname__.partition(".")[0]]
        held = {name: parameter.default for name, parameter in inspect.signature(value).parameters.items()}
        held |= inspect.getclosurevars(value).nonlocals
        names = inspect.signature(maker).parameters
        if names.keys() - held.keys():
            return None
        positional = []
        keywords = {name: held[name] for name in names}
    elif dataclasses.is_dataclass(type(value)) and not hasattr(value, "__post_init__"):  # that would act twice
        fields = {field.name: field for field in dataclasses.fields(value)}
        if not all(field.init for field in fields.values()) or getattr(value, "__dict__", {}).keys() - fields.keys():
            return None
        changed = (name for name, field in fields.items() if getattr(value, name) is not field.default)
        positional = []
        keywords = {name: getattr(value, name) for name in changed}
        if not _takes_keywords(maker, keywords):  # it has a constructor of its own, as a layer of Equinox has
            return None
    else:
        return None
    arguments = [*map(expression, positional), *(f"{name}={expression(item)}" for name, item in keywords.items())]
    return f"{expression(maker)}({', '.join(arguments)})"


def _takes_keywords(kind: Any, keywords: dict[str, Any]) -> bool:
    try:
        inspect.signature(kind.__init__).bind(None, **keywords)
    except TypeError:
        return False
    return True


def home_of(value: Any) -> tuple[str, str] | None:
    """Return the module and name by which another process can import a value."""
    module = getattr(value, "__module__", None)
    name = getattr(value, "__name__", None)
    if not isinstance(module, str) or not isinstance(name, str) or module == "__main__" or not name.isidentifier():
        return None
    if getattr(sys.modules.get(module), name, None) is not value:
        return None
    return _public_module(module, name), name


def _public_module(module: str, name: str) -> str:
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
    pending = [iter([value])]
    seen = set()
    while pending:
        for member in pending.pop():
            yield member
            if type(member) in (list, tuple, dict) and id(member) not in seen:
                seen.add(id(member))
                pending.append(iter(member.values() if type(member) is dict else member))


def is_longer(value: Any, limit: int, with_arrays: bool = True) -> bool:
    """Return whether a value has more elements than a limit; three characters of a text count as one.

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
    return None if is_longer(value, ELEMENTS_MAX) else _literal(value)


def _literal(value: Any) -> str | None:
    if value is None or isinstance(value, bool | int | str | bytes):
        return repr(value) if type(value).__module__ == "builtins" else None
    if type(value) is float:
        return repr(value) if math.isfinite(value) else f'float("{value}")'
    if type(value) in (tuple, list, set, frozenset):
        items = [_literal(item) for item in value]
        if any(item is None for item in items):
            return None
        return f"{type(value).__name__}([{', '.join(map(str, items))}])"
    if type(value) is dict:
        pairs = [(_literal(key), _literal(item)) for key, item in value.items()]
        return None if any(None in pair for pair in pairs) else f"{{{', '.join(f'{k}: {v}' for k, v in pairs)}}}"
    if type(type(value)).__module__ == "numpy" and getattr(value, "isbuiltin", False):
        return f'numpy.dtype("{value.name}")'
    if type(value).__module__ == "numpy" and hasattr(value, "dtype"):
        if value.size > ARRAY_MAX or value.dtype.kind not in "biuf":
            return None
        elements = _literal(value.tolist())
        return f'numpy.array({elements}, "{value.dtype}")' + ("" if value.ndim else "[()]")
    return None


def name_of(value: Any) -> str:
    return str(getattr(value, "__name__", None) or repr(value)[:60])


def kind_of(value: Any) -> str:
    kind = type(value)
    if isinstance(value, io.IOBase):
        return "an open file"
    if hasattr(value, "acquire") and hasattr(value, "release"):
        return "a lock"
    if kind.__module__.startswith(("numpy.random", "random")):
        return "a random generator"
    if isinstance(value, Iterator):
        return "an iterator"
    if kind.__module__.startswith("jax"):
        return "an array on a device" if hasattr(value, "shape") else f"a {kind.__name__} of jax"
    if kind.__module__ == "numpy" and hasattr(value, "size"):
        return f"an array of {value.size:,} elements"
    if name_of(value) == "<lambda>":
        return "a lambda"
    if isinstance(value, type):
        return "a class"
    return f"a value of type {kind.__name__}"


def unstorable(value: Any, name: str, user: str) -> ConfigError:
    """Return the refusal of a value that the function ``user`` reads as ``name``."""
    kind = kind_of(value)
    advice = {
        "a random generator": f"make it inside {user} from its arguments, as np.random.default_rng([seed, n])",
        "an iterator": "keep the examples in an array or a list, and index that",
    }.get(kind, f"make it inside {user}")
    if name == user:  # the part is no function, but an optimiser or a data set
        return ConfigError(f"{name} holds {kind}, which cannot be stored with the run; pass a function that makes it")
    return ConfigError(f"{user} uses {name}, which is or holds {kind}, and so cannot be stored with the run; {advice}")
