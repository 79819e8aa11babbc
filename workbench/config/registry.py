"""Parts of a method that are chosen by a setting: a built-in function with its options, or a custom function.

The value of the setting is text: ``rda``, ``trimmed(trim=0.25)``, and for an own part also the digest of its source,
``trimmed(trim=0.25)@3f2a90bc12345678``. The source is in the run's folder as ``parts/trimmed-3f2a90bc12345678.py``.
Reading configurations and tapes never executes it. Only `function_of` does, for sources from this process and from
trusted folders.
"""

from __future__ import annotations

import ast
import functools
import hashlib
import importlib.util
import inspect
import linecache
import re
import sys
import textwrap
import tokenize
import traceback
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from workbench.config import capture
from workbench.config.aliases import documented_key, unquoted_numbers, word_of
from workbench.errors import ConfigError
from workbench.utils.files import write_private
from workbench.utils.paths import local_path

FOLDER = "parts"
"""Folder in a run's folder with the sources of its custom parts."""
SOURCE_BYTES_MAX = 4 << 20
ERROR_MAX = 300
PACKAGE = "workbench.algorithms"
ARGUMENTS = {
    "aggregators": ("v", "w", "state"),
    "outer": ("theta", "delta", "state"),
    "corrections": ("v", "state"),
    "weights": ("steps", "tokens", "age"),
    "topologies": ("ctx",),
    "triggers": (),
    "work": ("ctx",),
}
"""Positional arguments of the functions of each slot; options are keywords."""

_DIGEST = re.compile(r"@([0-9a-f]{16})\b")
_sources: dict[str, str] = {}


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
                raise ConfigError(f"{self.name} has no option {name!r}; it has: {there}")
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
        text, digest = text[: match.start()], match[1]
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
        return {node.name: _options(node) for node in _functions(_place(folder).with_suffix(".py"))}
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
    if callable(value) or isinstance(value, tuple):
        part = custom_part(value)
        if callable(value):
            _check_arguments(folder, value)
        return str(part)
    if not value and not members(folder):
        return ""
    refuse_file_name(key, value)
    allowed = f"allowed: {', '.join([*members(folder), 'a custom function as FILE.py:NAME'])}"
    unknown = f"{documented_key(key)} = {value!r:.100} is unknown; {allowed}"
    try:
        part = read_part(value)
    except ValueError:
        raise ConfigError(unknown, code="unknown_word", key=key) from None
    if part.digest:
        return str(part)
    name = word_of(part.name, tuple(members(folder)))
    if name not in members(folder):
        raise ConfigError(unknown, code="unknown_word", key=key)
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
    signature, names = capture.signature_of(function), ARGUMENTS.get(folder)
    if names is None or (folder == "outer" and returns_another(function)):
        return
    try:
        is_optional = folder in ("aggregators", "outer", "corrections")
        signature.bind(*names, **({"ctx": None} if is_optional and takes_context(function) else {}))
    except TypeError as error:
        name = inspect.unwrap(function).__name__
        arguments = ", ".join([*names, "*, option=0.5"])
        raise ConfigError(f"{name} takes other arguments than its slot gives; write def {name}({arguments})") from error


def takes_context(function: Any) -> bool:
    """Return whether a function declares ``ctx``; with a default other than None that is one of its options."""
    parameter = capture.signature_of(function).parameters.get("ctx")
    return parameter is not None and (parameter.default is parameter.empty or parameter.default is None)


def returns_another(function: Any) -> bool:
    """Return whether a function is a factory: it takes only options, and its result does the work."""
    return all(p.kind is p.KEYWORD_ONLY for p in capture.signature_of(function).parameters.values())


def custom_part(function: Any) -> PartSpec:
    """Keep the source of a function in this process; return its part for a setting.

    For several functions, such as ``(init, loss)``, and for an optax optimiser, it is a function that returns them.
    Options have defaults that are numbers, text or truth values.
    """
    if hasattr(function, "update"):
        return rebuilt_part(function, "optimizer")
    if isinstance(function, tuple):
        names = ", ".join(getattr(member, "__name__", "?") for member in function)
        return PartSpec("own", {}, keep_source(f"{capture.source_of(*function)}\n\ndef own():\n    return {names}\n"))
    source = capture.source_of(function)
    plain = inspect.unwrap(function)
    options = {}
    for name, parameter in capture.signature_of(plain).parameters.items():
        if parameter.kind is parameter.KEYWORD_ONLY and not (name == "ctx" and takes_context(plain)):
            if type(parameter.default) not in (bool, int, float, str):
                raise ConfigError(
                    f"{plain.__name__}: the option {name} needs a default that is a number, text, True or False"
                )
            options[name] = parameter.default
    return PartSpec(plain.__name__, options, keep_source(source))


