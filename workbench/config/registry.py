"""Parts of a method that are chosen by a setting: a built-in function with its options, or a custom function.

The value of the setting is text: ``rda``, ``trimmed(trim=0.25)``, and for an own part also the digest of its source,
``trimmed(trim=0.25)@3f2a90bc12345678``. The source is in the run's folder as ``parts/trimmed-3f2a90bc12345678.py``.
Reading configurations and tapes never executes it. Only `function_of` does, for sources from this process and from
trusted folders. The code itself is the job of `workbench.config.custom_code`, for which this module is the entry.
"""

from __future__ import annotations

import ast
import functools
import importlib.util
import re
import traceback
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from workbench.config import examples
from workbench.config.aliases import documented_key, nearest, unquoted_numbers, word_of
from workbench.config.calling import ARGUMENTS, can_call, is_state_or_context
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
from workbench.errors import ConfigError

PACKAGE = "workbench.algorithms"
FINISHED = "optax_optimizer"
"""Name of the part that rebuilds a finished inner optimiser, such as ``optax.adam(1e-3)``."""
FINISHED_BY = f"{FINISHED}_from_"
"""Start of the name of an inner optimiser that takes no learning rate, so that its setting tells that."""
UNNAMED = "own"
"""Stored name of a part that was given as several functions, such as ``(init, loss)``."""


def _literal(value: Any) -> str:
    """Return an option as `read_part` reads it; infinity has no literal, but too large a number is infinite."""
    return repr(value).replace("inf", "1e999") if type(value) is float else repr(value)


class PartSpec(NamedTuple):
    """Function chosen by a setting, with its options (numbers, text or truth values).

    ``digest`` is that of an own part's source, 16 hexadecimal digits; empty for a built-in part.
    """

    name: str
    options: dict[str, Any]
    digest: str = ""

    def __str__(self) -> str:
        options = ", ".join(f"{name}={_literal(value)}" for name, value in self.options.items())
        call = f"{self.name}({options})" if options else self.name
        return f"{call}@{self.digest}" if self.digest else call

    def changed(self, options: Mapping[str, Any]) -> PartSpec:
        """Return the part with other options, each of the type of its present value."""
        updated = dict(self.options)
        for name, given in options.items():
            if name not in updated:
                there = ", ".join(updated) or "none"
                raise ConfigError(f"{self.name} has no option {name!r}{nearest(name, updated)}; it has: {there}")
            kind = type(updated[name])
            value = unquoted_numbers(given) if kind in (int, float) else given
            if (type(value) is not kind and not (kind is float and type(value) is int)) or value != value:
                problem = f"{self.name}: {name} = {value!r:.60} is not like {updated[name]!r}, its present value"
                hint = f"""; a string needs quotes, in a shell '"{value!s:.60}"'""" if kind is str else ""
                raise ConfigError(problem + hint)
            updated[name] = kind(value)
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
    try:
        tree: Any = ast.parse(text, mode="eval").body
        if isinstance(tree, ast.Name):
            return PartSpec(tree.id, {}, digest)
        if isinstance(tree, ast.Call) and isinstance(tree.func, ast.Name) and not tree.args:
            options = {str(word.arg): ast.literal_eval(word.value) for word in tree.keywords if word.arg}
            if len(options) == len(tree.keywords) and all(type(v) in (bool, int, float, str) for v in options.values()):
                return PartSpec(tree.func.id, options, digest)
    except (SyntaxError, ValueError, RecursionError, MemoryError):
        pass
    raise ValueError(text)


@functools.cache
def members(folder: str) -> Mapping[str, dict[str, Any]]:
    """Return the built-in parts of a slot with their options, without importing them.

    They are the files of ``workbench/algorithms/FOLDER``, or the functions of ``workbench/algorithms/FOLDER.py``.
    """
    if not _place(folder).is_dir():
        functions = _functions(_place(folder).with_suffix(".py"))
        return {node.name: _options(node) for node in functions if not node.name.startswith("_")}
    options_of: dict[str, dict[str, Any]] = {}
    for path in sorted(_place(folder).glob("[a-z]*.py")):
        own = [_options(node) for node in _functions(path) if node.name == path.stem]
        options_of[path.stem] = own[0] if own else {}
    return options_of


@functools.cache
def least_quorum(name: str) -> int:
    """Return the fewest contributions that a built-in merge rule can merge: ``QUORUM`` in its file, else 1."""
    path = _place("aggregators") / f"{name}.py"
    lines = ast.parse(path.read_text(encoding="utf-8")).body if path.exists() else []
    assigned = (line for line in lines if isinstance(line, ast.Assign))
    return next((ast.literal_eval(node.value) for node in assigned if ast.unparse(node.targets[0]) == "QUORUM"), 1)


def _place(folder: str) -> Path:
    return Path(__file__).parents[1] / "algorithms" / folder


def _functions(path: Path) -> list[ast.FunctionDef]:
    tree = ast.parse(path.read_text(encoding="utf-8")) if path.exists() else ast.Module([], [])
    return [node for node in tree.body if isinstance(node, ast.FunctionDef)]


def _options(node: ast.FunctionDef) -> dict[str, Any]:
    pairs = zip(node.args.kwonlyargs, node.args.kw_defaults, strict=True)
    return {name.arg: ast.literal_eval(default) for name, default in pairs if default is not None}


