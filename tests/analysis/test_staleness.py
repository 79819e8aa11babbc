import sys

import numpy as np
import pytest

from tests.analysis.runs import CONFIG, simulated
from tests.typed_dicts import mismatches
from workbench.analysis.metrics.contribution_staleness import measure_contributions
from workbench.analysis.metrics.staleness import StalenessReport, report
from workbench.analysis.metrics.sync_intervals import measure_sync_intervals
from workbench.analysis.metrics.versions_behind import measure_versions_behind
from workbench.analysis.tables import Tables, tables_of_records
from workbench.protocol.records import FIRST_LEARNER, SYNCER, Kind, Record, learner_of, process_of
from workbench.tape.schema import CONTRIBUTIONS, MERGED, MERGES


def rec(kind: Kind, time_ns: int, process: int = SYNCER, **columns: object) -> Record:
    return Record(kind, process, 0, 0, time_ns, **columns)  # type: ignore[arg-type]


def folded(version: int, time_ns: int, base: int, step: int = 0) -> Record:
    return rec(Kind.UPDATE_FOLDED, time_ns, process_of(0), fragment=0, version=version, base_version=base, step=step)


def arrived(round_: int, base: int, captured: int, time_ns: int) -> Record:
    return rec(
        Kind.FRAGMENT_ARRIVED,
        time_ns,
        peer=process_of(0),
        fragment=0,
        round=round_,
        base_version=base,
        step=3,
        steps=2,
        tokens=9,
        detail={"captured_ns": captured},
    )


def merged(round_: int, version: int, time_ns: int, base: int) -> Record:
    detail = {"learners": [0], "steps_captured": [3], "c_steps": [2], "c_tokens": [9], "base_versions": [base]}
    return rec(Kind.MERGED, time_ns, fragment=0, round=round_, version=version, base_version=version - 1, detail=detail)


def test_staleness_of_a_contribution_by_hand() -> None:
    staleness = measure_contributions(
        tables_of_records(
            [
                folded(0, 1_000, -1),
                arrived(4, 0, 3_000, 3_500),
                merged(4, 1, 4_000, 0),
                folded(1, 5_000, 0),
                rec(Kind.MERGED, 5_500, fragment=0, round=10, version=2),
                arrived(16, 1, 7_000, 7_500),
                folded(1, 7_200, 1),
                merged(16, 3, 9_000, 1),
                arrived(22, 3, 9_500, 9_600),
                rec(Kind.FRAGMENT_DROPPED, 9_700, peer=process_of(0), fragment=0, round=22, step=3, reason="late"),
            ]
        )
    )
    assert staleness["versions"].tolist() == pytest.approx([0, 1, np.nan], nan_ok=True)
    assert staleness["rounds"].tolist() == pytest.approx([np.nan, 12, 6], nan_ok=True)
    assert staleness["seconds"].tolist() == pytest.approx(
        [2e-6, 2e-6, np.nan], nan_ok=True
    )  # a later refold is not its base
    assert staleness["lag"].tolist() == pytest.approx([1e-6, 2e-6, np.nan], nan_ok=True)
    assert staleness["steps"].tolist() == [2, 2, 2]


def test_a_run_in_virtual_time_against_a_walk_over_its_records() -> None:
    records = simulated(drops_late_work=False)
    staleness = measure_contributions(tables_of_records(records))
    bases: dict[tuple[int, int], tuple[int, int]] = {}
    rounds: dict[tuple[int, int], int] = {}
    came: dict[tuple[int, int], tuple[int, int]] = {}
    expected = []
    for record in records:
        if record.kind == Kind.UPDATE_FOLDED:
            bases[record.process, record.fragment] = record.version, record.time_ns
        elif record.kind == Kind.FRAGMENT_CAPTURED:
            came[record.process, record.fragment] = bases[record.process, record.fragment]
        elif record.kind == Kind.MERGED:
            rounds[record.fragment, record.version] = record.round
            for m, base in zip(record.detail["learners"], record.detail["base_versions"], strict=True):
                version, folded_ns = came[process_of(m), record.fragment]
                assert version == base
                row = (staleness["round"] == record.round) & (staleness["learner"] == m) & (staleness["fate"] == MERGED)
                at = int(np.flatnonzero(row)[0])
                origin = rounds.get((record.fragment, base))
                since = record.round - origin if origin is not None else np.nan
                expected.append([record.version - 1 - base, since, folded_ns, at, record.time_ns])
    assert len(expected) > 100
    contributions = tables_of_records(records)["contributions"]
    for versions, since, folded_ns, at, merged_ns in expected:
        captured = int(contributions["captured_ns"][at])
        got = [staleness[name][at] for name in ("versions", "rounds", "seconds", "lag")]
        wanted = [versions, since, (captured - folded_ns) * 1e-9, (merged_ns - captured) * 1e-9]
        assert got == pytest.approx(wanted, nan_ok=True)
    steady = staleness["rounds"][staleness["fate"] == MERGED]
    assert np.nanmedian(steady) == CONFIG.sync_interval and set(staleness["versions"][staleness["fate"] == MERGED]) == {
        0,
        1,
    }


