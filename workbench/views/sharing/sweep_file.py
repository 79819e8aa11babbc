"""The shared file of a sweep: verdicts with their caveats, effects, curves, a table, and the timelines of one seed."""

import os
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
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
from workbench.views.sharing.run_file import SharedFile, build_redactor, describe_thinning
from workbench.views.study_text import list_remarks, name_setting
from workbench.views.timeline import timeline_data

FIGURE_SIZE: dict[str, Any] = {"width": 620, "height": 310}
"""Size of a figure [pixels]."""
TIMELINES_MAX = 8
"""Most combinations of settings that get a timeline."""
TIMELINE_LIMITS: dict[str, Any] = {"merges_max": 500, "steps_max": 4000, "explained": 100}
"""Limits of each timeline. They are lower than for a single run, so that the file can still be mailed."""


def sweep_file(source: Any, note: str | None = None) -> SharedFile:
    """Return the shared file of a sweep.

    Parameters
    ----------
    source
        Anything that `workbench.open_runs` opens as a grid of settings and seeds.
    note
        Text for the reader; by default the note in the sweep's folder.

    Raises
    ------
    ConfigError
        The runs form no grid.
    """
    runs = with_seed_dimension(on_grid(open_runs(source)))
    runs = _clear_stale_folders(runs)
    folders = [Path(folder).resolve() for folder in runs[RUN].values.flat if folder]
    private_paths = list(map(str, folders))

    name = "study"
    if is_saved(source):
        name = Path(source).stem
    elif folders:
        sweep_folder = Path(os.path.commonpath([folder.parent for folder in folders]))
        runs = annotate_from_folder(runs, sweep_folder)
        name = sweep_folder.name or "sweep"
        private_paths.append(str(sweep_folder))
        if note is None:
            note = read_note(sweep_folder)

    for key in _list_setting_keys(runs):  # the value of a setting may be a path
        private_paths += map(str, runs[key].values.tolist())
    redactor = Redactor(private_paths)
    runs = _redact_runs(runs, redactor)

    tabs = list(_make_timeline_tabs(runs))
    thinning_notes = []
    for tab in tabs:
        if thinned := describe_thinning(tab.state["data"]):
            thinning_notes.append(f"{tab.name}: {thinned}")

    summary = [_render_heading(name, runs), document.note_html(note or "")]
    if np.isfinite(runs["val_loss"]).any():
        summary += _render_answer(runs)
    summary.append(_render_table(runs))
    parts = [redactor.markup(join(summary)), _render_timelines(runs, tabs), document.FOOTER]
    return SharedFile(name=name, text=document.document(redactor.text(name), parts), thinned="; ".join(thinning_notes))


def _clear_stale_folders(runs: xr.Dataset) -> xr.Dataset:
    """Return the runs with "" in place of each folder that is gone, or that holds another run by now."""
    column = runs.variables[RUN]
    folders = [
        folder if _is_folder_current(folder, entry) else ""
        for folder, entry in zip(list_texts(runs, RUN, column), list_texts(runs, RUN_RECORD, column), strict=True)
    ]
    return runs.assign({RUN: (column.dims, np.reshape(folders, column.shape))})


def _is_folder_current(folder: str, stored_entry: str) -> bool:
    """Return whether a folder still holds the run that ``stored_entry``, its text in `RUN_RECORD`, describes."""
    if not os.path.isdir(folder):
        return False
    _, source = update_entry(decode_entry(stored_entry), Path(folder))
    return source is not None  # `update_entry` gives no source if the folder holds another run


def _list_setting_keys(runs: xr.Dataset) -> list[str]:
    """Return the dimensions of the grid, without that of the seeds."""
    return [str(dim) for dim in runs["val_loss"].dims if dim != SEED]


def _redact_runs(runs: xr.Dataset, redactor: Redactor) -> xr.Dataset:
    """Return the runs with the text values of their settings redacted, and numbered where they would then be equal.

    The message of a run that failed may hold secrets, so its ``outcome`` takes its place.
    """
    for key in _list_setting_keys(runs):
        if runs[key].dtype.kind not in "UOT":  # NumPy's kinds of array that can hold text
            continue
        labels = [redactor.text(str(label)) for label in runs[key].values.tolist()]
        counts = Counter(labels)
        for index, label in enumerate(labels):
            if counts[label] > 1:
                labels[index] = f"{label} ({index + 1})"
        # Of the attributes, only the mark of the axis of a trend is kept.
        runs = runs.assign_coords({key: (key, labels, {ALONG: runs[key].attrs.get(ALONG, 0)})})
    return runs.assign(failure=runs["outcome"].where(runs["failure"] != "", ""))


# The result


