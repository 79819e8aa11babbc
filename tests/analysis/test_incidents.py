from tests.analysis.runs import began, ended, fault, healed, joined, lost, rec
from tests.messages import assert_mentions
from workbench.analysis.metrics.failures import find_failures
from workbench.analysis.metrics.faults import fault_effects
from workbench.analysis.metrics.incidents import (
    left_by_hand,
    own_ends,
    quarantines,
    refused,
    settings_changed,
)
from workbench.analysis.tables import tables_of_records
from workbench.protocol.records import SUPERVISOR, SYNCER, Kind, Record, process_of
from workbench.views.incident_text import label_failures, label_incidents

NOTHING: dict[str, list[object]] = {name: [] for name in ("starved", "stalled", "quorums_lost", "own_stops")}


def end(time_s: float, process: int, how: str, line: str = "") -> Record:
    return rec(
        Kind.PROCESS_ENDED,
        time_s,
        SUPERVISOR,
        peer=process,
        value=1.0,
        reason=how,
        detail={"line": line} if line else {},
    )


def run(*more: Record) -> list[Record]:
    records = [joined(0), joined(1), healed(0), healed(1), began(), *more, ended(20)]
    return sorted(records, key=lambda record: record.time_ns)


def test_only_ends_that_no_fault_explains_are_reported_with_the_last_line() -> None:
    rows = own_ends(
        tables_of_records(
            run(
                fault(0, 5, "kill", 6),
                end(5.1, process_of(0), "SIGKILL"),
                end(7, process_of(1), "exit 3", "RuntimeError: no more text"),
                end(9, SYNCER, "SIGKILL"),
                end(12, process_of(0), "exit 0"),
                end(21, process_of(1), "SIGKILL"),
            )
        )
    )
    assert [(row["time_s"], row["process"], row["how"], row["line"]) for row in rows] == [
        (7.0, "L1", "exit 3", "RuntimeError: no more text"),
        (9.0, "syncer", "SIGKILL", ""),
    ]


def test_processes_that_nobody_watched_are_reported_with_what_came_after() -> None:
    started = rec(Kind.PROCESS_STARTED, 0, SUPERVISOR, peer=process_of(1), value=1.0)
    rows = left_by_hand(
        tables_of_records(
            run(
                started,
                lost(1, 3, "heartbeat"),
                lost(0, 4, "socket"),
                joined(0, 4.5, 1, "rejoin"),
                lost(0, 7, "socket"),
                joined(0, 9.5, 2),
                lost(0, 12, "left"),
            )
        )
    )
    assert [(row["learner"], row["time_s"], row["again_s"]) for row in rows] == [(0, 7.0, 2.5), (0, 12.0, None)]


def test_settings_that_changed_are_reported_with_who_and_when() -> None:
    change = rec(Kind.SETTING_CHANGED, 4, SYNCER, setting=2, detail={"values": {"grace": "fixed"}, "who": "cli"})
    rows = settings_changed(tables_of_records(run(change)))
    expected = {"time_s": 4.0, "revision": 2, "who": "cli", "values": {"grace": "fixed"}}
    assert rows == [{**expected, "before": None, "after": None}]


def test_a_permanent_exit_has_no_duration_and_no_recovery_time() -> None:
    effect = fault_effects(tables_of_records(run(fault(1, 5, "exit", 2**62 / 1e9))))[0]
    assert (effect["for_s"], effect["merged_again_s"]) == (None, None)


def test_refusals_flags_and_quarantines_are_reported_by_learner() -> None:
    def dropped(time_s: float, learner: int, reason: str) -> Record:
        return rec(
            Kind.FRAGMENT_DROPPED,
            time_s,
            peer=process_of(learner),
            fragment=0,
            round=int(time_s),
            reason=reason,
            step=1,
        )

    def quarantine(time_s: float, quarantined: bool, who: str, why: str) -> Record:
        detail = {"values": {"quarantined": quarantined}, "who": who}
        return rec(Kind.SETTING_CHANGED, time_s, setting=0, peer=process_of(1), reason=why, detail=detail)

    tables = tables_of_records(
        run(
            dropped(2, 1, "nonfinite"),
            dropped(3, 1, "guard"),
            dropped(4, 1, "nonfinite"),
            dropped(5, 0, "late"),
            quarantine(6, True, "guard", "3 in a row"),
            quarantine(8, False, "cli", ""),
        )
    )
    assert refused(tables) == [{"learner": 1, "reasons": {"nonfinite": 2, "guard": 1}, "flagged": 0}]
    assert settings_changed(tables) == []
    report = {"refused": refused(tables), "quarantines": quarantines(tables)}
    quiet = {**NOTHING, "syncer_restarts": 0, "own_ends": [], "settings_changed": []}
    lines = dict(label_incidents({**quiet, **report}))
    assert lines.keys() == {"refused", "quarantined", "released"}
    assert_mentions(lines["refused"], "L1", "nonfinite", "2 times", "guard", "once")
    assert_mentions(lines["quarantined"], "L1", " 6 s", "guard", "3 in a row")
    assert_mentions(lines["released"], "L1", " 8 s", "cli")


def test_failed_functions_are_reported_by_place() -> None:
    def failed(time_s: float, line: str, kind: Kind = Kind.ROUND_SKIPPED, reason: str = "rule") -> Record:
        return rec(kind, time_s, SYNCER, round=1, fragment=0, reason=reason, detail={"line": line} if line else {})

    refused_ = failed(4, "coarse: its bound is 4", Kind.PULL_REFUSED, "codec")
    skipped = [
        failed(3, "mine, line 3: IndexError: 7"),
        failed(5, "mine, line 3: IndexError: 8"),
        failed(6, "", reason="guard"),
    ]
    failures = find_failures(tables_of_records(run(*skipped, refused_)))
    assert failures["skipped_merges"] == {"rule": 2, "guard": 1}
    _skips, *lines = (line for _, line in label_failures(failures))
    assert lines == [
        "mine, line 3, 2 times from 3 s on: IndexError: 8",
        "coarse, once from 4 s on: its bound is 4",
    ]
