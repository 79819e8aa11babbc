"""The checkpoints that a script reads.

Those that it reads before it joins explain why one copy begins elsewhere than another. There a file counts as a
checkpoint if it has a usual suffix such as ``.pt``, or ``ckpt``, ``checkpoint`` or ``snapshot`` in its name or in that
of its folder. A checkpoint that the script reads after its loop may replace the run's final weights, which is worth a
warning.
"""

from __future__ import annotations

import hashlib
import os
import sys
import tempfile
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from workbench_loop.file_reads import is_tracked
from workbench_loop.file_view import is_view_busy, list_loaded_paths
from workbench_loop.script_warnings import warn

CHECKPOINT_SUFFIXES = (".pt", ".pth", ".ckpt", ".bin", ".tar", ".npz", ".pkl", ".msgpack", ".eqx", ".safetensors")
FILES_MAX = 64
"""Files that are remembered; the shards of a corpus may have the same suffixes."""
NAMED_MAX = 3
"""Files that a message names."""
BLOCKS = 16
"""Evenly spread places at which `BLOCK_BYTES` of a large file enter its digest."""
BLOCK_BYTES = 1 << 14


def digest_loaded_checkpoints() -> dict[str, str]:
    """Return the digests of the last checkpoints that this process has read, by path."""
    checkpoints = [path for path in list_loaded_paths() if _is_checkpoint(path)]
    # A library may open a file again under the path to which the view has redirected it.
    # So only the first path of each content is kept.
    path_by_digest: dict[str, str] = {}
    for path in checkpoints[-FILES_MAX:]:
        with suppress(OSError):
            path_by_digest.setdefault(_compute_file_digest(path), os.path.normpath(path))
    return {path: digest for digest, path in path_by_digest.items()}


def find_differing_files(first: Mapping[str, str], other: Mapping[str, str]) -> list[str]:
    """Return the paths whose content only one of two copies has read; two machines may have it under two paths.

    Both arguments have digests by path.

    >>> find_differing_files({"/a/base.pt": "1"}, {"/b/base.pt": "1", "/b/last.pt": "2"})
    ['/b/last.pt']
    """
    shared = set(first.values()) & set(other.values())
    paths = [path for path, digest in (*other.items(), *first.items()) if digest not in shared]
    return list(dict.fromkeys(paths))


def format_paths(paths: Iterable[str]) -> str:
    """Return the first few paths for a message, and the number of the others."""
    paths = sorted(paths, key=lambda path: path.endswith((".bin", ".pkl", ".tar")))  # these are often data
    text = ", ".join(paths[:NAMED_MAX])
    if len(paths) > NAMED_MAX:
        text += f" and {len(paths) - NAMED_MAX} more"
    return text


def watch_checkpoint_reloads(began_s: float) -> None:
    """From now on, warn if Python reads a checkpoint that was written between ``began_s`` [Unix time] and now."""
    with tempfile.TemporaryFile() as file:  # the clock of files lags behind time.time()
        ended_s = os.fstat(file.fileno()).st_mtime

    def on_audit_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event != "open":
            return
        target, _mode, flags = arguments
        if flags & (os.O_WRONLY | os.O_RDWR) or is_view_busy():
            return
        with suppress(OSError, TypeError, ValueError):
            path = os.fsdecode(target)
            if path.endswith(CHECKPOINT_SUFFIXES) and began_s <= os.stat(path).st_mtime < ended_s:
                warn(
                    "reloads_checkpoint",
                    f"after its loop the script reads {os.path.basename(path)}, which one learner saved before the "
                    "last merge; to test and save the run's final weights, skip that load if learner.over",
                )

    sys.addaudithook(on_audit_event)


def _compute_file_digest(path: str) -> str:
    """Return a digest of a file's size and of evenly spread blocks, since training changes nearly every weight."""
    with open(path, "rb") as file:
        size_bytes = file.seek(0, os.SEEK_END)
        hasher = hashlib.sha256(str(size_bytes).encode())
        for offset in range(0, size_bytes, max(size_bytes // BLOCKS, BLOCK_BYTES)):
            file.seek(offset)
            hasher.update(file.read(BLOCK_BYTES))
    return hasher.hexdigest()[:16]


def _is_checkpoint(path: str) -> bool:
    """Return whether a path is a file of the user's, with a checkpoint's suffix or with such a word in its name."""
    name = os.path.join(*path.lower().split(os.sep)[-2:])  # the names of the folder and of the file
    is_named_so = any(word in name for word in ("ckpt", "checkpoint", "snapshot")) and not name.endswith(".py")
    return (is_named_so or name.endswith(CHECKPOINT_SUFFIXES)) and is_tracked(path) and os.path.isfile(path)
