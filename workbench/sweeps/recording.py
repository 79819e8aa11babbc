"""The record of a result's inputs, made by the process that trains it."""

import ast
import functools
import json
import os
import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from importlib.util import resolve_name
from pathlib import Path
from tempfile import NamedTemporaryFile
from types import FrameType
from typing import IO, NamedTuple

import psutil

import workbench
from workbench.config.custom_code.array_files import is_array_file
from workbench.tape.validity import (
    ARITHMETIC,
    CWD,
    UNKNOWN,
    VARIABLE_PREFIX,
    changed_inputs,
    content_digest,
    software,
    source_files,
    variable_digest,
)
from workbench.training.script.startup.workbench_files.variable_reads import watch_variables
from workbench.utils.environ import caller_environment
from workbench.utils.keys.command_keys import PREFIX
from workbench_loop.file_reads import LOG_VARIABLE, changed_ns, is_tracked, watch_files

_CUSTOM_PART = re.compile(r"<\w+@[0-9a-f]{16}>")
"""File name of the code of a custom part (`workbench.config.registry.place_of`)."""
_PLACEMENT_VARIABLE = re.compile(r"\w+_VISIBLE_(DEVICES|CHIPS)|OMP_NUM_THREADS|PYTHONPATH|RAY_\w+")
"""Variables that are no inputs, since Ray sets them for its workers, which do not know the caller's values."""


class UserFiles(NamedTuple):
    """The ``sources`` of a task's custom parts, further files that it may read, and its script's working folder.

    The ``key_variables`` are those whose values the script's command gets.
    """

    sources: Sequence[str] = ()
    named: Sequence[str] = ()
    cwd: str = ""
    key_variables: Sequence[str] = ()


@contextmanager
def recording(files: UserFiles) -> Iterator[dict[str, str]]:
    """Yield the inputs of the training in this context; they are complete once it has ended."""
    environment = caller_environment()
    inputs = dict(loaded_software())
    with tracking(files.sources), read_log() as log:
        began_ns = changed_ns(log.name)  # the clock of files lags behind time.time()
        yield inputs
        rows = list(map(json.loads, log))
    inputs |= _logged_inputs([row for row in rows if not isinstance(row, dict)], files, began_ns)
    names = {row["name"] for row in rows if isinstance(row, dict) and is_tracked(row["reader"])}
    names.update(name for name in files.key_variables if not name.startswith(PREFIX))  # the others name their value
    inputs |= _variable_inputs(sorted(names), environment)
    if files.sources and (digests := read_tracker().digests()):
        inputs |= digests | {CWD: os.getcwd()}


@contextmanager
def read_log() -> Iterator[IO[str]]:
    """Yield the file in which copies of a script that start in this context log their reads.

    Such copies never change the user's files, not even in a trial.
    """
    with NamedTemporaryFile("r", encoding="utf-8", prefix="workbench-reads-") as log:
        os.environ[LOG_VARIABLE] = log.name
        try:
            yield log
        finally:
            os.environ.pop(LOG_VARIABLE, None)


@contextmanager
def tracking(sources: Sequence[str]) -> Iterator[None]:
    """Note this process's software, and what these custom parts read; execute them only in this context."""
    loaded_software()
    for source in sources:
        read_tracker().add_named_in(source)
    with ExitStack() as stack:
        if sources:
            stack.callback(watch_variables(functools.partial(read_tracker().note_variable, caller_environment())))
        yield


def has_current_software() -> bool:
    """Return whether this process is known to compute with the built-in parts as a new one would."""
    return not changed_inputs(loaded_software())


@functools.cache
def loaded_software() -> dict[str, str]:
    """Return the `software` of this process, which keeps the modules that it has loaded."""
    is_edited = max(map(changed_ns, source_files())) > workbench._IMPORTED_NS
    return software() | ({ARITHMETIC: UNKNOWN} if is_edited else {})


def _logged_inputs(rows: list[tuple[str, bool, int]], files: UserFiles, began_ns: int) -> dict[str, str]:
    """Return the digests of what a script's copies have read or name, without what they have made themselves."""
    written = {path for path, is_written, _ in rows if is_written}
    first_read = {path: stamp_ns for path, _, stamp_ns in reversed(rows)}
    # A checkpoint that a script resumes from is an input, since its copies overwrite only their private versions.
    is_written_first = {path: is_written for path, is_written, _ in reversed(rows)}
    written -= {path for path in written if not is_written_first[path] and 0 < first_read[path] == changed_ns(path)}
    modules = {path for path in first_read if path.endswith(".py") and os.path.isfile(path)}
    literals = (path for module in modules for path in _named_in(Path(module).read_bytes(), files.cwd))
    digests = {}
    for path in sorted({*first_read, *map(os.path.abspath, files.named), *literals} - written):
        now_ns = changed_ns(path)
        read_ns = first_read.get(path, now_ns)
        if read_ns > began_ns and path not in modules:  # native code writes without an audit event
            continue
        if read_ns == now_ns:
            digests[path] = content_digest(path)
        elif read_ns and os.path.isfile(path):
            digests[path] = UNKNOWN
    return digests


