"""The user's cache of tokenized corpora and of checksums. Everything in it can be computed again."""

import contextlib
import json
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import xxhash

from workbench.host.cores import user_cache
from workbench.utils.files import write_private

FORMAT = 1
"""Part of every key, so that a new format misses the entries of an older one."""


def cache_path(key: Any, suffix: str) -> Path:
    """Return the path of the entry for a key of plain data."""
    return user_cache() / "data" / f"{xxhash.xxh3_128_hexdigest(json.dumps([FORMAT, key]).encode())}{suffix}"


def read_json(path: Path) -> Any:
    """Return an entry; None if it is missing or damaged."""
    try:
        return json.loads(path.read_bytes())
    except OSError, ValueError:
        return None


def write_entry(path: Path, content: bytes) -> None:
    """Write an entry, whole or not at all."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    write_private(path, content)


def cached_until_changed(locations: Iterable[str], key: Any, compute: Callable[[], Any]) -> Any:
    """Return ``compute()``, plain data, from the cache while no file at ``locations`` has changed.

    The inode's change time counts too: unlike the modification time, no tool can set it back.
    """
    try:
        stamps = [(s.st_ino, s.st_size, s.st_mtime_ns, s.st_ctime_ns) for s in map(os.stat, locations)]
    except OSError:
        return compute()  # which names the file
    path = cache_path([key, stamps], ".json")
    result = read_json(path)
    if result is None:
        result = compute()
        with contextlib.suppress(OSError):  # a read-only home costs only time
            write_entry(path, json.dumps(result).encode())
    return result
