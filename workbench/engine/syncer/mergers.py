"""Checks and merges of contributions: in the syncer's own process, or in several beside it.

Of N processes, number p mod N has fragment p: its contributions, its outer state, its merges. Clock, machine and
journal stay with the syncer, and the committed fragments lie in a file that all of them map. So results are bitwise
independent of N, and a process that dies loses no committed state.

If one of them dies, the supervisor restarts the syncer and all N processes.

Contributions to fragments of a million parameters or more are checked on all cores, unless a custom codec decodes them.
A fragment of 2 million parameters or more is merged on several threads. Under RDA, each further thread takes scratch
memory of the size of the largest tensor.
"""

import os
import queue
import signal
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from copy import replace
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from workbench.algorithms.fragment_slots import RuleMemory, map_slots, slots_needed
from workbench.algorithms.fragment_versions import OUTER_VECTORS
from workbench.algorithms.fragments import Fragmentation
from workbench.algorithms.merge_orders import DecodedContribution, PayloadCheck
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.config import RunConfig, registry
from workbench.config.combinations import has_rows
from workbench.config.healthy_change import bound_healthy_change
from workbench.config.requirements import ALL_GATHER
from workbench.engine.part_warnings import note_changed_variables
from workbench.engine.processes import child, trees
from workbench.engine.syncer.merger_messages import FromMerger, ToMerger
from workbench.engine.transport.blocks import BlockDescriptor, BlockError, BlockReader, BlockWriter
from workbench.engine.transport.control_link import ProcessLink, pair
from workbench.host.cores import usable_cores
from workbench.models.numerics import numerics_of
from workbench.protocol.actions import Merge, MergeRows
from workbench.protocol.events import MergeDone, RowsMerged
from workbench.protocol.messages import Fragment
from workbench.tape.local_slots import working_folder
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_files import STATES, load_initial
from workbench.training.inner_step.gradients import inner_step_of
from workbench.utils import work_marks

COPY = "c-"
"""Prefix of the names of files for payloads that came over the network."""
CLOSE_LIMIT_S = 5.0

type CheckedPayload = tuple[int, PayloadCheck]
"""Handle of a payload, and the result of its check."""


def mapped_arithmetic(
    folder: RunFolder, config: RunConfig, fragmentation: Fragmentation, shared: Path | None = None
) -> SyncerArithmetic:
    """Return the arithmetic of a run's committed fragments.

    Merge processes leave the contributions of an all-gather in the folder ``shared``, where the syncer reads them.
    """
    count = slots_needed(config.anchor, config.anchors_kept)
    working = working_folder(folder)
    slots = map_slots(working.slots, fragmentation.sizes, count, OUTER_VECTORS)
    initial = load_initial(folder.path, fragmentation.sizes)
    inner_step = inner_step_of(config, fragmentation)
    memory = RuleMemory(working.memory)
    gathered = RuleMemory(shared) if config.topology == ALL_GATHER else None
    return SyncerArithmetic(
        fragmentation,
        initial,
        slots,
        count,
        memory,
        inner_step,
        has_rows(config.topology),
        config.update_codec,
        gathered,
        protects_statistics=numerics_of(config.model).protects_statistics,
        healthy_change=bound_healthy_change(config),
    )


def _kind_of(order: Merge | MergeRows) -> tuple[Any, ...]:
    """Return the extent and the rules of a merge, on which its duration depends."""
    extent = (order.fragment, len(order.learners) if isinstance(order, MergeRows) else None)
    return extent, order.settings["merge"], order.settings["outer"], order.settings.get("correct", "none")


class Merger:
    """Decoded contributions to one process's fragments; a merge has exclusive use of the arithmetic until it ends."""

    def __init__(self, arithmetic: SyncerArithmetic) -> None:
        self.arithmetic = arithmetic
        self._arrived: dict[int, DecodedContribution] = {}

    def check_now(self, message: Fragment, payload: Any) -> PayloadCheck:
        """Check a contribution in this thread, and keep it until it is released."""
        m = message
        check = self.arithmetic.check_payload(m.fragment, payload, m.codec, m.base_version, m.digest, m.learner)
        if check.arrived is not None:
            self._arrived[m.handle] = check.arrived
        return check

    def merging(self, order: Merge | MergeRows) -> Callable[[], MergeDone | RowsMerged]:
        """Return the merge as a function; the contributions may be released before it ends."""
        arrived = [self._arrived[handle] for handle in order.handles if handle >= 0]
        return partial(self._merge, order, arrived)

    def _merge(self, order: Merge | MergeRows, arrived: list[DecodedContribution]) -> MergeDone | RowsMerged:
        with work_marks.working("merger", kind=_kind_of(order), step=order.version):
            if isinstance(order, MergeRows):
                return RowsMerged(order.round, order.fragment, *self.arithmetic.release_rows(order, arrived))
            return MergeDone(order.round, order.fragment, *self.arithmetic.carry_out(order, arrived))

    def commit(self, fragment: int, version: int) -> None:
        self.arithmetic.commit(fragment, version)

    def release(self, handle: int) -> None:
        self._arrived.pop(handle, None)


