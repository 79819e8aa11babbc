"""Parts of a method that are chosen by a setting: a built-in function with its options, or a custom function.

The value of the setting is text: ``rda``, ``trimmed(trim=0.25)``, and for a custom part also the digest of its source,
``trimmed(trim=0.25)@3f2a90bc12345678``. The source is in the run's folder as ``parts/trimmed-3f2a90bc12345678.py``.
Reading configurations and tapes never executes it. Only `function_of` does, for sources from this process and from
trusted folders. The code itself is the job of `workbench.config.custom_code`, for which this module is the entry.
"""

import ast
import functools
import importlib.util
import re
import traceback
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from workbench.config import examples
from workbench.config.aliases import nearest, word_of
from workbench.config.calling import ARGUMENTS, CTX, OPTION_TYPES, can_call, is_state_or_context
from workbench.config.custom_code.array_files import ARRAYS as ARRAYS
from workbench.config.custom_code.array_files import array_folders as array_folders
from workbench.config.custom_code.array_files import folders_with_arrays as folders_with_arrays
from workbench.config.custom_code.array_files import look_in as look_in
from workbench.config.custom_code.capture import capture_function, capture_functions, capture_optax, part_name
from workbench.config.custom_code.capture import is_optimizer as is_optimizer
from workbench.config.custom_code.inspection import NO_ORIGIN, innermost, signature_of
from workbench.config.custom_code.loading import from_file as from_file
from workbench.config.custom_code.loading import instance_of
from workbench.config.custom_code.loading import line_about as line_about
from workbench.config.custom_code.loading import place_of as place_of
from workbench.config.custom_code.named_files import names_code
from workbench.config.custom_code.sources import FOLDER as FOLDER
from workbench.config.custom_code.sources import changed_files as changed_files
from workbench.config.custom_code.sources import digest_of as digest_of
from workbench.config.custom_code.sources import has_sources as has_sources
from workbench.config.custom_code.sources import keep_source as keep_source
from workbench.config.custom_code.sources import later_arrays as later_arrays
from workbench.config.custom_code.sources import line_of as line_of
from workbench.config.custom_code.sources import list_custom_names as list_custom_names
from workbench.config.custom_code.sources import refuse_untrusted
from workbench.config.custom_code.sources import sources_in as sources_in
from workbench.config.custom_code.sources import store as store
from workbench.config.custom_code.sources import stored as stored
from workbench.config.custom_code.sources import trust as trust
from workbench.config.custom_code.sources import trusted as trusted
from workbench.config.custom_code.variable_keys import refuse_keys
from workbench.config.typed_numbers import unquoted_numbers
from workbench.errors import ConfigError

PACKAGE = "workbench.algorithms"
_PACKAGE_FOLDER = Path(__file__).parents[1] / "algorithms"
FINISHED = "optax_optimizer"
"""Name of the part that rebuilds a finished inner optimiser, such as ``optax.adam(1e-3)``."""
FINISHED_BY = f"{FINISHED}_from_"
"""Start of the name of an inner optimiser that takes no learning rate, so that its setting tells that."""
UNNAMED = "own"
"""Stored name of a part that was given as several functions, such as ``(init, loss)``."""


def _write_option(value: Any) -> str:
    """Return an option as `read_part` reads it."""
    if type(value) is float:  # infinity has no literal, but too large a number is infinite
        return repr(value).replace("inf", "1e999")
    return repr(value)


