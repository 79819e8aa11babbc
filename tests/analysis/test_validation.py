import numpy as np
import pytest

from tests.analysis.cubics import cubic_reach
from tests.analysis.runs import CONFIG, evaluated, merged, simulated, step, with_evals
from tests.typed_dicts import mismatches
from workbench.analysis.metrics import validation
from workbench.analysis.metrics.loss_curves import read_validation_curve
from workbench.analysis.metrics.merge_costs import count_processed_tokens
from workbench.analysis.metrics.validation import TARGET_AXES, read_target_costs
from workbench.analysis.tables import tables_of_records
from workbench.protocol.records import Kind


def test_tokens_are_those_before_the_newest_merge_in_the_weights() -> None:
    records = [
        evaluated(0, 0, 5.0),
        step(0, 0, 1),
        step(1, 0, 1),
        merged(1, 1.1, 1, (0, 1)),
        step(0, 1, 2, 2),
        merged(2, 2.1, 1, (0,), fragment=1),
        step(1, 1, 3, 2),
        evaluated(3, 1, 4.0),
        evaluated(4, 2, 3.0),
    ]
    tables = tables_of_records(records)
    assert count_processed_tokens(tables).tolist() == [20, 30]
    curve = read_validation_curve(tables)
    assert {name: values.tolist() for name, values in curve.items()} == {
        "loss": [5.0, 4.0, 3.0],
        "merges": [0, 1, 2],
        "tokens": [0, 100, 200],
        "tokens_processed": [0, 20, 30],
        "time_s": [0.0, pytest.approx(1.1), pytest.approx(2.1)],
    }
    assert validation.validation_curve(tables)["time_s"].values.tolist() == curve["time_s"].tolist()
    assert validation.validation_curve(tables)["ended_s"].values.tolist() == [0.0, 3.0, 4.0]


def test_a_loss_is_reached_the_first_time_that_it_is_passed() -> None:
    curve = {"loss": np.array([5.0, 3.0, 4.0, 2.0]), **{name: np.array([0, 100, 200, 300]) for name in TARGET_AXES}}
    rows = read_target_costs(curve, [5.0, 4.0, 3.0, 2.5, 1.9])
    assert [row["brackets"]["merges"] for row in rows] == [[0, 0], [0, 100], [0, 100], [200, 300], None]
    four, between = (cubic_reach(curve["merges"], curve["loss"], target) for target in (4, 2.5))
    assert [row["merges"] for row in rows] == [0, pytest.approx(four), 100, pytest.approx(between), None]
    assert (
        read_target_costs({"loss": np.array([]), **{name: np.array([]) for name in TARGET_AXES}}, [1.0])[0]["time_s"]
        is None
    )


def test_the_report_asks_for_round_losses_that_were_passed() -> None:
    report = validation.report(tables_of_records(with_evals(simulated())))
    assert [row["loss"] for row in report["reached"]] == [5.0, 4.0, 3.5, 3.0, 2.75, 2.5]
    assert (report["first"], report["last"], report["best"], report["evaluations"]) == (5.5, 2.5, 2.5, 2)
    assert report["reached"][-1]["merges"] == CONFIG.rounds
    assert [row["loss"] for row in validation.report(tables_of_records(simulated()), losses=[1.0])["reached"]] == [1.0]
    processed = sum(r.tokens for r in simulated() if r.kind == Kind.STEP_ENDED)
    assert 0 < report["curve"]["tokens_processed"][-1] <= processed


def test_a_run_without_evaluations_has_no_losses() -> None:
    report = validation.report(tables_of_records([]))
    assert (report["first"], report["last"], report["best"], report["reached"]) == (None, None, None, [])


def test_the_report_has_its_declared_type() -> None:
    for records in ([], with_evals(simulated())):
        report = validation.report(tables_of_records(records), losses=[4.0, 1.0])
        assert mismatches(report, validation.ValidationReport) == []