QUICK_S = 2e-3
"""Longest merge that may run on the syncer's main thread, which reads no messages meanwhile [s]."""
THREADED_FROM = 1 << 20
"""Parameters of a fragment from which contributions are checked in threads; such a check takes a millisecond."""


class MergeThread(Merger):
    """Merging within the syncer's process: a thread carries out one order at a time.

    After a merge that took less than `QUICK_S`, the next of the same fragment and rules runs inline, which saves two
    thread switches. A user's function always runs in the thread: its next call may take any time.

    Contributions to large fragments are checked in a thread for each core, unless a user's function decodes them: it
    need not be thread-safe. A merge or commit waits for the checks of its fragment, which read the versions that it
    replaces. So a check has the result that it would have had on arrival.
    """

    def begin(self, wire: Any) -> None:
        """Start the thread; results wake the wire."""
        self._wake = wire.wake
        self._unfinished = 0
        self._quick: set[tuple[Any, ...]] = set()
        self._orders: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._done: deque[MergeDone | RowsMerged | BaseException] = deque()
        self._thread = threading.Thread(target=self._work, name="merge", daemon=True)
        self._thread.start()
        self._checkers = ThreadPoolExecutor(usable_cores(), "check")  # starts its threads when they are needed
        self._checks: dict[Future[PayloadCheck], Fragment] = {}

    def check_payload(self, message: Fragment, payload: Any) -> PayloadCheck | None:
        """Check a contribution; with None a thread does, and `take` returns the result."""
        is_small = self.arithmetic.theta(message.fragment).size < THREADED_FROM
        if is_small or registry.read_part(message.codec).digest:
            return self.check_now(message, payload)
        check = self._checkers.submit(self.check_now, message, payload)
        self._checks[check] = message
        check.add_done_callback(lambda _: self._wake())
        return None

    def _await_checks(self, fragment: int) -> None:
        if self._checks:
            wait([check for check, message in self._checks.items() if message.fragment == fragment])

    def commit(self, fragment: int, version: int) -> None:
        self._await_checks(fragment)
        super().commit(fragment, version)

    def merge(self, order: Merge | MergeRows) -> None:
        """Carry out an order, here or in the thread."""
        self._await_checks(order.fragment)
        kind = _kind_of(order)
        finish = partial(self._finish, kind, self.merging(order))
        # Never here while the thread has a merge: it may be using the arithmetic, and results must stay in order.
        if self._unfinished or kind not in self._quick:
            self._orders.put(finish)
        else:
            finish()
        self._unfinished += 1

    def _finish(self, kind: tuple[Any, ...], merge: Callable[[], MergeDone | RowsMerged]) -> None:
        began = time.perf_counter()
        try:
            self._done.append(merge())
        except BaseException as error:
            self._done.append(error)
        quick = time.perf_counter() - began < QUICK_S
        is_custom = any(registry.read_part(rule).digest for rule in (*kind[1:], self.arithmetic.update_codec))
        if quick and not is_custom:
            self._quick.add(kind)
        else:
            self._quick.discard(kind)

    def take(self) -> list[MergeDone | RowsMerged | CheckedPayload]:
        """Return the finished results; raise the error of a failed check or merge."""
        finished = [check for check in self._checks if check.done()]
        results: list[MergeDone | RowsMerged | CheckedPayload] = [
            (self._checks.pop(check).handle, check.result()) for check in finished
        ]
        while self._done:
            done = self._done.popleft()
            self._unfinished -= 1
            if isinstance(done, BaseException):
                raise done
            results.append(done)
        return results

    def close(self) -> None:
        """Finish the checks and the order in progress, then stop."""
        self._checkers.shutdown(cancel_futures=True)
        self._orders.put(None)
        self._thread.join(timeout=CLOSE_LIMIT_S)

    def _work(self) -> None:
        while (finish := self._orders.get()) is not None:
            finish()
            self._wake()


