"""One process or several: the same contributions give the same bits."""

import os
import signal
import threading
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.algorithms.merge_helpers import syncer
from tests.engine.real_runs import until
from workbench.algorithms.digest import digest
from workbench.algorithms.fragment_slots import map_slots
from workbench.algorithms.fragment_versions import OUTER_VECTORS
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.merge_orders import PayloadCheck
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.engine.syncer.mergers import MergeProcesses, Merger, MergeThread
from workbench.engine.transport.blocks import BlockDescriptor, BlockWriter
from workbench.protocol.actions import Merge
from workbench.protocol.events import MergeDone
from workbench.protocol.messages import Fragment

SIZE = 2000
FRAGMENTS = 3
LEARNERS = 2
SETTINGS = {"merge": "rda", "outer": "nesterov", "outer_learning_rate": 0.5, "outer_momentum": 0.5, "anchor": "current"}


class Wire:
    """Payloads by handle: the first learner's lie in a block, the others came over the network."""

    def __init__(self, folder: Path) -> None:
        self.block = BlockWriter(folder / "l-0", FRAGMENTS, 4 * SIZE)
        self.places: dict[int, BlockDescriptor] = {}

    def place(self, handle: int) -> BlockDescriptor | None:
        return self.places.get(handle)

    def wake(self) -> None:
        """Do nothing: this test polls by itself."""

    def watch(self, fd: int) -> None:
        """Do nothing: this test polls by itself."""

    unwatch = watch


def merged(folder: Path, count: int) -> tuple[list[Any], list[int]]:
    """Results of two rounds of each fragment, in the order of the fragments, and digests of what is committed."""
    folder.mkdir()
    tensors = tuple(TensorSpec(f"t{p}", (SIZE,), "float32", "vector", p) for p in range(FRAGMENTS))
    fragmentation = Fragmentation(tensors, tuple(range(FRAGMENTS)), FRAGMENTS)
    slots = map_slots(folder / "slots", fragmentation.sizes, 2, OUTER_VECTORS)
    arithmetic = SyncerArithmetic(fragmentation, [np.ones(SIZE, np.float32)] * FRAGMENTS, slots)
    mergers: MergeThread | MergeProcesses = MergeThread(arithmetic)
    if count > 1:
        mergers = MergeProcesses(Merger(arithmetic), count, 4 * SIZE, folder, folder)
    wire = Wire(folder)
    mergers.begin(wire)
    done: list[Any] = []
    looked: dict[int, PayloadCheck] = {}

    def have(looks: int, merges: int) -> bool:
        for result in mergers.take():
            done.append(result) if isinstance(result, MergeDone) else looked.update([result])
        return len(looked) == looks and len(done) == merges

    for version in range(2):
        handles = {(p, m): 100 * version + 10 * p + m for p in range(FRAGMENTS) for m in range(LEARNERS)}
        for (p, m), handle in handles.items():
            theta = np.random.default_rng(handle).standard_normal(SIZE, np.float32)
            if m == 0:
                wire.places[handle] = wire.block.write(theta, p)
            sent = Fragment(
                learner=m,
                incarnation=1,
                round=version,
                fragment=p,
                base_version=version,
                step=1,
                steps=1,
                tokens=10,
                codec="f32",
                digest=digest(theta),
                nbytes=theta.nbytes,
                captured_ns=0,
                origin=1,
                handle=handle,
            )
            look = mergers.check_payload(sent, theta)
            if look is not None:
                looked[handle] = look
        looks = (version + 1) * len(handles)
        merges = (version + 1) * FRAGMENTS
        until(partial(have, looks, merges - FRAGMENTS), "all are looked at")
        for p in range(FRAGMENTS):
            own = [handles[p, m] for m in range(LEARNERS)]
            mergers.merge(
                Merge(
                    round=version,
                    fragment=p,
                    version=version + 1,
                    learners=[0, 1],
                    handles=own,
                    weights=[1.0, 2.0],
                    base_versions=[version] * 2,
                    settings=SETTINGS,
                    fresh_outer=False,
                )
            )
        until(partial(have, looks, merges), "all are merged")
        for p in range(FRAGMENTS):
            mergers.commit(p, version + 1)
        for handle in handles.values():
            mergers.release(handle)
    assert all(look.fits and look.finite for look in looked.values())
    assert not list(folder.glob("c-*")), "copies are gone with their contributions"
    if isinstance(mergers, MergeProcesses):
        os.kill(mergers._pids[0], signal.SIGKILL)
        with pytest.raises(RuntimeError, match="merge process 0 has ended"):
            until(partial(have, 0, 0), "the end of a process is noticed")
    mergers.close()
    norms = [looked[handle].norm for handle in sorted(looked)]
    results = [*norms, *sorted(done, key=lambda merge: (merge.round, merge.fragment))]
    return results, [digest(arithmetic.theta(p)) for p in range(FRAGMENTS)]


@pytest.mark.usefixtures("real_processes")
def test_no_bit_depends_on_the_number_of_processes(tmp_path: Path) -> None:
    # A new process: merge processes are forked, which a process with other tests' threads must not do.
    with ProcessPoolExecutor(1, get_context("spawn")) as new:
        assert merged(tmp_path / "one", 1) == new.submit(merged, tmp_path / "two", 2).result()


@pytest.mark.parametrize(("rule", "threads"), [("rda", {"merge", "MainThread"}), ("mine@0123456789abcdef", {"merge"})])
def test_only_built_in_rules_run_where_the_syncer_reads_its_messages(rule: str, threads: set[str]) -> None:
    ran = []

    class Noting(MergeThread):
        def merging(self, order: Merge) -> Any:
            return lambda: ran.append(threading.current_thread().name)

    mergers = Noting(syncer([np.zeros(1)]))
    mergers.begin(Wire.__new__(Wire))
    for version in range(5):
        mergers.merge(
            Merge(
                round=version,
                fragment=0,
                version=version,
                learners=[],
                handles=[],
                weights=[],
                base_versions=[],
                settings=SETTINGS | {"merge": rule},
                fresh_outer=False,
            )
        )
        until(lambda: mergers.take(), "the merge is done")
    mergers.close()
    assert set(ran) == threads
