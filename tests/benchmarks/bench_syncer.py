"""The syncer with a large model: its memory, and merging by one, two and four processes.

Run as ``python -m tests.benchmarks.bench_syncer [PARAMETERS [PROCESSES ...]]``. Arithmetic only: four learners
contribute to each of twelve fragments, whose committed versions lie in a file, as in a run. Each number of processes is
measured by a syncer of its own, with as many rounds in flight, and two at least.

Memory is the proportional set size of all processes of the syncer, less that of Python with its libraries: what they
share counts once. The contributions are in it, since the syncer reads them where the learners wrote them. Old versions
are not: they lie on the disk.

A merge must read each contribution, Theta and momentum, and write the last two. The limit is the time in which as many
threads copy as many bytes. Of a model of more than `WHOLE_MAX` parameters only `PART` fragments are timed, and the disk
takes what they wrote before they are merged again: the system would hold up merges that write more than it buffers.
"""

import multiprocessing
import os
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from tests.benchmarks.rows import Row, print_rows
from workbench.algorithms.digest import digest
from workbench.algorithms.fragment_slots import map_slots
from workbench.algorithms.fragment_versions import OUTER_VECTORS
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.merge_orders import PayloadCheck
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.algorithms.warm_up import warm_up
from workbench.engine.runtime_folder import RuntimeFolder
from workbench.engine.syncer.mergers import MergeProcesses, Merger, MergeThread
from workbench.engine.transport.blocks import BlockDescriptor, BlockReader, BlockWriter
from workbench.engine.transport.sockets import WaitSet
from workbench.protocol.actions import Merge
from workbench.protocol.events import MergeDone
from workbench.protocol.messages import Fragment

PARAMETERS = 100_000_000
PROCESSES = (1, 2, 4)
LEARNERS = 4
FRAGMENTS = 12
SIDE = 1024
WARM = 2
"""Passes over the model before it is timed."""
TIMED = 2
"""Timed passes, of which the fastest counts."""
WHOLE_MAX = 200_000_000
PART = 4
SETTINGS = {"merge": "rda", "outer": "nesterov", "outer_learning_rate": 0.5, "outer_momentum": 0.5, "anchor": "current"}
MEMORY_MAX = 3 + LEARNERS / FRAGMENTS
"""Most memory of the syncer, over the bytes of the parameters: three times as many, and a fragment for each learner."""


class Measured(NamedTuple):
    """Most memory over the parameters' bytes; time of merging a fragment, and that of the copy [s]."""

    memory: float
    merge_s: float
    copy_s: float


class _Wire(WaitSet):
    """Payloads that lie in the learners' blocks."""

    def __init__(self, places: list[BlockDescriptor]) -> None:
        super().__init__()
        self._places = places

    def place(self, handle: int) -> BlockDescriptor | None:
        return self._places[handle % LEARNERS]


