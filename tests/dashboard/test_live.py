"""State of a live page after records and statuses, without a browser."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.analysis.runs import CONFIG, FAULTS, SECOND, fault, joined, rec, simulated
from tests.analysis.tapes import taped
from workbench.analysis.metrics.goodput import shares_within
from workbench.analysis.metrics.rounds import PARTS
from workbench.analysis.tables import tables_of, tables_of_records
from workbench.dashboard.components.event_text import sentence
from workbench.dashboard.components.metrics import RecentMetrics, TokenCounts, live_html
from workbench.dashboard.live.figures import AutoRange
from workbench.dashboard.live.spans import WINDOW_S, ActivitySpans, WindowGoodput
from workbench.dashboard.replay.recording import Recording
from workbench.faults.kinds import Fault
from workbench.protocol.records import SUPERVISOR, Kind, Record, process_of
from workbench.views.sources import bands


def test_a_fault_that_found_nobody_is_listed_as_that_and_drawn_nowhere(tmp_path: Path) -> None:
    spans = ActivitySpans()
    for effect in (1, 0):
        spans.note(fault(1, 2.0 + effect, "stall", 6.0, effect=effect))
    assert [(span.start_s, span.name) for span in spans.lasting(4.0, {})] == [(3.0, "stall")]
    assert not spans.boxes(4.0)
    assert sentence(fault(1, 3.0, "stall", effect=0)) == "fault: stall L1: found no process"
    taped(tmp_path / "run", simulated((*FAULTS, Fault("stall", int(2.2 * SECOND), learner=1, for_ns=SECOND))))
    recording = Recording(tmp_path / "run")
    lines = [
        sentence(recording.record(event))
        for event in range(recording.count)
        if recording.column("kind")[event] == int(Kind.FAULT_INJECTED)
    ]
    assert lines[:2] == ["fault: kill L1 for 1 s", "fault: stall L1: found no process"]
    fault_bands = bands(recording.tape)
    assert [band.name for band in fault_bands] == ["kill L1", "stall L2", "slow L0"]
    late = ActivitySpans()  # of a page that comes while L0 is still slow
    late.on_status([{"learner": 0, "state": "running", "acting": ["slow"]}], 99.0)
    for _ in range(2):
        late.before(recording.tape)
    assert [span.name for span in late.marks] == ["kill", "stall"]
    began_s = tables_of(recording.tape).span_ns[0] / SECOND
    assert [span.start_s for span in late.lasting(99.0, {}, 0.0)] == [fault_bands[-1].start_s + began_s]


CUT = (Fault("cut", 6 * SECOND, learner=1, for_ns=6 * SECOND), Fault("slow", 3 * SECOND, 0, 2 * SECOND, factor=3.0))


def watched(records: list[Record]) -> Iterator[tuple[ActivitySpans, float, list[dict[str, Any]]]]:
    """Yield the page's spans, the time [s] and the status of the learners at each merge."""
    spans, learners = (
        ActivitySpans(),
        [{"learner": m, "state": "running", "healed": True, "acting": []} for m in range(3)],
    )
    for record in records:
        spans.note(record)
        if record.kind in (Kind.LEARNER_JOINED, Kind.LEARNER_LOST):
            learners[record.peer - process_of(0)]["connected"] = record.kind == Kind.LEARNER_JOINED
            learners[record.peer - process_of(0)]["stepped"] = 1
        if record.kind == Kind.MERGED:
            yield spans, record.time_ns / SECOND, learners


def test_work_counts_when_it_was_done_and_what_is_not_reported_yet_is_reported() -> None:
    records = simulated(CUT, CONFIG.set({"rounds": 150}))
    tables, began_s = (
        tables_of_records(records),
        next(r.time_ns for r in records if r.kind == Kind.ROUNDS_BEGAN) / SECOND,
    )
    tokens = next(r.tokens for r in records if r.kind == Kind.STEP_ENDED)
    looks: dict[str, int] = {"all": 0, "without": 0}
    for spans, now_s, learners in watched(records):
        if now_s - began_s < 1.0:
            continue
        shares = spans.shares(now_s, began_s, learners)
        window = round(max(began_s, now_s - WINDOW_S) * SECOND), round(now_s * SECOND)
        truth = shares_within(tables, [window])[0]
        there = [m for m in range(3) if m not in shares.unheard]
        assert set(shares.unheard) <= {1} and shares.goodput is not None and shares.tokens_per_s is not None
        true = truth.useful_ns[there].sum() / truth.allocated_ns[there].sum()
        assert shares.goodput == pytest.approx(true, abs=0.06), (now_s, shares)
        assert shares.tokens_per_s == pytest.approx(true * len(there) * tokens / 0.1, rel=0.1), (now_s, shares)
        looks["without" if shares.unheard else "all"] += 1
    assert min(looks.values()) > 20, looks


