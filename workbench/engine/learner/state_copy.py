"""Whole states of a learner in real time: copied for a peer or a checkpoint, and adopted from one."""

import logging
import queue
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from workbench.algorithms.fragments import Fragmentation
from workbench.algorithms.pages import trim_heap
from workbench.engine.transport.blocks import BlockDescriptor
from workbench.engine.transport.frames import PayloadPlace, ServedState
from workbench.protocol.actions import Adopt, CopyState
from workbench.protocol.events import Adopted
from workbench.protocol.learner.state import LearnerState
from workbench.protocol.records import RENEWED
from workbench.training.checkpoints.checkpoint_files import CheckpointDamaged, learner_part, read_part
from workbench.training.checkpoints.disk_arrays import is_large
from workbench.training.checkpoints.states import StateArrays, StateReferences, from_bytes, learner_state, state_digest
from workbench.training.learner_arithmetic import LearnerArithmetic
from workbench.utils import work_marks
from workbench.utils.logs import NO_PREFIX

logger = logging.getLogger(__name__)

NOT_WHOLE = Adopted(0, whole=False)


class SerializedState(NamedTuple):
    """A state in a file that its reader maps, on offer to its joiner, or as bytes to send."""

    number: int
    digest: int
    nbytes: int
    payload: PayloadPlace | np.ndarray
    sound: bool


class StateCopier:
    """Serialiser of states in a background thread, which starts with the first state.

    Training waits only until a state has left the device.
    ``is_sound`` checks a state for NaN and infinity, ``stage`` stores its pieces where their reader finds them
    (`LearnerWire.stage`), and ``serve`` offers them to a joiner (`DirectStates.serve`). ``done`` receives the finished
    copy, ``failed`` the error, both called from the thread.
    """

    def __init__(
        self,
        fragmentation: Fragmentation,
        is_sound: Callable[[StateArrays], bool],
        stage: Callable[..., BlockDescriptor | np.ndarray],
        done: Callable[[SerializedState], None],
        failed: Callable[[BaseException], None],
        serve: Callable[[int, Sequence[np.ndarray]], ServedState | None],
    ) -> None:
        self._fragmentation = fragmentation
        self._is_sound = is_sound
        self._stage = stage
        self._serve = serve
        self._done = done
        self._failed = failed
        self._orders: queue.SimpleQueue[tuple[CopyState, StateReferences]] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None

    def put(self, order: CopyState, held: StateReferences) -> None:
        """Queue a state; the held arrays are not copied before."""
        self._orders.put((order, held))
        if self._thread is None:
            self._thread = threading.Thread(target=self._work, name="states", daemon=True)
            self._thread.start()

    def _work(self) -> None:
        try:
            while True:
                if is_large(self._copy(*self._orders.get())):
                    trim_heap()
        except BaseException as error:
            self._failed(error)

    def _copy(self, order: CopyState, held: StateReferences) -> int:
        """Store one state, and return its size [bytes]."""
        arrays = held.arrays(self._fragmentation)
        copied_bytes = arrays.nbytes
        is_sound = self._is_sound(arrays)
        if not order.is_checkpoint:
            arrays = arrays.without_params()

        payload: PayloadPlace | np.ndarray | None = None
        if order.allows_direct and is_sound:
            payload = self._serve(order.number, arrays.pieces)
        if payload is None:
            payload = self._stage(*arrays.pieces)
        self._done(SerializedState(order.number, arrays.digest, arrays.nbytes, payload, is_sound))
        return copied_bytes


class StateProvider:
    """Loader of params and opt_state from a peer or a checkpoint (`Adopt`); it runs in the training thread.

    ``state`` has the counters that were restored with the process. ``checkpoint_dir`` is None if out of reach.
    On another machine than the syncer's, ``download(checkpoint_dir, number)`` brings a missing part there.
    """

    def __init__(
        self,
        arithmetic: LearnerArithmetic,
        state: LearnerState,
        checkpoint_dir: Path | None,
        download: Callable[[Path, int], bool] | None = None,
    ) -> None:
        self._arithmetic = arithmetic
        self._state = state
        self._checkpoints = checkpoint_dir
        self._download = download

    def take(self, order: Adopt, data: np.ndarray | None) -> Adopted:
        """Take a state; ``data`` is a peer's bytes (nbytes,), None if they did not arrive whole."""
        if order.source == "initial":
            return Adopted(self._arithmetic.params.digest())
        if order.source == RENEWED:
            self._arithmetic.state.renew()
            return Adopted(self._arithmetic.params.digest())
        try:
            return self._from_peer(order, data) if order.source == "peer" else self._from_checkpoint(order)
        except (ValueError, CheckpointDamaged) as error:
            if order.source == "own":
                raise  # the restored counters do not match the initial weights; the next process joins afresh
            logger.warning("the state from a %s cannot be used: %s", order.source, error, extra=NO_PREFIX)
            return NOT_WHOLE

    def _from_peer(self, order: Adopt, data: np.ndarray | None) -> Adopted:
        """Take a peer's state from its bytes, whose file is never written again."""
        if data is None or state_digest(data) != order.digest:
            return NOT_WHOLE
        state = from_bytes(data)
        if not self._arithmetic.state.is_sound(state):
            return NOT_WHOLE
        self._arithmetic.state.adopt_peer(state, fragments=[])
        return Adopted(order.digest)

    def _from_checkpoint(self, order: Adopt) -> Adopted:
        part = Path(str(order.checkpoint), learner_part(self._state.learner))
        if self._download is not None and self._checkpoints is not None and not (self._checkpoints / part).exists():
            with work_marks.allowing():  # it waits for the syncer, within a limit of its own
                self._download(self._checkpoints, order.checkpoint)
        if self._checkpoints is None or (order.source != "own" and not self._has(order.checkpoint)):
            return Adopted(0, whole=False, absent=True)
        state = self._read(order.checkpoint)
        if order.source == "own":
            self._arithmetic.state.restore(state, self._state.n, self._state.base)
        elif self._arithmetic.state.is_sound(state):
            self._arithmetic.state.load_opt_state(state.opt_state)
        else:
            return NOT_WHOLE
        return Adopted(state.digest)

    def _has(self, checkpoint: int) -> bool:
        return self._checkpoints is not None and (self._checkpoints / str(checkpoint)).exists()

    def _read(self, checkpoint: int) -> StateArrays:
        assert self._checkpoints is not None
        return learner_state(read_part(self._checkpoints, checkpoint, learner_part(self._state.learner)))
