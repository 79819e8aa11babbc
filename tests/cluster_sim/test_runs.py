"""One simulated run: its books, its events, and the protocol's machines under them."""

import numpy as np
import pytest

from workbench.cluster_sim import runs
from workbench.cluster_sim.hardware import Cluster
from workbench.cluster_sim.protocol_rounds import simulate_rounds
from workbench.cluster_sim.runs import DAY_S, EVENT_KINDS, METHODS, simulate_run

HARD = Cluster(
    chips=1_024_000,
    learners=4,
    slice_chips=1024,
    repair="weibull 2.7 0.28 4 h",
    rack_chips=8192,
    rack_mtbi_years=5,
    sites=2,
    site_mtbi_years=0.02,
    site_repair_h=1,
    spare_slices=2,
    detect_s=5,
    checkpoint_s=600,
    preempt_every_d=2,
    preempt_share=0.25,
)
"""A cluster that has everything that may befall one."""


@pytest.mark.parametrize("method", METHODS)
def test_shares_of_the_time_add_up(method) -> None:
    run = simulate_run(HARD, method, days=5)
    assert sum(run.shares.values()) == pytest.approx(1.0, abs=1e-9)
    assert min(run.shares.values()) >= 0.0 and run.goodput <= run.uptime + 1e-9


def test_the_same_seed_gives_the_same_run_whether_events_are_kept_or_not(monkeypatch) -> None:
    monkeypatch.setattr(runs, "WINDOW_FAILURES", 500)
    whole = simulate_run(Cluster(), days=2, events=True)
    parts = simulate_run(Cluster(), days=2)
    assert whole.events().tobytes() == simulate_run(Cluster(), days=2, events=True).events().tobytes()
    assert whole.events().tobytes() != simulate_run(Cluster(), days=2, seed=1, events=True).events().tobytes()
    assert parts.goodput == pytest.approx(whole.goodput, abs=0.01) and parts.failures != 0


def test_failures_come_as_often_as_the_chips_say() -> None:
    quick = Cluster(chips=1_000_000, learners=8, slice_chips=1000, repair="0 s", shrink_s=0, grow_s=0)
    failures = simulate_run(quick, days=30, seed=3).failures
    assert failures == pytest.approx(1_000_000 * 30 / 365.25, abs=4 * np.sqrt(82_000))


def test_goodput_can_be_had_from_the_events_alone() -> None:
    cluster = Cluster(learners=2)
    days = 3.0
    run = simulate_run(cluster, days=days, events=True)
    events = run.events()
    assert (np.diff(events["time_s"]) >= 0).all()
    useful = []
    for learner in range(2):
        mine = events[events["learner"] == learner]
        kinds = np.array(EVENT_KINDS)[mine["kind"]]
        turns = mine[(kinds == "stop") | (kinds == "go")]
        assert [EVENT_KINDS[kind] for kind in turns["kind"][:4]] == ["stop", "go", "stop", "go"]
        starts = np.concatenate([[0.0], turns["time_s"][1::2]])
        away = np.concatenate([[0], turns["away"][1::2]])
        ends = np.append(turns["time_s"][::2], days * DAY_S)[: len(starts)]
        useful.append(((ends - starts) * (1 - away / cluster.slices)).sum())
    assert np.mean(useful) / (days * DAY_S) == pytest.approx(run.goodput, abs=1e-3)


def test_a_lost_site_stops_its_learners_alone() -> None:
    calm = Cluster(mtbi_years=1e6, sites=4, site_mtbi_years=0.01, site_repair_h=2)
    run = simulate_run(calm, days=3, events=True)
    stops = [[tuple(row[:2]) for row in rows] for rows in run.stop_table]
    assert sum(map(bool, stops)) >= 2
    assert all(stops[2 * site] == stops[2 * site + 1] for site in range(4)) and stops[0] != stops[2]


def test_spares_spare_a_learner_that_cannot_resize_the_wait() -> None:
    slow = Cluster(chips=16_384, learners=1, slice_chips=8, mtbi_years=5, repair="20 h")
    without, with_spares = (simulate_run(slow.set(spare_slices=n), "data_parallel", days=60) for n in (0, 64))
    assert without.shares["repair_wait"] > 0.5 and with_spares.shares["repair_wait"] == 0.0


@pytest.mark.parametrize(("method", "learners", "within"), [("decoupled", 3, 0.01), ("synchronous_diloco", 4, 0.03)])
def test_arrays_agree_with_the_machines_of_the_protocol(method, learners, within) -> None:
    cluster = Cluster(chips=1_200_000, learners=learners)
    steps = 300
    machines = [simulate_rounds(cluster, method, steps, seed=seed).goodput for seed in (1, 2)]
    days = steps * cluster.step_s / DAY_S
    arrays = [simulate_run(cluster, method, days=days, seed=seed).goodput for seed in (1, 2)]
    assert np.mean(machines) == pytest.approx(np.mean(arrays), abs=within)