def complete(folder: str, key: str, value: Any) -> str:
    """Return the stored value of a slot's setting, for a function or for text.

    Missing options get their defaults, so that the tape has all of them.
    """
    if callable(value) or isinstance(value, tuple) or is_optimizer(value):
        part = custom_part(value)
        if callable(value):
            _check_arguments(folder, value)
        return str(part)
    if not value and not members(folder):
        return ""
    refuse_file_name(key, value)
    allowed = f"allowed: {', '.join([*members(folder), 'a custom function as FILE.py:NAME'])}"
    unknown = f"{documented_key(key)} = {value!r:.100} is unknown"
    try:
        part = read_part(value)
    except ValueError:
        raise ConfigError(f"{unknown}; {allowed}", code="unknown_word", key=key) from None
    if part.digest:
        return str(part)
    name = word_of(part.name, tuple(members(folder)))
    if name not in members(folder):
        raise ConfigError(f"{unknown}{nearest(name, members(folder))}; {allowed}", code="unknown_word", key=key)
    return str(PartSpec(name, members(folder)[name]).changed(part.options))


def refuse_file_name(key: str, value: Any) -> None:
    """Refuse ``FILE.py:NAME`` where no file is run, since the text may come from a tape or a message."""
    if isinstance(value, str) and re.search(r"\.py:\w+$", value):
        raise ConfigError(
            f"{documented_key(key)} = {value!r:.100} names a file, which is not run here; in Python, import the "
            "function and pass the function itself (FILE.py:NAME is for --set and --config)",
            code="unknown_word",
            key=key,
        )


def _check_arguments(folder: str, function: Any) -> None:
    """Refuse a function that its slot cannot call; one without arguments may return an optimiser."""
    arguments = ARGUMENTS.get(folder)
    if arguments is None or (folder == "outer" and returns_another(function)) or can_call(function, arguments):
        return
    name = part_name(function)
    parameters = ", ".join(filter(None, [*arguments.inputs, arguments.following, "*, option=0.5"]))
    raise ConfigError(f"{name} takes other arguments than its slot gives; write def {name}({parameters})")


def takes_context(function: Any) -> bool:
    """Return whether a function declares ``ctx``; with a default other than None that is one of its options."""
    parameter = signature_of(function).parameters.get("ctx")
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
    is_wrapper = innermost(function) is not function  # it may have bound an argument to any value
    options = {}
    for name, parameter in signature_of(function).parameters.items():
        if parameter.kind is parameter.KEYWORD_ONLY and not is_state_or_context(parameter):
            if type(parameter.default) in (bool, int, float, str):
                options[name] = parameter.default
            elif parameter.default is parameter.empty or not is_wrapper:
                raise ConfigError(
                    f"{part_name(function)}: the option {name} needs a default that is a number, text, True or False"
                )
    name = part_name(function)
    if prefix:
        source = _with_prefix(source, name, prefix)
    return PartSpec(prefix + name, options, keep_source(source))


def _with_prefix(source: str, name: str, prefix: str) -> str:
    return f"{source}\n\n{NO_ORIGIN}\n{prefix}{name} = {name}\n"


def rebuilt_part(value: Any, name: str) -> PartSpec:
    """Return the part of a function ``name`` that rebuilds an optimiser or a schedule of optax."""
    return PartSpec(name, {}, keep_source(capture_optax(value, name)))


def admit(trusted: Any, sources: Mapping[str, str], texts: Iterable[str]) -> None:
    """Allow this process to execute the custom parts in some texts, if the caller trusts or has their functions.

    ``trusted`` is True for all of the run's ``sources`` (by digest), or a function or several that trust their own
    source, if the run has the same one. A part that is not trusted is refused by name.
    """
    if trusted is True:
        trust(sources)
    elif _is_only_examples(trusted) or trusted:
        several = isinstance(trusted, list | tuple) and not is_optimizer(trusted) and not _is_only_examples(trusted)
        for value in trusted if several else [trusted]:
            _trust_value(value)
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
        keep_source(_with_prefix(trusted()[part.digest], part.name, FINISHED_BY))


def function_of(folder: str, part: PartSpec) -> Callable[..., Any]:
    """Return the function of a part; the source of a custom one is executed once for each run, arm and replay."""
    if not part.digest:
        own = f".{part.name}" if _place(folder).is_dir() else ""
        return getattr(importlib.import_module(f"{PACKAGE}.{folder}{own}"), part.name)  # type: ignore[no-any-return]
    return instance_of(part.name, part.digest)


def where(folder: str, part: PartSpec, error: BaseException | None = None) -> str:
    """Return a part's name, and the line of its error or of its start, in the original file or notebook cell."""
    if not part.digest:
        return part.name
    frames = traceback.extract_tb(error.__traceback__ if error else None)
    frames_in_part = [frame for frame in frames if frame.filename == place_of(part.name, part.digest)]
    if frames_in_part:
        return f"{part.name}, line {line_of(part.digest, frames_in_part[-1].lineno or 0)}"
    if error is not None:
        return part.name
    code = innermost(function_of(folder, part)).__code__
    is_stored = code.co_filename == place_of(part.name, part.digest)
    return f"{part.name}, line {line_of(part.digest, code.co_firstlineno) if is_stored else code.co_firstlineno}"


def without_options(value: str) -> str:
    """Return the value of a slot's setting without options. Parts with equal results share their memory.

    >>> without_options("trimmed(trim=0.25)@3f2a90bc12345678")
    'trimmed@3f2a90bc12345678'
    """
    return str(read_part(value)._replace(options={}))
