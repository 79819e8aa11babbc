"""The states that learners hand on during a replay: to a peer that joins, or through a checkpoint to a later process.

The tape has only their digests. So a replay copies a state when it reaches the record at which the run did, and keeps
it for the record that adopts it.
"""

from typing import Any, NamedTuple

import numpy as np

from workbench.protocol.records import Kind, Record
from workbench.replay.autosaves import ReplayedAutosaves
from workbench.replay.program import Programs, is_adoption
from workbench.training.checkpoints.disk_arrays import move_to_disk
from workbench.training.checkpoints.states import StateArrays, from_bytes, state_digest


class CopiedState(NamedTuple):
    """A learner's state as it was copied for a peer or a checkpoint.

    Attributes
    ----------
    data : array (nbytes,), uint8
        Its arrays, serialised.
    n : int
        The learner's local step.
    base_versions : list of int
        The version of each fragment that the learner had folded last.
    waiting : dict of int to list of ReplayedCapture
        The captures that the learner still held, by fragment.
    """

    data: np.ndarray
    n: int
    base_versions: list[int]
    waiting: dict[int, list[Any]]

    @property
    def digest(self) -> int:
        """xxh3-64 of the bytes."""
        return state_digest(self.data)

    @property
    def arrays(self) -> StateArrays:
        """The arrays, deserialised."""
        return from_bytes(self.data)


type StateName = tuple[int, str, float]
"""The key of a copied state: ``(process, "peer", seq of its record)`` or ``(process, "snapshot", checkpoint)``.

"snapshot" is the stored word for a checkpoint. Records have the checkpoint's number in their ``value``.
"""


def name_copied_state(r: Record) -> StateName:
    """Return the key of the state that a ``STATE_COPIED`` or ``CHECKPOINT_RECORDED`` record copies."""
    if r.kind == Kind.CHECKPOINT_RECORDED:
        return r.process, "snapshot", r.value
    return r.process, "peer", r.seq


def name_adopted_state(r: Record) -> StateName:
    """Return the key of the state that a ``STATE_ADOPTED`` or ``RESTORED`` record adopts."""
    if r.reason == "peer":
        return r.peer, "peer", r.version  # here the column ``version`` has the seq of the peer's record
    return r.process, "snapshot", r.value


def reads_checkpoint(record: Record) -> bool:
    """Return whether a process restores or adopts its part of the checkpoint with the number ``record.value``."""
    return record.kind == Kind.RESTORED or is_adoption(record, "snapshot")


class StateStore:
    """The copied states that some step of the ``programs`` adopts. No others are kept.

    Attributes
    ----------
    autosaves : ReplayedAutosaves
        The same for opt_states that come from an autosave.
    """

    def __init__(self, programs: Programs) -> None:
        self.autosaves = ReplayedAutosaves(programs)
        self._wanted = {
            name_adopted_state(step.record)
            for step in programs.iterate_steps()
            if reads_checkpoint(step.record) or is_adoption(step.record, "peer")
        }
        self._states: dict[StateName, CopiedState] = {}
        if programs.start is not None:
            self._states |= programs.start.states

    def wants(self, record: Record) -> bool:
        """Return whether the state that a record copies will be adopted."""
        return name_copied_state(record) in self._wanted

    def put(self, record: Record, copied: CopiedState) -> None:
        """Keep the state that a record copies."""
        (data,) = move_to_disk([copied.data])  # a worker's state has come through a socket, and so is in memory
        self._states[name_copied_state(record)] = copied._replace(data=data)

    def find_adopted(self, record: Record) -> CopiedState | None:
        """Return the state that a record adopts; None if it has not been copied."""
        return self._states.get(name_adopted_state(record))
