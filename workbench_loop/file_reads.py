"""The files that a script or a custom part reads, which decide whether a stored result is still valid.

`watch_files` reports them from Python's audit events. A copy of a script appends them to a `ReadLog`, if a sweep or an
effect has started it.
"""

from __future__ import annotations

import functools
import glob
import os
import posix
import sys
from collections.abc import Callable
from json.encoder import encode_basestring_ascii
from typing import Any

from workbench_loop.file_view import is_view_busy, watch_loads
from workbench_loop.provenance import LIBRARIES, get_module_file

LOG_VARIABLE = "WORKBENCH_READS"
"""Environment variable with a file to which all copies append lines of JSON: path, is written, `changed_ns`."""
FOLDERS_MAX = 1 << 15
"""Results of `_find_tracked_prefix` that are cached."""
_ROOT = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))
_OURS = (os.path.dirname(__file__), os.path.join(_ROOT, "workbench"), os.path.join(_ROOT, "workbench_loop"))
_STDLIB = os.path.dirname(os.__file__)
_IGNORED = (*_OURS, _STDLIB, os.path.realpath(_STDLIB), "/proc", "/sys")  # uv and pyenv reach a Python by a link
_IGNORED_PREFIXES = tuple(os.path.join(folder, "") for folder in _IGNORED)
_IGNORED_NAMES = {"site-packages", "dist-packages", "__pycache__"}
_EVENTS = frozenset(["open", "exec", "os.listdir", "os.scandir", "os.rename"])


def is_tracked(path: str) -> bool:
    """Return whether an absolute path is the user's, and neither installed nor a cache of compiled code."""
    prefixes = _IGNORED_PREFIXES
    jax_cache = os.environ.get("JAX_COMPILATION_CACHE_DIR")
    if jax_cache:
        prefixes += (os.path.join(jax_cache, ""),)
    return not (path + os.sep).startswith(prefixes) and _IGNORED_NAMES.isdisjoint(path.split(os.sep))


def changed_ns(path: str) -> int:
    """Return the time of a file's last change [Unix time, ns], which no tool can set back; 0 if there is no file."""
    try:
        return posix.stat(path).st_ctime_ns  # os.stat would answer for a copy's view
    except (OSError, ValueError):
        return 0


def watch_files(note: Callable[[str, bool], None], is_noted: Callable[[object], bool] = lambda target: False) -> None:
    """From now on, call ``note`` whenever Python opens, imports, lists or renames something.

    Parameters
    ----------
    note
        Called with the absolute path, and whether it is written.
    is_noted
        Called with the first argument of an audit event. If it returns True, the event is left out.
    """

    def on_audit_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event not in _EVENTS or is_noted(arguments[0]):
            return
        subject = arguments[1] if event == "os.rename" else arguments[0]  # a renamed file counts under its new name
        target = getattr(subject, "co_filename", subject)  # "exec" has a code object
        if not isinstance(target, (str, bytes, os.PathLike)) or is_view_busy():
            return
        path = os.fsdecode(target)
        # The third argument of the event "open" has the flags.
        is_written = event == "os.rename" or (event == "open" and bool(arguments[2] & os.O_CREAT))
        try:
            if event == "exec":
                is_input = os.path.isfile(path)
            else:  # imports list every folder of sys.path
                is_input = "importlib" not in sys._getframe(1).f_code.co_filename
            if is_input:
                note(os.path.abspath(path), is_written)
        except (OSError, ValueError):  # the working folder may be gone, and native code has no frame
            return

    sys.addaudithook(on_audit_event)


class ReadLog:
    """The file of `LOG_VARIABLE`. Nothing is buffered, since a loader's workers end without flushing."""

    def __init__(self, path: str) -> None:
        self._reads: set[str] = set()
        self._writes = {path}  # the log does not list itself
        self._last_real_path = ""
        self._descriptor = posix.open(path, os.O_WRONLY | os.O_APPEND)

    def log_access(self, path: str, is_written: bool) -> None:
        """Log the first read and the first write of a user's file."""
        logged = self._writes if is_written else self._reads
        if path not in logged and is_tracked(path):
            logged.add(path)
            self.append_line(path, is_written, changed_ns(path))

    def log_load(self, path: str, real_path: str, stamp_ns: int) -> None:
        """Log the first read of a file through the copy's view; a listener of `watch_loads`.

        ``path`` is the script's name for the file, ``real_path`` is where the view leads, and ``stamp_ns`` is its
        `changed_ns`. If both are one file in a tracked folder, one line is logged. Otherwise each tracked path is an
        input.
        """
        self._last_real_path = real_path
        folder, _, name = path.rpartition("/")
        real_folder, _, real_name = real_path.rpartition("/")
        prefix = None
        if name == real_name:
            prefix = _find_tracked_prefix(folder, real_folder)
        if prefix is None:
            self.log_access(os.path.normpath(path), is_written=False)
            self.log_access(real_path, is_written=False)
            return
        normal_path = prefix + name
        if normal_path not in self._reads:
            self._reads.add(normal_path)
            self.append_line(normal_path, is_written=False, stamp_ns=stamp_ns)

    def is_last_load(self, target: object) -> bool:
        """Return whether the file of an audit event is the one that `log_load` has just logged.

        The view opens the very string object that it passed there, so identity tells this event from any other.
        """
        return target is self._last_real_path

    def append_line(self, path: str, is_written: bool, stamp_ns: int) -> None:
        flag = "true" if is_written else "false"  # json.dumps would take as long as the write
        os.write(self._descriptor, f"[{encode_basestring_ascii(path)}, {flag}, {stamp_ns}]\n".encode())


@functools.lru_cache(maxsize=FOLDERS_MAX)
def _find_tracked_prefix(folder: str, real_folder: str) -> str | None:
    """Return a normalised folder with a final slash, if it is tracked and is the ``real_folder`` on disk."""
    folder = os.path.normpath(folder or "/")
    try:
        is_same = folder == real_folder or os.path.samestat(posix.stat(folder), posix.stat(real_folder))
    except OSError:
        return None
    if is_same and is_tracked(folder):
        return os.path.join(folder, "")
    return None


def log_reads() -> None:
    """In a copy that a sweep or an effect has started, log its modules, its libraries and all later reads."""
    log_path = os.environ.get(LOG_VARIABLE, "")
    if not os.path.isfile(log_path):
        return
    log = ReadLog(log_path)
    for module in list(sys.modules.values()):
        file = get_module_file(module)
        if file is not None:
            log.log_access(os.path.abspath(file), is_written=False)
    for folder in sys.path:
        for path in glob.glob(os.path.join(glob.escape(os.path.abspath(folder)), "*.dist-info")):
            library, _, _ = os.path.basename(path).partition("-")
            if library in LIBRARIES:  # another version has another folder
                log.append_line(path, is_written=False, stamp_ns=changed_ns(path))
    watch_loads(log.log_load)
    watch_files(note=log.log_access, is_noted=log.is_last_load)