def test_behind_against_a_walk_over_the_records() -> None:
    records = simulated()
    sizes = [1, 2, 5]
    at, behind = measure_versions_behind(Tables(tables_of_records(records), sizes))
    version = [0] * 3
    base = [[-1] * 3 for _ in range(3)]
    row = 0
    for record in records:
        if record.kind == Kind.UPDATE_FOLDED:
            base[learner_of(record.process)][record.fragment] = record.version
        elif record.kind == Kind.LEARNER_JOINED and record.reason == "process":
            base[learner_of(record.peer)] = [-1] * 3
        elif record.kind == Kind.MERGED:
            version[record.fragment] = record.version
            wanted = [sum(s * (v - b) for s, v, b in zip(sizes, version, held, strict=True)) / 8 for held in base]
            assert behind[row].tolist() == pytest.approx(wanted)
            row += 1
    assert row == len(at)


def test_effective_period_and_its_warning() -> None:
    folds = [folded(v, v, v - 1, step) for v, step in ((0, 2), (1, 8), (2, 11), (3, 23), (4, 28))]
    periods = measure_sync_intervals(tables_of_records([*folds, folded(5, 9, -1, 30), folded(6, 10, 5, 36)]), 8)
    assert periods["steps"].tolist() == [6, 3, 12, 5, 6]
    assert periods["unusual"].tolist() == [
        False,
        True,
        False,
        False,
        False,
    ]
    assert measure_sync_intervals(tables_of_records(folds), 6)["unusual"].tolist() == [False, False, True, False]
    usual = measure_sync_intervals(tables_of_records(simulated()), CONFIG.sync_interval)
    assert np.median(usual["steps"]) == CONFIG.sync_interval


def test_many_contributions_take_no_loop_in_python() -> None:
    count = 200_000
    rng = np.random.default_rng(0)
    contributions = {v.name: np.full(count, v.fill, v.numpy) for v in CONTRIBUTIONS.variables if v.dtype != "string"}
    contributions |= {
        "event": np.arange(count) * 2 + 1,
        "fragment": rng.integers(0, 24, count),
        "learner": rng.integers(0, 16, count),
        "base_version": rng.integers(0, 5000, count),
        "merge": rng.integers(0, count // 8, count),
        "fate": np.full(count, MERGED),
        "captured_ns": np.arange(count) * 2000,
    }
    merges = {v.name: np.full(count // 8, v.fill, v.numpy) for v in MERGES.variables if v.name != "included"}
    merges |= {"event": np.arange(count // 8) * 16, "fragment": rng.integers(0, 24, count // 8)}
    merges["version"] = np.arange(count // 8) // 24
    events = {
        "kind": np.where(np.arange(2 * count) % 2 == 0, Kind.UPDATE_FOLDED, Kind.FRAGMENT_ARRIVED),
        "process": FIRST_LEARNER + rng.integers(0, 16, 2 * count),
        "fragment": rng.integers(0, 24, 2 * count),
        "version": rng.integers(0, 5000, 2 * count),
        "time_ns": np.arange(2 * count) * 1000,
    }
    traced = 0
    earlier_trace = sys.gettrace()

    def trace(frame, event, argument):
        nonlocal traced
        traced += 1
        return trace

    sys.settrace(trace)
    try:
        staleness = measure_contributions(Tables({"contributions": contributions, "merges": merges, "events": events}))
    finally:
        sys.settrace(earlier_trace)
    assert len(staleness["seconds"]) == count and np.isfinite(staleness["seconds"]).any()
    assert 0 < traced < count // 2, "fewer lines of Python than contributions"


def test_the_report_has_its_declared_type() -> None:
    for records in ([], simulated()):
        assert mismatches(report(tables_of_records(records, CONFIG)), StalenessReport) == []
