"""Answers of the live page outside the plain case: with budgets, faults, and a server that attaches late."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.analysis.runs import CONFIG, simulated
from tests.analysis.tapes import taped
from workbench.analysis.metrics.confounders import Incident, confounders, during
from workbench.analysis.tables import tables_of
from workbench.dashboard.components.metrics import RecentMetrics, TokenCounts, seconds_left
from workbench.dashboard.live.spans import ActivitySpans, WindowGoodput
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind, process_of
from workbench.tape import open_tape

SECOND = 10**9
KILL = Fault("kill", 3 * SECOND, learner=1, for_ns=4 * SECOND)


@pytest.mark.parametrize(
    ("settings", "left_s"),
    [({}, 400), ({"until.seconds": 105}, 48), ({"until.seconds": 9000}, 400), ({"until.tokens": 8000}, 25)],
)
def test_the_first_budget_decides_the_time_left(settings: dict[str, float], left_s: float) -> None:
    status = {"merges": 100, "rounds": 900, "elapsed_s": 60.0, "began_s": 3.0}
    now = RecentMetrics(WindowGoodput(1.0, 100.0, {}), pace={"merges_per_s": 2.0}, tokens=TokenCounts(5000, 4000, 55.0))
    assert seconds_left(status, now, CONFIG.set({"rounds": 900, **settings})) == pytest.approx(left_s)


def test_only_incidents_in_the_compared_windows_are_named() -> None:
    faults = [Incident(process_of(0), "stall", 1, 5), Incident(process_of(1), "kill", 55, 58)]
    changes = [Incident(process_of(learner), "left", time_s, time_s) for learner, time_s in ((1, 55), (2, 45), (3, 90))]
    assert during(faults, changes, 50 * SECOND, 0, 99 * SECOND) == ["kill L1", "L2 left"]


@pytest.mark.parametrize(("faults", "named"), [((), []), ((KILL,), ["kill L1"])])
def test_live_page_and_tape_name_a_kill_beside_a_change(faults: tuple, named: list[str], tmp_path: Path) -> None:
    records, spans = simulated(faults), ActivitySpans()
    for record in records:
        if record.kind == Kind.RUN_ENDED:
            break
        spans.note(record)
    merges = [record for record in records if record.kind == Kind.MERGED]
    change = merges[len(merges) // 2]
    spans.changes.append(change)  # only its time matters
    moved = spans.moved(0.0)
    assert moved is not None and ("kill L1" in moved[1]) == ("together" in moved[1]) == bool(named)
    taped(tmp_path / "run", records)
    tables = tables_of(open_tape(tmp_path / "run"))
    assert confounders(tables, change.time_ns, *tables.span_ns) == named


def test_an_outage_keeps_its_length_for_a_server_that_attaches_during_it(tmp_path: Path) -> None:
    records, spans = simulated((KILL,)), ActivitySpans()
    injected = next(index for index, record in enumerate(records) if record.kind == Kind.FAULT_INJECTED)
    for name, known in (("early", records[: injected + 20]), ("whole", records)):
        taped(tmp_path / name, known)
        spans.before(open_tape(tmp_path / name))
    assert [span.end_s - span.start_s for span in spans.marks] == [pytest.approx(4.0, abs=0.1)]