class PartSpec(NamedTuple):
    """Function chosen by a setting, with its options (numbers, text or truth values).

    ``digest`` is that of a custom part's source, 16 hexadecimal digits; empty for a built-in part.
    """

    name: str
    options: dict[str, Any]
    digest: str = ""

    def __str__(self) -> str:
        text = self.name
        if options := ", ".join(f"{name}={_write_option(value)}" for name, value in self.options.items()):
            text += f"({options})"
        if self.digest:
            text += f"@{self.digest}"
        return text

    def changed(self, options: Mapping[str, Any]) -> PartSpec:
        """Return the part with other options, each of the type of its present value."""
        updated = dict(self.options)
        for name, value in options.items():
            if name not in updated:
                names = ", ".join(updated) or "none"
                raise ConfigError(f"{self.name} has no option {name!r}{nearest(name, updated)}; it has: {names}")
            kind = type(updated[name])
            if kind in (int, float):
                value = unquoted_numbers(value)
            if kind is float and type(value) is int:
                value = float(value)
            if type(value) is not kind or value != value:  # NaN has no literal
                problem = f"{self.name}: {name} = {value!r:.60} is not like {updated[name]!r}, its present value"
                if kind is str:
                    problem += f"""; a string needs quotes, in a shell '"{value!s:.60}"'"""
                raise ConfigError(problem)
            updated[name] = value
        return self._replace(options=updated)


@functools.lru_cache(maxsize=256)
def read_part(text: str) -> PartSpec:
    """Return the part in the value of a setting, without importing it; raise `ValueError` for another text.

    >>> read_part("trimmed(trim=0.25)@3f2a90bc12345678")
    PartSpec(name='trimmed', options={'trim': 0.25}, digest='3f2a90bc12345678')
    """
    digest = ""
    if match := re.search(r"@([0-9a-f]{16})$", text):
        text = text[: match.start()]
        digest = match[1]
    with suppress(SyntaxError, ValueError, RecursionError, MemoryError):
        match ast.parse(text, mode="eval").body:
            case ast.Name(id=name):
                return PartSpec(name, {}, digest)
            case ast.Call(func=ast.Name(id=name), args=[], keywords=keywords):
                options = {keyword.arg: ast.literal_eval(keyword.value) for keyword in keywords if keyword.arg}
                if len(options) == len(keywords) and all(type(value) in OPTION_TYPES for value in options.values()):
                    return PartSpec(name, options, digest)
    raise ValueError(text)


@functools.cache
def members(folder: str) -> Mapping[str, dict[str, Any]]:
    """Return the built-in parts of a slot with their options, without importing them.

    They are the files of ``workbench/algorithms/FOLDER``, or the functions of ``workbench/algorithms/FOLDER.py``.
    """
    place = _PACKAGE_FOLDER / folder
    if not place.is_dir():
        functions = _index_functions(place.with_suffix(".py"))
        return {name: _read_options(node) for name, node in functions.items() if not name.startswith("_")}
    paths = sorted(place.glob("[a-z]*.py"))
    return {path.stem: _read_options(_index_functions(path).get(path.stem)) for path in paths}


def min_contributions(merge: str) -> int:
    """Return the fewest contributions that a value of ``merge`` can merge; a custom rule declares them as an option.

    >>> min_contributions("mean"), min_contributions("trimmed_mean(trim=0.25)")
    (1, 3)
    >>> min_contributions("krum(min_contributions=5)@3f2a90bc12345678")
    5
    """
    rule = read_part(merge)
    if not rule.digest:
        return _read_quorum_line(rule.name)

    declared = rule.options.get("min_contributions", 1)
    if type(declared) is not int or declared < 1:
        line = f"{rule.name}: min_contributions = {declared!r:.60}; allowed: a whole number of at least 1"
        raise ConfigError(line, code="conflict", key="merge")
    return declared


@functools.cache
def _read_quorum_line(name: str) -> int:
    """Return ``QUORUM`` in the file of a built-in merge rule, else 1."""
    for statement in _read_statements(_PACKAGE_FOLDER / f"aggregators/{name}.py"):
        match statement:
            case ast.Assign(targets=[ast.Name(id="QUORUM")], value=quorum):
                return int(ast.literal_eval(quorum))
    return 1


def _read_statements(path: Path) -> list[ast.stmt]:
    if not path.exists():
        return []
    return ast.parse(path.read_bytes()).body


