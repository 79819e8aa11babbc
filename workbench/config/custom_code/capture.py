"""The text that a run stores for a custom part. It is executed once, and held against the live object."""

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from types import FunctionType
from typing import Any

from workbench.config.custom_code.annotations import reads_annotations
from workbench.config.custom_code.as_written import source_of, source_of_optimizer
from workbench.config.custom_code.by_value import LivePart, ModuleWriter
from workbench.config.custom_code.equivalence import ClassAttribute, Mismatch, first_difference
from workbench.config.custom_code.imported import refuse_changed_modules
from workbench.config.custom_code.inspection import closure_of, definition_of, innermost, not_a_function
from workbench.config.custom_code.loading import execute, line_about
from workbench.config.custom_code.values import SOURCE_BYTES_MAX
from workbench.config.custom_code.variable_keys import refuse_keys, refuse_variable_keys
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
    inner = _find_python_function(function)
    name = inner.__name__
    if inner.__qualname__.endswith(".__call__"):
        name = inner.__qualname__.split(".")[-2]
    if not name.isidentifier():
        return ANONYMOUS
    return name


def capture_function(function: Any) -> str:
    """Return the text of a module that has a function under its `part_name`."""
    part = LivePart(function, part_name(function), is_factory=False)
    return _capture(part, function, lambda: source_of(function))


def capture_functions(functions: tuple[Any, ...], name: str) -> str:
    """Return the text of a module whose function ``name`` returns several functions, such as ``(init, loss)``."""
    factory = f"\n\ndef {name}():\n    return {', '.join(map(part_name, functions))}\n"
    return _capture(LivePart(tuple(functions), name), functions[0], lambda: source_of(*functions) + factory)


def capture_optax(value: Any, name: str) -> str:
    """Return the text of a module whose function ``name`` returns an optimiser or a schedule of optax."""
    return _capture(LivePart(value, name), getattr(value, "update", value), lambda: source_of_optimizer(value, name))


def capture_data(value: Any, name: str) -> str:
    """Return the text of a module whose function ``name`` returns arrays or a data set."""
    return _capture(LivePart(value, name))


def _find_python_function(function: Any) -> FunctionType:
    inner = innermost(function)
    if not isinstance(inner, FunctionType):
        raise not_a_function(function)
    return inner


def _capture(part: LivePart, root: Any = None, write_as_written: Callable[[], str] | None = None) -> str:
    """Return the plainest text that rebuilds a part; `ConfigError` names the variable that none rebuilds.

    ``root`` is a function of the part's author. Data has none, and no source as written.
    """
    try:
        source = _write_plainest(part, root, write_as_written)
    except ConfigError as refusal:
        try:  # a class may need the values of its annotations to be made at all
            source = _write_with_objects(part, root, with_annotations=True)
        except ConfigError:
            raise refusal from refusal.__cause__
    else:
        if reads_annotations(source, _list_variables(root)):
            source = _write_with_objects(part, root, with_annotations=True)
    refuse_changed_modules(part.name, source)
    if root is None:  # examples, such as those of code, may have texts that look like keys
        refuse_variable_keys(part.name, source)
    else:
        refuse_keys(part.name, source)
    return source


def _write_plainest(part: LivePart, root: Any, write_as_written: Callable[[], str] | None) -> str:
    """Return the plainest text that rebuilds a part, apart from its annotations."""
    # This order keeps the digests of parts. The last text covers the most, and names the cause if it fails too.
    if write_as_written:
        with suppress(Exception):
            as_written = write_as_written()
            if not _compare_with_live(as_written, part):
                return as_written
        with suppress(Exception):
            author = _find_python_function(root)
            return _write_until_equal(part, lambda assigned: ModuleWriter(author, assigned).write_module(part))
    return _write_with_objects(part, root, with_annotations=False)


def _write_with_objects(part: LivePart, root: Any, with_annotations: bool) -> str:
    write = partial(source_with_objects, part, innermost(root), with_annotations=with_annotations)
    try:
        return _write_until_equal(part, write, with_annotations)
    except ConfigError:  # a dataclass's own constructor may refuse its fields, such as labels, or change them again
        return _write_until_equal(part, partial(write, copies_fields=True), with_annotations)


def _list_variables(root: Any) -> dict[str, Any]:
    """Return what the function below a part's wrappers sees by name; nothing for data."""
    function = innermost(root)
    if not isinstance(function, FunctionType):
        return {}
    return function.__globals__ | closure_of(function)


def _write_until_equal(
    part: LivePart, write: Callable[[Collection[ClassAttribute]], str], with_annotations: bool = True
) -> str:
    """Return a text that rebuilds a part. Each attempt also assigns the class attribute in which the last differed."""
    assigned: set[ClassAttribute] = set()
    while True:
        source = write(assigned)
        mismatch = _compare_with_live(source, part, with_annotations)
        if mismatch is None:
            return source
        variable, attribute = mismatch
        if attribute is None or attribute in assigned:
            raise ConfigError(
                f"{part.name} uses {variable}, which is not what its source gives, so it cannot be stored with the "
                f"run; define it again, or make it inside {part.name}"
            )
        _refuse_generated(*attribute)
        assigned.add(attribute)


def _compare_with_live(source: str, part: LivePart, with_annotations: bool = True) -> Mismatch | None:
    """Execute a text; return where its result differs from the live part, or None."""
    value, name, is_factory = part
    if len(source.encode()) > SOURCE_BYTES_MAX:
        raise ConfigError(
            f"the text of {name} and its variables has more than {SOURCE_BYTES_MAX >> 20} MiB; hold its data in arrays",
            code="out_of_range",
        )
    rebuilt = execute(name, source)
    if is_factory:
        try:
            rebuilt = rebuilt()
        except Exception as error:
            raise ConfigError(f"{name} cannot be loaded again: {line_about(error)}") from error
    return first_difference(value, rebuilt, name, is_pure=is_optimizer(value), with_annotations=with_annotations)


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
