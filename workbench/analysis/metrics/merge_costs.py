"""The tokens, time, merges, rounds and bytes that a run has spent up to each of its merges.

A merge that a rollback has discarded keeps its row in /merges. So a number of merges does not identify weights, but
their position does: the number of rows of /merges up to them. The initial weights have position 0.
"""

import numpy as np

from workbench.analysis.metrics.exchanges import bytes_at_merges, bytes_down_at_merges
from workbench.analysis.tables import Tables, once, total_before
from workbench.protocol.records import Kind
from workbench.utils.array_type import Array


@once
def count_costs_at_merges(tables: Tables) -> dict[str, Array]:
    """Return the tokens processed, rounds opened and bytes sent up to each row of /merges, each (merge,)."""
    bytes_sent = bytes_at_merges(tables)
    return {
        "tokens_processed": count_processed_tokens(tables),
        "rounds": _count_opened_rounds(tables),
        "bytes_sent": bytes_sent,
        "bytes_total": bytes_sent + bytes_down_at_merges(tables),
    }


def count_processed_tokens(tables: Tables) -> Array:
    """Return the tokens in all learners' steps that were recorded before each merge, merged or not, (merge,)."""
    steps = tables["steps"]
    merge_events = tables["merges"]["event"]
    return total_before(merge_events, events=steps["event"], values=steps["tokens"])


@once
def find_first_openings(tables: Tables) -> Array:
    """Return the event at which each round was first opened, in the order of their numbers, (round,)."""
    openings = tables.events_of(Kind.ROUND_OPENED)
    _rounds, first_rows = np.unique(tables.events["round"][openings], return_index=True)
    return openings[first_rows]


def _count_opened_rounds(tables: Tables) -> Array:
    """Return the number of rounds opened before each merge, (merge,). A round that was opened again counts once."""
    first_openings = find_first_openings(tables)
    merge_events = tables["merges"]["event"]
    return total_before(merge_events, events=first_openings, values=np.ones(len(first_openings), int))


def count_merges_in_weights(tables: Tables) -> Array:
    """Return the number of merges in the weights after each row of /merges, (merge,).

    Discarded merges keep their rows. A run that returns to a checkpoint of 2 merges after its fourth has the counts
    1, 2, 3, 4, 3, 4, 5 and so on.
    """
    merge_events = tables["merges"]["event"]
    merge_counts = np.arange(1, len(merge_events) + 1)
    for rollback in tables.rollbacks:
        rows_before = int(np.searchsorted(merge_events, rollback.event))
        rows_after = len(merge_events) - rows_before
        merge_counts[rows_before:] = rollback.merges + np.arange(1, rows_after + 1)
    return merge_counts


def find_merge_times_s(tables: Tables, behind: Array) -> Array:
    """Return the time of the newest merge in some weights, from the start of training, (weights,) [s].

    behind: (weights,), their positions, as numbers of rows of /merges up to them; the initial weights have 0, at time 0
    """
    merges_s = np.maximum(tables.since_began(tables.merged_ns), 0.0)
    time_by_position_s = np.r_[0.0, merges_s]
    return np.asarray(time_by_position_s[behind])
