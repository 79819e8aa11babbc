"""The newest compressed differences of each fragment, with which a learner that is behind catches up.

They are kept in the syncer's process only. A restarted syncer sends whole versions until it has new ones.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

DIFFERENCES_MAX = 16
"""Most differences in one UPDATE: however few its bytes, each costs the learner a pass over the fragment."""


def count_worth_keeping(sizes: Sequence[int], whole_bytes: int) -> int:
    """Return how many of the newest differences, of these sizes [bytes], are together smaller than the fragment.

    >>> count_worth_keeping([30, 30, 30, 30], 100), count_worth_keeping([30, 100], 100)
    (3, 0)
    """
    totals = np.cumsum(sizes[::-1][:DIFFERENCES_MAX])
    return int(np.count_nonzero(totals < whole_bytes))


class RecentDifferences:
    """Differences, uint8, by fragment and by the version that each leads to; the arrays never change."""

    def __init__(self) -> None:
        self._by_fragment: dict[int, dict[int, np.ndarray]] = {}

    def add(self, p: int, version: int, difference: np.ndarray, whole_bytes: int) -> None:
        """Keep the difference to a committed version; those to later ones were rolled back."""
        earlier = {v: kept for v, kept in self._by_fragment.get(p, {}).items() if v < version}
        differences = earlier | {version: difference}
        count = count_worth_keeping([kept.nbytes for kept in differences.values()], whole_bytes)
        self._by_fragment[p] = {v: kept for v, kept in differences.items() if v > version - count}

    def get(self, p: int, version: int) -> np.ndarray | None:
        """Return the difference that leads to a version; None unless it is here."""
        return self._by_fragment.get(p, {}).get(version)

    def payload(self, p: int, base_version: int, version: int, nbytes: int) -> np.ndarray | None:
        """Return the differences from one version to another, end to end; None unless they are here, in ``nbytes``."""
        kept = self._by_fragment.get(p, {})
        differences = [kept[v] for v in range(base_version + 1, version + 1) if v in kept]
        if len(differences) < version - base_version or sum(kept.nbytes for kept in differences) != nbytes:
            return None
        return differences[0] if len(differences) == 1 else np.concatenate(differences)
