"""Limits of this process's control groups (Linux, v1 and v2), as containers and SLURM set them."""

import math
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

MEMBERSHIP = Path("/proc/self/cgroup")
MOUNT = Path("/sys/fs/cgroup")
MEMORY_FILES = (
    ("memory.max", "memory.current", ("inactive_file", "active_file", "slab_reclaimable")),
    ("memory.limit_in_bytes", "memory.usage_in_bytes", ("total_inactive_file", "total_active_file")),
)
"""Limit, usage, and the entries of ``memory.stat`` for caches that the kernel reclaims: in v2 and in v1.

``MemAvailable`` counts the same for a machine. The entries ``file`` and ``cache`` would include tmpfs, which stays.
"""


class MemoryGroup(NamedTuple):
    """A group that limits memory.

    Attributes
    ----------
    inode
        Of its folder. Unlike its path, that is the same inside and outside of a container.
    limit_bytes
        Beyond this the kernel kills a process; infinite if it only throttles them.
    free_bytes
        What its processes can still take before either happens.
    """

    inode: int
    limit_bytes: float
    free_bytes: int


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
    return min((group.limit_bytes for group in memory_groups()), default=math.inf)


def memory_left() -> float:
    """Return the part of `memory_limit` that is not in use [bytes]."""
    return min((group.free_bytes for group in memory_groups()), default=math.inf)


def memory_groups() -> Iterator[MemoryGroup]:
    """Yield the groups that limit this process's memory, such as its SLURM step and that step's job."""
    for folder in _groups("memory"):
        for limit_file, usage_file, cache_entries in MEMORY_FILES:
            if not _words(folder / limit_file):
                continue
            words = _words(folder / "memory.stat")
            stat = {entry: int(value) for entry, value in pairwise(words) if value.isdecimal()}
            inherited = stat.get("hierarchical_memory_limit", math.inf)  # also from groups that a container hides
            limit = min(_read_bytes(folder / limit_file, default=math.inf), inherited)
            # SLURM sets this one to the job's request, and the limit to AllowedRAMSpace per cent of it.
            throttled_from = _read_bytes(folder / "memory.high", default=math.inf)
            ceiling = min(limit, throttled_from)
            if ceiling < math.inf:
                cache = sum(stat.get(entry, 0) for entry in cache_entries)
                used = max(0, _read_bytes(folder / usage_file, default=0) - cache)
                yield MemoryGroup(inode=folder.stat().st_ino, limit_bytes=limit, free_bytes=int(max(0, ceiling - used)))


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


def _read_bytes(path: Path, default: float) -> float:
    words = _words(path)
    return int(words[0]) if words and words[0].isdecimal() else default


def _words(path: Path) -> list[str]:
    try:
        return path.read_text(encoding="ascii").split()
    except OSError:
        return []
