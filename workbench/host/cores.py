"""Cores and devices of each learner, and the user's cache folder."""

import math
import os
from collections.abc import Sequence
from pathlib import Path

from workbench.errors import ConfigError
from workbench.host import cgroups

NOWHERE = "none"
SPREAD = "spread"
APART = "apart"
CORE_MAX = 1 << 16
MACHINE = 0
"""The whole machine, among the inodes of control groups."""


def visible_cores() -> int:
    """Return the cores on which this process may run; JAX starts a thread for each."""
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def usable_cores() -> int:
    """Return the cores that this process can keep busy, within the CPU quota of its container."""
    return math.ceil(min(visible_cores(), cgroups.cpu_quota()))


def total_memory() -> int:
    """Return the memory of this machine, or the limit of its container or job [bytes]."""
    import psutil

    return int(min(psutil.virtual_memory().total, cgroups.memory_limit()))


def free_memory() -> int:
    """Return the part of `total_memory` that processes can still get [bytes]."""
    import psutil

    return int(min(psutil.virtual_memory().available, cgroups.memory_left()))


def free_memory_by_group() -> dict[int, int]:
    """Return what is free on the `MACHINE`, and in each control group that limits this process, by inode [bytes]."""
    import psutil

    in_groups = {group.inode: group.free_bytes for group in cgroups.memory_groups()}
    return {MACHINE: psutil.virtual_memory().available} | in_groups


def parse_cores(text: str) -> list[tuple[int, ...]]:
    """Return the cores of each learner from lists such as ``0,1 2-3``; none for ``none``, ``spread`` and ``apart``.

    >>> parse_cores("0,1 2-3")
    [(0, 1), (2, 3)]
    """
    if text in (NOWHERE, SPREAD, APART):
        return []
    lists = [_one_list(words) for words in text.split()]
    if not lists:
        raise ValueError(text)
    return lists


def _one_list(words: str) -> tuple[int, ...]:
    cores: set[int] = set()
    for word in words.split(","):
        first, dash, last = word.partition("-")
        low = int(first)
        high = int(last) if dash else int(first)
        if not (first + last).isdecimal() or not 0 <= low <= high < CORE_MAX:
            raise ValueError(words)
        cores.update(range(low, high + 1))
    return tuple(sorted(cores))


def cores_of(text: str, learner: int, learners: int, available: Sequence[int]) -> tuple[int, ...]:
    """Return the cores of a learner for ``machine.cores``, empty if it may use all.

    ``spread`` distributes the ``available`` cores as evenly as possible; if there are fewer cores than learners, some
    learners share one.

    >>> [cores_of("spread", m, 2, range(5)) for m in range(2)]
    [(0, 1), (2, 3, 4)]
    >>> [cores_of("spread", m, 3, range(2)) for m in range(3)]
    [(0,), (1,), (0,)]
    """
    lists = parse_cores(text)
    if lists:
        return lists[learner]
    if text != SPREAD or not available:
        return ()
    cores = sorted(available)
    if len(cores) < learners:
        return (cores[learner % len(cores)],)
    return tuple(cores[learner * len(cores) // learners : (learner + 1) * len(cores) // learners])


def apart(learners: int, threads: int, available: Sequence[int]) -> list[tuple[int, ...]]:
    """Return the cores for ``machine.cores = apart``: those of each learner's steps, then those for everything else.

    It raises `ValueError` if no core is left for the other processes.

    >>> apart(2, 2, range(6))
    [(0, 1), (2, 3), (4, 5)]
    """
    cores = sorted(available)
    taken = learners * threads
    if taken >= len(cores):
        raise ValueError(
            f"{learners} learners of {threads} threads use all {len(cores)} cores; the syncer needs one too"
        )
    return [*(tuple(cores[m * threads : (m + 1) * threads]) for m in range(learners)), tuple(cores[taken:])]


DATA = "data"
MODEL = "model"
DEVICES_MAX = 4096


def parse_mesh(text: str) -> dict[str, int]:
    """Return the devices along each axis of a learner's mesh; raise `ValueError` for another text.

    >>> parse_mesh("data=2,model=2")
    {'data': 2, 'model': 2}
    """
    axes: dict[str, int] = {}
    for word in filter(None, text.split(",")):
        name, _, count = word.strip().partition("=")
        if name not in (DATA, MODEL) or name in axes or not count.isdecimal() or not 1 <= int(count) <= DEVICES_MAX:
            raise ValueError(word)
        axes[name] = int(count)
    return axes


def split_meshes(text: str) -> list[str]:
    """Return the meshes in a list with one for each learner.

    >>> split_meshes("data=1 data=2, model=2")
    ['data=1', 'data=2,model=2']
    """
    return ",".join(part.strip() for part in text.split(",")).split()


def size_of(text: str) -> int:
    return math.prod(parse_mesh(text).values())


def check_hosts(text: str, hosts: int) -> None:
    """Refuse a mesh that cannot be laid over so many hosts, with one that can."""
    axes = parse_mesh(text)
    if next(iter(axes), "") == DATA and axes[DATA] % hosts == 0:
        return
    others = [f"{name}={count}" for name, count in axes.items() if name != DATA]
    fits = -(-axes.get(DATA, 1) // hosts) * hosts
    raise ConfigError(
        f"inner.mesh = {text!r} cannot be laid over {hosts} hosts: data stands first, and is a multiple of them; type "
        f"--mesh {','.join([f'{DATA}={fits}', *others])} on each of them"
    )


def user_cache() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "workbench"
