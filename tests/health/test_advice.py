"""Each cause of lost work is named, live and on the tape, and goes away when its advice is followed."""

from copy import replace
from functools import cache

import numpy as np
import pytest

from tests.health.worlds import (
    MB,
    PATIENT,
    START_SPREAD_S,
    even_config,
    fault_at,
    merged_shares,
    narrow,
    phased_world,
    rounds_of,
    sizes_of,
    tables_of_world,
)
from tests.virtual.worlds import SECOND, finished, of_kind
from workbench.algorithms.codecs import encode
from workbench.analysis.metrics import participation
from workbench.analysis.metrics.lost_work import long_rounds, lost_work
from workbench.analysis.reports import overview
from workbench.config.length.conversions import horizon_of, step_tokens
from workbench.config.typed_settings import parse_sets
from workbench.health.bandwidth import BYTES_PER_PARAM
from workbench.health.changes import changes_text
from workbench.health.forecast import narrow_link_notes
from workbench.health.monitor import HealthMonitor
from workbench.protocol.events import SettingsRequested
from workbench.protocol.records import Kind, process_of
from workbench.protocol.syncer.status import StatusTracker

SMALL = PATIENT | {"learners": 3, "sync_interval": 12, "fragments": 4, "rounds": 48}
NEEDED = 1 / 3
"""Bandwidth that these runs need [MB/s]."""
PAPER = {"method": "decoupled_paper"}
INT4 = {"codec": "int4", "update_codec": "int4"}
KEEP_STEPS = {"fold": "delay_corrected"}
SLOWER = {"virtual.slow": (1, 1, 2.1)}

CASES = {
    "narrow": ({}, [narrow(2, 0.7 * NEEDED)], "narrow_link", INT4),
    "a little narrow": (
        {"fragments": 12, "rounds": 144},
        [narrow(2, 0.8)],
        "narrow_link",
        {"codec": "int8", "update_codec": "int8"},
    ),
    "narrow on the way down": ({"codec": "int4"}, [narrow(2, 0.7 * NEEDED)], "narrow_link", {"update_codec": "int4"}),
    "too narrow for codecs": ({}, [narrow(2, 0.2 * NEEDED)], "narrow_link", INT4 | {"sync_interval": 17, "rounds": 34}),
    "far": ({"virtual.far_s": (0, 0, 4)}, [], "far_link", KEEP_STEPS),
    "beyond max_staleness": ({"virtual.far_s": (0, 0, 14)}, [], "far_link", {"max_staleness": 2} | KEEP_STEPS),
    "far without early pulls": (
        PAPER | {"virtual.far_s": (0, 0, 1.2)},
        [],
        "far_link",
        {"max_staleness": 1, "early_pull": True},
    ),
    "far with a lead": ({"lead": 4, "virtual.far_s": (0, 0, 1.2)}, [], "far_link", {"lead": None}),
    "beyond the heartbeat limit": (
        {"virtual.far_s": (0, 0, 1.2), "heartbeat_s": 0.5, "heartbeat_limit_s": 2, "pull_limit_min_s": 0.25},
        [],
        "unreachable",
        {"heartbeat_limit_s": 10},
    ),
    "very slow": ({"virtual.slow": (1, 1, 20)}, [], "slow_steps", {"max_staleness": 3}),
    "no grace": (SLOWER | {"grace": "none"}, [], "missed_window", {"grace": "adaptive"}),
    "short grace": (SLOWER | {"grace": "fixed", "grace_s": 0.1}, [], "missed_window", {"grace": "adaptive"}),
    "only ready learners": (SLOWER | {"eligibility": "step"}, [], "missed_window", {"eligibility": "paced"}),
    "long rounds of the paper": (PAPER | SLOWER | rounds_of(1.7), [], "missed_window", {"eligibility": "paced"}),
    "short interval": ({"sync_interval": 4} | rounds_of(1.7), [], "overwritten", {"sync_interval": 12, "rounds": 16}),
}
"""Settings and faults under which L2 loses work, the cause, and the advice."""


def run_of(values, faults=()):
    return finished(phased_world(even_config(SMALL | values), faults))


@cache
def case_run(name):
    return run_of(*CASES[name][:2])


def following(config, settings):
    """Return a configuration with advice, which takes the way through its printed form and ``--set``."""
    return config.set(parse_sets([changes_text(settings)]))


def live_status(world):
    tracker = StatusTracker(sizes_of(world.config))
    monitor = HealthMonitor(world.config, sizes_of(world.config), "virtual")
    tracker.note(world.records)
    monitor.note(world.records)
    status = tracker.status(world.syncer.machine.state, world.now)
    monitor.add_to(status, world.syncer.machine.state)
    return status


