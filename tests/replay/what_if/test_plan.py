"""Routes of questions, live changes that are left out, and answers on another kind of device."""

import pytest

import workbench as wb
from tests.replay.what_if.conftest import check, train_parent
from workbench.replay import environment
from workbench.replay.what_if.plan import WhatIfQuestion
from workbench.replay.what_if.planner import Planner
from workbench.training.jax_trainer import JaxTrainer


@pytest.mark.parametrize(
    ("question", "route"),
    [
        (WhatIfQuestion(), "recompute"),
        (WhatIfQuestion({"merge": "mean"}), "recompute"),
        (WhatIfQuestion({"merge": "mean"}, from_round=20), "recompute"),
        (WhatIfQuestion({"merge": "mean"}, from_round=20, paired=True), "branch"),
        (WhatIfQuestion({"merge": "mean"}, paired=True), "simulate"),
        (WhatIfQuestion({"quorum": 3}), "branch"),
        (WhatIfQuestion(without=["kill"]), "branch"),
        (WhatIfQuestion({"learners": 2}), "simulate"),
        (WhatIfQuestion({"method": "diloco"}), "simulate"),
        (WhatIfQuestion(resimulate=True), "simulate"),
    ],
)
def test_the_route_is_known_before_anything_is_computed(killed, question, route):
    plan = Planner(killed.tape, "run").choose_plan(question)
    assert plan.route == route and plan.reason


def test_without_a_live_change_is_the_run_that_never_had_it(corpus_path, tmp_path):
    changes = [(0.8, {"outer_learning_rate": 0.1}), (1.5, {"merge": "mean"})]
    parent = train_parent(corpus_path, tmp_path / "both", changes=changes)
    fresh = train_parent(corpus_path, tmp_path / "second", changes=changes[1:])
    answer = wb.what_if(parent.path, without="outer_learning_rate", out=tmp_path / "answer")
    check(answer, parent)
    assert answer.tape["settings"]["key"].values.tolist() == ["merge"]
    assert answer.tape["merges"]["digest"].values.tolist() == fresh.tape["merges"]["digest"].values.tolist()


def test_a_fault_after_the_end_is_refused(quiet, tmp_path):
    with pytest.raises(wb.ConfigError) as refusal:
        wb.what_if(quiet.path, added=[{"kind": "kill", "learner": 1, "at_s": 500}], out=tmp_path / "answer")
    assert refusal.value.code == "after_the_end" and not (tmp_path / "answer").exists()


def test_on_another_device_the_answer_is_set_against_a_recomputed_parent(quiet, tmp_path, monkeypatch):
    assert wb.what_if(quiet.path, outer_learning_rate=0.500001, out=tmp_path / "here").exact
    here = environment.fingerprint()
    dispatch = JaxTrainer._dispatch
    monkeypatch.setattr(environment, "fingerprint", lambda: here | {"device_kind": "NVIDIA H100"})
    monkeypatch.setattr(
        JaxTrainer, "_dispatch", lambda self, n, g, scale, *rest: dispatch(self, n, g, 1.01 * scale, *rest)
    )
    answer = wb.what_if(quiet.path, outer_learning_rate=0.500001, out=tmp_path / "there")
    loss = answer.children[0]["val_loss_last"]
    assert abs(loss - quiet.tape.wb.summary()["val_loss_last"]) > 1e-3
    assert loss == pytest.approx(answer.parent["val_loss_last"], abs=1e-4)
    assert not answer.exact and "other_device" in dict(answer.caveats)
    assert wb.open_tape(answer.recomputed_parent).wb.summary()["val_loss_last"] == answer.parent["val_loss_last"]
