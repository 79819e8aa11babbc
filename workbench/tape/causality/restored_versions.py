"""Versions of the fragments that a process holds after a resume has returned to a checkpoint."""

import numpy as np

from workbench.protocol.records import SYNCER, Kind
from workbench.tape.slices.details import DetailsOf
from workbench.tape.slices.events import SlicedEvents

NO_VERSION = -1
"""Base of a learner that has not received a fragment."""


def restored_versions(
    events: SlicedEvents, details_of: DetailsOf, process: int, fragments: int
) -> dict[int, list[int]]:
    """Return the versions (fragment,) that the syncer or a learner went back to, by event.

    All go back at the syncer's start, and a learner again whenever it loads that checkpoint. It has the bases that it
    recorded for the checkpoint, or else `NO_VERSION`.
    """
    starts = details_of(events.of(Kind.SYNCER_STARTED))
    cuts = {event: start["cut"] for event, start in starts.items() if start.get("cut")}
    if process == SYNCER or not cuts:
        return {event: list(cut["versions"]) for event, cut in cuts.items()}
    loads = events.of(Kind.RESTORED)
    loads = loads[events["process"][loads] == process]
    checkpoints = {event: cut["snapshot"] for event, cut in cuts.items()}
    checkpoints |= dict(zip(loads.tolist(), events["value"][loads].tolist(), strict=True))
    bases = {}
    for event, number in checkpoints.items():
        recorded = events.last(Kind.CHECKPOINT_RECORDED, event, process=process, value=number)
        detail = details_of(np.array([recorded])).get(recorded, {}) if recorded >= 0 else {}
        bases[event] = list(detail.get("base", [NO_VERSION] * fragments))
    return bases
