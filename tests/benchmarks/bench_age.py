"""Readers, late questions, resume, syncer restart and takeover of a run of 90,000 merges, over those of a run of 9,000.

    python -m tests.benchmarks age
    python -m tests.benchmarks.bench_age FOLDER [SHORT LONG]   # keeps the runs there for the next time

Both were lost 300 merges after a checkpoint (`tests.benchmarks.long_runs`); making them takes 5 minutes. Time is
processor time of all processes of the run. Memory is peak RSS, of the reader in which it has grown most.
"""

import json
import shutil
import subprocess
import sys
import tempfile
import time
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from copy import replace
from pathlib import Path
from typing import NamedTuple

import psutil

from tests.benchmarks.readers import READERS, ReaderCost
from tests.benchmarks.rows import Row, print_rows
from workbench.engine.control import address_of
from workbench.engine.remote.auth import new_listening
from workbench.engine.resume import standby
from workbench.protocol.records import Kind
from workbench.supervisor.lease import CHECKPOINT, SETUP, LeaseEntry, MirrorContents
from workbench.tape.checkpoints.history_file import history_to_store, stored_history
from workbench.tape.checkpoints.machine_states import store_machine_states
from workbench.tape.checkpoints.resume_point import resumable
from workbench.tape.journal.file import iter_record_frames
from workbench.tape.mirror import bundles
from workbench.tape.mirror.bucket import Bucket
from workbench.tape.mirror.log import MirrorLog
from workbench.tape.mirror.uploads import SEGMENT_BYTES
from workbench.tape.recorder import Recorder
from workbench.tape.run_folder import RunFolder
from workbench.tape.store import repository
from workbench.training.checkpoints.checkpoint_files import HISTORY, list_checkpoints

MERGES = (9000, 90_000)
BUDGET = 1.5
COMPILING = ("wb-L", "wb-evaluator")
"""Processes that read no journal; their peak depends on how far their compilation has come at the end."""
WHOLE_RUN = ("heading", "inspect")
"""Readers of the whole run: only their memory has a budget."""
REPEATS = 3
POLL_S = 0.25
LIMIT_S = 1800.0


class Cost(NamedTuple):
    cpu_s: float
    peak_mb: dict[str, float]  # by the name of a process


def run(kept: Path | None = None, merges: tuple[int, ...] = MERGES) -> list[Row]:
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        sources = [lost_run((kept or scratch) / str(n), n) for n in merges]
        rows = reader_rows([closed_copy(source, scratch / "closed") for source in sources], merges)
        short, long = (costs_of(source, scratch / "work") for source in sources)
    return rows + cost_rows(short, long, merges)


def cost_rows(short: dict[str, Cost], long: dict[str, Cost], merges: tuple[int, ...]) -> list[Row]:
    rows = []
    for what in short:
        young = short[what].peak_mb
        old = long[what].peak_mb
        names = [name for name in young if name in old and not name.startswith(COMPILING)]
        growth = {name: old[name] / young[name] for name in names}
        worst = max(growth, key=growth.__getitem__)
        time_ratio = long[what].cpu_s / short[what].cpu_s
        rows += [
            Row(f"{what} after {merges[1]:,} merges", long[what].cpu_s, "s", None, True),
            Row(f"  time over that after {merges[0]:,}", time_ratio, "ratio", BUDGET, time_ratio <= BUDGET),
            Row(f"  memory of {worst}", old[worst], "MB", None, True),
            Row(f"  memory over that after {merges[0]:,}", growth[worst], "ratio", BUDGET, growth[worst] <= BUDGET),
        ]
    return rows


def closed_copy(source: RunFolder, parent: Path) -> Path:
    path = Path(shutil.copytree(source.path, parent / source.path.name))
    Recorder(path).close()
    return path