def row_of(learner, rows):
    (row,) = (row for row in rows if row["learner"] == learner)
    return row


@pytest.mark.parametrize("name", CASES)
def test_the_cause_goes_with_its_advice(name):
    _, faults, cause, settings = CASES[name]
    row = row_of(2, lost_work(tables_of_world(case_run(name))))
    assert (row["cause"], row["settings"]) == (cause, settings)

    config = following(case_run(name).config, settings).set(rounds=10**6)
    mended = phased_world(config, faults)
    assert merged_shares(mended, 8 * config.sync_interval, 14 * config.sync_interval).min() > 0.6
    assert live_status(mended)["lost_work"] == []


@pytest.mark.parametrize("name", CASES)
def test_a_live_run_names_the_learner_within_five_sync_intervals_of_its_first_report(name):
    values, faults, cause, settings = CASES[name]
    world = phased_world(even_config(SMALL | values), faults)
    first_report_s = START_SPREAD_S + 3 * max(world.config.virtual.far_s, default=0)  # JOIN, WELCOME and METADATA
    world.run(until_ns=int((first_report_s + 5 * world.config.sync_interval) * SECOND))
    status = live_status(world)
    row = row_of(2, status["lost_work"])
    assert (row["cause"], row["settings"]) == (cause, settings)
    assert status["merged_shares"]["2"] == row["merged_share"]


def test_a_link_that_barely_suffices_is_the_cause_while_its_first_weights_queue():
    world = phased_world(even_config(SMALL), [narrow(2, 1.4 * NEEDED)])
    causes = set()
    for intervals in range(3, 8):
        world.run(until_ns=intervals * world.config.sync_interval * SECOND)
        causes |= {row["cause"] for row in live_status(world)["lost_work"]}
    assert causes == {"narrow_link"}


@pytest.mark.parametrize("name", ["narrow", "far", "no grace", "short interval"])
def test_the_reported_share_is_that_of_the_steps_themselves(name):
    values, faults, _, _ = CASES[name]
    config = even_config(SMALL | values)
    counted = merged_shares(phased_world(config, faults), 3 * config.sync_interval, 12 * config.sync_interval)
    assert row_of(2, lost_work(tables_of_world(case_run(name))))["merged_share"] == pytest.approx(counted[2], abs=0.06)


@pytest.mark.parametrize("offset_s", [0, -30, 30])
def test_bandwidth_and_latency_are_told_apart_whatever_the_learners_clock_says(offset_s):
    world = run_of({"virtual.far_s": (0, 0, 2), "virtual.jitter": 0.1}, [narrow(2, 0.5 * NEEDED)])

    def on_its_clock(record):
        if record.process != process_of(2):
            return record
        times = {key: record.detail[key] + offset_s * SECOND for key in ("start_ns", "end_ns") if key in record.detail}
        return replace(record, time_ns=record.time_ns + offset_s * SECOND, detail=record.detail | times)

    world.records[:] = map(on_its_clock, world.records)
    row = row_of(2, lost_work(tables_of_world(world)))
    assert row["bytes_per_s"] == pytest.approx(0.5 * NEEDED * MB, rel=0.1)
    assert row["needed_bytes_per_s"] == pytest.approx(NEEDED * MB, rel=0.05)
    assert row["round_trip_steps"] == pytest.approx(4, abs=0.5)


def test_a_link_through_which_nothing_gets_has_an_upper_bound():
    row = row_of(2, lost_work(tables_of_world(run_of({}, [narrow(2, 0.001)]))))
    assert (row["cause"], row["is_upper_bound"]) == ("narrow_link", True)
    assert 0.001 * MB < row["bytes_per_s"] < 0.1 * NEEDED * MB


@pytest.mark.parametrize("name", ["beyond max_staleness", "very slow", "too narrow for codecs"])
def test_a_learner_that_no_rule_serves_does_not_slow_the_others(name):
    def merges_per_step(world):
        merges = of_kind(world, Kind.MERGED)[16:]
        assert all({0, 1} <= set(merge.detail["learners"]) for merge in merges)
        return (len(merges) - 1) * SECOND / (merges[-1].time_ns - merges[0].time_ns)

    assert merges_per_step(case_run(name)) == pytest.approx(1 / 3, rel=0.02)


