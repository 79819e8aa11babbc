import numpy as np
import pytest

from tests.analysis.runs import began, ended, joined, lost, merged, rec, simulated, step
from workbench.analysis.metrics.goodput import goodput_over_time, time_shares, useful_over_time
from workbench.analysis.metrics.participation import participation_of, participation_over_time
from workbench.analysis.statistics import spread
from workbench.analysis.tables import tables_of_records
from workbench.protocol.records import Kind


def test_a_percentile_is_a_value_that_occurred() -> None:
    assert spread(np.arange(1, 101)) == {"count": 100, "median": 50.5, "p95": 95.0, "max": 100.0}
    assert spread(np.array([7])) == {"count": 1, "median": 7.0, "p95": 7.0, "max": 7.0}
    assert spread(np.array([np.nan])) == {"count": 0, "median": None, "p95": None, "max": None}


def test_useful_time_by_hand() -> None:
    tables = tables_of_records(
        [began(0), joined(0), joined(1), step(0, 0, 1), step(0, 1, 3, 2, injected_s=1), step(1, 2, 3), ended(4)]
    )
    assert tables.edges_ns(4).tolist() == [0, 1e9, 2e9, 3e9, 4e9]
    assert useful_over_time(tables, 4).tolist() == [[1, 0.5, 0.5, 0], [0, 0, 1, 0]]


def test_a_run_is_closed_when_its_learners_are_told_to_leave() -> None:
    records = [began(1), joined(0), joined(1), merged(1, 3, 1, (0,)), ended(9)]
    assert tables_of_records(records).span_ns == (10**9, 9 * 10**9)
    assert tables_of_records([*records[:-1], lost(0, 4, "ended"), lost(1, 8, "ended"), ended(9)]).span_ns == (
        10**9,
        4 * 10**9,
    )
    given_up = rec(Kind.ROUND_ABORTED, 2.9, round=2, fragment=1, reason="run_ended")
    assert tables_of_records([*records[:-2], given_up, records[-2], lost(0, 4, "ended"), ended(9)]).span_ns == (
        10**9,
        3 * 10**9,
    )
    assert tables_of_records(records[:-1]).span_ns == (10**9, 3 * 10**9)


def test_useful_time_over_the_run_adds_up_to_that_of_goodput() -> None:
    tables = tables_of_records(simulated())
    shares = time_shares(tables)
    course = useful_over_time(tables, 7)
    edges = tables.edges_ns(7)
    assert (course <= 1).all()
    useful_ns = course.sum(1) * (edges[1] - edges[0])
    assert useful_ns.tolist() == pytest.approx(shares.useful_ns.tolist(), rel=1e-3)


def test_badput_over_the_run_adds_up_to_that_of_goodput() -> None:
    tables = tables_of_records(simulated())
    shares = time_shares(tables)
    course = goodput_over_time(tables, 9)
    useful_s, badput_s = ((course["allocated_s"] * course[name]).sum("bin") for name in ("goodput", "badput"))
    assert float(useful_s) * 1e9 == pytest.approx(shares.useful_ns.sum())
    assert (badput_s * 1e9).values.tolist() == pytest.approx(shares.badput_ns.sum(0).tolist(), abs=1e3)
    assert (badput_s.sel(cause=["down", "injected"]) > 0.4).all()


def test_badput_over_time_by_hand() -> None:
    tables = tables_of_records(
        [began(0), joined(0), joined(1), step(0, 0, 1), step(0, 1, 3, 2, injected_s=1), step(1, 2, 3), ended(4)]
    )
    curve = goodput_over_time(tables, bins=4)
    assert curve["allocated_s"].values.tolist() == [2, 2, 2, 2]
    assert curve["goodput"].values.tolist() == [0.5, 0.25, 0.75, 0]
    assert curve["badput"].sel(cause="injected").values.tolist() == [0, 0.25, 0.25, 0]
    assert curve["start_s"].values.tolist() == [0, 1, 2, 3]
    assert (curve["goodput"] + curve["badput"].sum("cause")).values.tolist() == [1, 1, 1, 1]


def test_participation_by_hand() -> None:
    tables = tables_of_records(
        [began(0), joined(0), joined(1), merged(1, 1, 1, (0, 1)), merged(2, 3.5, 1, (1,)), ended(4)]
    )
    participation = participation_of(tables)
    participation.expected[:] = [[True, True], [True, False]]
    assert participation.of_possible == participation.included.sum() / participation.included.size
    per_learner, share, contributors = participation_over_time(tables, participation, 2)
    assert per_learner[:, 0].tolist() == [1, 1] and per_learner[0, 1] == 0 and np.isnan(per_learner[1, 1])
    assert share.tolist() == [1, 0]
    assert contributors.tolist() == [2, 1]
    assert np.isnan(participation_over_time(tables, participation, 8)[2][1])  # no merge in that part


def test_participation_over_the_run_adds_up() -> None:
    tables = tables_of_records(simulated())
    participation = participation_of(tables)
    *_, contributors = participation_over_time(tables, participation, 1)
    assert contributors[0] == pytest.approx(participation.included.sum() / len(participation.included))