def reader_rows(paths: list[Path], merges: tuple[int, ...]) -> list[Row]:
    """Return the rows of `READERS` on the short and the long run, the quickest of several turns."""
    rows = []
    for name in READERS:
        turns = [[reader_cost(name, path) for path in paths] for _ in range(1 if name in WHOLE_RUN else REPEATS)]
        short, long = map(min, zip(*turns, strict=True))
        time_ratio = long.cpu_s / short.cpu_s
        growth = long.peak_mb / short.peak_mb
        time_budget = None if name in WHOLE_RUN else BUDGET
        rows += [
            Row(f"{name} after {merges[1]:,} merges", long.cpu_s, "s", None, True),
            Row(
                f"  time over that after {merges[0]:,}",
                time_ratio,
                "ratio",
                time_budget,
                not time_budget or time_ratio <= BUDGET,
            ),
            Row("  peak memory", long.peak_mb, "MB", None, True),
            Row(f"  memory over that after {merges[0]:,}", growth, "ratio", BUDGET, growth <= BUDGET),
            Row("  memory beyond the imports", long.added_mb, "MB", None, True),
            Row(f"  and after {merges[0]:,}", short.added_mb, "MB", None, True),
        ]
    return rows


def reader_cost(name: str, path: Path) -> ReaderCost:
    command = [sys.executable, "-m", "tests.benchmarks.readers", name, str(path)]
    return ReaderCost(*json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout))


def lost_run(path: Path, merges: int) -> RunFolder:
    """Return the run, which is made unless it is there. One that other code made gets today's history."""
    folder = RunFolder(path)
    if not path.exists():
        subprocess.run([sys.executable, "-m", "tests.benchmarks.long_runs", str(path), str(merges)], check=True)
    newest = list_checkpoints(folder.checkpoints)[-1]
    if stored_history(folder, newest) is None:
        (folder.checkpoints / str(newest) / HISTORY).write_bytes(history_to_store(folder, newest))
    store_machine_states(folder)
    return folder


def costs_of(source: RunFolder, work: Path) -> dict[str, Cost]:
    folder = RunFolder(Path(shutil.copytree(source.path, work / "run")))
    folder.slots.unlink(missing_ok=True)  # both return to their checkpoint, which takes twice the memory of going on
    costs = late_questions(folder) | {"reading of journal and tape": reading(folder)}
    costs |= resume_and_restart(folder)
    costs["takeover"] = takeover(source, work)
    shutil.rmtree(work)
    return costs


def late_questions(folder: RunFolder) -> dict[str, Cost]:
    costs = {}
    for question in ("what-if", "effect"):
        command = [sys.executable, "-m", "tests.benchmarks.late_what_if", question, str(folder.path)]
        cpu_s, peak_mb = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
        costs[f"late {question}"] = Cost(cpu_s, {"its largest process": peak_mb})
    return costs


def reading(folder: RunFolder) -> Cost:
    """Return the cost of only that part of a resume which could grow, without imports and compilation."""

    def read() -> float:
        began = time.process_time()
        resumable(folder.path).history.recovered()
        Recorder(folder).release()
        return time.process_time() - began

    cpu_s = min(read() for _ in range(3))
    tracemalloc.start()
    read()
    peak_bytes = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    return Cost(cpu_s, {"Python's allocations": peak_bytes / 1e6})


def resume_and_restart(folder: RunFolder) -> dict[str, Cost]:
    """Return the cost from the command to a merge and a commit of the tape, and that of a syncer after a kill."""
    end = folder.journal.stat().st_size
    command = subprocess.Popen([sys.executable, "-m", "workbench", "resume", str(folder.path)], stderr=subprocess.PIPE)
    with ProcessTree(command.pid).killed_at_end() as tree:
        resume = tree.cost_until(lambda: count(folder, end, Kind.MERGED) > 0 and tape_offset(folder) > end)
        (syncer,) = tree.named("wb-syncer")
        syncer.kill()
        tree.ignored.add(syncer.pid)
        restart = tree.cost_until(lambda: count(folder, end, Kind.SYNCER_STARTED) > 1, only="wb-syncer")
    command.communicate()
    return {"resume": resume, "syncer restart": restart}