def rebuilt_part(value: Any, name: str) -> PartSpec:
    """Return the part of a function ``name`` that rebuilds an optimiser or a schedule of optax."""
    return PartSpec(name, {}, keep_source(capture.source_of_optimizer(value, name)))


def digest_of(source: str) -> str:
    """Return the digest of a source, which does not depend on the place of its functions."""
    text = "\n".join(line for line in source.splitlines() if not line.startswith(capture.ORIGIN))
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def keep_source(source: str) -> str:
    """Allow this process to execute a source; return its digest."""
    digest = digest_of(source)
    _sources[digest] = source
    return digest


def from_file(value: Any) -> Any:
    """Return the function for a text ``FILE.py:NAME``, and any other value unchanged.

    This executes the file. Call it only with values typed by the user, never with values from a file or a message.
    """
    if not isinstance(value, str) or not re.search(r"\.py:\w+$", value):
        return value
    path, _, name = value.rpartition(":")
    file = local_path(path)
    if not file.is_file():
        raise ConfigError(f"{path} is not a file; allowed: FILE.py:NAME, the file and the name of a function in it")
    spec = importlib.util.spec_from_file_location(file.stem, file.resolve())
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    _reach_beside(file.resolve())
    linecache.checkcache(str(file.resolve()))
    sys.modules.setdefault(spec.name, module)  # a dataclass, such as a Linen module, looks for its module there
    try:
        spec.loader.exec_module(module)
    except (Exception, SystemExit) as error:
        raise ConfigError(f"{path} cannot be run: {line_about(error)}") from error
    finally:
        if sys.modules.get(spec.name) is module:  # its classes are stored as text, not imported
            del sys.modules[spec.name]
    function = getattr(module, name, None)
    if not callable(function):
        raise ConfigError(f"{path} has no function {name!r}")
    return function


def _reach_beside(file: Path) -> None:
    """Let modules in the folder of a file be imported, as if Python had been started with the file."""
    if file.is_file() and str(file.parent) not in sys.path:
        sys.path.append(str(file.parent))


def store(run: Path, texts: Iterable[str]) -> None:
    """Write the sources of custom parts in some texts, such as configurations, to the folder of a run."""
    for text in texts:
        for digest in _DIGEST.findall(text):
            source = _sources.get(digest)
            folder = run / FOLDER
            if source is None or any(folder.glob(f"*-{digest}.py")):
                continue
            folder.mkdir(mode=0o700, exist_ok=True)
            name = _name(text, digest)
            write_private(folder / f"{name}-{digest}.py", source.encode())


def own_names(text: str) -> list[str]:
    """Return the names of the custom parts in a text, each once.

    >>> own_names("merge = 'trimmed(trim=0.25)@3f2a90bc12345678', outer = 'sgd'")
    ['trimmed']
    """
    return list(dict.fromkeys(_name(text, digest) for digest in _DIGEST.findall(text)))


def _name(text: str, digest: str) -> str:
    match = re.search(rf"(\w+)(\([^@\n]*\))?@{digest}", text)
    return match[1] if match else "part"


def stored(run: Path) -> dict[str, str]:
    """Return the sources of a run's custom parts by digest, without executing them."""
    return {
        path.stem.rpartition("-")[2]: path.read_text(encoding="utf-8")
        for path in sorted((run / FOLDER).glob("*.py"))
        if path.stat().st_size <= SOURCE_BYTES_MAX
    }


def trust(sources: Mapping[str, str]) -> None:
    """Allow this process to execute custom parts; refuse a source that does not match its digest."""
    for digest, source in sources.items():
        if keep_source(source) != digest:
            raise ConfigError(f"the source {digest} in {FOLDER}/ was changed since the run; put the old text back")


def trusted() -> dict[str, str]:
    """Return the sources that this process may execute, by digest, for a process that it starts."""
    return dict(_sources)


def sources_in(text: str) -> list[str]:
    """Return the sources of the trusted custom parts in a text, such as a configuration."""
    return [_sources[digest] for digest in dict.fromkeys(_DIGEST.findall(text)) if digest in _sources]


def known(value: str) -> bool:
    """Return whether this process has the sources of all custom parts in a setting's value."""
    return all(digest in _sources for digest in _DIGEST.findall(value))


