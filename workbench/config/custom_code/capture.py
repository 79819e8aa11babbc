"""The text that a run stores for a custom part. It is executed once, and held against the live object."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from types import FunctionType
from typing import Any

from workbench.config.custom_code.as_written import source_of, source_of_optimizer
from workbench.config.custom_code.by_value import source_by_value
from workbench.config.custom_code.equivalence import ClassAttribute, Mismatch, first_difference
from workbench.config.custom_code.imported import refuse_changed_modules
from workbench.config.custom_code.inspection import definition_of, innermost
from workbench.config.custom_code.loading import execute, line_about
from workbench.config.custom_code.values import SOURCE_BYTES_MAX, kind_of, name_of
from workbench.config.custom_code.with_objects import source_with_objects
from workbench.errors import ConfigError

ANONYMOUS = "anonymous"
"""Name of a part that is a lambda."""


def is_optimizer(value: Any) -> bool:
    """Return whether a value is a finished optimiser: a `optax.GradientTransformation`, or an object like one."""
    has_methods = all(callable(getattr(value, method, None)) for method in ("init", "update"))
    return has_methods and not callable(value)


def part_name(function: Any) -> str:
    """Return the name of a function in a setting: that of the one below its wrappers, or of an object's class."""
    inner = _python_function(function)
    name = inner.__qualname__.split(".")[-2] if inner.__qualname__.endswith(".__call__") else inner.__name__
    return name if name.isidentifier() else ANONYMOUS


def capture_function(function: Any) -> str:
    """Return the text of a module that has a function under its `part_name`."""
    return _captured(function, part_name(function), function, lambda: source_of(function), is_factory=False)


def capture_functions(functions: tuple[Any, ...], name: str) -> str:
    """Return the text of a module whose function ``name`` returns several functions, such as ``(init, loss)``."""
    factory = f"\n\ndef {name}():\n    return {', '.join(map(part_name, functions))}\n"
    return _captured(tuple(functions), name, functions[0], lambda: source_of(*functions) + factory, is_factory=True)


def capture_optax(value: Any, name: str) -> str:
    """Return the text of a module whose function ``name`` returns an optimiser or a schedule of optax."""
    root = getattr(value, "update", value)
    return _captured(value, name, root, lambda: source_of_optimizer(value, name), is_factory=True)


def capture_data(value: Any, name: str) -> str:
    """Return the text of a module whose function ``name`` returns arrays or a data set."""
    return _captured(value, name, None, None, is_factory=True)


def _python_function(function: Any) -> FunctionType:
    inner = innermost(function)
    if not isinstance(inner, FunctionType):
        raise ConfigError(f"{name_of(function)} is {kind_of(function)}; allowed: a function, written with def")
    return inner


def _captured(value: Any, name: str, root: Any, as_written: Callable[[], str] | None, is_factory: bool) -> str:
    """Return the plainest text that rebuilds a value; `ConfigError` names the variable that none rebuilds."""
    source = _equivalent_source(value, name, root, as_written, is_factory)
    refuse_changed_modules(name, source)
    return source


def _equivalent_source(value: Any, name: str, root: Any, as_written: Callable[[], str] | None, is_factory: bool) -> str:
    def difference_of(source: str, with_annotations: bool = True) -> Mismatch | None:
        if len(source.encode()) > SOURCE_BYTES_MAX:
            line = f"the text of {name} and its variables has more than {SOURCE_BYTES_MAX >> 20} MiB"
            raise ConfigError(f"{line}; hold its data in arrays", code="out_of_range")
        function = execute(name, source)
        try:
            rebuilt = function() if is_factory else function
        except Exception as error:
            raise ConfigError(f"{name} cannot be loaded again: {line_about(error)}") from error
        return first_difference(value, rebuilt, name, is_pure=is_optimizer(value), with_annotations=with_annotations)

    def by_value(write: Callable[..., str], author: FunctionType | None, with_annotations: bool = True) -> str:
        assigned: set[ClassAttribute] = set()
        while True:
            source = write(value, name, author, assigned, is_factory)
            if (difference := difference_of(source, with_annotations)) is None:
                return source
            if difference.attribute is None or difference.attribute in assigned:
                raise ConfigError(
                    f"{name} uses {difference.variable}, which is not what its source gives, so it cannot be stored "
                    f"with the run; define it again, or make it inside {name}"
                )
            _refuse_generated(*difference.attribute)
            assigned.add(difference.attribute)

    # The order keeps the digests of parts. The last text covers the most, and names the cause if it fails too.
    if as_written is not None:
        with suppress(Exception):
            if difference_of(source := as_written()) is None:
                return source
        with suppress(Exception):
            return by_value(source_by_value, _python_function(root))
    author = innermost(root)
    return by_value(source_with_objects, author if isinstance(author, FunctionType) else None, with_annotations=False)


def _refuse_generated(kind: type, attribute: str) -> None:
    """Refuse a class whose constructor differs and has no source, as that of a dataclass or a named tuple."""
    if attribute not in ("__new__", "__init__"):
        return
    constructor = innermost(vars(kind)[attribute])
    if isinstance(constructor, FunctionType) and definition_of(constructor) is None:
        raise ConfigError(
            f"the defaults of {kind.__name__} are not what its source gives now, so it cannot be stored with the run; "
            "if you have changed a variable that they use, define the class again"
        )