def takeover(source: RunFolder, work: Path) -> Cost:
    """Return the cost from the release of the lease until a standby's syncer is on its tape and in the mirror."""
    log = MirrorLog(Bucket(str(work / "mirror"), create=True))
    end = source.journal.stat().st_size
    number, entry = write_mirror(source, log)
    folder = standby(log.bucket.url, new_listening("tcp://127.0.0.1:0"), work / "standby", lease_s=30.0).folder
    with ProcessTree(address_of(folder.path).pid).killed_at_end() as tree:
        tree.cost_until(lambda: folder.tape.exists() and tape_offset(folder) == end)
        released = replace(entry.contents, state="released")
        log.create(number + 1, replace(entry, contents=released), b"")

        def has_taken_over() -> bool:
            newest = log.newest(number)[1]
            return newest is not None and newest.contents.journal_bytes > end and tape_offset(folder) > end

        return tree.cost_until(has_taken_over)


def write_mirror(source: RunFolder, log: MirrorLog) -> tuple[int, LeaseEntry]:
    """Write the mirror of a syncer that holds its lease; return the last entry and its number."""
    newest = list_checkpoints(source.checkpoints)[-1]
    files = {SETUP: bundles.SETUP_FILES, f"{CHECKPOINT}{newest}": (f"snapshots/{newest}",)}
    prefixes = {
        name: bundles.BundleUpload(log.bucket, name, 1).run(source.path, bundles.files_in(source.path, paths))
        for name, paths in files.items()
    }
    with source.journal.open("rb") as journal:
        for number, segment in enumerate(iter(lambda: journal.read(SEGMENT_BYTES), b"")):
            entry = LeaseEntry(1, "benchmark", 2 * LIMIT_S, MirrorContents(journal.tell(), prefixes))
            log.create(number, entry, segment)
    return number, entry


def count(folder: RunFolder, offset: int, kind: Kind) -> int:
    return sum(record.kind == kind for _, records in iter_record_frames(folder.journal, offset) for record in records)


def tape_offset(folder: RunFolder) -> int:
    tape = repository.open_repository(folder.tape)
    return int(repository.read_root_attributes(tape, folder.tape)["journal_offset"])


class ProcessTree:
    """A process and its descendants."""

    def __init__(self, pid: int) -> None:
        self._root = psutil.Process(pid)
        self.ignored: set[int] = set()

    def named(self, prefix: str) -> list[psutil.Process]:
        processes = []
        for process in (self._root, *self._root.children(recursive=True)):
            with suppress(psutil.Error):
                is_alive = process.pid not in self.ignored and process.status() != psutil.STATUS_ZOMBIE
                if is_alive and process.name().startswith(prefix):
                    processes.append(process)
        return processes

    def cost_until(self, is_done: Callable[[], bool], only: str = "") -> Cost:
        """Return the cost from now on, of the processes whose names begin with ``only``."""
        before = {pid: cpu_s for pid, (_, cpu_s, _) in self._usage(only).items()}
        usage = {}
        until = time.monotonic() + LIMIT_S
        while not is_done():
            assert time.monotonic() < until and self._root.status() != psutil.STATUS_ZOMBIE, "the run does not go on"
            usage |= self._usage(only)
            time.sleep(POLL_S)
        usage |= self._usage(only)
        peaks = {name: mb for name, _, mb in sorted(usage.values(), key=lambda row: row[2])}
        return Cost(sum(cpu_s - before.get(pid, 0.0) for pid, (_, cpu_s, _) in usage.items()), peaks)

    def _usage(self, prefix: str) -> dict[int, tuple[str, float, float]]:
        """Return name, processor time [s] and peak RSS [MB] by pid."""
        usage = {}
        for process in self.named(prefix):
            with suppress(psutil.Error, OSError, IndexError):
                peak_kb = Path(f"/proc/{process.pid}/status").read_text().split("VmHWM:")[1].split()[0]
                name = "the command" if process is self._root and "resume" in process.cmdline() else process.name()
                usage[process.pid] = (name, sum(process.cpu_times()[:2]), int(peak_kb) / 1000)
        return usage

    @contextmanager
    def killed_at_end(self) -> Iterator[ProcessTree]:
        try:
            yield self
        finally:
            processes = self.named("")
            for act in (psutil.Process.suspend, psutil.Process.kill):  # none may restart another
                for process in processes:
                    with suppress(psutil.Error):
                        act(process)


if __name__ == "__main__":
    print_rows(run(Path(sys.argv[1]), tuple(map(int, sys.argv[2:])) or MERGES))
