import re
from typing import Any

import holoviews as hv
import numpy as np
import pytest
import xarray as xr

import workbench as wb
from tests.analysis.runs import began, ended, joined, step
from tests.tapes import DEMO
from tests.views.runs import faulty, nothing, one_of_each
from workbench.analysis.tables import Tables, tables_of_records
from workbench.analysis.training_metrics import X_AXES, curve_of
from workbench.config.toml_text import to_toml
from workbench.dashboard.components import curve_grid
from workbench.views.palette import LIGHT
from workbench.views.seed_groups import seed_groups
from workbench.virtual.results import TrainedRun


def steady(value: float, steps: int = 10) -> Tables:
    """Two learners that train 100 tokens every half second, with losses of ``value`` and ``value + 2``."""
    records = [step(learner, n / 2, (n + 1) / 2, n + 1) for n in range(steps) for learner in (0, 1)]
    tables = tables_of_records([began(0.0), joined(0, 0.0), joined(1, 0.0), *records, ended(steps / 2)])
    loss = value + 2.0 * tables["steps"]["learner"]
    columns = {"loss": loss, "grad_norm": 10 * loss, "learning_rate": loss / 100, "tokens": np.full(2 * steps, 100)}
    return Tables({**tables, "steps": {**tables["steps"], **columns}})


def layers(panel: hv.Overlay, kind: type) -> list[Any]:
    return [layer for layer in panel if type(layer) is kind]


def test_steps_are_averaged_over_learners_and_throughput_is_their_sum() -> None:
    loss, validation, learning_rate, grad_norm, throughput = wb.views.training_curves(steady(1.0))
    for panel, expected in ((loss, 2), (learning_rate, 0.02), (grad_norm, 20), (throughput, 400)):
        np.testing.assert_allclose(layers(panel, hv.Curve)[0].dimension_values(1), expected)
    assert layers(loss, hv.Curve)[0].dimension_values(0).tolist() == list(range(200, 2001, 200))
    assert layers(validation, hv.Curve) == []


def test_seeds_are_a_mean_in_a_band_up_to_the_end_of_the_shortest() -> None:
    runs = {"seeds": [steady(0.0), steady(1.0, steps=6), steady(5.0)], "single": steady(9.0)}
    (panel,) = wb.views.training_curves(runs, metrics=["train_loss"], x="time_s")
    mean, single = layers(panel, hv.Curve)
    (band,) = layers(panel, hv.Area)
    assert (mean.label, single.label) == ("seeds (n=3)", "single")
    assert (mean.range(0), mean.range(1), band.range(1), band.range(2)) == ((0.5, 3), (3, 3), (1, 1), (6, 6))


def test_throughput_integrates_to_the_tokens_of_a_run_with_faults() -> None:
    time_s, tokens_per_s = curve_of(faulty(), "throughput", "time_s")
    tokens = faulty()["steps"]["tokens"]
    after_the_curve = tokens.sum() - tokens_per_s.sum() * (time_s[1] - time_s[0])
    assert 0 <= after_the_curve < faulty().learners * tokens.max()  # it ends with the first learner's last step


def test_throughput_does_not_drop_where_one_learner_has_recorded_its_last_step() -> None:
    records = [step(learner, n + learner / 2, n + learner / 2 + 1, n + 1) for n in range(9) for learner in (0, 1)]
    tables = tables_of_records([began(0.0), joined(0, 0.0), joined(1, 0.0), *records, ended(9.5)])
    tables = Tables({**tables, "steps": {**tables["steps"], "tokens": np.full(18, 100)}})
    np.testing.assert_allclose(curve_of(tables, "throughput", "time_s").y[1:], 200)


def test_runs_are_grouped_if_only_their_seeds_differ() -> None:
    demo = wb.open_tape(DEMO)

    def tape(**settings: Any) -> xr.DataTree:
        copy = demo.copy()
        copy.attrs = {**demo.attrs, "config": to_toml(wb.RunConfig().set(settings))}
        return copy

    runs = [tape(merge=merge, seed=seed) for seed in range(3) for merge in ("rda", "mean")]
    assert {label: len(group) for label, group in seed_groups(runs).items()} == {"merge=rda": 3, "merge=mean": 3}
    assert len(seed_groups(runs, group=False)) == 6
    methods = [tape(method=method, seed=seed) for method in ("decoupled", "diloco") for seed in range(2)]
    assert list(seed_groups(methods)) == ["method=decoupled", "method=diloco"]
    assert list(seed_groups({"a": tape(), "b": tape()})) == ["a", "b"]
    assert len(seed_groups(TrainedRun(DEMO, 86, 0.0, 0.0, 0))) == 1
    sweep = xr.Dataset({"run": (("method", "seed"), [[str(DEMO), ""]])}, {"method": ["diloco"]})
    assert {label: len(group) for label, group in seed_groups(sweep).items()} == {"method=diloco": 1}


@pytest.mark.parametrize("x", X_AXES)
def test_positions_increase_on_every_axis(x: str) -> None:
    for panel in wb.views.training_curves([faulty(), one_of_each(), nothing()], x=x, smooth=0.5):
        assert all((np.diff(curve.dimension_values(0)) > 0).all() for curve in layers(panel, hv.Curve))


def test_names_stay_text_in_an_html_file() -> None:
    name = "</script><img src=x onerror=alert(1)>"
    grid = wb.views.training_curves({name: steady(1.0), "other": steady(2.0)}, metrics=["train_loss", "grad_norm"])
    page = wb.views.to_html({name: grid}, title=name, sentences={name: name})
    assert "<img src=x" not in page and page.count("<caption>&lt;/script&gt;") == 2


@pytest.mark.parametrize("options", [{"x": "epochs"}, {"metrics": ["bleu"]}, {"columns": 0}, {"source": []}])
def test_bad_options_are_refused(options: dict[str, Any]) -> None:
    with pytest.raises(wb.ConfigError):
        wb.views.training_curves(**{"source": nothing(), **options})


def test_a_page_has_one_legend_for_all_curves() -> None:
    figures = curve_grid._figures({f"<b>{number}": [steady(number), steady(9.0)] for number in range(8)}, {})
    assert [figure.legend[0].visible for figure in figures if figure.legend] == [True, False, False, False]
    legend = curve_grid._take_legend(figures)
    assert not figures[0].legend[0].visible and legend.count("&lt;b&gt;") == 8
    assert re.findall(r'stroke="(.*?)"', legend) == [*LIGHT.lines, LIGHT.lines[0]]
    assert [bool(dashes) for dashes in re.findall(r'dasharray="(.*?)"', legend)] == 7 * [False] + [True]


def test_a_loss_that_is_not_positive_keeps_a_linear_axis() -> None:
    def read_axis(loss: float) -> tuple[bool, float]:
        (panel,) = wb.views.training_curves({"low": steady(loss), "high": steady(3.0)}, metrics="train_loss", log=True)
        options = panel.opts.get().kwargs
        return options["logy"], options["ylim"][0]

    assert read_axis(1.0) == (True, pytest.approx(2 / 1.2))
    assert read_axis(-2.0) == (False, pytest.approx(-1.25))
