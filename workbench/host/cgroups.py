"""Limits of this process's control groups (Linux, v1 and v2), as containers and SLURM set them."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

MEMBERSHIP = Path("/proc/self/cgroup")
MOUNT = Path("/sys/fs/cgroup")
MEMORY_FILES = (
    ("memory.max", "memory.current", "inactive_file"),
    ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_inactive_file"),
)
"""Limit, usage, and the entry of ``memory.stat`` for page cache that can be dropped: in v2 and in v1."""


def cpu_quota() -> float:
    """Return the CPU time that this process's groups may use [cores]; infinite without a limit."""
    quotas = [math.inf]
    for group in _groups("cpu"):
        words = _words(group / "cpu.max") or _words(group / "cpu.cfs_quota_us") + _words(group / "cpu.cfs_period_us")
        if len(words) == 2 and words[0].isdecimal():  # "max" and -1 stand for no limit
            quotas.append(int(words[0]) / int(words[1]))
    return min(quotas)


def memory_limit() -> float:
    """Return the memory that this process's groups may use [bytes]; infinite without a limit."""
    return min((limit for limit, _ in _memory()), default=math.inf)


def memory_left() -> float:
    """Return the part of `memory_limit` that is not in use [bytes]."""
    return min((max(0, limit - used) for limit, used in _memory()), default=math.inf)


def _memory() -> Iterator[tuple[int, int]]:
    for group in _groups("memory"):
        for limit_file, usage_file, cache_entry in MEMORY_FILES:
            limit = _words(group / limit_file)
            if limit and limit[0].isdecimal():
                stat, usage = _words(group / "memory.stat"), _words(group / usage_file) or ["0"]
                cache = int(stat[stat.index(cache_entry) + 1]) if cache_entry in stat else 0
                yield int(limit[0]), max(0, int(usage[0]) - cache)


def _groups(controller: str) -> Iterator[Path]:
    """Yield the folders of this process's group and of all above it, since the limit of each applies.

    In a container the top folder may be the group itself, and the others missing.
    """
    with suppress(OSError):
        for line in MEMBERSHIP.read_text(encoding="utf-8", errors="replace").splitlines():
            _, controllers, path = line.split(":", 2)
            if not controllers or controller in controllers.split(","):
                top = MOUNT / controller if controllers else MOUNT
                group = Path(path.lstrip("/"))
                yield from (top / folder for folder in (group, *group.parents))


def _words(path: Path) -> list[str]:
    try:
        return path.read_text(encoding="ascii").split()
    except OSError:
        return []
