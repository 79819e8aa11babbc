"""Runs with late merges and real gradients: replay, ledger, what-if and analysis."""

from pathlib import Path

import numpy as np
import pytest

import workbench as wb
from tests.replay.runs import SECOND, config_of, live, tape_of
from tests.replay.what_if.conftest import ParentRun, train_parent
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.replay.machines import rerun_machines
from workbench.views.figure_style import render_bokeh

FAR = Fault("delay", SECOND, learner=2, for_ns=100 * SECOND, delay_ns=SECOND // 4)


@pytest.fixture(scope="module")
def far(corpus_path: Path, tmp_path_factory: pytest.TempPathFactory) -> ParentRun:
    plain = {"merge": "mean", "outer": "sgd", "fold": "delay_corrected", "eval_every": 0}
    return train_parent(corpus_path, tmp_path_factory.mktemp("far") / "run", [FAR], rounds=40, max_staleness=4, **plain)


def test_kills_a_restart_a_resume_and_error_feedback_replay_exactly(corpus_path: Path, tmp_path: Path) -> None:
    parts = {"codec": "int4(feedback=True)", "correct": "heloco", "weights": "discounted"}
    config = config_of(corpus_path, rounds=60, fragments=2, max_staleness=8, **parts)
    faults = [
        FAR,
        Fault("kill", 2 * SECOND, learner=1, for_ns=SECOND // 2),
        Fault("kill_syncer", 4 * SECOND, for_ns=SECOND // 3),
        Fault("kill", 10 * SECOND, learner=2, for_ns=SECOND // 2),
    ]
    run = live(config.set(checkpoint_every=10), faults, checkpoints=tmp_path, losses=[(8.0, 0.2, True)])
    discounted = [r for r in run.records if r.kind == Kind.MERGED and r.detail.get("scale", 1.0) < 1.0]
    assert len(discounted) > 5 and run.records[-1].epoch == 1
    tape = tape_of(run, tmp_path / "run")
    assert tape.wb.records() == run.records
    assert set(tape.wb.usefulness()["scale"].values) - {1.0} == {r.detail["scale"] for r in discounted}
    assert tape.wb.ledger()["tokens_rolled_back"] > 0
    assert wb.replay(tape).verify().bit_exact
    assert rerun_machines(tape).equal


def test_what_if_late_work_had_been_dropped(far: ParentRun, tmp_path: Path) -> None:
    answer = wb.what_if(far.path, max_staleness=0, out=tmp_path / "child", seeds=1)
    assert answer.tape.wb.usefulness()["age"].max() == 0
    assert answer.tape.wb.merged_share() < far.tape.wb.merged_share() - 0.1


def test_ages_weights_and_cosines_agree_with_a_recomputation(far: ParentRun) -> None:
    recorded = far.tape.wb.usefulness()
    recomputed = wb.geometry(far.path)
    cells = recorded["merge"].values, recorded["learner"].values
    assert recorded["age"].groupby("learner").median().values.tolist() == [0, 0, 1]
    for name in ("age", "weight", "norm"):
        np.testing.assert_allclose(recorded[name], recomputed[name].values[cells], rtol=1e-4)
    # the outer step of SGD on a mean is along that mean
    np.testing.assert_allclose(recomputed["cosine_to_update"], recomputed["cosine_to_mean"], atol=1e-3)
    bars = wb.views.ages(recorded)
    assert sum(layer.dimension_values("top").sum() for layer in bars if layer.label) == recorded.sizes["contribution"]
    assert render_bokeh(bars) and render_bokeh(wb.views.usefulness(far.tape))


def test_usefulness_of_contributions_that_were_merged_alone(far: ParentRun) -> None:
    alone = far.tape.wb.usefulness().assign(cosine=lambda data: data["cosine"] * np.nan)
    (message,) = wb.views.usefulness(alone).Labels.I.dimension_values("text")
    assert "wb.geometry" in message
    recomputed = wb.geometry(far.path)
    fresh = recomputed["cosine_to_update"].where(recomputed["age"] == 0)
    medians = wb.views.usefulness(recomputed).Scatter.Median.dimension_values(1)
    assert medians[0] == pytest.approx(float(fresh.median()))


def test_why_names_a_contribution_that_was_kept_for_later(far: ParentRun) -> None:
    explanations = [far.tape.wb.why(merge) for merge in range(15, 25)]
    kept = [why for why in explanations if "later merge" in str(why)]
    assert kept and all("late" in [missed.reason for missed in why.missed] for why in kept)
