"""The study of the paper's claims: its search, its order of work, its schedules and its verdicts."""

from __future__ import annotations

import math
from concurrent.futures import Future

import numpy as np
import pytest

from docs.make.claims import __main__ as command
from docs.make.claims import page
from docs.make.claims.runs import DATA_PARALLEL, DECOUPLED, LARGE, METHODS, SMALL, STEP_S, Run, Side, planned
from docs.make.claims.study import TUNING_SEED, Study
from docs.make.claims.training import train_here, train_missing
from docs.make.claims.tuning import Point, neighbours, search
from tests.replay.test_gradient_payload import trained
from tests.virtual.worlds import SECOND, of_kind
from workbench.config.methods import step_tokens
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind


def test_the_search_ends_at_a_point_whose_neighbours_are_all_worse() -> None:
    def loss_of(point):
        off_ridge = point.outer + point.momentum - 2
        return math.inf if point.inner > -1 else (point.inner + 3) ** 2 + off_ridge**2 + (point.momentum - 3) ** 2

    best, wanted = search(Point(), True, loss_of)
    assert (best, wanted) == (Point(-3, -1, 3), None)
    assert len(neighbours(best, True)) == 6


class MadeUp:
    """Trainer whose best inner learning rate is 0.004, and whose gap to data parallel halves with each budget."""

    def __init__(self, stop_after=math.inf):
        self.runs, self.stop_after = [], stop_after

    def __call__(self, run):
        if len(self.runs) >= self.stop_after:
            raise KeyboardInterrupt
        self.runs.append(run)
        gap = (run.side.method == DECOUPLED) * (100 / math.sqrt(run.side.tokens) + run.seed % 2 / 1000)
        loss = 2 + gap + math.log2(dict(run.hyperparameters)["inner.rate"] / 0.004) ** 2
        future = Future()
        future.set_result({"val_loss": loss, "tokens": run.side.tokens, "time_s": 1.0, "cpu_s": 0.0})
        return future


def test_an_interrupted_study_goes_on_and_tunes_on_its_own_seed(tmp_path) -> None:
    size, path = SMALL._replace(seeds=3), tmp_path / "results.json"
    first, second = MadeUp(stop_after=30), MadeUp()
    with pytest.raises(KeyboardInterrupt):
        train_missing(Study(size, path), first, 1)
    assert [row[-1] for row in page.claims(Study(size, path))][1:] == ["no verdict"] * 3
    study = Study(size, path)
    train_missing(study, second, 4)
    assert len(first.runs) + len(second.runs) == len(study.results)
    compared = [run for run in (*first.runs, *second.runs) if run.seed != TUNING_SEED]
    assert len(compared) == 3 * len(study.sides())
    assert {dict(run.hyperparameters)["inner.rate"] for run in compared} == {0.004}
    assert next(page.claims(study))[-1].startswith("**partly**")
    with pytest.raises(SystemExit):
        Study(LARGE, path)


def test_a_seed_that_diverged_leaves_no_verdict() -> None:
    assert page.Estimate.of({0: -0.10, 1: -0.11, 2: -0.12}).sign == -1
    assert page.Estimate.of({0: -0.10, 1: -0.11, 2: -0.12, 3: math.nan}).sign is None


@pytest.mark.parametrize("size", [SMALL, LARGE], ids=["small", "large"])
def test_both_methods_plan_the_same_tokens_and_steps(size, tmp_path) -> None:
    assert size.budgets[-1] >= 16 * size.budgets[0]
    for side in Study(size, tmp_path / "none.json").sides():
        if not side.failures and not side.scavenged:
            config, schedule = planned(Run(side, (), 0), size)
            assert step_tokens(config) * schedule.steps == side.tokens == config.until.tokens
            assert config.learners == (1 if side.method == DATA_PARALLEL else side.learners)


class Tiny(Study):
    def sides(self):
        return [
            Side(method, 4, 4, 2**16, **how) for method in METHODS for how in ({"scavenged": 3}, {"failures": "time"})
        ]

    def missing(self):
        return (run for side in self.sides() if (run := Run(side, (), 0)).key not in self.results)


@pytest.mark.slow
def test_real_runs_have_the_planned_tokens_and_time(tmp_path) -> None:
    study = Tiny(SMALL, tmp_path / "results.json")
    train_here(study)
    for side in study.sides():
        result = study.results[Run(side, (), 0).key]
        assert result["val_loss"] < math.log(256) - 1
        steps = 128 * (0.625 if side.scavenged else 1)
        if side.scavenged and side.method == DECOUPLED:
            steps += 12 * 2 / 4  # 12 extra learners miss a step each as they join and as they leave; 4 make up for it
        assert result["time_s"] == pytest.approx(steps * STEP_S, rel=0.02)
        assert result["tokens"] == pytest.approx(2**16, rel=0.02) if side.scavenged else result["tokens"] < 0.9 * 2**16


@pytest.mark.slow
def test_the_large_study_prints_its_verdicts(tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(command, "LARGE", LARGE._replace(seeds=3))
    monkeypatch.setattr(command, "train_on_ray", lambda study: train_missing(study, MadeUp(), 4))
    monkeypatch.setattr("sys.argv", ["claims", "--large"])
    assert command.main() == 0
    assert command.LARGE_RESULTS.is_file()
    assert "**partly**" in capsys.readouterr().out


@pytest.mark.slow
def test_one_process_with_a_shrinking_batch_stands_for_elastic_data_parallel() -> None:
    """A quarter of the sequences is missing from step 17 of 64 on."""
    joint, _ = planned(Run(Side(DATA_PARALLEL, 4, 4, 2**15), (("inner.rate", 0.016),), 0), SMALL)
    joint = joint.set({"virtual.step_model": "fixed", "until.tokens": 0, "rounds": 64})
    elastic, step_ns = joint.set(method="elastic_data_parallel"), round(STEP_S * SECOND)
    shrinks = [Fault("shrink", round(15.5 * step_ns), learner, share=0.75) for learner in range(4)]
    params, loss, world = trained(joint, shrinks[:1])
    same_sequences, _, _ = trained(elastic, shrinks)
    assert np.abs(params - same_sequences).max() < 1e-4

    _, loss_without_one, world_without_one = trained(elastic, [Fault("kill", round(16.5 * step_ns), 3)])
    merges = (of_kind(each, Kind.MERGED) for each in (world, world_without_one))
    tokens, tokens_without_one = ([sum(merge.detail["c_tokens"]) for merge in each] for each in merges)
    assert tokens == tokens_without_one == [512] * 16 + [384] * 48
    assert loss == pytest.approx(loss_without_one, abs=0.02), "as many sequences, but other ones"
