"""The shared file of a sweep: verdicts with their caveats, effects, curves, a table, and the timelines of one seed."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
import xarray as xr
from markupsafe import Markup

from workbench import views
from workbench.analysis.run_sets.collecting import update_entry
from workbench.analysis.run_sets.dataset import open_runs
from workbench.analysis.run_sets.figures import RUN_RECORD
from workbench.analysis.run_sets.grid import RUN, SEED, on_grid, with_seed_dimension
from workbench.analysis.run_sets.run_entries import decode_entry, list_texts
from workbench.analysis.run_sets.saved import is_saved
from workbench.analysis.run_sets.sweep_files import ALONG
from workbench.config.aliases import documented_key
from workbench.reporting.finding import Finding, without_repeats
from workbench.sweeps.maps import is_map, judge_map, list_page_trends, list_varied
from workbench.sweeps.published import annotate_from_folder, paper_note
from workbench.sweeps.table import summary_rows
from workbench.sweeps.verdicts import findings
from workbench.tape import TapeError, open_tape
from workbench.tape.notes import read_note
from workbench.utils.formatting import plural
from workbench.views.markup import data_table, html, join
from workbench.views.page_parts import KeyFigure, heading_html
from workbench.views.result import result_html
from workbench.views.sharing import document
from workbench.views.sharing.redaction import Redactor
from workbench.views.sharing.run_file import SharedFile, build_redactor, thinning_of
from workbench.views.sources import is_list
from workbench.views.study_text import list_remarks, name_setting
from workbench.views.timeline import timeline_data

FIGURE_SIZE: dict[str, Any] = {"width": 620, "height": 310}
TIMELINES_MAX = 8
"""Most combinations of settings that get a timeline."""
TIMELINE_LIMITS: dict[str, Any] = {"merges_max": 500, "steps_max": 4000, "explained": 100}
"""Lower than for a single run, so that the file can still be mailed."""


def is_sweep(source: Any) -> bool:
    """Return whether a source stands for several runs."""
    if isinstance(source, xr.Dataset):
        return RUN in source or SEED in source.dims
    if is_saved(source):
        return True
    if not isinstance(source, str | os.PathLike):
        return is_list(source)
    folder = Path(source)
    return folder.is_dir() and not (folder / "config.toml").is_file() and _holds_runs(folder)


def _holds_runs(folder: Path) -> bool:
    return any((child / "config.toml").is_file() for child in folder.iterdir())


def sweep_file(source: Any, note: str | None = None) -> SharedFile:
    """Return the shared file of anything that `workbench.open_runs` opens as a grid of settings and seeds.

    Raises ConfigError: the runs form no grid.
    """
    runs = with_seed_dimension(on_grid(open_runs(source)))
    runs = runs.assign({RUN: _keep_own_folders(runs)})
    folders = [Path(folder).resolve() for folder in runs[RUN].values.ravel().tolist() if folder]
    name = Path(source).stem if is_saved(source) else "study"
    paths = list(map(str, folders))
    if folders and not is_saved(source):
        home = Path(os.path.commonpath([folder.parent for folder in folders]))
        runs = annotate_from_folder(runs, home)
        name = home.name or "sweep"
        note = read_note(home) if note is None else note
        paths.append(str(home))
    labels = [str(label) for key in _settings(runs) for label in runs[key].values.tolist()]
    redactor = Redactor([*paths, *labels])
    runs = _redacted(runs, redactor)
    tabs = list(_timelines(runs))
    thinned = "; ".join(f"{tab.name}: {how}" for tab in tabs if (how := thinning_of(tab.state["data"])))
    top = [
        _heading(name, runs),
        document.note_html(note or ""),
        *(_answer_cards(runs) if np.isfinite(runs["val_loss"]).any() else ()),
        _table(runs),
    ]
    parts = [redactor.markup(join(top)), _timeline_part(runs, tabs), document.FOOTER]
    return SharedFile(name, document.document(redactor.text(name), parts), thinned)


def _keep_own_folders(runs: xr.Dataset) -> xr.Variable:
    """Return the variable ``run`` without the folders that are gone, or that hold another run by now."""
    column = runs.variables[RUN]
    folders = [
        folder if os.path.isdir(folder) and update_entry(decode_entry(text), Path(folder))[1] else ""
        for folder, text in zip(list_texts(runs, RUN, column), list_texts(runs, RUN_RECORD, column), strict=True)
    ]
    return xr.Variable(column.dims, np.reshape(folders, column.shape))


def _settings(runs: xr.Dataset) -> list[str]:
    return [str(dim) for dim in runs["val_loss"].dims if dim != SEED]


def _redacted(runs: xr.Dataset, redactor: Redactor) -> xr.Dataset:
    """Return the runs with redacted labels, which stay distinct, and with each outcome in place of its message."""
    for key in _settings(runs):
        if runs[key].dtype.kind in "UOT":
            labels = [redactor.text(str(label)) for label in runs[key].values.tolist()]
            counts = Counter(labels)
            distinct = [label if counts[label] == 1 else f"{label} ({n})" for n, label in enumerate(labels, 1)]
            runs = runs.assign_coords({key: (key, distinct, {ALONG: runs[key].attrs.get(ALONG, 0)})})
    return runs.assign(failure=runs["outcome"].where(runs["failure"] != "", ""))


def _heading(name: str, runs: xr.Dataset) -> Markup:
    finished = int((runs["outcome"] == "finished").sum())
    total = runs["outcome"].size
    varied = ", ".join(documented_key(key) for key in _settings(runs) if runs.sizes[key] > 1)
    figures = [
        KeyFigure("runs", f"{total:,}", "all finished" if finished == total else f"{finished:,} finished"),
        KeyFigure("seeds", f"{runs.sizes[SEED]:,}", "per setting"),
    ]
    sentence = f"The validation loss for each value of {varied}." if varied else "One setting, across seeds."
    return heading_html(name, "sweep", str(runs.attrs.get("question", sentence)), figures)


def _answer_cards(runs: xr.Dataset) -> Iterator[Markup]:
    """Yield the card of the verdicts, and that of the figures."""
    from workbench.views.map_result import map_figure_html, map_result_html  # these load HoloViews
    from workbench.views.trend_result import trend_figure_html, trend_result_html

    trends = join(trend_result_html(answer, trend_figure_html(answer)) for answer in list_page_trends(runs))
    if is_map(runs):
        study = judge_map(runs)
        result = trends or map_result_html(study, map_figure_html(study))
        figures = [
            _curves_html(runs.isel({study.regime_key: index}), f"{name_setting(study.regime_key)}: {regime.name}")
            for index, regime in enumerate(study.regimes)
        ]
    else:
        answers = findings(runs)
        result = trends or join(map(result_html, without_repeats(answers)))
        figures = [*_figures(runs, answers), _curves_html(runs, "Validation loss of each setting")]
    yield document.card("", result, *map(document.remark, list_remarks(runs)))
    yield document.card("", document.columns(*figures))


def _figures(runs: xr.Dataset, answers: list[Finding]) -> Iterator[Markup]:
    # These load HoloViews.
    from workbench.views.figure_style import FigureStyle
    from workbench.views.run_sets import differences_of_runs

    style = FigureStyle.of(FIGURE_SIZE["width"], FIGURE_SIZE["height"], "light")
    for key, answer in zip(list_varied(runs), answers, strict=True):
        text = "Difference in final validation loss from the best value, paired by seed, with the verdict's intervals."
        yield document.figure_html(differences_of_runs(runs, "val_loss", key, style), text)
        text = "Above zero: fewer tokens to target than the best value. Depends on the learning rate schedule."
        yield document.figure_html(views.tokens_saved(answer, **FIGURE_SIZE), text)


def _curves_html(runs: xr.Dataset, title: str) -> Markup:
    return document.figure_html(views.loss(runs, **FIGURE_SIZE), f"{title}. Mean and range of the seeds.")


def _table(runs: xr.Dataset) -> Markup:
    heads, rows = summary_rows(runs)
    names = [documented_key(head) if head in runs.dims else head for head in heads]
    explanation = document.remark(
        f"Means over the finished seeds; ± gives the 95 % interval. {paper_note(runs)}".strip()
    )
    return document.card("Results", data_table(names, rows), explanation)


def _timelines(runs: xr.Dataset) -> Iterator[document.TimelineTab]:
    """Yield the timeline of the first seed for the first combinations; a run without a tape has none."""
    folders = runs[RUN].isel({SEED: 0})
    for index in list(np.ndindex(*folders.shape))[:TIMELINES_MAX]:
        folder = folders[index]
        name = ", ".join(f"{documented_key(key)} = {folder[key].item()}" for key in _settings(runs)) or "run"
        if not folder.item():
            continue
        with suppress(TapeError):
            tape = open_tape(folder.item())
            data = build_redactor(tape).data(timeline_data(tape, **TIMELINE_LIMITS))
            thinned = thinning_of(data)
            caption = f"{thinned}." if thinned else ""
            yield document.TimelineTab(name, document.remark(caption), {"data": data})


def _timeline_part(runs: xr.Dataset, tabs: list[document.TimelineTab]) -> Markup:
    if not tabs:
        return Markup()
    combinations = runs[RUN].size // runs.sizes[SEED]
    some = f", for {len(tabs)} of {plural(combinations, 'setting')}" if len(tabs) < combinations else ""
    title = html("<h2>The runs of seed {}{}</h2>", runs[SEED].values[0], some)
    return html('<section class="timelines">{}{}</section>', title, document.tabbed_timeline("runs", tabs))
