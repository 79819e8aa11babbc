"""The study of the neighbouring methods: its search, and that it counts as a tape does."""

import pandas as pd
import pytest

import workbench as wb
from docs.make.neighbours import page
from docs.make.neighbours.runs import CALM, LINKS, SLOW_LINKS, bytes_sent
from docs.make.neighbours.study import SECOND_KNOBS, SEEDS, Study
from tests.engine.real_runs import tiny
from workbench.analysis.metrics.exchanges import report


def test_the_search_ends_at_the_best_point_of_each_scenario(tmp_path):
    study, best_learning_rates = Study(tmp_path / "results.json"), {CALM: 0.04, SLOW_LINKS: 0.005}
    while run := next(
        (run for run in study.missing() if run.method == "salf" and run.scenario in best_learning_rates), None
    ):
        ratio = dict(run.hyperparameters)["inner.rate"] / best_learning_rates[run.scenario]
        study.keep(run, {"val_loss": ratio + 1 / ratio})
    for scenario, rate in best_learning_rates.items():
        runs = Study(study.path).runs_of(scenario, "salf")
        assert [(run.hyperparameters, run.seed) for run in runs] == [((("inner.rate", rate),), s) for s in range(SEEDS)]


@pytest.mark.parametrize("method", ["noloco", "fda"])
def test_study_counts_the_same_bytes_as_the_tape(method, tmp_path):
    config = tiny(rounds=12).set(method=method).set({"virtual.step_model": "fixed"})
    tape = wb.train_virtual(config, tmp_path / "run").tape
    assert bytes_sent(tape.wb.records(), config.topology == "star") == pytest.approx(report(tape)["bytes_sent"], abs=24)


def test_the_stored_study_is_complete_and_the_notebook_has_its_curves():
    study = Study()
    assert list(study.missing()) == []
    pd.testing.assert_frame_equal(pd.read_csv(page.CURVES), page.curves_of(study))
    assert len(page.curves_of(study).groupby(["scenario", "method"])) == len(LINKS) * len(SECOND_KNOBS)
