from typing import Any

import numpy as np
import pytest

from tests.analysis.runs import CONFIG, merged, rec, simulated
from workbench.analysis.metrics.rounds import DURATIONS, OUTCOMES, rounds_of
from workbench.analysis.tables import tables_of_records
from workbench.protocol.records import Kind, Record


def test_round_durations_match_worked_example() -> None:
    def at(kind: Kind, time_s: float, round_: int = 1, **columns: Any) -> Record:
        return rec(kind, time_s, round=round_, fragment=0, **columns)

    merge = merged(1, 9, 1, (0, 2))
    merge.detail["pull_ns"] = 8 * 10**9
    rounds = rounds_of(
        tables_of_records(
            [
                at(Kind.ROUND_OPENED, 1),
                at(Kind.ROUND_READY, 2),
                at(Kind.QUORUM_REACHED, 3),
                at(Kind.QUORUM_REACHED, 4),
                at(Kind.GRACE_ENDED, 6),
                merge,
                at(Kind.MERGE_COMMITTED, 9.5, version=1),
                at(Kind.UPDATE_SENT, 9.75, version=1),
                at(Kind.ROUND_OPENED, 10, 2),
                at(Kind.ROUND_READY, 11, 2),
                at(Kind.ROUND_SKIPPED, 12, 2),
                at(Kind.ROUND_OPENED, 13, 3),
                at(Kind.ROUND_ABORTED, 14, 3),
                at(Kind.ROUND_OPENED, 15, 4),
            ]
        )
    )
    assert [OUTCOMES[i] for i in rounds["outcome"]] == ["merged", "skipped", "aborted", "open"]
    assert [rounds[name][0] for name in DURATIONS] == pytest.approx([1, 2, 2, 2, 1, 0.5, 0.25])
    assert rounds["included"].tolist() == [2, 0, 0, 0] and rounds["version"].tolist() == [1, -1, -1, -1]
    assert rounds["open_s"][1] == 1 and np.isnan(rounds["grace_s"][1:]).all()


def test_rounds_of_a_virtual_run_match_its_records() -> None:
    records = simulated()
    rounds = rounds_of(tables_of_records(records))
    opened = [r.round for r in records if r.kind == Kind.ROUND_OPENED]
    merges = [r for r in records if r.kind == Kind.MERGED]
    assert rounds["round"].tolist() == opened and (rounds["outcome"] == 1).sum() == len(merges) == CONFIG.rounds
    assert {name: bool((rounds[name][rounds["outcome"] == 1] >= 0).all()) for name in DURATIONS} == dict.fromkeys(
        DURATIONS, True
    )
    by_round = {r.round: len(r.detail["learners"]) for r in merges}
    assert rounds["included"].tolist() == [by_round.get(t, 0) for t in opened]
    ready = {r.round: r.time_ns for r in reversed(records) if r.kind == Kind.ROUND_READY}
    committed = {r.round: r.time_ns for r in records if r.kind == Kind.MERGE_COMMITTED}
    spent = np.sum([rounds[name] for name in DURATIONS[1:6]], 0)[rounds["outcome"] == 1]
    assert spent.tolist() == pytest.approx([(committed[t] - ready[t]) * 1e-9 for t in opened if t in committed])
