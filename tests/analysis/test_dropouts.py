from tests.analysis.runs import CONFIG, began, ended, from_outside, joined, lost, rec, simulated, step
from workbench.analysis.metrics.incidents import dropouts, dropouts_text
from workbench.analysis.tables import tables_of_records
from workbench.faults.kinds import FOREVER_NS, Fault
from workbench.protocol.records import SUPERVISOR, Kind, process_of
from workbench.protocol.settings import SECOND


def test_a_lost_learner_is_listed_once_with_its_first_reason() -> None:
    records = [
        joined(0),
        joined(1),
        joined(2),
        joined(3),
        began(1.0),
        lost(1, 5.0, "heartbeat"),
        joined(1, 6.0, 2),
        lost(1, 7.0, "exit"),
        lost(3, 8.0, "removed"),
        lost(0, 20.0, "ended"),
        lost(2, 20.0, "ended"),
        ended(20.0),
    ]
    rows = dropouts(tables_of_records(records), 5)
    assert [(row["learner"], row["time_s"], row["reason"]) for row in rows] == [
        ("L1", 4.0, "heartbeat"),
        ("L4", None, "never joined"),
    ]
    assert dropouts_text(rows) == "dropped out: L1 at 4.0 s (heartbeat), L4 never joined"


def test_a_run_that_kept_everybody_has_none() -> None:
    records = [joined(0), rec(Kind.LEARNER_LOST, 9.0, peer=process_of(0), reason="ended")]
    assert dropouts(tables_of_records(records), 1) == [] and dropouts_text([]) == ""


def test_a_learner_that_hangs_until_the_end_has_dropped_out() -> None:
    faults = (Fault("hang", 2 * SECOND, 1, for_ns=FOREVER_NS), Fault("hang", 2 * SECOND, 2, for_ns=2 * SECOND))
    records = from_outside(simulated(faults))
    assert not any(record.kind == Kind.PROCESS_HUNG for record in records)
    rows = dropouts(tables_of_records(records), CONFIG.learners)
    assert [(row["learner"], row["reason"]) for row in rows] == [("L1", "hung")]


def test_a_learner_that_is_ended_as_hung_has_dropped_out_since_its_last_progress() -> None:
    about = {"process": SUPERVISOR, "peer": process_of(0)}
    records = [
        joined(0),
        began(10.0),
        step(0, 10.0, 11.0),
        rec(Kind.PROCESS_HUNG, 14.0, reason="step", value=3.0, detail={"name": "L0", "limit_s": 3.0}, **about),
        lost(0, 14.1, "socket"),
        rec(Kind.PROCESS_ENDED, 14.2, reason="SIGUSR2", value=1.0, **about),
        ended(20.0),
    ]
    assert dropouts(tables_of_records(records), 1) == [{"learner": "L0", "time_s": 1.0, "reason": "hung"}]
