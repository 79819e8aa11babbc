"""Returns to a checkpoint, by a resume or a failover, and the events that they undid."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

import numpy as np

from workbench.protocol.details import Detail
from workbench.protocol.records import SYNCER, Kind
from workbench.tape.slices.events import SlicedEvents


class Rollback(NamedTuple):
    """One return to a checkpoint. The syncer's merges and settings between its two events no longer count."""

    checkpoint_event: int  # the syncer's record of the checkpoint
    event: int  # start of the syncer that returned to it
    merges: int  # in the checkpoint's weights


def rollbacks_of(events: SlicedEvents, starts: Mapping[int, Detail]) -> list[Rollback]:
    """Return the rollbacks of a tape in order; ``starts`` has the details of SYNCER_STARTED by event."""
    rollbacks = []
    for event, start in starts.items():
        if cut := start.get("cut"):
            recorded = events.last(Kind.CHECKPOINT_RECORDED, event, process=SYNCER, value=cut["snapshot"])
            rollbacks.append(Rollback(recorded, event, sum(cut["versions"])))
    return rollbacks


def is_undone(events: np.ndarray | int, rollbacks: Iterable[Rollback], by_event: int | None = None) -> np.ndarray:
    """Return which of the syncer's events were rolled back: up to ``by_event``, or by the end of the tape."""
    undone = np.zeros(np.shape(events), bool)
    for rollback in rollbacks:
        if by_event is None or rollback.event <= by_event:
            undone |= (rollback.checkpoint_event < events) & (events < rollback.event)
    return undone
