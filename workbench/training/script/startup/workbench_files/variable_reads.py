"""Reads of environment variables, for which Python has no audit event. Only their names leave this module."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Any

LOG_VARIABLE = "WORKBENCH_READS"
"""That of `workbench_loop.file_reads`. A line about a variable has its ``name``, and its ``reader``'s file."""
MAIN = "__main__"
"""Stands for the file of a script's code that has none: under ``python -c``, or in ``torch.compile``."""
_ACCESSOR_MODULES = ("os", "collections.abc", "_collections_abc")


def watch_variables(note: Callable[[str, FrameType], None]) -> Callable[[], None]:
    """Call ``note(name, reader)`` whenever code looks a variable up, set or not; return a function that ends this."""
    # Modules hold references to these objects, so they cannot be replaced. Each lookup calls their `encodekey`.
    mappings: list[Any] = [mapping for mapping in (os.environ, os.environb) if hasattr(mapping, "encodekey")]
    originals = [(mapping, mapping.encodekey) for mapping in mappings]
    for mapping, encode in originals:
        mapping.encodekey = _wrap_encoder(encode, note)

    def stop() -> None:
        for mapping, encode in originals:
            mapping.encodekey = encode

    return stop


def _wrap_encoder(encode: Callable[[Any], bytes], note: Callable[[str, FrameType], None]) -> Callable[[Any], bytes]:
    def encode_and_note(name: Any) -> bytes:
        encoded = encode(name)
        frame = sys._getframe(1)
        if frame.f_code.co_name == "__getitem__" or _is_compiler(frame):
            while frame.f_back is not None and _is_accessor(frame):
                frame = frame.f_back
            note(os.fsdecode(name), frame)
        return encoded

    # As torch.compiler.assume_constant_result: torch.compile then calls it, and does not break its graph at _getframe.
    vars(encode_and_note)["_dynamo_marked_constant"] = True
    return encode_and_note


def _is_compiler(frame: FrameType) -> bool:
    """Return whether torch.compile makes a lookup for the code that it traces."""
    return frame.f_code.co_name == "invoke_and_store_as_constant"


def _is_accessor(frame: FrameType) -> bool:
    """Return whether a function looks up the names that its caller gives it, as getenv and expandvars do."""
    module = frame.f_globals.get("__name__")
    return module in _ACCESSOR_MODULES or (module == "posixpath" and frame.f_code.co_name != "expanduser")


def log_variable_reads() -> None:
    """In a copy that a sweep or an effect has started, log all later reads."""
    log = os.environ.get(LOG_VARIABLE)
    if log is None:
        return
    logged: set[tuple[str, str]] = set()

    def note(name: str, reader: FrameType) -> None:
        is_command = reader.f_code.co_filename == "<string>" and reader.f_globals.get("__name__") == MAIN
        path = MAIN if is_command or _is_compiler(reader) else reader.f_globals.get("__file__")
        if isinstance(path, str) and (name, path) not in logged:
            logged.add((name, path))
            with suppress(OSError), open(log, "a", encoding="utf-8") as file:
                file.write(json.dumps({"name": name, "reader": path}) + "\n")

    watch_variables(note)
