"""Names that the modules of `workbench.replay.what_if` had in earlier releases, and that have no successor there."""

from collections import defaultdict
from collections.abc import Callable
from typing import Any

import numpy as np

from workbench.faults.kinds import SCENARIO
from workbench.protocol.divergence import FAILED
from workbench.protocol.events import StopRequested
from workbench.protocol.records import Record, learner_of
from workbench.replay.what_if.parent import EXOGENOUS
from workbench.replay.what_if.timing.fault_spans import AT_SYNCER, FaultSpans, Span

EpochFragmentVersion = tuple[int, int, int]
ThetaLookup = Callable[[int, int], np.ndarray]
SpansByLearner = dict[int, list[Span]]


def spans_of(records: list[Record], kinds: tuple[str, ...]) -> SpansByLearner:
    """Return the spans of these kinds of faults by learner, the syncer's under -1."""
    faults = FaultSpans(records)
    learners = {max(AT_SYNCER, learner_of(record.peer)) for record in records if record.reason in kinds}
    return defaultdict(list, {learner: faults.list_spans(kinds, learner) for learner in learners})


def comes_again(event: Any) -> bool:
    """Return whether an input of the syncer comes from outside the run, and is neither a fault nor a failure."""
    if isinstance(event, StopRequested) and event.reason in FAILED:
        return False
    return isinstance(event, EXOGENOUS) and getattr(event, "who", None) != SCENARIO
