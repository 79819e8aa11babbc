"""The first round waits for learners that are on their way, and a run that begins without some says so."""

import pytest

from tests.protocol.syncer_harness import SECOND, Talk
from workbench.protocol import events as ev
from workbench.protocol.records import Kind
from workbench.protocol.syncer.loading_learners import START_LIMITS_MAX
from workbench.protocol.syncer.status import StatusTracker

LIMIT_S = 3


def start_with_one(learners: int = 2) -> Talk:
    talk = Talk(learners=learners, quorum=1, start_limit_s=LIMIT_S).start()
    talk.join(0)
    return talk


def load_second_learner(talk: Talk, seconds: int) -> None:
    for _ in range(seconds):
        talk.give(ev.LearnerLoading(1))
        talk.pass_time(1.0, alive=(0,))


def read_begin(talk: Talk) -> tuple[float, float, str]:
    (began,) = talk.of(Kind.ROUNDS_BEGAN)
    return began.time_ns / SECOND, began.value, began.reason


def read_status(talk: Talk) -> tuple[list[int], list[int]]:
    tracker = StatusTracker([1] * talk.state.fixed.fragments)
    tracker.note(talk.of(Kind.LEARNER_JOINED, Kind.ROUNDS_BEGAN))
    status = tracker.status(talk.state, talk.now)
    return status["loading"], status["began_without"]


def test_a_learner_that_loads_beyond_the_limit_is_waited_for() -> None:
    talk = start_with_one()
    load_second_learner(talk, seconds=8)
    assert read_status(talk) == ([1], [])
    talk.join(1)
    assert read_begin(talk) == (8, 2, "all")
    assert read_status(talk) == ([], [])


def test_a_learner_that_never_gave_a_sign_is_not_waited_for() -> None:
    talk = start_with_one(learners=3)
    load_second_learner(talk, seconds=8)
    talk.join(1)
    assert read_begin(talk) == (8, 2, "start_limit")
    assert read_status(talk) == ([], [2])


@pytest.mark.parametrize(
    ("loads_s", "began_s"),
    [(8, 7 + LIMIT_S), (40, START_LIMITS_MAX * LIMIT_S)],
    ids=["it dies", "its loading hangs"],
)
def test_the_wait_for_a_loading_learner_has_an_end(loads_s: int, began_s: int) -> None:
    talk = start_with_one()
    load_second_learner(talk, loads_s)
    talk.pass_time(LIMIT_S, alive=(0,))
    assert read_begin(talk) == (began_s, 1, "start_limit")
    assert read_status(talk) == ([], [1])


def test_a_suspended_syncer_does_not_count_its_own_sleep_against_a_loading_learner() -> None:
    talk = start_with_one()
    load_second_learner(talk, seconds=5)
    talk.give(ev.Woken(), after=60 * SECOND)
    assert not talk.state.began
