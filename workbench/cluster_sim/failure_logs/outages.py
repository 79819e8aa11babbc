"""Failures as a log lists them, and the outages of nodes that they amount to."""

from typing import NamedTuple

import numpy as np

from workbench.utils.array_type import Array

NONE = dict.fromkeys(("unsorted", "repeated", "overlapping", "without_end", "without_start", "ignored"), 0)
"""Counts of a log without anything odd."""


class RawFailures(NamedTuple):
    """Failures in the log's own times [s]; an end is NaN if unknown, infinite if the node stayed away.

    ``seen`` is the number of nodes in the log, ``counts`` as in `FailureLog`. The log ``covers`` the time from its
    first to its last row. It ``lists_healthy`` nodes if it also tells of those that never failed.
    """

    node: Array
    start_s: Array
    end_s: Array
    seen: int
    counts: dict[str, int]
    covers: tuple[float, float]
    lists_healthy: bool


def joined_outages(failures: RawFailures) -> RawFailures:
    """Join the failures of a node that overlap or touch, such as SLURM's DRAIN and then DOWN."""
    node = failures.node
    start = failures.start_s
    end = failures.end_s.copy()
    kept: list[int] = []
    for row in np.lexsort((start, node)).tolist():
        if kept and node[row] == node[kept[-1]] and start[row] <= np.fmax(end[kept[-1]], start[kept[-1]]):
            end[kept[-1]] = np.maximum(end[kept[-1]], end[row])
        else:
            kept.append(row)
    kept.sort()
    end_s = np.where(np.isnan(end[kept]), np.inf, end[kept])
    counts = failures.counts | {"overlapping": len(start) - len(kept), "without_end": int(np.isinf(end_s).sum())}
    return failures._replace(node=node[kept], start_s=start[kept], end_s=end_s, counts=counts)
