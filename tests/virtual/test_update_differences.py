"""Choice between differences and the whole fragment, and its effect on a link; without numbers."""

import msgspec
import pytest

from tests.virtual.slow_links import FOREVER, course_of
from tests.virtual.worlds import SECOND, config_of, finished, of_kind, world_of
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind, learner_of
from workbench.protocol.syncer.updates import DIFFERENCE_TRIES
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.fuzz import fuzzer
from workbench.virtual.fuzz.random_schedules import draw_schedule

WHOLE_BYTES = 64_000
DIFFERENCE_BYTES = 9_000
CONFIG = config_of(learners=3, quorum=2, sync_interval=8, fragments=2, rounds=40)


def backend_of(difference_bytes=DIFFERENCE_BYTES):
    return SymbolicBackend(2, fragment_bytes=WHOLE_BYTES, difference_bytes=difference_bytes)


def updates_to(world, learner):
    return [r for r in of_kind(world, Kind.UPDATE_SENT) if learner_of(r.peer) == learner]


def counts_of_differences(world, learner):
    """Return the differences in each UPDATE after the first weights; 0 for a whole fragment."""
    return [r.detail.get("bytes", 0) // DIFFERENCE_BYTES for r in updates_to(world, learner) if r.version]


def test_a_learner_that_keeps_up_gets_one_difference_for_each_version():
    world = finished(world_of(CONFIG, arithmetic=backend_of()))
    for learner in range(3):
        assert counts_of_differences(world, learner) == [1] * CONFIG.rounds
    assert {r.version - r.base_version for r in of_kind(world, Kind.UPDATE_SENT)} == {1}


def test_without_an_update_codec_records_and_state_hold_nothing_of_it():
    world = finished(world_of(CONFIG))
    assert {(r.base_version, len(r.detail)) for r in of_kind(world, Kind.UPDATE_SENT)} == {(-1, 0)}
    assert "difference_bytes" not in msgspec.to_builtins(world.syncer.machine.state)


@pytest.mark.parametrize(("cut_s", "is_whole"), [(1.8, False), (9.0, True)])
def test_a_learner_that_missed_versions_gets_their_differences_unless_the_whole_is_smaller(cut_s, is_whole):
    cut = Fault("cut_down", 2 * SECOND, learner=2, for_ns=int(cut_s * SECOND))
    world = finished(world_of(CONFIG, [cut], backend_of()))
    counts = counts_of_differences(world, 2)
    assert max(counts) > 1 and counts[-4:] == [1] * 4
    healed = [r for r in updates_to(world, 2) if r.time_ns > cut.at_ns + cut.for_ns]
    assert (healed[0].base_version < 0) == is_whole
    assert 2 in of_kind(world, Kind.MERGED)[-1].detail["learners"]


def test_a_new_process_gets_whole_fragments_until_it_has_reported_its_bases():
    world = finished(world_of(CONFIG, [Fault("kill", 3 * SECOND, learner=1, for_ns=SECOND // 2)], backend_of()))
    joined = of_kind(world, Kind.LEARNER_JOINED)[-1]
    healed = of_kind(world, Kind.LEARNER_HEALED)[-1]
    whole = [r for r in updates_to(world, 1) if r.version and not r.detail]
    assert {r.fragment for r in whole} == {0, 1}
    assert all(joined.seq < r.seq < healed.seq for r in whole)


def test_a_learner_that_cannot_decode_gets_the_whole_and_the_run_goes_on():
    backend = backend_of()
    backend.decode_update = lambda learner, message: learner != 1
    world = finished(world_of(CONFIG.set(quorum=3, rounds=6), arithmetic=backend))
    tries = [r.base_version for r in updates_to(world, 1) if (r.fragment, r.version) == (0, 1)]
    assert tries == [0] * DIFFERENCE_TRIES + [-1]


def test_a_difference_that_is_no_smaller_than_its_fragment_is_not_sent():
    world = finished(world_of(CONFIG, arithmetic=backend_of(WHOLE_BYTES)))
    assert set(counts_of_differences(world, 0)) == {0}


def test_an_update_takes_the_time_of_its_bytes():
    config = CONFIG.set({"virtual.bandwidth": 1e6, "lead": 0, "overlap": 0, "quorum": 3, "virtual.jitter": 0.0})
    whole, compressed = (finished(world_of(config, arithmetic=backend_of(n))) for n in (0, DIFFERENCE_BYTES))
    saved_s = (of_kind(whole, Kind.MERGED)[-1].time_ns - of_kind(compressed, Kind.MERGED)[-1].time_ns) / SECOND
    assert saved_s == pytest.approx((CONFIG.rounds - 1) * (WHOLE_BYTES - DIFFERENCE_BYTES) / 1e6, rel=0.05)


def test_a_link_too_narrow_for_whole_fragments_catches_up_with_differences():
    narrow = Fault("bandwidth", 1, learner=2, for_ns=FOREVER, bytes_per_s=5e4)
    config = CONFIG.set(rounds=80)
    world = finished(world_of(config, [narrow], backend_of()))
    counts = counts_of_differences(world, 2)
    assert max(counts) > 1 and 0 not in counts[10:]
    assert course_of(world.records, 3).shares[:2] == [1.0, 1.0]


def test_no_invariant_breaks_under_random_faults():
    most_differences = 0
    for seed in range(12):
        schedule = draw_schedule(seed)
        world, _ = fuzzer.build_world(schedule)
        world.arithmetic.difference_bytes = world.arithmetic.fragment_bytes // 7
        assert not fuzzer.run_world(world, schedule), seed
        sent = (r.version - r.base_version for r in of_kind(world, Kind.UPDATE_SENT) if r.detail)
        most_differences = max([most_differences, *sent])
    assert most_differences == 7
