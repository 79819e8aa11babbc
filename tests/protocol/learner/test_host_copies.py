"""Pulls of a training script, which can be read during a step only from copies that were made before it."""

import pytest

from tests.protocol.learner_harness import Alone
from tests.virtual.worlds import config_of, contributors, finished, of_kind, world_of
from workbench.config import ScriptConfig
from workbench.protocol import actions as act
from workbench.protocol import messages as msg
from workbench.protocol.learner import host_copies
from workbench.protocol.learner.machine import LearnerMachine
from workbench.protocol.records import Kind

SCRIPT = ScriptConfig(("never-started",))
SHAPE = {"sync_interval": 6, "fragments": 6, "overlap": 1}


def copied(alone):
    return [action.fragments for action in alone.last if isinstance(action, act.CopyToHost)]


def fragments_of(alone, *rounds):
    return sorted(alone.state.fixed.round_after(t - 1)[1] for t in rounds)


def test_the_fragments_of_the_oldest_open_rounds_are_copied_before_a_step():
    alone = Alone(script=SCRIPT, **SHAPE).healed()
    assert copied(alone) == [fragments_of(alone, 1, 2)]
    assert isinstance(alone.last[-1], act.StartStep)

    alone.hears(alone.update(1, *fragments_of(alone, 3), t=3, closed_below=4))
    alone.step()
    assert copied(alone) == [fragments_of(alone, 4, 5)]


def test_a_copied_fragment_is_captured_at_once_and_any_other_at_the_boundary():
    alone = Alone(script=SCRIPT, **SHAPE).healed()
    (near,) = fragments_of(alone, 1)
    (far,) = fragments_of(alone, 4)
    n = alone.state.n
    alone.hears(alone.pull(1, near))
    alone.hears(alone.pull(4, far))
    assert [(order.fragment, order.step) for order in alone.did(act.Capture)] == [(near, n)]

    kinds = [type(action) for action in alone.step()]
    assert [(order.fragment, order.step) for order in alone.did(act.Capture)] == [(near, n), (far, n + 1)]
    assert kinds.index(act.Capture) < kinds.index(act.StartStep)


def test_a_refusal_does_not_wait():
    alone = Alone(script=SCRIPT, **SHAPE).healed()
    alone.hears(alone.pull(4, *fragments_of(alone, 4), base=7))
    assert [refusal.reason for refusal in alone.of(msg.Refused)] == ["base_differs"]


def test_the_built_in_trainer_gets_no_copies():
    alone = Alone(**SHAPE).healed()
    alone.hears(alone.pull(4, *fragments_of(alone, 4)))
    assert not alone.did(act.CopyToHost) and len(alone.did(act.Capture)) == 1


def test_long_rounds_at_a_step_copy_nothing_until_one_pulls_earlier():
    alone = Alone(script=SCRIPT, sync_interval=50, fragments=1, overlap=0, eligibility="step").healed(steps=3)
    assert not alone.did(act.CopyToHost)
    alone.hears(alone.pull(50))
    alone.step()
    assert alone.did(act.Capture) and not copied(alone)  # that round has its answer
    alone.hears(alone.update(1, 0, t=50, closed_below=51))
    alone.step()
    alone.step()
    assert copied(alone) == [[0]]


def test_a_method_that_waits_for_all_reads_a_script_once_in_a_period(reads):
    diloco = {"learners": 3, "quorum": 3, "fragments": 1, "overlap": 0, "lead": 0, "grace": "none"}
    config = config_of({"slow": (1.0, 1.3, 1.6)}, sync_interval=6, rounds=4, script=SCRIPT, **diloco)
    assert [len(learners) for learners in contributors(finished(world_of(config)))] == [3] * 4
    assert sorted(step for (learner, step), read in reads.items() if learner == 2 and read) == [6, 12, 18, 24]


@pytest.fixture
def reads(monkeypatch):
    """Fragments that are read out of each script, by learner and local step; none may be read during a step."""
    fragments = {}
    handle = LearnerMachine.handle

    def watched(machine, now, event):
        state = machine.state
        before = state.n if state.stepping else None
        actions = handle(machine, now, event)
        read = fragments.setdefault((state.learner, state.n), set())
        for action in actions:
            if isinstance(action, act.CopyToHost):
                read.update(action.fragments)
            elif isinstance(action, act.Capture):
                assert before != state.n or action.fragment in read or not state.fixed.scripted
                read.add(action.fragment)
        return actions

    monkeypatch.setattr(LearnerMachine, "handle", watched)
    return fragments


def merged_and_pulled(**keys):
    """Train three learners with steps of 2.5 to 4 s; return the numbers of merged and of pulled contributions."""
    config = config_of({"step_s": 2.5, "slow": (1.0, 1.3, 1.6)}, learners=3, rounds=120, **keys)
    world = finished(world_of(config))
    return sum(map(len, contributors(world))), len(of_kind(world, Kind.PULL_SENT))


def test_unequal_scripts_with_long_steps_are_merged_like_the_built_in_trainer(reads):
    expected, _ = merged_and_pulled()
    reads.clear()
    merged, pulled = merged_and_pulled(script=SCRIPT)
    assert merged >= 0.98 * max(expected, pulled)
    assert max(map(len, reads.values())) <= config_of().overlap + 2


def test_without_the_copies_contributions_are_lost(monkeypatch):
    expected, _ = merged_and_pulled(max_staleness=0)
    monkeypatch.setattr(host_copies, "_next_pulled", lambda state: [])
    merged, _ = merged_and_pulled(script=SCRIPT, max_staleness=0)
    assert merged < 0.9 * expected
