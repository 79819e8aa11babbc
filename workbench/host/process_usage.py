"""Counters of a process's use of cores and storage. Only Linux has those of threads and of bytes."""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

INPUT_WAITS = ("poll", "select", "wait_woken", "sk_wait", "stream", "pipe", "do_wait")
"""Parts of the names of the kernel functions in which a thread waits for a socket, a pipe or a child process."""


class UsageCounters(NamedTuple):
    """Totals since the start of a process, and its present state."""

    is_stopped: bool  # by a signal or a debugger
    cpu_s: float
    queued_s: dict[int, float]  # time spent waiting for a core, by thread id
    moved_bytes: int
    threads_on_disk: frozenset[int]  # those in uninterruptible sleep
    threads_on_input: frozenset[int]  # those that wait for a socket, a pipe or a child process


def read_counters(pid: int, thread_ids: Sequence[int]) -> UsageCounters | None:
    """Return the counters of a process, with the state of these threads; None if it is gone."""
    try:
        process = psutil.Process(pid)
        with process.oneshot():
            status = process.status()
            times = process.cpu_times()
    except psutil.Error:
        return None
    if status == psutil.STATUS_ZOMBIE:
        return None
    return UsageCounters(
        is_stopped=status in (psutil.STATUS_STOPPED, psutil.STATUS_TRACING_STOP),
        cpu_s=times.user + times.system,
        queued_s=_read_queued_s(pid),
        moved_bytes=_read_moved_bytes(pid),
        threads_on_disk=frozenset(thread_id for thread_id in thread_ids if _is_on_disk(pid, thread_id)),
        threads_on_input=frozenset(thread_id for thread_id in thread_ids if _is_on_input(pid, thread_id)),
    )


def _read_queued_s(pid: int) -> dict[int, float]:
    """Return each thread's time on a run queue, the second field of ``schedstat`` (the kernel's sched-stats.rst)."""
    queued_s = {}
    with suppress(OSError):
        for thread_id in os.listdir(f"/proc/{pid}/task"):
            with suppress(OSError, IndexError), open(f"/proc/{pid}/task/{thread_id}/schedstat", "rb") as file:
                queued_s[int(thread_id)] = int(file.read().split()[1]) / 1e9
    return queued_s


def _read_moved_bytes(pid: int) -> int:
    """Return the bytes of reads and writes, and those fetched from storage, which include pages of mapped files."""
    try:
        lines = Path(f"/proc/{pid}/io").read_text().splitlines()
    except OSError:
        return 0
    counters = dict(line.split(": ") for line in lines)
    return sum(int(counters.get(name, 0)) for name in ("rchar", "wchar", "read_bytes"))


def _is_on_disk(pid: int, thread_id: int) -> bool:
    try:
        stat = Path(f"/proc/{pid}/task/{thread_id}/stat").read_bytes()
    except OSError:
        return False
    return stat.rpartition(b") ")[2].startswith(b"D")  # the state follows the name, which may hold anything


def _is_on_input(pid: int, thread_id: int) -> bool:
    """Return whether a thread waits for input. No counter of a process has the bytes that it receives on sockets."""
    try:
        function = Path(f"/proc/{pid}/task/{thread_id}/wchan").read_text()
    except OSError:
        return False
    return any(part in function for part in INPUT_WAITS)
