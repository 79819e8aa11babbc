"""The token ledger spread over merges: each token of each fragment counts once, with its final fate, at one merge.

That is a merge of the token's fragment:

- merged: the one that took it;
- overwritten, not merged, blended: the one whose update the learner folded;
- lost: the next one, which had to do without it;
- rolled back: the last one before the return to the checkpoint;
- local: the last one of the tape.
"""

from bisect import bisect_right
from collections.abc import Sequence

import numpy as np

from workbench.protocol.records import Kind, Record
from workbench.tape.ledger.book import CLOSED_FATES, LOCAL, LOST
from workbench.tape.ledger.incremental import Ledger
from workbench.tape.ledger.vectorized import FATED, moving_records, segments
from workbench.tape.slices.tape import SlicedTape
from workbench.utils.array_type import Array

FATES = (*CLOSED_FATES, LOCAL)


class _FragmentTokens:
    """Tokens of one fragment by fate, merge of this fragment, and learner. Without any merge it has one spare row.

    rows, events: of its merges in /merges and in /events
    """

    def __init__(self, rows: Array, events: Array, learners: int) -> None:
        self.rows = rows
        self.tokens = {fate: np.zeros((max(len(rows), 1), learners), np.int64) for fate in FATES}
        self._events = events.tolist()
        self._last = max(len(rows) - 1, 0)
        self._merge_by_version: dict[int, int] = {}
        self._booked = [dict.fromkeys(CLOSED_FATES, 0) for _ in range(learners)]

    def note_merge(self, event: int, version: int) -> None:
        self._merge_by_version[version] = bisect_right(self._events, event) - 1

    def book(self, event: int, record: Record, learner: int, totals: dict[str, int]) -> None:
        """Book what a record has changed in a learner's totals by fate."""
        merges_so_far = bisect_right(self._events, event)
        following = min(merges_so_far, self._last)
        deciding = max(merges_so_far - 1, 0)
        if record.kind == Kind.UPDATE_FOLDED:
            deciding = self._merge_by_version.get(record.version, deciding)

        for fate, total in totals.items():
            change = total - self._booked[learner][fate]
            if change > 0:
                self.tokens[fate][following if fate == LOST else deciding, learner] += change
            elif change < 0:
                _take_back(self.tokens[fate][: following + 1, learner], -change)
        self._booked[learner].update(totals)


def _take_back(by_merge: Array, tokens: int) -> None:
    """Take tokens from the newest merges that have any: a late merge or a rollback has changed their fate."""
    for merge in reversed(range(len(by_merge))):
        taken = min(tokens, int(by_merge[merge]))
        by_merge[merge] -= taken
        tokens -= taken
        if not tokens:
            return


def spread_over_merges(tape: SlicedTape, learners: int, sizes: Sequence[int]) -> dict[str, Array]:
    """Return the tokens of each fate, (merge, learner). A fragment counts by its share of the model.

    ``sizes`` are the elements of each fragment. Sums over the merges are the ledger's totals at the end of the tape.
    """
    merges = np.arange(tape["merges"].count)
    spread = {fate: np.zeros((len(merges), learners)) for fate in FATES}
    if not len(merges):
        return spread

    merge_events = tape["merges"]["event"][merges]
    merge_fragments = tape["merges"]["fragment"][merges]
    fragments = []
    for p in range(len(sizes)):
        rows = merges[merge_fragments == p]
        fragments.append(_FragmentTokens(rows, merge_events[rows], learners))

    ledger = Ledger(learners, sizes)
    for movements in segments(tape, tape.details.read):
        for event, record in moving_records(movements, movements.of(*FATED)):
            ledger.apply(record)
            if record.kind == Kind.MERGED:
                fragments[record.fragment].note_merge(event, record.version)
            for learner, p in ledger.touched:
                fragments[p].book(event, record, learner, ledger.accounts[learner].books[p].fates)

    for p, fragment in enumerate(fragments):
        fragment.tokens[LOCAL][-1] = [ledger.books(learner, p)[LOCAL] for learner in range(learners)]
        rows = fragment.rows if len(fragment.rows) else merges[-1:]
        for fate, tokens in fragment.tokens.items():
            spread[fate][rows] += tokens * (sizes[p] / sum(sizes))
    return spread
