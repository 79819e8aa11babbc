"""Comparison of two tapes by the evaluation params of their outer optimisers, which may differ at equal weights."""

import numpy as np
import xarray as xr

from workbench.tape.slices.tape import sliced


def merges_judged_alike(run: xr.DataTree, other: xr.DataTree, shared: int) -> int:
    """Return how many of the first ``shared`` merges, whose weights are equal, have equal evaluation params too."""
    if not shared:
        return 0
    # Evaluation params follow from the weights and the outer state, so few details need to be read.
    outer_digests = [tape["merges"].variables["outer_digest"][:shared].values for tape in (run, other)]
    rows = np.flatnonzero(outer_digests[0] != outer_digests[1])
    if not len(rows):
        return shared
    pairs = zip(rows.tolist(), _eval_digests(run, rows), _eval_digests(other, rows), strict=True)
    return next((row for row, mine, theirs in pairs if mine != theirs), shared)


def _eval_digests(tape: xr.DataTree, rows: np.ndarray) -> list[int | None]:
    """Return the digests of the evaluation params after some rows of /merges; None where there are none."""
    events = tape["merges"].variables["event"].values[rows]
    details = sliced(tape).details.read(events)
    return [details.get(event, {}).get("eval_digest") for event in events.tolist()]