def _arithmetic(size: int, folder: Path) -> SyncerArithmetic:
    """Return the arithmetic of a model whose fragments have so many parameters, in square matrices."""
    owners = tuple(p for p in range(FRAGMENTS) for _ in range(size // SIDE**2))
    tensors = tuple(TensorSpec(f"{i:04}", (SIDE, SIDE), "float32", "matrix", p) for i, p in enumerate(owners))
    fragmentation = Fragmentation(tensors, owners, FRAGMENTS)
    slots = map_slots(folder / "slots", fragmentation.sizes, 2, OUTER_VECTORS)
    theta = np.random.default_rng(0).standard_normal(size, np.float32)
    return SyncerArithmetic(fragmentation, [theta] * FRAGMENTS, slots)


class _Syncer:
    """Merges of a model, as a syncer with so many processes makes them."""

    def __init__(self, count: int, size: int, folder: Path, runtime: Path) -> None:
        self.in_flight = max(2, count)
        arithmetic = _arithmetic(size, folder)
        self.mergers: MergeThread | MergeProcesses = MergeThread(arithmetic)
        if count > 1:
            self.mergers = MergeProcesses(Merger(arithmetic), count, 4 * size, folder, runtime)
        places = []
        self.payloads = []
        for m in range(LEARNERS):
            noise = np.random.default_rng(m + 1).standard_normal(size, np.float32)
            places.append(BlockWriter(runtime / f"l-{m}", 1, 4 * size).write(arithmetic.theta(0) + noise / 100))
            payload = BlockReader(runtime / f"l-{m}", 4 * size).view(places[m])
            assert payload is not None
            self.payloads.append(payload)
        self.digests = [digest(payload) for payload in self.payloads]
        self.missing = [0] * FRAGMENTS
        self.versions = [0] * FRAGMENTS
        self.wire = _Wire(places)
        self.mergers.begin(self.wire)

    def merge(self, fragments: int, look_at_memory: bool = False) -> int:
        """Merge the first fragments once each; return the most memory if it is looked at [bytes]."""
        most = 0
        begun = 0
        done = 0
        while done < fragments:
            if begun < fragments and begun - done < self.in_flight:
                self._begin(begun)
                begun += 1
            self.wire.wait(0 if begun < fragments and begun - done < self.in_flight else 1000)
            for result in self.mergers.take():
                if not isinstance(result, MergeDone):
                    self._looked(*result)
                    continue
                most = max(most, memory_of(os.getpid())) if look_at_memory else 0
                self.versions[result.fragment] += 1
                self.mergers.commit(result.fragment, self.versions[result.fragment])
                for m in range(LEARNERS):
                    self.mergers.release(result.fragment * LEARNERS + m)
                done += 1
        return most

    def _begin(self, p: int) -> None:
        self.missing[p] = LEARNERS
        version = self.versions[p] + 1
        for m, payload in enumerate(self.payloads):
            handle = p * LEARNERS + m
            sent = Fragment(
                learner=m,
                incarnation=1,
                round=version,
                fragment=p,
                base_version=version - 1,
                step=1,
                steps=1,
                tokens=1,
                codec="f32",
                digest=self.digests[m],
                nbytes=payload.nbytes,
                captured_ns=0,
                origin=1,
                handle=handle,
            )
            look = self.mergers.check_payload(sent, payload)
            if look is not None:
                self._looked(handle, look)

    def _looked(self, handle: int, look: PayloadCheck) -> None:
        assert look.fits and look.finite
        p = handle // LEARNERS
        learners = list(range(LEARNERS))
        self.missing[p] -= 1
        if not self.missing[p]:
            handles = [p * LEARNERS + m for m in learners]
            version = self.versions[p] + 1
            bases = [version - 1] * LEARNERS
            self.mergers.merge(
                Merge(
                    round=version,
                    fragment=p,
                    version=version,
                    learners=learners,
                    handles=handles,
                    weights=[1.0] * LEARNERS,
                    base_versions=bases,
                    settings=SETTINGS,
                    fresh_outer=False,
                )
            )


def memory_of(pid: int) -> int:
    """Return the proportional set size of a process and its children [bytes]."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    own = next(int(line.split()[1]) for line in lines if line.startswith("Pss:"))
    return 1024 * own + sum(memory_of(int(child)) for child in children)


def _copy_s(threads: int, size: int, nbytes: float) -> float:
    """Return the time in which so many threads copy ``nbytes``, reads and writes counted [s]."""
    pairs = [(np.ones(size, np.float32), np.ones(size, np.float32)) for _ in range(threads)]
    with ThreadPoolExecutor(threads) as pool:
        spent = []
        for _ in range(5):
            begin = time.perf_counter()
            list(pool.map(lambda pair: np.copyto(*pair), pairs))
            spent.append(time.perf_counter() - begin)
    return nbytes / (threads * 2 * pairs[0][0].nbytes) * min(spent)


def _measure(count: int, size: int, results: Any) -> None:
    """Measure a syncer of so many processes, in a process of its own."""
    warm_up()
    libraries = memory_of(os.getpid())
    runtime = RuntimeFolder.create()
    try:
        with tempfile.TemporaryDirectory() as name:
            syncer = _Syncer(count, size, Path(name), runtime.path)
            timed = FRAGMENTS if size * FRAGMENTS <= WHOLE_MAX else PART
            spent = []
            for _ in range(WARM + TIMED):
                with (Path(name) / "slots").open("rb") as file:
                    os.fsync(file)
                begin = time.perf_counter()
                syncer.merge(timed)
                spent.append((time.perf_counter() - begin) / timed)
            memory = (syncer.merge(FRAGMENTS, look_at_memory=True) - libraries) / (4 * size * FRAGMENTS)
            syncer.mergers.close()
        results.put(Measured(memory, min(spent[WARM:]), _copy_s(count, size, (LEARNERS + 4) * 4 * size)))
    finally:
        runtime.remove()


def run(parameters: int = PARAMETERS, processes: Sequence[int] = PROCESSES) -> list[Row]:
    """Measure syncers with so many ``processes``.

    Returns
    -------
    list of Row
        Memory over the parameters' bytes, time of merging a fragment, and that of copying the same bytes.
    """
    size = max(1, round(parameters / FRAGMENTS / SIDE**2)) * SIDE**2
    context = multiprocessing.get_context("spawn")
    rows = [Row("parameters of the model", size * FRAGMENTS / 1e6, "million", None, True)]
    for count in processes:
        results = context.SimpleQueue()
        process = context.Process(target=_measure, args=(count, size, results))
        process.start()
        process.join()
        assert process.exitcode == 0, "the measuring process failed"
        measured: Measured = results.get()
        met = measured.memory <= MEMORY_MAX
        rows.append(
            Row(f"syncer, {count} merging: memory over parameters (at most)", measured.memory, "x", MEMORY_MAX, met)
        )
        rows.append(Row("  a fragment merged", measured.merge_s * 1e3, "ms", None, True))
        rows.append(Row("  the same bytes copied", measured.copy_s * 1e3, "ms", None, True))
    return rows


if __name__ == "__main__":
    parameters, *processes = [int(float(word)) for word in sys.argv[1:]] or [PARAMETERS]
    print_rows(run(parameters, processes or PROCESSES))