def admit(trusted: Any, sources: Mapping[str, str], texts: Iterable[str]) -> None:
    """Allow this process to execute the custom parts in some texts, if the caller trusts or has their functions.

    ``trusted`` is True for all of the run's ``sources`` (by digest), or a function or several that trust their own
    source, if the run has the same one. A part that is not trusted is refused by name.
    """
    if trusted is True:
        trust(sources)
    elif trusted:
        several = isinstance(trusted, list | tuple) and not hasattr(trusted, "update")
        for function in trusted if several else [trusted]:
            custom_part(function)
    for text in texts:
        for digest in _DIGEST.findall(text):
            if digest in _sources:
                continue
            name = _name(text, digest)
            raise ConfigError(
                f"{name} is Python code stored in the run, and is executed only if you trust it: give trust=True "
                f"(--trust), or the same function as trust={name}; read it in {FOLDER}/{name}-{digest}.py of the run"
            )


def function_of(folder: str, part: PartSpec) -> Callable[..., Any]:
    """Return the function of a part; the source of a custom part is executed once in a process, if that has it."""
    if not part.digest:
        own = f".{part.name}" if _place(folder).is_dir() else ""
        return getattr(importlib.import_module(f"{PACKAGE}.{folder}{own}"), part.name)  # type: ignore[no-any-return]
    return _execute(part.name, part.digest)


@functools.cache
def _execute(name: str, digest: str) -> Callable[..., Any]:
    source = _sources.get(digest)
    if source is None:
        raise ConfigError(
            f"{name}@{digest} is code stored in the run; it is executed only if you trust it (trust=True, --trust)"
        )
    place = place_of(name, digest)
    for origin in re.findall(rf"^{capture.ORIGIN}(.*), line \d+$", source, re.MULTILINE):
        _reach_beside(Path(origin))
    linecache.cache[place] = (len(source), None, source.splitlines(keepends=True), place)
    module = ModuleType(f"workbench_part_{digest}")
    sys.modules[module.__name__] = module  # a dataclass looks for its module there
    space = vars(module)
    try:
        exec(compile(source, place, "exec"), space)
    except (Exception, SystemExit) as error:
        raise ConfigError(f"{name} cannot be loaded again: {line_about(error)}") from error
    function: Callable[..., Any] = space[name]
    return function


def line_about(error: BaseException) -> str:
    r"""Return the type and message of an error in a user's code as one line of at most `ERROR_MAX` characters.

    >>> line_about(ValueError("two\nlines"))
    'ValueError: two lines'
    """
    try:
        text = f"{type(error).__name__}: {error}".removesuffix(": ")
    except Exception:  # the message is the user's code, too
        text = type(error).__name__
    line = " ".join(text.split())
    return line if len(line) <= ERROR_MAX else f"{line[: ERROR_MAX - 1]}…"


def place_of(name: str, digest: str) -> str:
    return f"<{name}@{digest}>"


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
    function = inspect.unwrap(function_of(folder, part))
    return f"{part.name}, line {line_of(part.digest, function.__code__.co_firstlineno)}"  # type: ignore[attr-defined]


def without_options(value: str) -> str:
    """Return the value of a slot's setting without options. Parts with equal results share their memory.

    >>> without_options("trimmed(trim=0.25)@3f2a90bc12345678")
    'trimmed@3f2a90bc12345678'
    """
    return str(read_part(value)._replace(options={}))


def line_of(digest: str, number: int) -> int:
    """Return the line in the original file or notebook cell for a line of a stored source."""
    lines = _sources[digest].splitlines()
    for back in range(min(number, len(lines)) - 1, -1, -1):
        if lines[back].startswith(capture.ORIGIN):
            return int(lines[back].rpartition(" ")[2]) + number - back - 2
    return number


def changed_files(texts: Iterable[str]) -> list[str]:
    """Return a line for each custom function whose file has changed since the run, or is gone."""
    notes = []
    for digest in sorted({digest for text in texts for digest in _DIGEST.findall(text)}):
        blocks = re.split(rf"^{capture.ORIGIN}", _sources.get(digest, ""), flags=re.MULTILINE)[1:]
        for block in blocks:
            origin, _, text = block.partition("\n")
            path = Path(origin.rpartition(", line ")[0])
            if str(path) != capture.CELL and not _holds(path, text.rstrip()):
                name = next(iter(re.findall(r"^(?:(?:async )?def|class) (\w+)", text, re.MULTILINE)), "a function")
                now = f"was changed since the run: {name} is another now" if path.is_file() else f"is gone, with {name}"
                notes.append(f"{path} {now}; the run's own text is used")
    return notes


def _holds(path: Path, text: str) -> bool:
    """Return whether a file has a function's text, at any indentation."""
    try:
        with tokenize.open(path) as file:
            lines = file.read().splitlines()
    except (OSError, SyntaxError, UnicodeDecodeError):
        return False
    wanted = text.splitlines()
    starts = (n for n, line in enumerate(lines) if line.strip() == wanted[0].strip())
    return any(textwrap.dedent("\n".join(lines[n : n + len(wanted)])) == "\n".join(wanted) for n in starts)
