"""Learners of a tape that lost work, and rounds that stretched its sync interval (docs/analyse/lost-work.md)."""

from collections import defaultdict
from collections.abc import Iterator

import numpy as np

from workbench.analysis.metrics.ledger import by_learner, ledger_of
from workbench.analysis.metrics.windows import MergeSpan, is_start_up, sampled_spans, span_around, values_at, window_of
from workbench.analysis.tables import Tables, once
from workbench.config import flatten
from workbench.health import diagnosis
from workbench.health.changes import Changes
from workbench.health.window import MeasuredWindow
from workbench.protocol.merged_work import ZERO_WEIGHT
from workbench.protocol.records import Kind, learner_of
from workbench.protocol.syncer_status import LongRounds, LostWork
from workbench.tape.ledger.book import BLENDED, CUSTOM_FOLD, MERGED, NOT_MERGED, OVERWRITTEN


def _windows(tables: Tables) -> Iterator[tuple[MergeSpan, MeasuredWindow]]:
    for span in sampled_spans(tables):
        if (window := window_of(tables, span)) is not None:
            yield span, window


@once
def lost_work(tables: Tables) -> list[LostWork]:
    """Return a row for each learner and cause, with the figures and the advice of its median window."""
    by_cause = defaultdict[tuple[int, str], list[LostWork]](list)
    lasting = set()  # at the start the syncer has yet to learn who is far or slow
    for span, window in _windows(tables):
        first_s, last_s = tables.since_began(tables.merged_ns[[span.start, span.stop - 1]]).tolist()
        for row in diagnosis.lost_work(window, values_at(tables, span.start), sum(tables.sizes)):
            key = (row["learner"], row["cause"])
            by_cause[key].append({**row, "first_s": first_s, "last_s": last_s})
            if not is_start_up(tables, span):
                lasting.add(key)
    summaries: list[LostWork] = []
    for key, rows in sorted(by_cause.items()):
        if key in lasting:
            typical = sorted(rows, key=lambda row: row["merged_share"])[len(rows) // 2]
            summaries.append({**typical, "first_s": rows[0]["first_s"], "last_s": rows[-1]["last_s"]})
    summaries += _unreachable(tables)
    return [*summaries, *_starved_by_ledger(tables, {row["learner"] for row in summaries})]


def _starved_by_ledger(tables: Tables, named: set[int]) -> Iterator[LostWork]:
    """Yield the further learners that lost half of their work over the whole run, which no window need show."""
    merges = len(tables["merges"]["event"])
    if merges < 2 * len(tables.sizes):  # the first contribution to a fragment may hold a single step
        return
    for account in by_learner(ledger_of(tables)):
        learner = account["learner"]
        settled = sum(account["fates"][fate] for fate in (MERGED, OVERWRITTEN, NOT_MERGED, BLENDED))
        if learner in named or not settled or (share := account["fates"][MERGED] / settled) > diagnosis.STARVED_SHARE:
            continue
        row = _diagnosis_at(tables, merges // 2, learner)
        if row is None or (row["merged_share"] > diagnosis.STARVED_SHARE and row["cause"] != ZERO_WEIGHT):
            row = {"learner": learner, "cause": diagnosis.UNKNOWN, "merged_share": share, "settings": {}}
        if ledger_of(tables).by_reason().get(BLENDED, {}).get(CUSTOM_FOLD):
            row["has_custom_fold"] = True
        yield {**row, "merged_share": share}


def _diagnosis_at(tables: Tables, merge: int, learner: int) -> LostWork | None:
    window = window_of(tables, span_around(tables, merge))
    if window is None or learner not in window.learners:
        return None
    return diagnosis.diagnose(window, learner, values_at(tables, merge), sum(tables.sizes))


def _unreachable(tables: Tables) -> Iterator[LostWork]:
    """Yield the learners that were still rejoining in vain at the end of the tape."""
    events = tables.events
    joins = tables.events_of(Kind.LEARNER_JOINED)
    rejoins = joins[events["reason"][joins] == "rejoin"]
    processes = events["peer"][rejoins]
    for process in np.unique(processes).tolist():
        last_fold = events.last(Kind.UPDATE_FOLDED, events.count, process=process)
        in_vain = rejoins[(processes == process) & (rejoins > last_fold)]
        if len(in_vain) >= diagnosis.REJOINS_MAX:
            first_s, last_s = tables.since_began(events["time_ns"][in_vain[[0, -1]]]).tolist()
            row = diagnosis.unreachable(learner_of(process), flatten(tables.config))
            yield {**row, "first_s": first_s, "last_s": last_s}


def long_rounds(tables: Tables, clock: str) -> LongRounds | None:
    """Return the median window in which rounds stretched the sync interval; ``clock`` is real or virtual."""
    stretches = [
        stretch
        for span, window in _windows(tables)
        if (stretch := diagnosis.long_rounds(window, values_at(tables, span.start), sum(tables.sizes), clock))
    ]
    if not stretches:
        return None
    typical = sorted(stretches, key=lambda stretch: stretch["interval_steps"])[len(stretches) // 2]
    return diagnosis.with_schedule(typical, tables.config, int(tables["steps"]["g"].max()) + 1, merges_left=0)


def advice_at(tables: Tables, merge: int, learner: int, reason: str) -> Changes:
    """Return what would have helped a learner that a row of /merges lacks for a reason, under the settings of then."""
    changes = diagnosis.changes_for_late(values_at(tables, merge)) if reason in diagnosis.TOO_LATE else {}
    time_s = tables.since_began(tables.merged_ns[[merge]])[0]
    reported = (row for row in lost_work(tables) if row["learner"] == learner and "first_s" in row)
    covering = (row for row in reported if row["first_s"] <= time_s <= row["last_s"])
    row = next(covering, None) or _diagnosis_at(tables, merge, learner)
    if row is None or row["cause"] == diagnosis.OVERWRITTEN or list(row["settings"]) == ["fold"]:
        return changes  # advice against overwriting admits nobody
    return changes | row["settings"]
