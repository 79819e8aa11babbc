"""Results of a study as HTML: verdicts, and a table whose cells link to their runs."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import numpy as np
import xarray as xr

from workbench.analysis.run_sets.records import MISSING
from workbench.analysis.run_sets.sweep_files import CHAOS
from workbench.analysis.statistics import mean_interval
from workbench.dashboard.components import style
from workbench.dashboard.components.fields import LABELS
from workbench.dashboard.new.experiment import MTBF
from workbench.sweeps.arms import PAPER
from workbench.sweeps.published import PAPER_HEAD, paper_note
from workbench.tape.run_folder import RunFolder
from workbench.utils.finding import Finding, without_repeats
from workbench.utils.formatting import mean_text
from workbench.views.markup import html, join, table_cell

UNTRAINED = ["", MISSING, "running"]
"""Outcomes of a run that has no result yet."""
SETTING_NAMES = {**LABELS, CHAOS: "failures", "grace_s": "grace window [s]", "merge": "merge rule"}
POLL_EVERY_MS = 2000
STRONGEST = 35
"""Strength of the colour of the best cell [percent]."""
LinkBuilder = Callable[[list[str]], str]
"""Returns the address that shows some run folders, "" if there is none."""


def readable(text: str) -> str:
    text = text.replace("val_loss", "validation loss").replace(f"{CHAOS} = none", "no failures")
    text = text.replace(f"over {CHAOS}", "over failure rates")
    text = text.replace("grace_s ", "grace window ")
    text = re.sub(r"\binner\.rate\b|\bouter_rate\b", lambda key: LABELS[key[0]], text)
    return MTBF.sub(r"MTBF \1", text).replace(f"{CHAOS} = MTBF", "MTBF")


def combinations(results: xr.Dataset) -> Iterator[tuple[list[str], xr.Dataset]]:
    """Yield the values of the swept settings, and the results of that combination along ``seed``."""
    dims = [str(dim) for dim in results["val_loss"].dims if dim != "seed"]
    for index in np.ndindex(*(results.sizes[dim] for dim in dims)):
        seeds = results.isel(dict(zip(dims, index, strict=True)))
        yield [readable(str(seeds[dim].item())) for dim in dims], seeds


def recorded(results: xr.Dataset) -> list[str]:
    """Return the folders of the runs that are over and have a tape."""
    folders = results["run"].values[~results["outcome"].isin(UNTRAINED).values].tolist()
    return [folder for folder in folders if folder and RunFolder(Path(folder)).tape.is_dir()]


def answers_html(answers: Sequence[Finding]) -> str:
    """Return findings; caveats that all have stand once, below the last."""
    parts = []
    for answer in without_repeats(list(answers)):
        caveats = tuple(caveat._replace(text=readable(caveat.text)) for caveat in answer.caveats)
        parts.append(style.finding_html(answer._replace(basis=readable(answer.basis), caveats=caveats)))
    return join(parts)


def table_html(results: xr.Dataset, link: LinkBuilder = lambda _: "") -> str:
    """Return the validation losses: a row for each combination, its mean, and a column for each seed."""
    loss = results["val_loss"]
    known = loss.values[np.isfinite(loss.values)]
    low = known.min(initial=math.inf)
    high = known.max(initial=-math.inf)

    def linked(text: str, runs: xr.Dataset) -> str:
        address = link(recorded(runs))
        return html('<a href="{}">{}</a>', address, text) if address else text

    def cell(run: xr.Dataset) -> str:
        value = float(run["val_loss"])
        outcome = run["outcome"].item()
        if not math.isfinite(value):
            return html(
                '<td class="num" title="{}">{}</td>',
                run["failure"].item(),
                linked("…" if outcome in UNTRAINED else outcome, run),
            )
        strength = STRONGEST * (high - value) / (high - low) if high > low else 0
        shade = f"background: color-mix(in srgb, {style.PAST} {strength:.0f}%, transparent)"
        return html('<td class="num" style="{}">{}</td>', shade, linked(f"{value:.4f}", run))

    rows = []
    for labels, seeds in combinations(results):
        mean = table_cell(html("<b>{}</b>", linked(_mean_text(seeds), seeds)))
        published = [str(seeds[PAPER].item())] if PAPER in seeds.coords else []
        rows.append(
            [*labels, *published, mean, *(cell(seeds.isel(seed=index)) for index in range(seeds.sizes["seed"]))]
        )
    settings = [SETTING_NAMES.get(str(dim), str(dim)) for dim in loss.dims if dim != "seed"]
    settings += [PAPER_HEAD] if PAPER in results.coords else []
    numbers = ["mean", *(f"seed {seed}" for seed in results["seed"].values)]
    heads = [*settings, *(html('<th class="num">{}</th>', name) for name in numbers)]
    links = "Click a cell to open its run, or a mean to compare its seeds. " if recorded(results) else ""
    note = (
        f"Validation loss [{loss.attrs.get('units', 'nats')}]; ± gives the 95 % interval over seeds. "
        f"{links}{paper_note(results)}"
    ).strip()
    return html('{}<p class="quiet">{}</p>', style.table("validation loss by setting", heads, rows, "sweep"), note)


def _mean_text(seeds: xr.Dataset) -> str:
    losses = [loss for loss in seeds["val_loss"].values.tolist() if math.isfinite(loss)]
    if not losses:
        return "–"
    mean, _, high = mean_interval(losses)
    text = mean_text(mean, high - mean)
    return text if len(losses) == seeds.sizes["seed"] else f"{text} (n={len(losses)})"