def test_learners_excluded_from_a_metric_are_named_below_it() -> None:
    status: dict[str, Any] = {"learners": [], "merges": 3, "rounds": 9}
    html = live_html(status, RecentMetrics(WindowGoodput(0.5, 123.0, {1: 6.2})))
    assert html.count("without L1: nothing heard for 6 s") == 2


@pytest.mark.parametrize(("lag_s", "error", "is_bad"), [(3.2, "", False), (3.2, "down", True), (61.0, "", True)])
def test_a_mirrored_run_shows_the_lag_and_the_newest_checkpoint(lag_s: float, error: str, is_bad: bool) -> None:
    status: dict[str, Any] = {"learners": [], "merges": 3, "rounds": 9, "mirror": None}
    now = RecentMetrics(WindowGoodput(None, None, {}))
    assert "mirror" not in live_html(status, now)
    mirror = {"url": "s3://runs/a", "standby": False, "lag_s": lag_s, "error": error, "checkpoint": 12}
    html = live_html(status | {"mirror": mirror}, now)
    assert f">{round(lag_s)} s<" in html and "checkpoint 12" in html and ("vital bad" in html) == is_bad


def test_a_standalone_learner_is_alive_while_it_is_connected() -> None:
    learners = [{"learner": 0, "state": "connected", "connected": True, "pid": 0}, {"learner": 1, "state": "lost"}]
    assert ">1 / 1 / 0<" in live_html(
        {"learners": learners, "merges": 3, "rounds": 9}, RecentMetrics(WindowGoodput(None, None, {}))
    )


def test_live_metrics_show_the_cost_of_waiting_and_the_learner_that_loses_most() -> None:
    spans, now_s, learners = list(watched(simulated((*FAULTS,), CONFIG)))[-1]
    pace = spans.pace(now_s, 0.0)
    assert pace is not None and pace["merges_per_s"] > 1 and 1 <= pace["learners"] <= 3
    status = {"learners": learners, "merges": 30, "rounds": 60, "quorum": 1}
    html = live_html(status, RecentMetrics(WindowGoodput(0.8, 9.0, {}, (1, 0.2)), {0, 1}, pace, (-0.01, -0.02, -0.005)))
    for expected in ("falling 0.6 a minute", "a second", "left", "grace window", "lost by L1", "/ 2<"):
        assert expected in html, expected


def test_discarded_work_shows_beside_goodput_also_while_a_learner_is_unheard() -> None:
    learners = [{"learner": m, "state": "running", "connected": True, "healed": True} for m in range(4)]
    pace = {"learners": 2.0, "merges_per_s": 1.0, "grace_s": 0.0, "total_s": 0.1}
    now = RecentMetrics(WindowGoodput(0.99, 9.0, {1: 6.2}), {0, 1}, pace, tokens=TokenCounts(100, 44, 1.0))
    html = live_html({"learners": learners, "merges": 3, "rounds": 9}, now)
    assert ">44% / 99%<" in html and "participation 50%" in html


def test_a_change_is_judged_by_the_time_since_it_and_a_loss_stands_at_its_merge() -> None:
    spans, began_s = ActivitySpans(), 5.0
    changed = rec(Kind.SETTING_CHANGED, 10.0, setting=1, detail={"values": {"grace_s": 1.0}})
    for number in range(70):  # ten merges a second, before the change and in the two seconds since
        if number == 50:
            spans.note(changed)
        time_s = began_s + (number + 1) / 10
        times = {name: round(time_s * SECOND) for part in PARTS.values() for name in part}
        spans.note(rec(Kind.MERGED, time_s, fragment=0, version=number + 1, detail={"learners": [0], **times}))
    moved = spans.moved(began_s)
    assert moved is not None and moved[1].startswith("merges a second 10.0 → 10.0")
    for version, at_s in ((0, began_s), (20, 7.0)):  # measured much later
        assert spans.evaluated_s(rec(Kind.EVALUATED, 12.0, detail={"versions": [version]}), began_s) == at_s


