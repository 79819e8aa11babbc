"""No route answers from a past that differs from the tape."""

import shutil

import pytest

import workbench as wb
from tests.replay.runs import config_of
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.cli.main import explain_error
from workbench.errors import ReplayDiffers
from workbench.replay import environment
from workbench.replay.what_if.plan import WhatIfQuestion
from workbench.replay.what_if.planner import Planner
from workbench.training.learner_arithmetic import LearnerArithmetic

pytestmark = pytest.mark.usefixtures("one_worker")


@pytest.fixture
def shift_loss(monkeypatch):
    """Return a function that multiplies the losses from a local step on."""
    step = LearnerArithmetic.make_step

    def shift(first_step, factor=1.0001):
        def shifted(self, order):
            done = step(self, order)
            return done._replace(loss=done.loss * factor) if order.step >= first_step else done

        monkeypatch.setattr(LearnerArithmetic, "make_step", shifted)

    return shift


@pytest.fixture(scope="module")
def checkpointed(corpus_path, tmp_path_factory):
    config = config_of(corpus_path, rounds=24, checkpoint_every=8, checkpoints_kept=4)
    return wb.train_virtual(config, out=tmp_path_factory.mktemp("past") / "run")


@pytest.mark.parametrize(
    ("question", "step"),
    [
        ({"merge": "mean"}, 3),
        ({"merge": "mean", "from_round": 2}, 3),
        ({"merge": "mean", "from_round": 30}, 20),
        ({"without": "kill"}, 9),
        ({"quorum": 3}, 3),
        ({"method": "diloco"}, 3),
    ],
)
def test_every_route_stops_at_the_first_step_that_differs(killed, tmp_path, shift_loss, question, step):
    shift_loss(step)
    with pytest.raises(ReplayDiffers, match=f"local step {step} ") as refusal:
        wb.what_if(killed.path, out=tmp_path / "answer", **question)
    assert explain_error(refusal.value)[1] == 1 and not (tmp_path / "answer").exists()


@pytest.mark.parametrize("question", [{}, {"from_round": 24}])
def test_an_effect_stops_and_stores_no_pair(checkpointed, shift_loss, question):
    shift_loss(3)
    with pytest.raises(ReplayDiffers):
        wb.effect(checkpointed.path, merge="mean", pairs=1, **question)
    assert not list(checkpointed.path.rglob("pair-*"))


def test_a_fork_right_after_a_checkpoint_is_checked_beyond_it(checkpointed, tmp_path, shift_loss):
    planner = Planner(checkpointed.tape, "run")
    first = next(t for t in range(1, 40) if planner.choose_plan(WhatIfQuestion({"merge": "mean"}, t)).checkpoint)
    shift_loss(first)  # the round opens before any learner has made its step
    with pytest.raises(ReplayDiffers):
        wb.what_if(checkpointed.path, merge="mean", from_round=first, out=tmp_path / "answer")


def test_a_merge_that_differs_is_named(killed, tmp_path, monkeypatch):
    merge = SyncerArithmetic.merge

    def damped(self, p, version, rows, settings, *rest):
        return merge(self, p, version, rows, settings._replace(scale=0.5) if version > 3 else settings, *rest)

    monkeypatch.setattr(SyncerArithmetic, "merge", damped)
    with pytest.raises(ReplayDiffers, match="place: merge"):
        wb.what_if(killed.path, outer_learning_rate=0.1, from_round=30, out=tmp_path / "answer")


def test_another_processor_explains_rounding_but_no_jump(checkpointed, tmp_path, monkeypatch, shift_loss):
    here = environment.fingerprint()
    monkeypatch.setattr(environment, "fingerprint", lambda: here | {"cpu_features": "other"})
    question = {"outer_learning_rate": 0.1, "from_round": 24}
    shift_loss(3, 1.1)
    with pytest.raises(ReplayDiffers):
        wb.what_if(checkpointed.path, out=tmp_path / "answer", **question)
    shift_loss(3)
    answer = wb.what_if(checkpointed.path, out=tmp_path / "answer", **question)
    assert "other_device" in dict(answer.caveats) and not answer.exact
    run = shutil.copytree(checkpointed.path, tmp_path / "run")
    caveats = dict(wb.effect(run, pairs=1, horizon=4, **question).caveats)
    assert "other_device" in caveats and "unequal_fork" not in caveats
