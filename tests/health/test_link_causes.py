"""Latency, a learner's link and the syncer's link are told apart, live and on the tape."""

import pytest

from tests.health.test_advice import INT4, NEEDED, SMALL, following, live_status, run_of
from tests.health.worlds import MB, even_config, fault_at, narrow, phased_world, sizes_of, tables_of_world
from tests.virtual.worlds import SECOND, finished
from workbench.analysis.metrics.lost_work import long_rounds, lost_work
from workbench.config.validate import SYNCER_BANDWIDTH
from workbench.health.forecast import narrow_link_notes
from workbench.health.text import lost_work_notes

HALF = 0.5 * NEEDED * MB
"""Half of what a learner needs [B/s]."""
FULL_LINK = {SYNCER_BANDWIDTH: 3 * HALF}
WIDE_LINK = {SYNCER_BANDWIDTH: 100 * MB}


def for_all(cause):
    return {(learner, cause) for learner in range(3)}


def causes(rows):
    return {(row["learner"], row["cause"]) for row in rows}


CASES = {
    "syncer": (FULL_LINK, [], for_all("syncer_link")),
    "syncer, full quorum": (FULL_LINK | {"quorum": 3}, [], for_all("syncer_link")),
    "syncer, only downwards": (FULL_LINK | {"codec": "int4"}, [], for_all("syncer_link")),
    "syncer, behind wide links": (FULL_LINK | {"virtual.bandwidth": 5 * HALF}, [], for_all("syncer_link")),
    "syncer, one learner": ({SYNCER_BANDWIDTH: HALF, "learners": 1}, [], {(0, "syncer_link")}),
    "all links": ({"virtual.bandwidth": HALF, "quorum": 3}, [], for_all("narrow_link")),
    "all links, wider syncer": ({"virtual.bandwidth": HALF, SYNCER_BANDWIDTH: 4 * HALF}, [], for_all("narrow_link")),
    "all links by faults": ({}, [narrow(learner, HALF / MB) for learner in range(3)], for_all("narrow_link")),
    "one link": (WIDE_LINK, [narrow(2, HALF / MB)], {(2, "narrow_link")}),
    "latency": (WIDE_LINK | {"virtual.far_s": (0, 0, 4)}, [], {(2, "far_link")}),
    "nothing": (WIDE_LINK, [], set()),
}


@pytest.mark.parametrize("name", CASES)
def test_each_cause_alone_is_named(name):
    values, faults, expected = CASES[name]
    world = phased_world(even_config(SMALL | values), faults)
    world.run(until=lambda world: world.syncer.machine.state.merges == 32)
    assert causes(live_status(world)["lost_work"]) == expected
    assert causes(lost_work(tables_of_world(finished(world)))) == expected


def test_the_advice_for_the_syncers_link_is_known_before_the_start_and_works():
    world = run_of(FULL_LINK)
    (note,) = lost_work_notes(lost_work(tables_of_world(world)))
    (forecast,) = narrow_link_notes(world.config, sum(sizes_of(world.config)), [], "virtual")
    assert (note.learners, note.settings) == (forecast.learners, forecast.settings) == ([0, 1, 2], INT4)
    assert narrow_link_notes(world.config, sum(sizes_of(world.config)), [], "real") == []
    mended = tables_of_world(finished(phased_world(following(world.config, INT4))))
    assert (lost_work(mended), long_rounds(mended, "virtual")) == ([], None)


@pytest.mark.parametrize("quorum", [1, 3])
def test_the_syncers_link_is_measured_where_no_setting_tells_it(quorum):
    world = run_of(FULL_LINK | {"quorum": quorum})
    world.config = world.config.set({SYNCER_BANDWIDTH: 0})  # as on the tape of real processes
    rows = lost_work(tables_of_world(world))
    assert causes(rows) == for_all("syncer_link") and rows[0]["is_inferred"]
    assert (rows[0]["bytes_per_s"], rows[0]["needed_bytes_per_s"]) == pytest.approx((3 * HALF, 6 * HALF), rel=0.1)


def test_unequal_narrow_links_that_no_setting_tells_are_not_the_syncers():
    world = phased_world(even_config(SMALL | {"quorum": 3}))
    world.network.durations.bytes_per_s = lambda learner, direction: HALF * (0.5, 1, 1.5)[learner]
    assert causes(lost_work(tables_of_world(finished(world)))) == for_all("narrow_link")


@pytest.mark.parametrize(("at_s", "delay_s", "jitter_s"), [(41, 4, 0), (46, 15, 0), (41, 7, 3)])
def test_a_delay_that_begins_ends_or_varies_within_a_window_is_no_narrow_link(at_s, delay_s, jitter_s):
    delay = fault_at("delay", at_s, 2, 90, delay_ns=delay_s * SECOND, jitter_ns=jitter_s * SECOND)
    world = phased_world(even_config(SMALL | {"rounds": 10**6}), [delay])
    seen = set()
    for intervals in range(4, 16):
        world.run(until_ns=intervals * world.config.sync_interval * SECOND)
        seen |= causes(live_status(world)["lost_work"])
    assert seen == {(2, "far_link")}