def _index_functions(path: Path) -> dict[str, ast.FunctionDef]:
    return {node.name: node for node in _read_statements(path) if isinstance(node, ast.FunctionDef)}


def _read_options(function: ast.FunctionDef | None) -> dict[str, Any]:
    """Return the defaults of a function's keyword-only parameters."""
    if function is None:
        return {}
    defaults = zip(function.args.kwonlyargs, function.args.kw_defaults, strict=True)
    return {name.arg: ast.literal_eval(default) for name, default in defaults if default}


def complete(folder: str, key: str, value: Any) -> str:
    """Return the stored value of a slot's setting. Missing options get their defaults, so that the tape has them all.

    Parameters
    ----------
    folder
        The slot, as in `members`.
    key
        Its setting, for messages.
    value
        A text as `read_part` reads it, or what `custom_part` takes.
    """
    if callable(value) or isinstance(value, tuple) or is_optimizer(value):
        part = custom_part(value)
        if callable(value):
            _check_arguments(folder, value)
        return str(part)
    built_in = members(folder)
    if not value and not built_in:
        return ""

    refuse_file_name(key, value)
    try:
        part = read_part(value)
    except ValueError:
        hint = ""
    else:
        if part.digest:
            return str(part)
        name = word_of(part.name, tuple(built_in))
        if name in built_in:
            return str(PartSpec(name, built_in[name]).changed(part.options))
        hint = nearest(name, built_in)
    allowed = ", ".join([*built_in, "a custom function as FILE.py:NAME"])
    raise ConfigError(f"{key} = {value!r:.100} is unknown{hint}; allowed: {allowed}", code="unknown_word", key=key)


def refuse_file_name(key: str, value: Any) -> None:
    """Refuse ``FILE.py:NAME`` where no file is run, since the text may come from a tape or a message."""
    if names_code(value):
        raise ConfigError(
            f"{key} = {value!r:.100} names a file, which is not run here; in Python, import the "
            "function and pass the function itself (FILE.py:NAME is for --set and --config)",
            code="unknown_word",
            key=key,
        )


def _check_arguments(folder: str, function: Any) -> None:
    """Refuse a function that its slot cannot call; one without arguments may return an optimiser."""
    arguments = ARGUMENTS.get(folder)
    is_optimizer_factory = folder == "outer" and returns_another(function)
    if arguments is None or is_optimizer_factory or can_call(function, arguments):
        return
    name = part_name(function)
    parameters = ", ".join(filter(None, [*arguments.inputs, arguments.following, "*, option=0.5"]))
    raise ConfigError(f"{name} takes other arguments than its slot gives; write def {name}({parameters})")


def takes_context(function: Any) -> bool:
    """Return whether a function declares ``ctx``; with a default other than None that is one of its options."""
    parameter = signature_of(function).parameters.get(CTX)
    return parameter is not None and is_state_or_context(parameter)


def returns_another(function: Any) -> bool:
    """Return whether a function is a factory: it takes only options, and its result does the work."""
    return all(p.kind is p.KEYWORD_ONLY for p in signature_of(function).parameters.values())


def custom_part(function: Any, prefix: str = "") -> PartSpec:
    """Keep the source of a function in this process; return its part for a setting.

    For several functions, such as ``(init, loss)``, and for an optax optimiser, it is a function that returns them.
    Options have defaults that are numbers, text or truth values. A ``prefix`` goes before a function's name.
    """
    if is_optimizer(function):
        return rebuilt_part(function, "optimizer")
    if isinstance(function, tuple):
        return PartSpec(UNNAMED, {}, keep_source(capture_functions(function, UNNAMED)))
    source = capture_function(function)
    name = part_name(function)
    is_wrapper = innermost(function) is not function  # it may have bound an argument to any value
    options = {}
    for option, parameter in signature_of(function).parameters.items():
        if parameter.kind is not parameter.KEYWORD_ONLY or is_state_or_context(parameter):
            continue
        if type(parameter.default) in OPTION_TYPES:
            options[option] = parameter.default
        elif parameter.default is parameter.empty or not is_wrapper:
            raise ConfigError(f"{name}: the option {option} needs a default that is a number, text, True or False")
    refuse_keys(name, repr(options))  # they become part of the setting
    if prefix:
        source = _add_alias(source, name, prefix)
    return PartSpec(prefix + name, options, keep_source(source))


