"""A round waits for no fragment that is far away (docs/design/protocol.md, "Rounds")."""

from tests.protocol.syncer_harness import MS, Talk, begun
from workbench.protocol import events as ev
from workbench.protocol.actions import Merge
from workbench.protocol.records import Kind
from workbench.protocol.syncer.state import PullState

T = 2


def pulled(*ready: int, answered_ns: int = 10 * MS, **keys: object) -> Talk:
    """Three learners, K = 2: these are ready and pulled, and usually answer after ``answered_ns``."""
    talk = begun(**{"learners": 3, "quorum": 2, **keys})
    for member in talk.state.members.values():
        member.pull_ema = float(answered_ns)
    for learner in ready:
        talk.step(learner, MS, g=T)
    assert talk.state_of(T) == "PULLING" and sorted(talk.round(T).pulls) == sorted(ready)
    return talk


def learners_of(talk: Talk) -> list[int]:
    return next(order for order in reversed(talk.orders) if isinstance(order, Merge)).learners


def test_with_k_fragments_the_others_get_four_usual_pulls() -> None:
    talk = pulled(0, 1)
    talk.step(2, 0, g=T)
    talk.answer(0, T, after=10 * MS)
    talk.answer(1, T)
    assert talk.state_of(T) == "PULLING", "learner 2 has an equal link"
    talk.pass_time(0.039)
    assert talk.state_of(T) == "PULLING"
    talk.pass_time(0.001)
    assert talk.state_of(T) == "MERGING" and learners_of(talk) == [0, 1]
    assert talk.round(T).left_out == {2: "pull_limit"} and talk.round(T).pulls[2].state == PullState.LIMIT


def test_a_learner_that_is_usually_late_is_not_waited_for() -> None:
    talk = pulled(0, 1)
    talk.step(2, 0, g=T)
    talk.member(2).pull_ema = 400.0 * MS
    talk.answer(0, T, after=10 * MS)
    talk.answer(1, T)
    assert talk.state_of(T) == "MERGING" and learners_of(talk) == [0, 1]
    talk.answer(2, T, after=190 * MS)
    assert [r.round for r in talk.of(Kind.FRAGMENT_BUFFERED)] == [T]
    assert talk.member(2).pull_ema == 375.0 * MS, "a late answer is a sample too"


def test_the_others_get_the_room_that_the_overlap_leaves() -> None:
    """With tau = 6 and steps of 100 ms a fragment that takes 400 ms is waited for."""
    talk = begun(learners=3, quorum=2, sync_interval=12, fragments=12, overlap=6, grace="adaptive")
    t = min(talk.state.rounds)
    for member in talk.state.members.values():
        member.pull_ema = 10.0 * MS
        member.step_ema = 100.0 * MS
    talk.member(2).pull_ema = 400.0 * MS
    for learner in (0, 1, 2):
        talk.step(learner, MS, g=t)
    assert sorted(talk.round(t).pulls) == [0, 1, 2]
    p = talk.round(t).p
    talk.answer(0, t, p, after=10 * MS)
    talk.answer(1, t, p)
    assert talk.state_of(t) == "PULLING"
    talk.answer(2, t, p, after=390 * MS)
    assert talk.state_of(t) == "MERGING" and learners_of(talk) == [0, 1, 2]
    talk.merged()
    talk.committed()
    assert talk.state.xi_sync < 20 * MS, "the wait for more than K is not part of the sync"


def test_a_learner_that_becomes_ready_replaces_one_that_is_far_away() -> None:
    talk = pulled(0, 2)
    talk.answer(0, T, after=10 * MS)
    talk.step(1, 10 * MS, g=T)
    assert talk.state_of(T) == "PULLING" and sorted(talk.round(T).pulls) == [0, 1, 2]
    assert 1 not in talk.round(T).left_out
    talk.member(2).pull_ema = 400.0 * MS
    talk.answer(1, T, after=10 * MS)
    assert talk.state_of(T) == "MERGING" and learners_of(talk) == [0, 1]


def test_a_higher_quorum_brings_the_pull_limit_back() -> None:
    talk = pulled(0, 1)
    talk.step(2, 0, g=T)
    talk.answer(0, T, after=10 * MS)
    talk.answer(1, T)
    talk.give(ev.SettingsRequested({"quorum": 3}, "test"))
    talk.pass_time(0.1)
    assert talk.state_of(T) == "PULLING", "two fragments are no quorum any more"
    talk.answer(2, T)
    assert talk.state_of(T) == "MERGING" and learners_of(talk) == [0, 1, 2]
