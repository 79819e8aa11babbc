"""The checkpoints that a script reads before it joins. They explain why one copy begins elsewhere than another.

A file counts as a checkpoint if it has a usual suffix such as ``.pt``, or ``ckpt``, ``checkpoint`` or ``snapshot`` in
its name or in that of its folder.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress

from workbench_loop.file_view import loaded_paths
from workbench_loop.reads import is_tracked
from workbench_loop.reloads import CHECKPOINT_SUFFIXES

FILES_MAX = 64
"""Files that are remembered; the shards of a corpus may have the same suffixes."""
NAMED_MAX = 3
BLOCKS = 16
BLOCK_BYTES = 1 << 14


def loaded_files() -> dict[str, str]:
    """Return the `file_digest` of the last checkpoints that this process has read, by path."""
    paths: dict[str, str] = {}  # by digest: a library may open a file again at the place that the view has named
    for path in [path for path in loaded_paths() if _is_checkpoint(path)][-FILES_MAX:]:
        with suppress(OSError):
            paths.setdefault(file_digest(path), os.path.normpath(path))
    return {path: digest for digest, path in paths.items()}


def file_digest(path: str) -> str:
    """Return a digest of a file's size and of evenly spread blocks, since training changes nearly every weight."""
    with open(path, "rb") as file:
        size = file.seek(0, os.SEEK_END)
        state = hashlib.sha256(str(size).encode())
        for offset in range(0, size, max(size // BLOCKS, BLOCK_BYTES)):
            file.seek(offset)
            state.update(file.read(BLOCK_BYTES))
    return state.hexdigest()[:16]


def differing_files(first: Mapping[str, str], other: Mapping[str, str]) -> list[str]:
    """Return the paths whose content only one of two copies has read; two machines may have it under two paths.

    >>> differing_files({"/a/base.pt": "1"}, {"/b/base.pt": "1", "/b/last.pt": "2"})
    ['/b/last.pt']
    """
    shared = set(first.values()) & set(other.values())
    return list({path: None for path, digest in (*other.items(), *first.items()) if digest not in shared})


def files_text(paths: Iterable[str]) -> str:
    paths = sorted(paths, key=lambda path: path.endswith((".bin", ".pkl", ".tar")))  # these are often data
    rest = f" and {len(paths) - NAMED_MAX} more" if len(paths) > NAMED_MAX else ""
    return ", ".join(paths[:NAMED_MAX]) + rest


def _is_checkpoint(path: str) -> bool:
    name = os.path.join(*path.lower().split(os.sep)[-2:])
    is_named_so = any(word in name for word in ("ckpt", "checkpoint", "snapshot")) and not name.endswith(".py")
    return (is_named_so or name.endswith(CHECKPOINT_SUFFIXES)) and is_tracked(path) and os.path.isfile(path)
