"""Figures that earlier releases did not store, or stored wrongly, worked out from those that they did."""

import math
from collections.abc import Mapping
from typing import Any

from workbench.analysis.run_sets.figures import BYTES_TOTAL
from workbench.config.exchanges import all_reduce_copies, count_ring_learners


def correct_bytes(figures: Mapping[str, Any], settings: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the figures of a run with `BYTES_TOTAL`, and for data parallel with the bytes of its all-reduce.

    Figures without `BYTES_TOTAL` count the uploads of its one process instead: the model once in each sync interval.

    >>> correct_bytes({"bytes": 10, "bytes_down": 11}, {"learners": 1, "data.streams": 4, "sync_interval": 2})
    {'bytes': 120, 'bytes_down': 0, 'bytes_total': 120}
    """
    if BYTES_TOTAL in figures or "bytes" not in figures:
        return dict(figures)
    sent = figures["bytes"]
    down = figures.get("bytes_down")
    settings = settings or {}
    learners = count_ring_learners(settings)
    is_of_uploads = down != 0  # an all-reduce has no bytes down
    if learners and is_of_uploads and sent is not None and math.isfinite(sent):
        sent = round(learners * all_reduce_copies(learners) * sent * settings["sync_interval"])
        down = 0
    if sent is None or down is None:
        return {**figures, BYTES_TOTAL: None}
    return {**figures, "bytes": sent, "bytes_down": down, BYTES_TOTAL: sent + down}
