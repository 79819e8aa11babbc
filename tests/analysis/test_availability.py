import math

import numpy as np
import pytest

from tests.analysis.runs import (
    CONFIG,
    FAULTS,
    SECOND,
    began,
    ended,
    fault,
    healed,
    joined,
    merged,
    rec,
    simulated,
    step,
)
from workbench.analysis.metrics.availability import bound_s, gaps, grace_cap_s
from workbench.analysis.tables import tables_of_records
from workbench.config import RunConfig
from workbench.faults.kinds import Fault
from workbench.protocol.records import SYNCER, Kind, Record, process_of

PLAIN = RunConfig(learners=2, quorum=2, sync_interval=4, fragments=2, overlap=1, grace="none")


def test_merge_gap_bound_matches_worked_example() -> None:
    config = RunConfig(quorum=2, sync_interval=24, fragments=7, overlap=2)
    assert bound_s(config, [1.0, 0.5, 7.0], 0.3, 0.25) == pytest.approx((4 + 2 + 2) * 1.0 + 0.3 + 0.25 + 0.5)
    assert bound_s(config, [1.0], 0.3, 0.25) == math.inf
    assert grace_cap_s(RunConfig(grace="adaptive", grace_cap_steps=1.5), 0.2) == pytest.approx(0.3)
    assert grace_cap_s(RunConfig(grace="all"), 0.2) == math.inf


def opened(round_: int, time_s: float) -> Record:
    return rec(Kind.ROUND_OPENED, time_s, round=round_, fragment=0)


def committed(round_: int, time_s: float) -> Record:
    return rec(Kind.MERGE_COMMITTED, time_s, round=round_, fragment=0, version=1)


def start(*more: Record) -> list[Record]:
    """Two healed learners that step once a second until 20 s; round 4 is open and merged at 15 s."""
    records = [joined(0), joined(1), healed(0), healed(1), began(), opened(4, 0), *more]
    records += [step(m, n - 1, n, n, g=n - 1) for m in range(2) for n in range(1, 21)]
    records += [merged(4, 15, 1), committed(4, 15), opened(6, 15), ended(20)]
    return sorted(records, key=lambda record: record.time_ns)


def test_a_gap_begins_when_enough_learners_have_reached_the_round() -> None:
    waits = gaps(tables_of_records(start(), PLAIN))
    assert waits.start_ns.tolist() == [3 * SECOND, 15 * SECOND] and waits.end_ns.tolist() == [15 * SECOND, 20 * SECOND]
    assert waits.bound_s.tolist() == pytest.approx([(2 + 1 + 2) * 1.0 + 0.25 + 0.5] * 2)
    assert waits.excess_s.tolist() == pytest.approx([12 - 5.75, 0])
    assert waits.merge_availability == pytest.approx(1 - 6.25 / 20)


def test_a_gap_is_interrupted_while_too_few_are_connected_and_grace_all_has_no_bound() -> None:
    gone = rec(Kind.LEARNER_LOST, 5, peer=process_of(1), reason="heartbeat")
    waits = gaps(tables_of_records(start(gone, joined(1, 8, reason="rejoin")), PLAIN))
    assert waits.start_ns.tolist() == [3 * SECOND, 8 * SECOND, 15 * SECOND]
    assert waits.end_ns.tolist()[:2] == [5 * SECOND, 15 * SECOND]
    assert gaps(tables_of_records(start(), PLAIN.set(grace="all"))).merge_availability == 1.0


def test_a_quarantined_learner_and_a_changed_quorum_count() -> None:
    out = rec(
        Kind.SETTING_CHANGED, 5, SYNCER, peer=process_of(1), detail={"values": {"quarantined": True}, "who": "test"}
    )
    assert gaps(tables_of_records(start(out), PLAIN)).end_ns.tolist() == [5 * SECOND]
    new_quorum = rec(Kind.SETTING_CHANGED, 7, SYNCER, setting=1, detail={"values": {"quorum": 1}, "who": "test"})
    assert gaps(tables_of_records(start(out, new_quorum), PLAIN)).start_ns.tolist() == [
        3 * SECOND,
        7 * SECOND,
        15 * SECOND,
    ]


def test_from_a_fault_on_the_steps_before_it_count() -> None:
    slow = [step(m, t, t + 4, n, g=n - 1) for m in range(2) for n, t in ((4, 3), (5, 7), (6, 11))]
    records = [joined(0), joined(1), healed(0), healed(1), began(), opened(6, 0)]
    records += [step(m, n - 1, n, n, g=n - 1) for m in range(2) for n in range(1, 4)] + slow
    records = sorted([*records, ended(30)], key=lambda record: record.time_ns)
    assert gaps(tables_of_records(records, PLAIN)).bound_s.tolist() == pytest.approx([5 * 4 + 0.75])
    records.insert(0, fault(0, 3.5, "slow", 29))
    waits = gaps(tables_of_records(records, PLAIN))
    assert waits.start_ns.tolist() == [11 * SECOND] and waits.bound_s.tolist() == pytest.approx([5.75])


def test_a_run_in_virtual_time_keeps_the_bound_until_its_syncer_is_dead() -> None:
    assert gaps(tables_of_records(simulated(), CONFIG)).merge_availability == 1.0
    waits = gaps(tables_of_records(simulated((*FAULTS, Fault("kill_syncer", 4 * SECOND, for_ns=8 * SECOND))), CONFIG))
    excess = waits.excess_s[waits.excess_s > 0]
    assert len(excess) == 1 and 5 < excess[0] < 8
    assert waits.merge_availability == pytest.approx(1 - excess[0] / (waits.span_ns * 1e-9))


def test_merge_availability_of_an_empty_tape_is_nan() -> None:
    assert np.isnan(gaps(tables_of_records([], PLAIN)).merge_availability)
