"""Results of a sweep as they arrive: verdicts, a table whose cells link to their runs, and the curves."""

from __future__ import annotations

import math
import re
from asyncio import wrap_future
from collections.abc import Callable, Iterator
from pathlib import Path

import numpy as np
import xarray as xr

from workbench.analysis.statistics import mean_interval
from workbench.dashboard.components import style
from workbench.dashboard.components.callbacks import Timer
from workbench.dashboard.components.curve_grid import CurveGrid
from workbench.dashboard.components.fields import LABELS
from workbench.dashboard.new.experiment import MTBF
from workbench.dashboard.session import Session
from workbench.dashboard.site import SWEEP
from workbench.dashboard.urls import COMPARE, REPLAY
from workbench.errors import ConfigError
from workbench.sweeps.sweep import SweepPlan, planned
from workbench.sweeps.training import CHAOS
from workbench.sweeps.verdicts import verdicts
from workbench.tape import TapeError
from workbench.tape.run_folder import RunFolder
from workbench.views.markup import html, join, table_cell

POLL_EVERY_MS = 2000
STRONGEST = 35
"""Strength of the colour of the best cell [percent]."""
LinkBuilder = Callable[[list[str]], str]
"""Returns the address that shows some run folders, "" if there is none."""


def _readable(text: str) -> str:
    text = text.replace("val_loss", "validation loss").replace(f"{CHAOS} = none", "no failures")
    text = text.replace(f"over {CHAOS}", "over failure rates")
    text = re.sub(r"\binner\.rate\b|\bouter_rate\b", lambda key: LABELS[key[0]], text)
    return MTBF.sub(r"MTBF \1", text).replace(f"{CHAOS} = MTBF", "MTBF")


def combinations(results: xr.Dataset) -> Iterator[tuple[list[str], xr.Dataset]]:
    """Yield the values of the swept settings, and the results of that combination along ``seed``."""
    dims = [str(dim) for dim in results["val_loss"].dims if dim != "seed"]
    for index in np.ndindex(*(results.sizes[dim] for dim in dims)):
        seeds = results.isel(dict(zip(dims, index, strict=True)))
        yield [_readable(str(seeds[dim].item())) for dim in dims], seeds


def recorded(results: xr.Dataset) -> list[str]:
    """Return the folders of the runs that are over and have a tape."""
    folders = results["run"].values[results["outcome"].values != ""].tolist()
    return [folder for folder in folders if RunFolder(Path(folder)).tape.is_dir()]


def result_html(
    results: xr.Dataset, progress: str, error: str, dataset: str = "", link: LinkBuilder = lambda _: ""
) -> str:
    done, runs = int((results["outcome"] != "").sum()), results["outcome"].size
    parts = [html("<h2>Results: {} of {} runs{}</h2>", done, runs, f" on {dataset}" if dataset else "")]
    parts += [html('<p role="status">{}</p>', progress)] if progress else []
    answers = list(verdicts(results)) if done else []
    shared = [caveat for caveat in answers[0].caveats if all(caveat in v.caveats for v in answers)] if answers else []
    notes = [style.banner_html(error, bad=True)] if error else []
    for verdict in answers:  # caveats of all verdicts stand once, below the last
        caveats = [caveat.text for caveat in verdict.caveats if verdict is answers[-1] or caveat not in shared]
        css_class = "answer" if len(answers) == 1 else "answer several"
        notes.append(style.verdict_html(_readable(verdict.headline), map(_readable, caveats), css_class))
    return join([*parts, table_html(results, link), *notes])