class MergeProcesses:
    """Merge processes, forked from the syncer before it starts any thread: a fork would inherit their locks.

    They die with the syncer, and it ends when one of them does: the supervisor then starts all of them again, and they
    continue from the committed fragments. ``merger`` has its arithmetic in a mapped file, and each process a copy of
    it. ``slot_bytes`` is the size of a slot in the learners' blocks. ``run`` has the run's custom parts, ``runtime``
    the blocks.
    """

    def __init__(self, merger: Merger, count: int, slot_bytes: int, run: Path, runtime: Path) -> None:
        self._arithmetic = merger.arithmetic
        self._slot_bytes = slot_bytes
        self._runtime = runtime
        self._overflow = _overflow_folder(run)
        self._owners: dict[int, ProcessLink[ToMerger, FromMerger]] = {}
        self._copies: dict[int, BlockWriter] = {}
        for stale in runtime.glob(f"{COPY}*"):  # of a syncer that was killed
            stale.unlink(missing_ok=True)
        self._links: list[ProcessLink[ToMerger, FromMerger]] = []
        self._pids = []
        for number in range(count):
            link, child_end = pair()
            self._links.append(link)
            entry_point = partial(_serve, number, child_end, merger, run, runtime)
            self._pids.append(child.fork(entry_point, kept=child_end.fileno()))
            child_end.close()

    def begin(self, wire: Any) -> None:
        self._wire = wire
        for link in self._links:
            wire.watch(link.fileno())

    def _of(self, fragment: int) -> ProcessLink[ToMerger, FromMerger]:
        return self._links[fragment % len(self._links)]

    def check_payload(self, message: Fragment, payload: Any) -> PayloadCheck | None:
        """Send a contribution to its merge process for checking; `take` returns the result."""
        handle = message.handle
        size = self._slot_bytes
        place = self._wire.place(handle)
        if place is None:
            # It came in chunks and is in this process's heap, which the merge process cannot read.
            size = payload.nbytes
            try:
                copy = BlockWriter(self._runtime / f"{COPY}{handle}", 1, size)
            except OSError:  # a container has little shared memory
                copy = BlockWriter(self._overflow / f"{COPY}{handle}", 1, size)
            self._copies[handle] = copy
            place = copy.write(payload, 0)
        self._owners[handle] = link = self._of(message.fragment)
        # Without the learner's records, which only the syncer's machine needs.
        link.send({"look": replace(message, records=[]), "place": place, "size": size})
        return None

    def merge(self, order: Merge | MergeRows) -> None:
        self._of(order.fragment).send({"merge": order})

    def commit(self, fragment: int, version: int) -> None:
        """Make a merged version the current one, here and where it was merged."""
        self._arithmetic.commit(fragment, version)
        self._of(fragment).send({"commit": fragment, "version": version})

    def release(self, handle: int) -> None:
        if handle in self._owners:
            self._owners.pop(handle).send({"release": handle})
        if handle in self._copies:
            self._copies.pop(handle).close()

    def take(self) -> list[MergeDone | RowsMerged | CheckedPayload]:
        """Return the finished results; `RuntimeError` if one of the processes has ended."""
        results: list[MergeDone | RowsMerged | CheckedPayload] = []
        for number, link in enumerate(self._links):
            link.flush()
            for message in link.read():
                if "looked" in message:
                    results.append((message["looked"], PayloadCheck(*message["found"])))
                else:
                    results.append(msgspec.convert(message["merged"], MergeDone | RowsMerged))
            if link.closed:
                raise RuntimeError(f"merge process {number} has ended")
        return results

    def close(self) -> None:
        for link in self._links:
            self._wire.unwatch(link.fileno())
            link.close()
        for pid in self._pids:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
        self._links.clear()
        self._pids.clear()


def _overflow_folder(run: Path) -> Path:
    """Return where contributions wait for a merge process if shared memory is full."""
    return RunFolder(run).checkpoints / STATES


def _serve(number: int, sock: socket.socket, merger: Merger, run: Path, runtime: Path) -> int:
    """Carry out what the syncer orders, in its order, until it closes the connection."""
    trees.begin_tree()
    child.default_signals()
    child.name_process(f"wb-merge-{number}")
    work_marks.attach_helper(number)
    link: ProcessLink[FromMerger, ToMerger] = ProcessLink(sock)
    merges = 0
    for request in child.orders(link):
        if "look" in request:
            message = msgspec.convert(request["look"], Fragment)
            _trust(run, message.codec)
            place = msgspec.convert(request["place"], BlockDescriptor)
            folder = runtime if (runtime / place.file).exists() else _overflow_folder(run)
            check = _check_payload(merger, message, folder, place, request["size"])
            link.send({"looked": message.handle, "found": check._replace(arrived=None)})
        elif "merge" in request:
            order = msgspec.convert(request["merge"], Merge | MergeRows)
            _trust(run, *map(str, order.settings.values()))
            link.send({"merged": merger.merging(order)()})
            merges += 1
            if merges.bit_count() == 1:  # this process is killed at the end, so it checks at growing intervals
                note_changed_variables(run)
        elif "commit" in request:
            merger.commit(request["commit"], request["version"])
        elif "release" in request:
            merger.release(request["release"])
    return 0


def _check_payload(merger: Merger, message: Fragment, folder: Path, place: BlockDescriptor, size: int) -> PayloadCheck:
    """Check a payload; a missing one counts as one that did not arrive."""
    with suppress(OSError, BlockError):
        payload = BlockReader(folder / place.file, size).view(place)
        if payload is not None:
            return merger.check_now(message, payload)
    return PayloadCheck(True, False, 0.0, None)


def _trust(run: Path, *settings: str) -> None:
    """Allow this process to execute functions that were set during the run."""
    if not all(map(registry.has_sources, settings)):
        registry.trust(registry.stored(run))
