import pytest

from tests.analysis.runs import SECOND, began, ended, fault, healed, joined, merged, rec, step
from workbench.analysis.metrics.availability import bound_s, fault_waits, gaps
from workbench.analysis.metrics.incidents import own_stops, storage_waits
from workbench.analysis.tables import tables_of_records
from workbench.config import RunConfig
from workbench.protocol.records import SUPERVISOR, SYNCER, Kind, Record

PLAIN = RunConfig(learners=2, quorum=2, sync_interval=4, fragments=2, overlap=1, grace="none")


def run(*more: Record) -> list[Record]:
    """Two learners that step once a second, then, from 12 s on, in 3 s; merges at 4, 8, 13 and 16 s."""
    records = [joined(0), joined(1), healed(0), healed(1), began()]
    records += [step(m, n - 1, n, n, g=n - 1) for m in range(2) for n in range(1, 13)]
    records += [step(m, 12, 15, 13, g=12) for m in range(2)]
    for version, at in enumerate((4, 8, 13, 16), 1):
        records += [rec(Kind.ROUND_OPENED, at - 1, round=2 * version, fragment=0), merged(2 * version, at, version)]
    return sorted([*records, *more, ended(20)], key=lambda record: record.time_ns)


def test_the_longest_wait_around_a_fault_stands_beside_the_bound_from_before_it() -> None:
    rows = fault_waits(tables_of_records(run(fault(1, 10, "stall", 15)), PLAIN))
    assert [(w["kind"], w["learner"], w["start_s"], w["for_s"]) for w in rows] == [("stall", 1, 10.0, 5.0)]
    assert rows[0]["longest_s"] == pytest.approx(5.0), "from 8 s to 13 s; the next merge, at 16 s, ends 3 s"
    assert rows[0]["bound_s"] == pytest.approx(bound_s(PLAIN, [1.0, 1.0], 0.0, 0.25))


def test_a_fault_after_the_last_merge_and_one_that_lasts_for_ever() -> None:
    rows = fault_waits(tables_of_records(run(fault(0, 17, "kill", 10**6), fault(1, 2, "cut", 2)), PLAIN))
    assert [w["kind"] for w in rows] == ["cut", "kill"]
    assert rows[1]["start_s"] + rows[1]["for_s"] == pytest.approx(20)
    assert [w["longest_s"] for w in rows] == [None, None]


def test_while_the_syncer_itself_stands_still_nobody_waits_for_it() -> None:
    stopped = rec(Kind.SELF_STOPPED, 12.5, SYNCER, value=3.0)
    rows = fault_waits(tables_of_records(run(fault(1, 10, "stall", 15), stopped), PLAIN))
    assert rows[0]["longest_s"] == pytest.approx(3.0), "8 to 13 s is 2 s now; 13 to 16 s is the longest"
    waits = gaps(tables_of_records(run(), PLAIN)), gaps(tables_of_records(run(stopped), PLAIN))
    assert [w.stopped_ns.sum() for w in waits] == [0, 3 * SECOND]
    assert waits[0].start_ns.tolist() == waits[1].start_ns.tolist()


def test_a_wait_for_room_on_the_disk_is_an_outage_and_no_suspension() -> None:
    stopped = rec(Kind.SELF_STOPPED, 12.5, SYNCER, value=3.0)
    freed = rec(Kind.STORAGE_FREED, 12.6, SUPERVISOR, value=3.0)
    tables = tables_of_records(run(stopped, freed), PLAIN)
    assert gaps(tables).stopped_ns.sum() == 0
    assert own_stops(tables) == []
    assert storage_waits(tables) == [{"time_s": pytest.approx(9.6), "for_s": 3.0}]
