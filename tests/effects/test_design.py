"""The key of stored pairs changes with each input of an effect."""

import pytest

from tests.replay.runs import SECOND
from tests.replay.what_if.conftest import killed  # noqa: F401
from workbench.effects.design import design_arms
from workbench.effects.planning import open_planner
from workbench.faults.kinds import Fault
from workbench.replay.what_if.plan import WhatIfQuestion
from workbench.tape.validity import REVISION

STALL = Fault("stall", 2 * SECOND, learner=0, for_ns=SECOND)
LONGER_STALL = Fault("stall", 2 * SECOND, learner=0, for_ns=2 * SECOND)


def key_of(parent, horizon=None, **arguments):
    question = WhatIfQuestion(**{"values": {"outer_learning_rate": 0.3}} | arguments, paired=True)
    return design_arms(open_planner(parent.path, trust=False).choose_plan(question), horizon).key


@pytest.mark.parametrize(
    ("argument", "first", "second"),
    [
        ("from_round", 4, 5),
        ("values", {"outer_learning_rate": 0.3}, {"outer_learning_rate": 0.4}),
        ("values", {"outer_learning_rate": 0.3}, {"outer_momentum": 0.3}),
        ("without", [], ["kill"]),
        ("moved", {1: 0.2}, {1: 0.4}),
        ("added", [STALL], [LONGER_STALL]),
        ("horizon", 10, 11),
    ],
)
def test_another_argument_has_another_key(killed, argument, first, second):  # noqa: F811
    assert key_of(killed, **{argument: first}) != key_of(killed, **{argument: second})


def test_a_question_keeps_its_key_until_the_revision_rises(killed, monkeypatch):  # noqa: F811
    key = key_of(killed)
    assert key_of(killed) == key
    monkeypatch.setattr("workbench.effects.design.REVISION", REVISION + 1)
    assert key_of(killed) != key
