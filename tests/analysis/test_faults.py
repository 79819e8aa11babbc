import pytest

from tests.analysis.runs import CONFIG, FAULTS, SECOND, began, ended, fault, joined, merged, rec, simulated
from workbench.analysis.metrics import incidents
from workbench.analysis.metrics.faults import fault_costs, fault_effects
from workbench.analysis.tables import tables_of_records
from workbench.faults.kinds import Fault
from workbench.protocol.records import SUPERVISOR, SYNCER, Kind, Record, process_of


def test_fault_effects_match_worked_example() -> None:
    merges = [merged(t, t, t, (0, 1) if t in (1, 2, 6) else (0,)) for t in range(1, 9)]
    injected = [
        fault(1, 2.5, "kill", 4.0, effect=1),
        fault(0, 3.5, "stall", 4.5, effect=1),
        fault(1, 3.6, "kill", 3.6, effect=0),
        fault(1, 6.5, "cut", 7.0, effect=1),
        fault(0, 6.6, "kill", 2.0**62 / SECOND, effect=1),
        rec(Kind.FAULT_INJECTED, 6.7, SUPERVISOR, peer=SYNCER, reason="kill_syncer", detail={"until_ns": 7 * SECOND}),
    ]
    records = sorted([began(0), joined(0), joined(1), *merges, *injected, ended(9)], key=lambda r: r.time_ns)
    kill, stall, nothing, cut, last, syncer = fault_effects(tables_of_records(records))
    assert kill == {
        "time_s": 2.5,
        "kind": "kill",
        "learner": 1,
        "for_s": 1.5,
        "effect": True,
        "skipped": False,
        "merges_missed": 3,
        "merged_again_s": 6.0,
        "after_s": {"noticed": None, "restarted": None, "state": None, "step": None, "merge": 3.5},
    }
    assert (stall["merges_missed"], stall["merged_again_s"]) == (0, 5.0)
    assert nothing["effect"] is False and "merges_missed" not in nothing
    assert (cut["merges_missed"], cut["merged_again_s"]) == (2, None)
    assert (last["for_s"], last["merged_again_s"]) == (None, None), "what it had sent is merged, it is not back"
    assert syncer["learner"] is None and syncer["without_merge_s"] == pytest.approx(1.0)


