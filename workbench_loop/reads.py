"""The files that a script or a custom part reads, which decide whether a stored result is still valid."""

from __future__ import annotations

import glob
import json
import os
import posix
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from workbench_loop.file_view import is_view_busy
from workbench_loop.provenance import LIBRARIES

LOG_VARIABLE = "WORKBENCH_READS"
"""Environment variable with a file to which all copies append lines of JSON: path, is written, `changed_ns`."""
_ROOT = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))
_OURS = (os.path.dirname(__file__), os.path.join(_ROOT, "workbench"), os.path.join(_ROOT, "workbench_loop"))
_IGNORED = (*_OURS, os.path.dirname(os.__file__), "/proc", "/sys")
_IGNORED_NAMES = {"site-packages", "dist-packages", "__pycache__"}


def is_tracked(path: str) -> bool:
    """Return whether an absolute path is the user's, and neither installed nor a cache of compiled code."""
    folders = filter(None, (*_IGNORED, os.environ.get("JAX_COMPILATION_CACHE_DIR")))
    is_inside = (path + os.sep).startswith(tuple(os.path.join(folder, "") for folder in folders))
    return not is_inside and _IGNORED_NAMES.isdisjoint(path.split(os.sep))


def changed_ns(path: str) -> int:
    """Return the time of a file's last change [Unix time, ns], which no tool can set back; 0 if there is no file."""
    try:
        return posix.stat(path).st_ctime_ns  # os.stat would answer for a copy's view
    except (OSError, ValueError):
        return 0


def watch_files(note: Callable[[str, bool], None]) -> None:
    """From now on, call ``note(path, is_written)`` whenever Python opens, imports or lists something."""

    def on_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event not in ("open", "exec", "os.listdir", "os.scandir", "os.rename"):
            return
        target = arguments[1] if event == "os.rename" else getattr(arguments[0], "co_filename", arguments[0])
        caller = sys._getframe().f_back
        if caller is None or not isinstance(target, (str, bytes, os.PathLike)):
            return
        if is_view_busy():
            return
        # Imports list every folder of sys.path.
        counts = os.path.isfile(target) if event == "exec" else "importlib" not in caller.f_code.co_filename
        is_written = event == "os.rename" or (event == "open" and bool(arguments[2] & os.O_CREAT))
        if counts:
            with suppress(OSError):  # the working folder may be gone
                note(os.path.abspath(os.fsdecode(target)), is_written)

    sys.addaudithook(on_event)


def log_reads() -> None:
    """In a copy that a sweep or an effect has started, log its modules, its libraries and all later reads."""
    log = os.environ.get(LOG_VARIABLE, "")
    if not os.path.isfile(log):
        return
    logged = {(log, True)}

    def append(path: str, is_written: bool) -> None:
        with open(log, "a", encoding="utf-8") as file:
            file.write(json.dumps([path, is_written, changed_ns(path)]) + "\n")

    def note(path: str, is_written: bool) -> None:
        if (path, is_written) not in logged and is_tracked(path):
            logged.add((path, is_written))
            append(path, is_written)

    for module in list(sys.modules.values()):
        file = getattr(module, "__dict__", {}).get("__file__")  # getattr would make a lazy module import
        if isinstance(file, str):
            note(os.path.abspath(file), False)
    for folder in sys.path:
        for path in glob.glob(os.path.join(glob.escape(os.path.abspath(folder)), "*.dist-info")):
            if os.path.basename(path).partition("-")[0] in LIBRARIES:  # another version has another folder
                append(path, False)
    watch_files(note)