def _add_alias(source: str, name: str, prefix: str) -> str:
    """Return a source that also has its function ``name`` under that name with a prefix."""
    return f"{source}\n\n{NO_ORIGIN}\n{prefix}{name} = {name}\n"


def rebuilt_part(value: Any, name: str) -> PartSpec:
    """Return the part of a function ``name`` that rebuilds an optimiser or a schedule of optax."""
    return PartSpec(name, {}, keep_source(capture_optax(value, name)))


def admit(trusted: Any, sources: Mapping[str, str], texts: Iterable[str]) -> None:
    """Allow this process to execute the custom parts in some texts, if the caller trusts or has their functions.

    Parameters
    ----------
    trusted
        True for all of ``sources``. Or a function, an optimiser or examples, or a list of these: each trusts its own
        source, if the run has the same one.
    sources
        Those of the run, by digest.
    texts
        Values of settings, or whole configurations. A part in them that is not trusted is refused by name.
    """
    if trusted is True:
        trust(sources)
    elif _is_only_examples(trusted):
        _trust_value(trusted)
    elif isinstance(trusted, list | tuple) and not is_optimizer(trusted):
        for value in trusted:
            _trust_value(value)
    elif trusted:
        _trust_value(trusted)
    refuse_untrusted(texts)


def _is_only_examples(value: Any) -> bool:
    """Return whether a value is examples in memory, and no list of things to trust that has some among them."""
    has_parts = isinstance(value, list | tuple) and any(callable(member) or is_optimizer(member) for member in value)
    return not has_parts and examples.is_examples(value)


def _trust_value(value: Any) -> None:
    """Keep each text under which a run may have stored a function, an optimiser or examples."""
    if _is_only_examples(value):
        examples.complete(value)
        return
    part = custom_part(value)
    if is_optimizer(value):
        rebuilt_part(value, FINISHED)
    elif callable(value):
        keep_source(_add_alias(trusted()[part.digest], part.name, FINISHED_BY))


def function_of(folder: str, part: PartSpec) -> Callable[..., Any]:
    """Return the function of a part; the source of a custom one is executed once for each run, arm and replay."""
    if part.digest:
        return instance_of(part.name, part.digest)
    module = f"{PACKAGE}.{folder}"
    if (_PACKAGE_FOLDER / folder).is_dir():
        module += f".{part.name}"
    return getattr(importlib.import_module(module), part.name)


def where(folder: str, part: PartSpec, error: BaseException | None = None) -> str:
    """Return a part's name for a message; for a custom one, with a line in its original file or notebook cell.

    Parameters
    ----------
    folder, part
        The slot, and its part.
    error
        An error whose innermost line in the part is named, if it has one. By default the part's first line is.
    """
    name, _, digest = part
    if not digest:
        return name
    filename = place_of(name, digest)
    if error is None:
        code = innermost(function_of(folder, part)).__code__
        line = code.co_firstlineno
        if code.co_filename == filename:  # and not in a module that the part imports
            line = line_of(digest, line)
        return f"{name}, line {line}"
    for frame in reversed(traceback.extract_tb(error.__traceback__)):
        if frame.filename == filename:
            return f"{name}, line {line_of(digest, frame.lineno or 0)}"
    return name


def without_options(value: str) -> str:
    """Return the value of a slot's setting without options. Parts with equal results share their memory.

    >>> without_options("trimmed(trim=0.25)@3f2a90bc12345678")
    'trimmed@3f2a90bc12345678'
    """
    return str(read_part(value)._replace(options={}))