def test_merging_work_from_before_a_fault_is_no_recovery() -> None:
    merges = [merged(t, t, t // 3 + 1, (0, 1) if t < 5 else (0,), t % 3) for t in range(1, 30)]
    refused = rec(Kind.FRAGMENT_DROPPED, 3.5, peer=process_of(1), reason="nonfinite")
    records = [began(0), joined(0), joined(1), *merges, fault(1, 2.5, "nan", effect=1), refused, ended(30)]
    [row] = fault_effects(tables_of_records(sorted(records, key=lambda r: r.time_ns)))
    assert (row["merges_missed"], row["merged_again_s"]) == (25, None)
    assert row["after_s"]["noticed"] == pytest.approx(1.0)


def test_the_phases_of_a_recovery_follow_each_other() -> None:
    tables = tables_of_records(simulated())
    kill = fault_effects(tables)[0]
    phases = list(kill["after_s"].values())
    assert None not in phases and phases == sorted(phases)
    assert kill["after_s"]["restarted"] == pytest.approx(kill["for_s"])
    stall, slow = (row["after_s"] for row in fault_effects(tables)[1:])
    assert (stall["restarted"], stall["state"], slow["noticed"]) == (None, None, None)
    assert stall["noticed"] < 1.0 < stall["step"] < stall["merge"]
    costs = fault_costs(tables)
    assert costs["after_s"].values[0].tolist() == phases
    assert costs["recovered"].values.all() and costs["learner"].values.tolist() == [1, 2, 0]


def test_faults_of_a_run_are_all_there() -> None:
    effects = fault_effects(tables_of_records(simulated()))
    start_s = tables_of_records(simulated()).span_ns[0] / SECOND
    assert [(row["kind"], row["learner"], row["for_s"]) for row in effects] == [
        (f.kind, f.learner, f.for_ns / SECOND) for f in FAULTS
    ]
    assert [row["time_s"] for row in effects] == pytest.approx([f.at_ns / SECOND - start_s for f in FAULTS])
    kill, stall, slow = effects
    assert kill["merges_missed"] > 5 and 3 < kill["merged_again_s"] < 4
    assert stall["merges_missed"] > 5
    assert slow["effect"]


def test_syncer_incidents_match_worked_example() -> None:
    def starved(learner: int, time_s: float, causes: dict[str, int]) -> Record:
        cause = max(causes, key=lambda name: causes[name])
        detail = {"causes": causes, "remedy": f"against {cause}"}
        steps = sum(causes.values())
        peer = process_of(learner)
        return rec(Kind.LEARNER_STARVED, time_s, peer=peer, reason=cause, steps=steps, detail=detail)

    tables = tables_of_records(
        [
            began(0),
            joined(0),
            joined(1),
            starved(1, 2, {"late": 4}),
            starved(1, 3, {"not_fresh": 9, "late": 1}),
            starved(0, 3, {"late": 5}),
            rec(Kind.LEARNER_STALLED, 4, peer=process_of(1), value=1.0),
            rec(Kind.QUORUM_LOST, 5, value=1, steps=2, detail={"missing": ["L1"]}),
            rec(Kind.QUORUM_REGAINED, 6, value=2, steps=2),
            rec(Kind.QUORUM_LOST, 8, value=0, steps=2),
            rec(Kind.SELF_STOPPED, 8.5, value=0.7),
            ended(9),
        ]
    )
    first, second = incidents.starved(tables)
    assert (first["learner"], first["rounds_missed"], first["cause"], first["remedy"]) == (0, 5, "late", "against late")
    assert second == {
        "learner": 1,
        "reports": 2,
        "rounds_missed": 14,
        "first_s": 2.0,
        "cause": "not_fresh",
        "remedy": "against not_fresh",
    }
    assert incidents.stalled(tables) == [{"learner": 1, "reports": 1, "first_s": 4.0}]
    lost = incidents.quorums_lost(tables)
    assert [(row["start_s"], row["for_s"], row["regained"]) for row in lost] == [(5.0, 1.0, True), (8.0, 1.0, False)]
    assert (lost[0]["missing"], lost[0]["possible"], lost[0]["quorum"]) == (["L1"], 1, 2)
    assert incidents.own_stops(tables) == [{"time_s": 8.5, "for_s": 0.7}]
    assert incidents.syncer_restarts(tables) == 0


def test_syncer_incidents_of_a_simulated_run() -> None:
    records = simulated((Fault("kill_syncer", 2 * SECOND, for_ns=SECOND),), CONFIG.set(quorum=3))
    assert incidents.syncer_restarts(tables_of_records(records)) == 1
    left = CONFIG.set({"grace": "none", "virtual.slow": (1.0, 1.0, 3.0)})
    rows = incidents.starved(tables_of_records(simulated((), left)))
    assert rows[-1]["learner"] == 2 and rows[-1]["rounds_missed"] >= 2 * CONFIG.sync_interval
    assert rows[-1]["remedy"]
    killed = simulated((Fault("kill", 2 * SECOND, learner=0, for_ns=SECOND),), CONFIG.set(quorum=3))
    [row] = incidents.quorums_lost(tables_of_records(killed))
    assert row["missing"] == ["L0"] and row["regained"] and 0.5 < row["for_s"] < 3


@pytest.mark.parametrize("kind", ["slow", "delay", "loss", "bandwidth"])
def test_a_fault_that_is_never_healed_costs_merges_until_the_end(kind: str) -> None:
    merges = [merged(t, t, t, (0,) if t > 5 and t % 3 == 0 else (0, 1)) for t in range(1, 31)]
    records = [began(0), joined(0), joined(1), *merges, fault(1, 4.5, kind, -1.0, effect=1), ended(31)]
    costs = fault_costs(tables_of_records(sorted(records, key=lambda record: record.time_ns)))
    assert (costs["merges_missed"].item(), costs["recovered"].item()) == (9, False)


@pytest.mark.parametrize("until_s", [100.0, 2.0**62 / SECOND])
def test_a_kill_ends_when_its_learner_is_revived(until_s: float) -> None:
    restart = rec(Kind.PROCESS_STARTED, 5.0, SUPERVISOR, peer=process_of(0))
    records = [began(0), joined(0), fault(0, 2.0, "kill", until_s, effect=1, fault=1), restart, ended(9)]
    assert fault_effects(tables_of_records(records))[0]["for_s"] == pytest.approx(3.0)


def test_a_joiner_that_still_waits_for_its_peer_has_received_no_state() -> None:
    records = simulated()
    from_peer = next(n for n, r in enumerate(records) if r.kind == Kind.STATE_ADOPTED and r.reason == "peer")
    phases = fault_effects(tables_of_records(records[:from_peer]))[0]["after_s"]
    assert phases["restarted"] is not None and phases["state"] is None
