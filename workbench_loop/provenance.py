"""Provenance of a script: its own source files, its libraries, and digests of its data."""

from __future__ import annotations

import hashlib
import inspect
import os
import platform
import re
import sys
import sysconfig
import traceback
from collections.abc import Mapping
from pathlib import Path
from types import FrameType
from typing import Any, Dict

import numpy as np

from workbench_loop.state import LoopRefusal

Sources = Dict[str, bytes]
"""The contents of a script's own Python files, by absolute path."""

LIBRARIES = ("numpy", "torch", "transformers", "accelerate", "lightning", "jax", "jaxlib", "flax", "optax")
NOT_OWN = ("workbench", "workbench_loop", "_remote_module_non_scriptable")
"""Packages that may lie beside a script; PyTorch writes the last one to a temporary folder."""

# Patterns for `has_match`
STEPS_SCHEDULER = rb"(?i)sched\w*(\[.*\]|\(\))?\.step\("  # as in scheduler.step(
SETS_GROUP_RATE = rb"""\[["']lr["']\]\s*([-+*/]?=[^=]|\.\w+_\()"""  # as in ["lr"] *= or ["lr"].fill_(
READS_OVER = rb"\.over\b"
CALLS_STOP = rb"learner\.stop\("

_COMMENT = re.compile(rb"(?m)(^|\s)#.*")


def read_script_sources() -> Sources:
    """Return the source of imported modules from the script's folder, the working folder and ``PYTHONPATH``."""
    python_path = [folder for folder in os.environ.get("PYTHONPATH", "").split(os.pathsep) if folder]
    # Each ends with a slash, so that it is a prefix only of the paths within it.
    own = tuple(os.path.join(os.path.abspath(folder), "") for folder in (sys.path[0], os.getcwd(), *python_path))
    installed = tuple(os.path.join(sysconfig.get_path(name), "") for name in ("stdlib", "purelib", "platlib"))
    sources = {}
    for name, module in list(sys.modules.items()):
        file = get_module_file(module)
        package, _, _ = name.partition(".")
        if file is None or not file.endswith(".py") or package in NOT_OWN:
            continue
        path = os.path.abspath(file)
        is_installed = path.startswith(installed) or "site-packages" in path or "dist-packages" in path
        is_own = name == "__main__" or (path.startswith(own) and not is_installed)
        if is_own and os.path.isfile(path):
            sources[path] = Path(path).read_bytes()
    return dict(sorted(sources.items()))


def get_module_file(module: Any) -> str | None:
    """Return the path of a module's file, if it has one."""
    file = getattr(module, "__dict__", {}).get("__file__")  # getattr would make a lazy module import
    return file if isinstance(file, str) else None


def has_match(sources: Sources, pattern: bytes) -> bool:
    """Return whether a regular expression matches in the script's own code, outside comments."""
    return any(re.search(pattern, _COMMENT.sub(b"", source)) for source in sources.values())


def find_script_frames(sources: Sources) -> list[tuple[FrameType, bytes]]:
    """Return the callers that are in the script's own files, each with its file's source; the innermost first."""
    frames = []
    for frame, _ in traceback.walk_stack(sys._getframe()):
        path = os.path.abspath(frame.f_code.co_filename)
        if path in sources:
            frames.append((frame, sources[path]))
    return frames


def read_variables(frame: FrameType) -> dict[str, Any]:
    """Return the global and local variables of a frame by name, without those that begin with two underscores."""
    variables = {**frame.f_globals, **frame.f_locals}
    if sys.version_info < (3, 13) and frame.f_code.co_flags & inspect.CO_OPTIMIZED:
        frame.f_locals.clear()  # before 3.13 a function's is a copy, which would keep this step's tensors alive
    return {name: value for name, value in variables.items() if not name.startswith("__")}


def read_caller_source() -> bytes | None:
    """Return the source of the innermost caller outside the client, which may be installed; None if it has no file."""
    frame = sys._getframe()
    while frame.f_back is not None and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    path = Path(frame.f_code.co_filename)
    if not path.is_file():
        return None
    return path.read_bytes()


def get_versions() -> dict[str, str]:
    """Return the versions of Python and of the imported libraries that decide a step's bits."""
    versions = {"python": platform.python_version()}
    for name in LIBRARIES:
        if name in sys.modules:
            versions[name] = str(getattr(sys.modules[name], "__version__", ""))
    return versions


def compute_split_digests() -> list[int]:
    """Return checksums of the subsets of data that a PyTorch script has made."""
    if "torch" not in sys.modules:
        return []
    from workbench_loop.torch_detectors import compute_subset_checksums

    return compute_subset_checksums()


def compute_batch_digest(batch: Any) -> str:
    """Return a digest of arrays, tensors, text and numbers in any nesting of mappings, lists and tuples."""
    hasher = hashlib.blake2b(digest_size=8)
    _hash_value(hasher, batch)
    return hasher.hexdigest()


def _hash_value(hasher: Any, value: Any) -> None:
    if isinstance(value, Mapping):
        for key in sorted(value, key=str):
            _hash_value(hasher, [str(key), value[key]])
    elif isinstance(value, (list, tuple)):
        for part in value:
            _hash_value(hasher, part)
    elif value is None or isinstance(value, (str, bytes, int, float)):
        hasher.update(repr(value).encode())
    else:
        if hasattr(value, "detach"):  # a PyTorch tensor
            value = value.detach().cpu()
            if value.is_floating_point():
                value = value.float()
            value = value.numpy()
        values = np.asarray(value)
        if values.dtype.hasobject:
            raise LoopRefusal("bad_argument", f"batch= holds a {type(value).__name__}; give it the input tensor")
        hasher.update(values.tobytes())