def table_html(results: xr.Dataset, link: LinkBuilder) -> str:
    """Return the validation losses: a row for each combination, its mean, and a column for each seed."""
    loss = results["val_loss"]
    known = loss.values[np.isfinite(loss.values)]
    low, high = known.min(initial=math.inf), known.max(initial=-math.inf)

    def linked(text: str, runs: xr.Dataset) -> str:
        address = link(recorded(runs))
        return html('<a href="{}">{}</a>', address, text) if address else text

    def cell(run: xr.Dataset) -> str:
        value, outcome = float(run["val_loss"]), run["outcome"].item()
        if not math.isfinite(value):
            return html('<td class="num" title="{}">{}</td>', run["failure"].item(), linked(outcome or "…", run))
        strength = STRONGEST * (high - value) / (high - low) if high > low else 0
        shade = f"background: color-mix(in srgb, {style.PAST} {strength:.0f}%, transparent)"
        return html('<td class="num" style="{}">{}</td>', shade, linked(f"{value:.4f}", run))

    rows = []
    for labels, seeds in combinations(results):
        mean = table_cell(html("<b>{}</b>", linked(_mean_text(seeds), seeds)))
        rows.append([*labels, mean, *(cell(seeds.isel(seed=index)) for index in range(seeds.sizes["seed"]))])
    settings = [{**LABELS, CHAOS: "failures"}.get(str(dim), str(dim)) for dim in loss.dims if dim != "seed"]
    numbers = ["mean", *(f"seed {seed}" for seed in results["seed"].values)]
    heads = [*settings, *(html('<th class="num">{}</th>', name) for name in numbers)]
    note = "Validation loss [nats]; ± is half of the 95 % interval over seeds. A cell opens its run, a mean its seeds."
    return html('{}<p class="quiet">{}</p>', style.table("validation loss by setting", heads, rows, "sweep"), note)


def _mean_text(seeds: xr.Dataset) -> str:
    losses = [loss for loss in seeds["val_loss"].values.tolist() if math.isfinite(loss)]
    if not losses:
        return "–"
    mean, _, high = mean_interval(losses)
    text = f"{mean:.4f} ± {high - mean:.4f}" if math.isfinite(high) else f"{mean:.4f}"
    return text if len(losses) == seeds.sizes["seed"] else f"{text} (n={len(losses)})"


class SweepResults:
    """The card of the results and the curves; both are hidden until a sweep is followed."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._folder = Path()
        self._plan: SweepPlan | None = None
        self._timer: Timer | None = None
        self._drawn: list[str] = []
        self._warnings: list[str] | None = None
        self._table = style.pane("")
        self._stop = style.button("stop the sweep", lambda _: self._cancel(), margin=0, width=130, visible=False)
        self.card, self.curves = style.card(self._table, self._stop), CurveGrid(session)
        self.card.visible = self.curves.card.visible = False

    def follow(self, folder: Path) -> None:
        self._folder, self._plan, self._warnings = folder, None, None
        self._timer = self._timer or self._session.host.every(self._refresh, POLL_EVERY_MS)
        self._session.host.soon(self._refresh)

    async def _refresh(self) -> None:
        site = self._session.site
        job = site.sweeps.get(self._folder)
        self._stop.visible = running = job is not None and not job.over
        self.card.visible = True
        try:
            if self._plan is None:
                planning = site.tape_pool.submit(planned, self._folder / SWEEP)
                self._plan = await wrap_future(planning)
            plan = self._plan
            assert plan is not None
            results = await wrap_future(site.tape_pool.submit(plan.so_far, self._folder))
            # Once training has begun the corpus is tokenized, so this only reads the cache.
            if self._warnings is None and ((job is not None and job.progress) or recorded(results)):
                self._warnings = await wrap_future(site.tape_pool.submit(plan.corpus_warnings))
        except (ConfigError, TapeError, OSError) as error:
            style.show_banner(self._table, str(error), bad=True)
            self._stop_polling()
            return
        progress = (job.progress or "the first runs are starting") if job and running else ""
        dataset = Path(plan.cells[0].config.data.path).name
        warnings = [style.banner_html(f"Warning: {warning}") for warning in self._warnings or ()]
        table = result_html(results, progress, job.error if job else "", dataset, self._link)
        self._table.object = join([*warnings, table])
        if (runs := recorded(results)) != self._drawn:
            self._drawn, self.curves.card.visible = runs, bool(runs)
            groups = {", ".join(labels): recorded(seeds) for labels, seeds in combinations(results)}
            self.curves.show({label: folders for label, folders in groups.items() if folders})
        # Without a job of this server, another process may be training the missing runs.
        if not running and (job is not None or (results["outcome"] != "").all() or not self._folder.exists()):
            self._stop_polling()

    def _stop_polling(self) -> None:
        if self._timer is not None:
            self._timer.stop()
            self._timer = None

    def _link(self, folders: list[str]) -> str:
        names = [self._session.site.folders.name(Path(folder)) for folder in folders]
        page = COMPARE if len(names) > 1 else REPLAY
        return self._session.link(page, names[0], others=tuple(names[1:])) if names else ""

    def _cancel(self) -> None:
        if job := self._session.site.sweeps.get(self._folder):
            job.stop()