def test_learners_that_were_removed_are_not_expected_for_a_quorum() -> None:
    healthy = {"state": "running", "connected": True, "healed": True, "counts": True}
    learners = [{**healthy, "learner": m} for m in range(3)] + [{"learner": 3, "state": "removed"}]
    status = {"learners": learners, "merges": 3, "rounds": 9, "quorum": 3}
    assert "3 of 3" in live_html(status, RecentMetrics(WindowGoodput(None, None, {})))


def test_an_active_span_reaches_from_its_start_or_the_window_edge_to_now() -> None:
    spans, fault_numbers = ActivitySpans(), {"slow": 1, "cut": 2}
    spans.note(joined(0, 0.0))
    for kind, number in fault_numbers.items():
        spans.note(fault(0, 1.0 + number, kind, 2.0**62 / SECOND, fault=number, effect=1))
    spans.note(fault(1, 4.0, "kill", 5.0, fault=3, effect=1))
    spans.note(rec(Kind.PROCESS_ENDED, 4.1, SUPERVISOR, peer=process_of(1), value=1, reason="SIGKILL"))
    seen = {span.name or span.what: (span.process, span.start_s, span.end_s) for span in spans.lasting(6.0, {0: 2.5})}
    assert seen == {
        "slow": (process_of(0), 2.0, 6.0),
        "cut": (process_of(0), 3.0, 6.0),
        "down: kill": (process_of(1), 4.0, 6.0),
        "nothing heard yet": (process_of(0), 3.5, 6.0),
    }
    assert {span.start_s for span in spans.lasting(60.0, {})} == {50.0}
    assert not spans.marks
    spans.note(joined(1, 60.0, 2))
    spans.note(rec(Kind.FAULT_ENDED, 61.0, SUPERVISOR, peer=process_of(0), reason="cut", detail={"fault": 2}))
    over = [(span.what, span.start_s, span.end_s) for span in spans.marks]
    assert over == [("fault: kill", 4.0, 60.0), ("fault: cut", 3.0, 61.0)]
    assert [span.name for span in spans.lasting(62.0, {})] == ["slow"]
    spans.on_status([{"learner": 0, "state": "running", "acting": []}], 63.0)
    assert not spans.lasting(64.0, {})


def test_a_span_older_than_the_page_starts_at_the_left_edge() -> None:
    spans = ActivitySpans()
    learners = [{"learner": 0, "state": "running", "acting": ["slow"]}, {"learner": 1, "state": "failed", "acting": []}]
    spans.on_status(learners, 30.0)
    assert [(span.name, span.start_s) for span in spans.lasting(31.0, {})] == [("slow", 21.0), ("down", 21.0)]
    spans.on_status([{**learner, "state": "running", "connected": True, "acting": []} for learner in learners], 33.0)
    assert not spans.lasting(34.0, {})


def test_a_range_follows_its_data_until_somebody_zooms_and_after_a_reset() -> None:
    following = AutoRange()
    for high in (10.0, 20.0):
        following.follow(0.0, high)
        assert (following.range.start, following.range.end) == (-0.05 * high, 1.05 * high)
    reset = following.range.reset_start, following.range.reset_end
    following.range.update(start=3.0, end=4.0)
    following.follow(0.0, 40.0)
    assert (following.range.start, following.range.end) == (3.0, 4.0)
    assert (following.range.reset_start, following.range.reset_end) == reset
    following.range.update(start=reset[0], end=reset[1])
    following.follow(0.0, 40.0)
    assert following.range.end == 42.0


def test_injected_sleep_is_drawn_apart_from_the_step() -> None:
    spans = ActivitySpans()
    times = {"start_ns": 0, "end_ns": 3 * SECOND, "injected_ns": 2 * SECOND, "waited_ns": 0}
    spans.note(rec(Kind.STEP_ENDED, 3.0, process_of(0), step=1, detail=times))
    boxes = [(box.start_s, box.end_s, box.what) for box in spans.boxes(9.0)]
    assert boxes == [(0.0, 1.0, "step"), (1.0, 3.0, "injected into step")]