def _render_heading(name: str, runs: xr.Dataset) -> Markup:
    finished = int((runs["outcome"] == "finished").sum())
    total = runs["outcome"].size
    progress = "all finished" if finished == total else f"{finished:,} finished"
    figures = [
        KeyFigure(label="runs", value=f"{total:,}", detail=progress),
        KeyFigure(label="seeds", value=f"{runs.sizes[SEED]:,}", detail="per setting"),
    ]

    varied = ", ".join(key for key in _list_setting_keys(runs) if runs.sizes[key] > 1)
    if "question" in runs.attrs:
        sentence = str(runs.attrs["question"])
    elif varied:
        sentence = f"The validation loss for each value of {varied}."
    else:
        sentence = "One setting, across seeds."
    return heading_html(name, "sweep", sentence, figures)


def _render_answer(runs: xr.Dataset) -> Iterator[Markup]:
    """Yield the card of the result, and that of the figures.

    With exactly two varied settings the result is a map, which judges one at each value (regime) of the other.
    Otherwise it is a verdict on each varied setting. The trends of a sweep along an axis take the place of either.
    """
    from workbench.views.map_result import map_figure_html, map_result_html  # these load HoloViews
    from workbench.views.trend_result import trend_figure_html, trend_result_html

    trends = join(trend_result_html(answer, trend_figure_html(answer)) for answer in list_page_trends(runs))
    if is_map(runs):
        study = judge_map(runs)
        result = trends or map_result_html(study, map_figure_html(study))
        figures = [
            _render_curves(runs.isel({study.regime_key: index}), f"{name_setting(study.regime_key)}: {regime.name}")
            for index, regime in enumerate(study.regimes)
        ]
    else:
        answers = findings(runs)
        result = trends or join(map(result_html, without_repeats(answers)))
        figures = [*_render_differences(runs, answers), _render_curves(runs, "Validation loss of each setting")]
    yield document.card("", result, *map(document.remark, list_remarks(runs)))
    yield document.card("", document.columns(*figures))


def _render_differences(runs: xr.Dataset, answers: list[Finding]) -> Iterator[Markup]:
    """Yield two figures for each varied setting, given its finding: the differences in loss, and the tokens saved."""
    from workbench.views.figure_style import FigureStyle  # these load HoloViews
    from workbench.views.run_sets import draw_paired_differences

    style = FigureStyle.of(FIGURE_SIZE["width"], FIGURE_SIZE["height"], theme="light")
    for key, answer in zip(list_varied(runs), answers, strict=True):
        yield document.figure_html(
            draw_paired_differences(runs, "val_loss", key, style),
            "Difference in final validation loss from the best value, paired by seed, with the verdict's intervals.",
        )
        yield document.figure_html(
            views.tokens_saved(answer, **FIGURE_SIZE),
            "Above zero: fewer tokens to target than the best value. Depends on the learning rate schedule.",
        )


def _render_curves(runs: xr.Dataset, title: str) -> Markup:
    return document.figure_html(views.loss(runs, **FIGURE_SIZE), f"{title}. Mean and range of the seeds.")


def _render_table(runs: xr.Dataset) -> Markup:
    heads, rows = summary_rows(runs)
    explanation = f"Means over the finished seeds; ± gives the 95 % interval. {paper_note(runs)}"
    return document.card("Results", data_table(heads, rows), document.remark(explanation.strip()))


# Timelines


def _make_timeline_tabs(runs: xr.Dataset) -> Iterator[document.TimelineTab]:
    """Yield a tab with the first seed's timeline for each of the first `TIMELINES_MAX` combinations of settings.

    A run without a folder or a readable tape gets none.
    """
    folders = runs[RUN].isel({SEED: 0})
    for index in islice(np.ndindex(folders.shape), TIMELINES_MAX):
        run = folders[index]  # a scalar: its value is the folder, and its coordinates are the settings
        if not run.item():
            continue
        name = ", ".join(f"{key} = {run[key].item()}" for key in _list_setting_keys(runs))
        with suppress(TapeError):
            tape = open_tape(run.item())
            timeline = build_redactor(tape).data(timeline_data(tape, **TIMELINE_LIMITS))
            thinned = describe_thinning(timeline)
            caption = f"{thinned}." if thinned else ""
            yield document.TimelineTab(name=name or "run", text=document.remark(caption), state={"data": timeline})


def _render_timelines(runs: xr.Dataset, tabs: list[document.TimelineTab]) -> Markup:
    if not tabs:
        return Markup()
    title = f"The runs of seed {runs[SEED].values[0]}"
    combinations = runs[RUN].size // runs.sizes[SEED]
    if len(tabs) < combinations:
        title += f", for {len(tabs)} of {plural(combinations, 'setting')}"
    timeline = document.tabbed_timeline("runs", tabs)
    return html(t'<section class="timelines"><h2>{title}</h2>{timeline}</section>')
