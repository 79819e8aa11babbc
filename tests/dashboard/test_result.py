"""Result of a recorded run: its numbers, the cost of its faults, what would help."""

import pytest

from tests.tapes import DEMO
from workbench.analysis.reports import overview
from workbench.dashboard.replay.feed import TimelineFeed
from workbench.dashboard.replay.recording import Recording
from workbench.dashboard.replay.result import interesting_event, remedies_html, sums_html, worst_fault_s
from workbench.views.summary_table import summary_rows
from workbench.views.timeline import timeline_data


@pytest.fixture(scope="module")
def recording() -> Recording:
    return Recording(DEMO)


def test_the_result_has_the_numbers_of_the_report(recording: Recording) -> None:
    report = overview(recording.tape)
    assert f">{summary_rows(report)['staleness_versions'].value}<" in sums_html(report)
    spans = timeline_data(recording.tape, explained=0)["faults"]
    for fault, span in zip(report["faults"], spans, strict=True):
        assert span["name"] in span["outcome"] and f" {fault['merges_missed'] or 'no'} merge" in span["outcome"]
    assert 'data-key="eligibility" data-to="paced"' in remedies_html(report, asks=True)


def test_the_page_opens_under_the_fault_that_cost_most(recording: Recording) -> None:
    event = interesting_event(recording)
    moment = recording.tape.wb.at(event)
    assert recording.record(event).detail["learners"] == [0, 1, 2] and moment.learners[3].faults == ("cut",)
    cut = next(span for span in timeline_data(recording.tape, explained=0)["faults"] if span["key"] == "cut:3")
    feed = TimelineFeed(recording)
    feed.usual_width_s = 1.0  # as in a run with many more merges
    start_s, end_s = feed.view_of(*worst_fault_s(recording))
    assert 0 < start_s < cut["start"] < cut["back"] < end_s


def test_a_lower_learning_rate_is_all_that_is_proposed_for_a_diverged_run(recording: Recording) -> None:
    report = overview(recording.tape)
    remedies = remedies_html({**report, "run": {**report["run"], "state_reason": "diverged"}}, asks=True)
    assert "inner.learning_rate" in remedies
    assert 'data-key="eligibility"' not in remedies
