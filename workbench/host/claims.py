"""Holders of this host's accelerators and memory, among the processes of one user.

A claim is a file that its process keeps locked, so it ends with that process at the latest.

Claimed memory counts against the machine, and against the control groups of its holder. So two SLURM jobs on a node
each have their own memory, while two steps share that of their job.
"""

import fcntl
import math
import os
import socket
import time
import uuid
import weakref
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from copy import replace
from enum import StrEnum
from pathlib import Path
from tempfile import gettempdir

import msgspec

from workbench.host.cgroups import memory_groups
from workbench.host.cores import MACHINE, free_memory_by_group
from workbench.host.file_systems import file_system_of

EVALUATOR_WAIT_S = 10.0
"""Longest wait for an evaluator to give up its devices [s]."""


class Tenant(StrEnum):
    """Kind of holder. All but a `PROCESS`, which may be an idle notebook, release devices when their work ends."""

    RUN = "run"
    POOL = "pool"
    SCRIPT = "script"
    PROCESS = "process"
    EVALUATOR = "evaluator"
    """It borrows vacant devices, and gives them up when other work claims them."""


class Holder(msgspec.Struct, frozen=True):
    """Work with its ``devices``, as `workbench.host.accelerators.identity_of` names them, and its expected memory.

    A `Claim` fills in ``cgroups``: the inode of each group that limits its memory, with the hard limit if there is one
    [bytes]. Releases before 0.12 leave it out, so their claims count in every group.
    """

    tenant: Tenant
    name: str
    devices: frozenset[str] = frozenset()
    host_bytes: int = 0
    pid: int = msgspec.field(default_factory=os.getpid)
    cgroups: dict[int, int | None] | None = None

    def is_within(self, group: int) -> bool:
        return group == MACHINE or self.cgroups is None or group in self.cgroups

    def __str__(self) -> str:
        return f"{self.name} (pid {self.pid})"


class Claim:
    """A holder's entry, until it is released or collected. Without a usable temporary folder nobody sees it."""

    def __init__(self, holder: Holder) -> None:
        self.holder = replace(holder, cgroups=_own_limits())
        stack = ExitStack()
        self.release = weakref.finalize(self, stack.close)
        with suppress(OSError):
            path = _folder() / f"{uuid.uuid4().hex}.draft"
            file = stack.enter_context(path.open("wb", buffering=0))
            stack.callback(path.unlink, missing_ok=True)
            fcntl.flock(file, fcntl.LOCK_EX)
            file.write(msgspec.json.encode(self.holder))
            stack.callback(path.rename(path.with_suffix(".json")).unlink, missing_ok=True)


def _own_limits() -> dict[int, int | None]:
    return {group.inode: int(group.limit_bytes) if group.limit_bytes < math.inf else None for group in memory_groups()}


def holders() -> list[Holder]:
    """Return the holders that keep what they have claimed."""
    return [holder for holder in _all_holders() if holder.tenant != Tenant.EVALUATOR]


def borrowed_devices() -> set[str]:
    """Return the devices of the evaluators."""
    return {device for holder in _all_holders() if holder.tenant == Tenant.EVALUATOR for device in holder.devices}


def await_evaluators(devices: frozenset[str]) -> None:
    """Wait until no evaluator has any of the devices that this process has just claimed."""
    deadline_s = time.monotonic() + EVALUATOR_WAIT_S
    while devices & borrowed_devices() and time.monotonic() < deadline_s:
        time.sleep(0.05)


def _all_holders() -> list[Holder]:
    """Return the holders of all claims, and delete the files of processes that have died."""
    try:
        return list(filter(None, map(_live_holder, sorted(_folder().glob("*.json")))))
    except OSError:
        return []


def _live_holder(path: Path) -> Holder | None:
    with suppress(OSError, msgspec.MsgspecError), path.open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return msgspec.json.decode(file.read(), type=Holder)
        path.unlink()
    return None


@contextmanager
def claiming() -> Iterator[list[Holder]]:
    """Yield the `holders`, to one caller at a time: two that start together must not choose the same devices."""
    with ExitStack() as stack:
        with suppress(OSError):
            fcntl.flock(stack.enter_context((_folder() / "lock").open("wb")), fcntl.LOCK_EX)
        yield holders()


def unclaimed_memory(others: list[Holder]) -> int:
    """Return the free memory without what these holders are still expected to take of it [bytes]."""
    return max(0, min(_unclaimed_by_group(others, share=1.0).values()))


def memory_blockers(others: list[Holder], needed_bytes: int, share: float) -> list[Holder]:
    """Return the holders in the groups that lack room for some work, if it and they take a ``share`` of their bytes."""
    full = [group for group, free in _unclaimed_by_group(others, share).items() if free < share * needed_bytes]
    return [holder for holder in others if holder.host_bytes and any(map(holder.is_within, full))]


def _unclaimed_by_group(others: list[Holder], share: float) -> dict[int, int]:
    # Work may claim again once it knows its model, and then the larger claim counts.
    by_size = sorted(others, key=lambda holder: holder.host_bytes)
    largest = {(holder.pid, holder.tenant): holder for holder in by_size if holder.host_bytes}
    to_come = [(holder, _bytes_to_come(holder, share)) for holder in largest.values()]
    return {
        group: free - sum(nbytes for holder, nbytes in to_come if holder.is_within(group))
        for group, free in free_memory_by_group().items()
    }


def _bytes_to_come(holder: Holder, share: float) -> int:
    """Return what a holder still lacks of a ``share`` of its claim; in another job it gets at most that job's limit."""
    own = _own_limits()
    limits = [limit for group, limit in (holder.cgroups or {}).items() if limit is not None and group not in own]
    expected = min([int(share * holder.host_bytes), *limits])
    return max(0, expected - resident_bytes(holder.pid))


def resident_bytes(pid: int) -> int:
    """Return the memory of a process and its descendants. On Linux, files count only if ``TMPDIR`` is in memory."""
    import psutil

    total = 0
    files: dict[int, int] = {}
    temporary = Path(gettempdir())
    has_files_in_memory = file_system_of(temporary).is_in_memory
    with suppress(psutil.Error):
        root = psutil.Process(pid)
        for process in (root, *root.children(recursive=True)):
            memory = process.memory_info()
            total += memory.rss - getattr(memory, "shared", 0)
            if has_files_in_memory:
                files |= _unnamed_files(process.pid, temporary)
    return total + sum(files.values())


def _unnamed_files(pid: int, folder: Path) -> dict[int, int]:
    """Return the sizes of a process's open files without a name on a folder's file system, by inode [bytes]."""
    sizes = {}
    with suppress(OSError):
        device = folder.stat().st_dev
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):  # it has just been closed
                info = link.stat()
                if info.st_dev == device and not info.st_nlink:
                    sizes[info.st_ino] = info.st_size
    return sizes


def _folder() -> Path:
    temporary = Path(gettempdir())
    name = f"workbench.claims.{os.getuid()}"
    # Not on a local disk, where containers with different host names share one machine.
    if file_system_of(temporary).is_remote:
        name += f".{socket.gethostname()}"
    folder = temporary / name
    folder.mkdir(mode=0o700, exist_ok=True)
    if folder.lstat().st_uid != os.getuid():
        raise PermissionError(f"{folder} belongs to another user")
    return folder
