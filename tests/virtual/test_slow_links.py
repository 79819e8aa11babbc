"""A far learner holds nobody up, takes part where the overlap has room, and is named as starved where not."""

import pytest

from tests.virtual.slow_links import FAR, Course, config_of, remedy_of, run
from tests.virtual.worlds import finished, world_of
from workbench.analysis.metrics import participation
from workbench.analysis.tables import tables_of_records
from workbench.protocol.records import learner_of


@pytest.fixture(scope="module")
def near() -> Course:
    """Return what comes of three equal links."""
    return run(config_of())


@pytest.mark.parametrize("link", ["200 ms", "1 MB/s"])
def test_other_learners_merge_as_fast_as_without_the_slow_link(near: Course, link: str) -> None:
    far = run(config_of(), link)
    assert far.merges_per_s > 0.9 * near.merges_per_s
    assert far.shares[:FAR] == [1.0, 1.0]
    assert far.shares[FAR] > 0.1 or {learner_of(r.peer) for r in far.starved} == {FAR}


def test_the_others_keep_their_pace_where_no_pull_ends_within_the_overlap() -> None:
    """On a crowded machine an answer takes longer than two steps, even without a slow link."""
    crowded = config_of(0.012, rounds=400, **{"virtual.delay_s": 0.015, "virtual.delay_jitter": 0.9})
    near = run(crowded)
    assert min(near.shares) > 0.9, "equal learners take part equally there too"
    for link in ("50 ms", "200 ms"):
        assert run(crowded, link).merges_per_s > 0.9 * near.merges_per_s, link


def test_a_slower_learner_replaces_the_far_one() -> None:
    """The far learner's steps go on setting the pace, though its fragments come too late."""
    uneven = {"rounds": 400, "virtual.slow": (1, 1.5, 1)}
    near = run(config_of(**uneven))
    assert run(config_of(**uneven), "800 ms").merges_per_s > 0.9 * near.merges_per_s


def test_a_learner_on_a_slow_link_is_merged_where_the_overlap_has_room() -> None:
    near = run(config_of(0.1, 0.1, overlap=9))
    far = run(config_of(0.1, 0.1, overlap=9), "200 ms")
    assert far.shares[FAR] > 0.9 and not far.starved
    assert far.merges_per_s > 0.9 * near.merges_per_s


def test_the_remedy_of_a_starved_learner_helps() -> None:
    dropping = {"max_staleness": 0, "early_pull": False}
    left_out = run(config_of(**dropping), "50 ms")
    assert left_out.shares[FAR] == 0.0
    assert run(config_of(**dropping, **remedy_of(left_out)), "50 ms").shares[FAR] > 0.7


def test_equal_learners_take_part_equally_at_a_quorum_of_one() -> None:
    """Messages take 5 ms, give or take half of it."""
    links = {"virtual.delay_s": 0.005, "virtual.delay_jitter": 0.5}
    shares = run(config_of(0.05, 0.3, learners=4, quorum=1, **links)).shares
    assert min(shares) > 0.95


def test_the_participation_table_proposes_settings_that_help() -> None:
    config = config_of(max_staleness=0, early_pull=False)
    world = finished(world_of(config.set({"virtual.far_s": (0, 0, 0.2)})))
    report = participation.report(tables_of_records(world.records, config))
    proposed = report["remedy_settings"]["base_behind"]
    assert proposed == {"max_staleness": 1, "early_pull": True, "fold": "delay_corrected"}
    assert run(config, "200 ms").shares[FAR] == 0
    assert run(config.set(proposed), "200 ms").shares[FAR] > 0.4


def test_a_bound_with_room_to_spare_is_not_raised_further() -> None:
    remedy = run(config_of(max_staleness=8), "800 ms").starved[-1].detail["remedy"]
    assert "max_staleness" not in remedy
    assert "sync interval" in remedy


def test_the_queue_of_a_link_that_narrows_in_mid_run_drains() -> None:
    config = config_of(0.05, 0.1, rounds=300)
    drained = run(config, "1 MB/s", 2.0)
    assert drained.shares[FAR] > 0.1  # the link carries 0.3 at most
    assert drained.merges_per_s > 0.9 * run(config).merges_per_s
