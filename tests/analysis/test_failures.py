"""Skipped merges, failed parts and a last loss that is not finite, as a tape tells them and as they are shown first."""

import math
from copy import replace

import pytest

from tests.analysis.runs import began, ended, joined, rec, step
from workbench.algorithms.trigger import SUMMARY_ERROR
from workbench.analysis.metrics.failures import find_failures
from workbench.analysis.reports import overview
from workbench.analysis.tables import tables_of_records
from workbench.cli import overview as terminal
from workbench.config import RunConfig
from workbench.protocol.failures import FailureTally
from workbench.protocol.records import Kind
from workbench.reporting.caveat import Caveat
from workbench.reporting.finding import Finding
from workbench.views.result import result_html
from workbench.views.run_heading import build_heading

ERROR = "mine, line 3: IndexError: 7"


def skip(time_s, reason, **detail):
    return rec(Kind.ROUND_SKIPPED, time_s, round=int(time_s), fragment=0, reason=reason, steps=1, detail=detail)


def tables_with(*records, config=None):
    return tables_of_records([began(0), joined(0), joined(1), *records, ended(30)], config)


def test_a_tape_and_a_tally_count_the_same_skips_without_routine_ones():
    reasons = ("backlog", "declined", "nonfinite", "guard", "guard", "weights_zero", "too_few")
    records = [skip(time_s, reason) for time_s, reason in enumerate(reasons, start=1)] + [skip(9, "rule", line=ERROR)]
    tally = FailureTally()
    for record in records:
        tally.note(record)
    failures = find_failures(tables_with(*records))
    expected = {"guard": 2, "nonfinite": 1, "weights_zero": 1, "too_few": 1, "rule": 1}
    assert failures["skipped_merges"] == tally.skipped_merges == expected
    assert failures["failed_parts"] == [{"place": "mine, line 3", "first_s": 9.0, "times": 1, "error": "IndexError: 7"}]
    assert tally.part_errors == [ERROR]


def test_a_resume_is_not_blamed_for_earlier_failures():
    tables = tables_with(skip(1, "rule", line=ERROR), rec(Kind.SYNCER_STARTED, 2, reason="resume"), skip(3, "guard"))
    assert find_failures(tables)["skipped_merges"] == {"rule": 1, "guard": 1}
    recent = find_failures(tables, since_resume=True)
    assert (recent["skipped_merges"], recent["failed_parts"]) == ({"guard": 1}, [])


def test_a_summary_that_fails_without_costing_a_round_is_found():
    def growing(ctx):
        return True

    failed = step(0, 1, 2)
    failed = replace(failed, detail=failed.detail | {"measures": {SUMMARY_ERROR: ERROR}})
    (failure,) = find_failures(tables_with(failed, config=RunConfig().set(method="fda", trigger=growing)))[
        "failed_parts"
    ]
    assert (failure["place"], failure["times"]) == ("mine, line 3", 1)


@pytest.mark.parametrize(
    ("training", "validation", "expected"),
    [
        ((1.0, 1.0), (math.nan, 2.0), []),
        ((1.0, math.nan), (2.0, 1.0), []),  # one corrupt learner
        ((1.0, 1.0), (2.0, math.nan), ["validation"]),
        ((math.inf, math.nan), (), ["training"]),
        ((math.nan, math.nan), (2.0, math.inf), ["validation", "training"]),
    ],
)
def test_only_the_last_losses_count(training, validation, expected):
    steps = [replace(step(learner, 1, 2), value=loss, tokens=8) for learner, loss in enumerate(training)]
    evaluations = [rec(Kind.EVALUATED, 3 + merges, steps=merges, value=loss) for merges, loss in enumerate(validation)]
    assert find_failures(tables_with(*steps, *evaluations))["nonfinite_losses"] == expected


def test_failures_lead_the_terminal_and_the_heading():
    report = overview(tables_with(skip(1, "rule", line=ERROR), rec(Kind.EVALUATED, 3, value=math.nan)))
    loss, skips, part, *_rest = map(str, terminal.render_overview(report, width=120))
    assert "NaN" in loss and "1 merge" in skips and "IndexError" in part
    heading = build_heading(report)
    assert heading.tone == "bad"
    assert heading.sentence.index("NaN") < heading.sentence.index("1 merge") < heading.sentence.index("learners")


def test_failures_stand_before_the_claim_of_a_finding():
    texts = {"too_short": "LAST", "unequal_tokens": "UNEQUAL", "part_failed": "PART", "merges_skipped": "SKIPS"}
    caveats = tuple(Caveat(code, text) for code, text in texts.items())
    finding = Finding("CLAIM", caveats=caveats, unfair=("unequal_tokens",))
    for shown in (str(finding), result_html(finding)):
        order = ["SKIPS", "PART", "UNEQUAL", "CLAIM", "LAST"]
        assert sorted(order, key=shown.index) == order
        assert shown.count("SKIPS") == 1