def _variable_inputs(names: Iterable[str], environment: Mapping[str, str]) -> dict[str, str]:
    """Return the inputs for variables that were read, with their values in the caller's ``environment``.

    The reader may have seen another value, which we, a launcher or its own code have set. That follows from the inputs.
    """
    tracked = (name for name in names if not _PLACEMENT_VARIABLE.fullmatch(name))
    return {VARIABLE_PREFIX + name: variable_digest(name, environment) for name in tracked}


def _nodes(source: str | bytes) -> Iterable[ast.AST]:
    try:
        return ast.walk(ast.parse(source))
    except SyntaxError, ValueError:  # a script may have another Python
        return ()


def _named_in(source: str | bytes, cwd: str = "") -> list[str]:
    """Return the files that a source names: native libraries open them without an audit event."""
    texts = (node.value for node in _nodes(source) if isinstance(node, ast.Constant) and isinstance(node.value, str))
    paths = (os.path.abspath(os.path.join(cwd, text)) for text in texts)
    return [path for path in paths if os.path.isfile(path) and is_tracked(path)]


def _loaded_imports(source: str | bytes, package: str = "") -> dict[str, str]:
    """Return the packages by path of the user's modules that a source imports, and that this process has loaded."""
    names = []
    for node in _nodes(source):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and (package or not node.level):
            parent = resolve_name("." * node.level + (node.module or ""), package)
            names += [parent, *(f"{parent}.{alias.name}" for alias in node.names)]
    specs = filter(None, (getattr(sys.modules.get(name), "__spec__", None) for name in names))
    return {spec.origin: spec.parent for spec in specs if spec.has_location and is_tracked(spec.origin)}


class ReadTracker:
    """Modules, files, folders and variables that custom parts have read in this process, with their digests then.

    Nothing is forgotten between runs: a later run uses the modules and caches that an earlier one has loaded.
    """

    def __init__(self) -> None:
        self._digests: dict[str, str] = {}
        self._written: set[str] = set()

    def digests(self) -> dict[str, str]:
        """Return the digests by path, without the files that the parts write, such as their logs."""
        return {path: digest for path, digest in self._digests.items() if path not in self._written}

    def add_named_in(self, source: str | bytes, package: str = "") -> None:
        """Add what a source uses without an audit event: the files that it names, and modules that are loaded."""
        for path in _named_in(source):
            self._add(path)
        for path, parent in _loaded_imports(source, package).items():
            if path not in self._digests:
                self._add(path, parent)
                if changed_ns(path) / 1e9 > psutil.Process().create_time():  # it may be an earlier text that runs
                    self._digests[path] = UNKNOWN

    def note(self, path: str, is_written: bool) -> None:
        """Take an event of `watch_files`."""
        if not is_tracked(path) or not _inside_custom_part(sys._getframe(1)) or is_array_file(path):
            return
        if is_written:
            self._written.add(path)
        else:
            self._add(path)

    def note_variable(self, environment: Mapping[str, str], name: str, reader: FrameType) -> None:
        """Take an event of `watch_variables`, unless a library has read the variable."""
        if reader.f_globals is is_tracked.__globals__:  # it reads a variable itself
            return
        path = reader.f_code.co_filename
        is_users = _CUSTOM_PART.fullmatch(path) or (os.path.isabs(path) and is_tracked(path))
        if not is_users or not _inside_custom_part(reader):
            return
        for key, digest in _variable_inputs([name], environment).items():
            if self._digests.setdefault(key, digest) != digest:  # a module may still hold the earlier value
                self._digests[key] = UNKNOWN

    def _add(self, path: str, package: str = "") -> None:
        if path not in self._digests:
            self._digests[path] = content_digest(path)
            if path.endswith(".py") and os.path.isfile(path):
                self.add_named_in(Path(path).read_bytes(), package)


def _inside_custom_part(frame: FrameType | None) -> bool:
    """Return whether a part has made a call, and not the tracker, which opens files to hash them."""
    while frame is not None:
        file = frame.f_code.co_filename  # once, since each access to a frame's code is an audit event
        if file == __file__:
            break
        if _CUSTOM_PART.fullmatch(file):
            return True
        frame = frame.f_back
    return False


@functools.cache
def read_tracker() -> ReadTracker:
    """Return the tracker of this process; an audit hook cannot be removed, so there is only one."""
    tracker = ReadTracker()
    watch_files(tracker.note)
    return tracker
