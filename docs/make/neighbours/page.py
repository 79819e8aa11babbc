"""The study's section of the findings, with its chart, and the curves that the methods notebook draws."""

from __future__ import annotations

import math
from collections.abc import Iterator
from pathlib import Path
from statistics import fmean
from typing import Any

import pandas as pd

from docs.make.claims.page import Estimate, minus, table
from docs.make.neighbours.runs import (
    CALM,
    FAULT_S,
    LINKS,
    MTBF_S,
    POINTS,
    SECONDS,
    SLOW_FACTOR,
    SLOW_LINKS,
    config_of,
)
from docs.make.neighbours.study import SECOND_KNOBS, Study, run_at
from workbench.config import flatten
from workbench.config.emulation import emulated
from workbench.views import static
from workbench.views.costs import loss_against_costs

CURVES = Path(__file__).parents[3] / "data" / "method-curves.csv"
REFERENCE = "decoupled"
CHART = "findings-neighbours.svg"


def label_of(method: str) -> str:
    """Return a method's name, with a star if part of it is emulated."""
    return method + "*" * bool(emulated(flatten(config_of(run_at(CALM, method, (0, 0), 0)))))


def results_of(study: Study, scenario: str, method: str) -> dict[int, dict[str, Any]]:
    return {run.seed: study.results[run.key] for run in study.runs_of(scenario, method) if run.key in study.results}


def curves_of(study: Study) -> pd.DataFrame:
    rows = [
        (scenario, label_of(method), seed, SECONDS * (point + 1) / POINTS, result["bytes"][point], loss)
        for scenario in LINKS
        for method in SECOND_KNOBS
        for seed, result in results_of(study, scenario, method).items()
        for point, loss in enumerate(result["losses"])
    ]
    return pd.DataFrame(rows, columns=["scenario", "method", "seed", "time_s", "bytes_sent", "val_loss"])


def _losses(study: Study, scenario: str, method: str) -> dict[int, float]:
    return {seed: result["val_loss"] or math.nan for seed, result in results_of(study, scenario, method).items()}


def _cells(study: Study, scenario: str, method: str) -> list[str]:
    losses = _losses(study, scenario, method)
    if not losses:
        return ["", ""]
    difference = Estimate.of(minus(losses, _losses(study, scenario, REFERENCE)))
    text = f"{Estimate.of(losses)}" if method == REFERENCE else f"{difference:+}"
    megabytes = fmean(result["bytes"][-1] for result in results_of(study, scenario, method).values()) / 1e6
    return [f"**{text}**" if difference.sign and method != REFERENCE else text, f"{megabytes:.3g}"]


def _tuned(study: Study, scenario: str, method: str) -> str:
    runs = study.runs_of(scenario, method)
    return ", ".join(f"{value:g}" for _, value in runs[0].hyperparameters) if runs else ""


def section(study: Study, pictures: Path, curves_path: Path | None = CURVES) -> Iterator[str]:
    """Yield the section's paragraphs; write its chart into ``pictures``, and its curves."""
    curves = curves_of(study)
    if curves.empty:
        return
    if curves_path is not None:
        curves.to_csv(curves_path, index=False)
    (pictures / CHART).write_text(static.svg_text(loss_against_costs(curves)), encoding="utf-8")
    seeds = min(len(results_of(study, scenario, method)) for scenario in LINKS for method in SECOND_KNOBS)
    kilobytes_per_s = LINKS[SLOW_LINKS]["virtual.bandwidth"] / 1e3
    yield f"""## How do the neighbouring methods compare?

Every [method](../reference/methods.md) gets {SECONDS:g} s, 4 learners with batch 4, and a model of 35,000
parameters in two layers.
A step takes 0.1 s with 10 % jitter, and H = 12 where a method has a period. Slow links carry {kilobytes_per_s:g} kB/s,
so the model takes 5.6 steps to send. Under failures each learner is killed, and separately slowed
{SLOW_FACTOR:g} times, for {FAULT_S:g} s after {MTBF_S:g} s on average."""
    yield f"![Validation loss of each method against time and bytes, in three scenarios](../{pictures.name}/{CHART})"
    yield f"""A star marks what is partly [emulated](../reference/methods.md#what-is-exact-emulated-and-left-out).
Bytes are those that learners send: what a syncer sends back takes time, but is not counted. The table has
the final loss of
`{REFERENCE}`, and each method's difference to it over {seeds} seeds, in bold where the interval excludes 0."""
    names = {method: f"`{method}`" + "\\*" * label_of(method).endswith("*") for method in SECOND_KNOBS}
    cells = {method: [cell for scenario in LINKS for cell in _cells(study, scenario, method)] for method in names}
    head = ["method", *(name for scenario in LINKS for name in (scenario, "MB"))]
    yield table(head, ([name, *cells[method]] for method, name in names.items()))
    yield """The inner learning rate is constant. It is tuned for each method and scenario on a seed of its own,
with the outer learning rate or FDA's threshold, until no neighbour on the grid is better. Other options keep their
defaults, which are made for larger models; AdLoCo's batch may grow to 16. Pipelines split the same device in two, so
they pay for memory that this model does not need. [findings-neighbours.json](findings-neighbours.json) has each run."""
    yield table(
        ["tuned values", *LINKS],
        ([name, *(_tuned(study, scenario, method) for scenario in LINKS)] for method, name in names.items()),
    )