@pytest.mark.parametrize(
    ("values", "faults"),
    [
        ({}, []),
        (rounds_of(1.7), []),
        ({"virtual.slow": (1, 1, 4)}, []),
        *(({}, [fault_at(kind, 50, 2, 40)]) for kind in ("kill", "cut")),
        ({}, [fault_at("kill_syncer", 50, -1, 40)]),
        ({"quorum": 3}, [fault_at("kill", 50, 2, 40)]),
        ({"method": "fedasync", "fragments": 1, "virtual.slow": (1, 1, 5), "rounds": 100}, []),
        ({"pace": "arrivals", "max_staleness": 64, "rounds": 144}, []),
        ({"quorum": 3, "lead": 0, "heartbeat_s": 1, "virtual.far_s": (0, 0, 4)}, []),
    ],
)
def test_healthy_runs_and_passing_faults_get_no_advice(values, faults):
    tables = tables_of_world(run_of(values, faults))
    assert (lost_work(tables), long_rounds(tables, "virtual")) == ([], None)


@pytest.mark.parametrize(
    ("values", "faults", "causes"),
    [
        (
            {
                "virtual.packet_loss": 0.3,
                "heartbeat_s": 0.5,
                "heartbeat_limit_s": 2,
                "pull_limit_min_s": 0.25,
                "seed": 2,  # with some others, so many PULLs in a row are lost that a learner is also unreachable
            },
            [],
            {"interrupted"},
        ),
        ({"topology": "ring", "merge": "mean", "max_staleness": 0}, [narrow(2, 0.1)], {"unknown"}),
        ({}, [narrow(2, 0.05 * NEEDED)], {"narrow_link"}),
    ],
    ids=["lost messages", "emulated links", "nothing fits"],
)
def test_work_that_no_setting_saves_is_named_without_advice(values, faults, causes):
    rows = lost_work(tables_of_world(run_of(values, faults)))
    assert {row["cause"] for row in rows} == causes and not any(row["settings"] for row in rows)


def test_a_run_that_is_shorter_than_a_window_names_its_starved_learner():
    row = row_of(2, lost_work(tables_of_world(run_of(SLOWER | {"eligibility": "step", "rounds": 10}))))
    assert (row["merged_share"], row["settings"]) == (0, {"eligibility": "paced"})


@pytest.mark.parametrize("budget", ["seconds", "tokens"])
def test_a_budget_is_the_length_against_which_limits_and_advice_are_judged(budget):
    def notes_of(steps, fault):
        config = even_config(SMALL)
        config = config.ending_at(**{budget: steps * (step_tokens(config) if budget == "tokens" else 1)})
        return [note.settings for note in narrow_link_notes(config, sum(sizes_of(config)), [fault], "virtual")]

    for_100_s = fault_at("bandwidth", 9, 2, 100, bytes_per_s=0.7 * NEEDED * MB)
    assert (notes_of(144, for_100_s), notes_of(1000, for_100_s)) == ([INT4], [])
    too_narrow = narrow(2, 0.2 * NEEDED)
    assert notes_of(144, too_narrow) == [INT4 | {"sync_interval": 17}]
    assert notes_of(100, too_narrow) == [{}], "fewer than eight such intervals would fit"


def test_advice_during_a_run_counts_the_steps_of_a_budget_from_its_real_tokens():
    world = run_of({}, [narrow(2, 0.2 * NEEDED)])
    tokens = of_kind(world, Kind.STEP_ENDED)[0].tokens * world.config.learners
    advice = []
    for steps in (200, 100):
        world.config = world.config.ending_at(tokens=steps * tokens).set({"model.seq_len": 4})
        advice.append(row_of(2, lost_work(tables_of_world(world)))["settings"])
    assert ["sync_interval" in settings for settings in advice] == [True, False]


def test_a_brief_or_harmless_limit_gets_no_warning_before_the_start():
    config = even_config(SMALL)
    assert narrow_link_notes(config, MB, [fault_at("bandwidth", 9, 2, 2, bytes_per_s=1e3)], "virtual") == []
    assert narrow_link_notes(config, MB, [narrow(2, 10_000)], "real") == []


def test_refused_work_is_named_and_gets_no_advice_on_timing():
    world = run_of({"quarantine_after": 0}, [fault_at("nan", 5, 2, 0, count=10**6)])
    row = row_of(2, lost_work(tables_of_world(world)))
    assert (row["cause"], row["merged_share"], row["settings"]) == ("refused", 0.0, {})


