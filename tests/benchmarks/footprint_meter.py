"""Peaks of memory and disk of ``workbench`` commands with all their processes, stage by stage (Linux).

Memory is what the system cannot drop: the anonymous part of each process's proportional set size, and shared memory.
Disk space includes temporary files without a name.
"""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil

SAMPLE_EVERY_S = 0.05
SAMPLING_SHARE = 0.05
"""Most of a core that sampling takes; the kernel walks all pages of a process for each sample."""
SPARE_BYTES = 700_000_000
"""Free memory of the machine below which the commands are ended, before the kernel ends something else."""
SHARED = Path("/dev/shm")


@dataclass
class Usage:
    """Peaks of a stage [bytes], and its times."""

    memory_bytes: int = 0
    shared_bytes: int = 0  # the part of the memory that is in /dev/shm
    disk_bytes: int = 0
    cpu_s: float = 0.0
    wall_s: float = 0.0
    process_bytes: dict[str, int] = field(default_factory=dict)  # of the largest process of each name


class FootprintMeter:
    """Starts commands and samples them in a thread; leaving the context ends those that still run."""

    def __init__(self, folder: Path) -> None:
        self.log = folder / "commands.log"
        self._folder = folder
        self._commands: list[subprocess.Popen[bytes]] = []
        self._cpu_s: dict[psutil.Process, float] = {}
        self._shared_folders: set[Path] = set()
        self._usage = Usage()
        self._began = time.monotonic()
        self._disk_before = 0
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._watch, daemon=True)

    def __enter__(self) -> FootprintMeter:
        self._thread.start()
        return self

    def __exit__(self, *raised: object) -> None:
        self._closed.set()
        self._thread.join()
        self._kill_all()
        for command in self._commands:
            command.wait()

    def start(self, *arguments: object, continues: Path | None = None) -> subprocess.Popen[bytes]:
        """Start a command. Of the files that exist already, only those of the run that it ``continues`` count."""
        words = [sys.executable, "-m", "workbench", *map(str, arguments)]
        temporary = self._folder / "tmp"
        temporary.mkdir(exist_ok=True)
        with self._lock, self.log.open("ab") as log:
            self._disk_before = _stored_bytes([self._folder]) - _stored_bytes([continues] if continues else [])
            self._usage = Usage()
            self._began = time.monotonic()
            command = subprocess.Popen(words, stdout=log, stderr=log, env=os.environ | {"TMPDIR": str(temporary)})
            self._commands.append(command)
            self._cpu_s[psutil.Process(command.pid)] = 0.0
        return command

    def end_stage(self) -> Usage:
        """Return the usage since the start of the last command, or the end of the last stage."""
        with self._lock:
            self._sample()
            usage = self._usage
            usage.wall_s = time.monotonic() - self._began
            self._usage = Usage()
            self._began = time.monotonic()
        return usage

    def _watch(self) -> None:
        pause_s = SAMPLE_EVERY_S
        while not self._closed.wait(pause_s):
            began = time.thread_time()
            with self._lock:
                self._sample()
                if psutil.virtual_memory().available < SPARE_BYTES:
                    print(f"the machine is out of memory at {self._usage}", file=sys.stderr)
                    self._kill_all()
            pause_s = max(SAMPLE_EVERY_S, (time.thread_time() - began) / SAMPLING_SHARE)

    def _processes(self) -> list[psutil.Process]:
        """Return the living processes of all commands, also those whose parent has ended since they were seen."""
        descendants: set[psutil.Process] = set()
        for process in list(self._cpu_s):  # parents come first
            if process not in descendants and process.is_running():
                with suppress(psutil.Error):
                    for child in process.children(recursive=True):
                        descendants.add(child)
                        self._cpu_s.setdefault(child, 0.0)
        return [process for process in self._cpu_s if process.is_running()]

    def _sample(self) -> None:
        usage = self._usage
        private_bytes = mapped_shared_bytes = 0
        unnamed: dict[int, int] = {}
        for process in self._processes():
            with suppress(OSError, KeyError, psutil.Error):  # it has just ended
                sizes = _proportional_sizes(process.pid)
                private_bytes += sizes["Pss_Anon"]
                mapped_shared_bytes += sizes["Pss_Shmem"]
                unnamed |= _unnamed_files(process.pid, self._folder)
                name = process.name()
                usage.process_bytes[name] = max(usage.process_bytes.get(name, 0), sizes["Pss_Anon"])
                cpu_s = sum(process.cpu_times()[:2])
                usage.cpu_s += cpu_s - self._cpu_s[process]
                self._cpu_s[process] = cpu_s
                if "supervisor" in name:  # it holds a lock in the run's folder of shared memory
                    folders = (Path(file.path).parent for file in process.open_files())
                    self._shared_folders.update(folder for folder in folders if folder.parent == SHARED)
        shared_bytes = max(mapped_shared_bytes, _stored_bytes(self._shared_folders))
        usage.shared_bytes = max(usage.shared_bytes, shared_bytes)
        usage.memory_bytes = max(usage.memory_bytes, private_bytes + shared_bytes)
        disk_bytes = _stored_bytes([self._folder]) - self._disk_before + sum(unnamed.values())
        usage.disk_bytes = max(usage.disk_bytes, disk_bytes)

    def _kill_all(self) -> None:
        for process in self._processes():
            with suppress(psutil.Error):
                process.kill()


def _proportional_sizes(pid: int) -> dict[str, int]:
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return {line.partition(":")[0]: 1024 * int(line.split()[1]) for line in lines if line.startswith("Pss")}


def _unnamed_files(pid: int, folder: Path) -> dict[int, int]:
    """Return the sizes of a process's open files that have no name any more below a folder, by inode [bytes]."""
    sizes = {}
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            status = link.stat()
            if not status.st_nlink and link.readlink().is_relative_to(folder):
                sizes[status.st_ino] = 512 * status.st_blocks
    return sizes


def _stored_bytes(folders: Iterable[Path]) -> int:
    """Return the space that the files below some folders take; a file with several names counts once."""
    blocks = {}
    for folder in folders:
        for root, _, names in os.walk(folder):
            for name in names:
                with suppress(FileNotFoundError):
                    status = os.lstat(os.path.join(root, name))
                    blocks[status.st_ino] = status.st_blocks
    return 512 * sum(blocks.values())
