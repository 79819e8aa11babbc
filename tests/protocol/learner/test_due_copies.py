"""With ``capture_at = due`` a PULL gets the fragment as it was at its round's step, however late it comes."""

from copy import replace

import pytest

from tests.protocol.fake_learners import TOKENS
from tests.protocol.learner_harness import Alone
from workbench.config import ScriptConfig
from workbench.protocol import actions as act
from workbench.protocol import events as ev
from workbench.virtual.fuzz import fuzzer
from workbench.virtual.fuzz.random_schedules import draw_schedule

SHAPE = {"sync_interval": 4, "fragments": 1, "overlap": 2, "capture_at": "due"}


def at_step(n, **keys):
    """Return a learner after local and global step ``n``; its first fold was after step 1."""
    return Alone(**{**SHAPE, **keys}).healed(steps=n - 1)


@pytest.mark.parametrize(
    ("capture_at", "n", "t", "sent"),
    [("due", 6, 4, 4), ("due", 4, 4, 4), ("due", 3, 4, 3), ("due", 6, 8, 6), ("pull", 6, 4, 6)],
    ids=["past the round", "at it", "behind it", "another round", "the newest"],
)
def test_a_contribution_has_the_counters_of_its_copy(capture_at, n, t, sent):
    fragment = at_step(n, capture_at=capture_at).contribute(t)
    assert (fragment.step, fragment.steps, fragment.tokens) == (sent, sent - 1, (sent - 1) * TOKENS)


def test_a_copy_is_given_up_before_the_step_that_replaces_it():
    assert at_step(7).contribute(4).step == 7


def test_a_fold_ends_the_copy():
    alone = at_step(4)
    alone.hears(alone.update(1))
    alone.step()
    alone.step()
    fragment = alone.contribute(4)
    assert (fragment.step, fragment.steps, fragment.base_version) == (6, 1, 1)


def test_a_learner_that_must_leave_hands_in_all_its_steps():
    alone = at_step(6)
    alone.give(ev.LeaveRequested("SIGTERM", 10**12))
    assert alone.contribute(4).step == 6


def test_a_script_answers_from_it_during_a_step():
    alone = at_step(5, script=ScriptConfig(("never-started",)))
    alone.state.on_host = []
    alone.hears(alone.pull(4))
    assert [order.step for order in alone.did(act.Capture)] == [4]


def test_no_invariant_breaks_under_random_faults():
    for seed in range(6):
        schedule = draw_schedule(seed)
        outcome = fuzzer.run_schedule(replace(schedule, config=schedule.config | {"capture_at": "due"}))
        assert not outcome.failure, seed