@pytest.mark.parametrize(
    ("round_steps", "clock", "keys"),
    [
        (4, "virtual", ["overlap"]),
        (8, "virtual", ["sync_interval", "rounds"]),
        (4, "real", ["sync_interval", "rounds"]),
    ],
)
def test_long_rounds_are_named_and_their_advice_restores_interval_and_schedule(round_steps, clock, keys):
    world = run_of({"fragments": 12, "rounds": 240} | rounds_of(round_steps))
    stretch = long_rounds(tables_of_world(world), clock)
    assert stretch["interval_steps"] == pytest.approx(12 * round_steps / 2, rel=0.1)
    assert (stretch["run_steps"], stretch["schedule_steps"]) == (pytest.approx(120 * round_steps, rel=0.1), 240)
    assert list(stretch["settings"]) == keys

    mended = finished(phased_world(following(world.config, stretch["settings"])))
    assert long_rounds(tables_of_world(mended), clock) is None
    assert of_kind(mended, Kind.STEP_ENDED)[-1].global_step == pytest.approx(240, rel=0.08)
    assert horizon_of(mended.config) == pytest.approx(240, rel=0.03)


def test_a_live_run_foresees_that_it_will_outlast_its_schedule():
    world = phased_world(even_config(SMALL | {"fragments": 12, "rounds": 1000} | rounds_of(4)))
    world.run(until_ns=110 * SECOND)
    stretch = live_status(world)["long_rounds"]
    assert (stretch["run_steps"], stretch["schedule_steps"]) == (pytest.approx(2000, rel=0.05), 1000)


def test_rounds_that_narrow_links_stretch_get_the_advice_of_the_links():
    world = run_of({"virtual.bandwidth": 0.5 * NEEDED * MB})
    assert long_rounds(tables_of_world(world), "virtual")["settings"] == INT4
    mended = tables_of_world(finished(phased_world(following(world.config, INT4))))
    assert (lost_work(mended), long_rounds(mended, "virtual")) == ([], None)


def test_advice_is_for_the_settings_of_the_incident():
    """Most absences are those of a dead learner, under the adaptive window with which the run begins and ends."""
    world = phased_world(even_config(SMALL | SLOWER | {"rounds": 160}), [fault_at("kill", 10, 1, 300)])
    for at_s, grace in ((330, "none"), (430, "adaptive")):
        world.at(at_s * SECOND, world.ask, (SettingsRequested({"grace": grace}, "test"),))
    world.run(until_ns=425 * SECOND)
    assert live_status(world)["learners"]["2"]["starved"]["remedy"] == "grace=adaptive"
    world.run(until_ns=435 * SECOND)
    assert live_status(world)["lost_work"] == []

    report = overview(tables_of_world(finished(world)))
    lost, starved = (row_of(2, report["incidents"][name]) for name in ("lost_work", "starved"))
    assert (lost["first_s"], lost["last_s"]) == (pytest.approx(330, abs=8), pytest.approx(430, abs=8))
    advice = [lost["settings"], starved["settings"], report["participation"]["remedy_settings"]["not_fresh"]]
    assert advice == [{"grace": "adaptive"}] * 3


@pytest.mark.parametrize("name", ["narrow", "beyond max_staleness", "far without early pulls", "only ready learners"])
def test_the_table_of_participation_gives_the_same_advice(name):
    values, faults, _, settings = CASES[name]
    # A learner under a fault is not expected, so here the bandwidth is the link's own.
    world = phased_world(even_config(SMALL | values))
    world.network.durations.bytes_per_s = lambda learner, direction: sum(f.bytes_per_s for f in faults if learner == 2)
    report = participation.report(tables_of_world(finished(world)))
    assert report["remedy_settings"][next(iter(report["left_out"]))] == settings


@pytest.mark.parametrize("name", [name for name, case in CASES.items() if case[2] == "narrow_link"])
def test_a_configured_bandwidth_gets_the_same_advice_before_the_start(name):
    values, faults, _, settings = CASES[name]
    config = even_config(SMALL | values)
    params = sum(sizes_of(config))
    (note,) = narrow_link_notes(config, params, faults, "virtual")
    assert (note.learners, note.settings) == ([2], settings)
    assert narrow_link_notes(following(config, settings), params, faults, "virtual") == []
    (paced,) = narrow_link_notes(config.set({"machine.min_step_s": 1.0}), params, faults, "real")
    assert paced == note


@pytest.mark.parametrize("codec", BYTES_PER_PARAM)
def test_advice_plans_with_the_real_size_of_a_codec(codec):
    values = np.linspace(0, 1, 4096, dtype=np.float32)
    payload = encode(0, values, np.zeros_like(values), codec)
    assert payload.nbytes / values.size == pytest.approx(BYTES_PER_PARAM[codec], rel=1e-3)


def test_before_the_start_unknown_steps_get_their_lower_limit():
    (note,) = narrow_link_notes(even_config(SMALL), MB, [narrow(2, NEEDED / 4)], "real")
    assert "4 s" in note.line and "562 ms" in note.line
