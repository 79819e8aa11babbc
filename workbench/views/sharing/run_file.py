"""The shared file of a run: heading, note, timeline, result, incidents, curves and settings."""

from __future__ import annotations

import math
import re
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import xarray as xr
from markupsafe import Markup

from workbench import views
from workbench.analysis.report_types import ImportedReport, OverviewReport
from workbench.analysis.reports import imported, overview
from workbench.analysis.run_summary import RunFacts
from workbench.analysis.tables import tables_of
from workbench.analysis.training_metrics import curve_of
from workbench.config import flatten
from workbench.config.aliases import documented_key
from workbench.config.data_paths import split_paths
from workbench.config.keys import as_typed
from workbench.config.script_trust import value_as_text
from workbench.errors import ConfigError
from workbench.tape import being_written
from workbench.tape.notes import read_note
from workbench.tape.run_files import folder_of
from workbench.utils import formatting
from workbench.utils.keys.redactor import KeyRedactor
from workbench.views import incident_text
from workbench.views.alt_text import caption
from workbench.views.markup import html, join
from workbench.views.page_parts import heading_html
from workbench.views.run_heading import heading_of, imported_heading
from workbench.views.sharing import document
from workbench.views.sharing.redaction import Redactor, error_type
from workbench.views.staleness_text import staleness_html
from workbench.views.summary_table import summary_rows
from workbench.views.timeline import TimelineData, merge_window, timeline_data, timeline_html

MergeRange = tuple[int | None, int | None]
"""First and last merge; None stands for an end of the run."""

EXPLAINED_MAX = 1000
"""Most merges whose reasons a file holds."""
TRAINING_CURVES = {
    "val_loss": "Loss of the merged model on the validation set.",
    "train_loss": "Loss on the training batches, averaged over the learners.",
    "learning_rate": "Learning rate of the inner optimiser.",
    "grad_norm": "Gradient norm before clipping, averaged over the learners.",
}
"""Captions of the training curves that a file shows, by metric."""
FIGURES = ("goodput", "tokens")
"""Further figures, if the tape has their data; participation and staleness are in the timeline."""


class SharedFile(NamedTuple):
    """The HTML of a run or sweep, its name, and how it was thinned ("" if it was not)."""

    name: str
    text: str
    thinned: str = ""


def run_file(
    tape: xr.DataTree,
    name: str,
    *,
    merges: MergeRange | None = None,
    note: str | None = None,
    cursor_s: float | None = None,
    secrets: Iterable[str] = (),
) -> SharedFile:
    """Return the shared file of a run.

    Parameters
    ----------
    tape : xarray.DataTree
    name : str
    merges : (int or None, int or None), optional
        The part that the timeline covers; everything else covers the whole run.
    note : str, optional
        By default that in the run's folder.
    cursor_s : float, optional
        Where the timeline opens [s]; by default in the fault that cost most merges.
    secrets : iterable of str
        Texts to hide, besides those that `Redactor` recognises.
    """
    folder = folder_of(tape)
    redactor = build_redactor(tape, secrets)
    timeline = timeline_data(tape, *_window(tape, merges), explained=EXPLAINED_MAX)
    thinned = thinning_of(timeline)
    if cursor_s is None:
        cursor_s = amid_worst_fault(timeline)
    if note is None:
        note = read_note(folder) if folder else ""
    if tape.attrs.get("imported"):
        imported_report = imported(tape)
        heading = imported_heading(imported_report)
        details = [_curves(tape), _render_unsupported(imported_report)]
    else:
        report = _without_messages(overview(tape, written=folder is not None and being_written(folder)))
        story = document.columns(_result(report), _incidents(report))
        staleness = document.card("Staleness by learner", staleness_html(report["staleness"]["learners"]))
        heading = heading_of(report)
        details = [story, staleness, _curves(tape), _settings(report["run"])]
    top = heading_html(name, heading.state, heading.sentence, heading.figures, tone=heading.tone)
    parts = [
        redactor.markup(top + document.note_html(note)),
        timeline_html(redactor.data(timeline | {"thinned": ""}), cursor_s=cursor_s),
        _coverage(timeline, merges, thinned),
        redactor.markup(join(details)),
        document.FOOTER,
    ]
    return SharedFile(name, document.document(redactor.text(name), parts), thinned)


def build_redactor(tape: xr.DataTree, secrets: Iterable[str] = ()) -> Redactor:
    """Return a redactor that knows the paths and the command of a run."""
    return Redactor(paths_of(tape), secrets, tables_of(tape).config.script.command)


def paths_of(tape: xr.DataTree) -> list[str]:
    """Return the folder of a run, the one that holds it, and the paths in its settings."""
    folder = folder_of(tape)
    config = tables_of(tape).config
    values = (*flatten(config).values(), *config.script.command)
    texts = [value for value in values if isinstance(value, str) and "/" in value]
    paths = [path for text in texts for path in split_paths(text)]
    return [*paths, str(folder), str(folder.parent)] if folder else paths


def _window(tape: xr.DataTree, merges: MergeRange | None) -> tuple[float | None, float | None]:
    if merges is None:
        return None, None
    is_pair = isinstance(merges, tuple | list) and len(merges) == 2
    if not is_pair or not all(end is None or hasattr(end, "__index__") for end in merges):
        raise ConfigError(f"merges = {merges!r:.40} is not a range; allowed: (first, last), as (20, 40) or (20, None)")
    first, last = merges
    if first is not None and last is not None:
        return merge_window(tape, first, last)
    start_s = None if first is None else merge_window(tape, first, first)[0]
    end_s = None if last is None else merge_window(tape, last, last)[1]
    return start_s, end_s


def amid_worst_fault(timeline: TimelineData) -> float | None:
    """Return the time [s] of the middle merge that was missed through the longest absence; None if none was."""
    track = timeline["merges"]
    worst = list[float]()
    for fault in timeline["faults"]:
        during = range(bisect_left(track["t"], fault["start"]), bisect_left(track["t"], fault["back"] or math.inf))
        missed = [track["t"][row] for row in during if fault["learner"] in track["missing"][row]]
        worst = max(worst, missed, key=len)
    return worst[len(worst) // 2] if worst else None


def thinning_of(timeline: TimelineData) -> str:
    """Return what a timeline leaves out of its window, "" if nothing."""
    ways = [timeline["thinned"]]
    track = timeline["merges"]
    incomplete = [why for why, missing in zip(track["why"], track["missing"], strict=True) if missing]
    explained = sum(why is not None for why in incomplete)
    if explained < len(incomplete) and not timeline["why_unexplained"]:
        ways.append(f"{explained:,} of the {len(incomplete):,} merges shown with a missing learner are explained")
    return "; ".join(filter(None, ways))


def _coverage(timeline: TimelineData, merges: MergeRange | None, thinned: str) -> Markup:
    sentences = []
    if merges is not None:
        start, end = (formatting.moment(time_s) for time_s in timeline["window"])
        sentences.append(f"The timeline covers {start} to {end}; everything else covers the whole run.")
    if thinned:
        sentences.append(f"{thinned}. For full detail, share a range: workbench share RUN --merges FIRST:LAST.")
    return document.remark(" ".join(sentences))


def _result(report: OverviewReport) -> Markup:
    return document.card("Result", document.definitions((row.label, row.line) for row in summary_rows(report).values()))


def _incidents(report: OverviewReport) -> Markup:
    lines = list(incident_text.beside_interventions(report))
    return document.card("Incidents", document.definitions(lines)) if lines else Markup()


def _without_messages(report: OverviewReport) -> OverviewReport:
    """Return a report with the type of each error in place of its message, and without who changed a setting."""
    incidents = report["incidents"]
    failed_parts = [
        row | {"place": _place(row["place"]), "error": error_type(row["error"]) or "an error"}
        for row in report["failures"]["failed_parts"]
    ]
    return {
        **report,
        "failures": {**report["failures"], "failed_parts": failed_parts},
        "incidents": {
            **incidents,
            "outages": [row | {"line": error_type(row["line"])} for row in incidents["outages"]],
            "own_ends": [row | {"line": error_type(row["line"])} for row in incidents["own_ends"]],
            "functions_failed": failed_parts,
            "settings_changed": [row | {"who": ""} for row in incidents["settings_changed"]],
        },
    }


def _place(text: str) -> str:
    """Return the name and line of a function that failed; any other text may be part of its message."""
    return text if re.fullmatch(r"\w+(, line \d+)?", text) else "a custom part"


def _curves(tape: xr.DataTree) -> Markup:
    return document.card("Curves", document.columns(*_figures(tape)))


def _figures(tape: xr.DataTree) -> Iterator[Markup]:
    tables = tables_of(tape)
    size = document.FIGURE_SIZE
    for metric, text in TRAINING_CURVES.items():
        if len(curve_of(tables, metric, "time_s").x):
            yield document.figure_html(views.training_curves(tape, metrics=[metric], x="time_s", **size), text)
    for name in FIGURES if len(tables.merged_ns) else ():
        if name not in tape.wb.unsupported:
            yield document.figure_html(getattr(views, name)(tape, **size), caption(name))


def _settings(run: RunFacts) -> Markup:
    # A command is redacted while its words are still apart, since they tell where a key ends.
    values = KeyRedactor().data({key: now for key, (_, now) in run["changed"].items() if key != "preset"})
    changed = [(documented_key(key), _value_text(as_typed(key, value))) for key, value in values.items()]
    base = f"the preset {run['preset']}" if run["preset"] else "the defaults"
    if not changed:
        return document.card("Settings", html("<p>Same as {}.</p>", base))
    listed = html('<div class="settings">{}</div>', document.definitions(changed))
    return document.card("Settings", listed, document.remark(f"Initial settings that differ from {base}."))


def _value_text(value: Any) -> str:
    return "none" if value in (None, "") else value_as_text(value)


def _render_unsupported(report: ImportedReport) -> Markup:
    by_reason: dict[str, list[str]] = {}
    for name, reason in report["untold"].items():
        by_reason.setdefault(reason, []).append(name.replace("_", " "))
    rows = ((", ".join(names), reason) for reason, names in by_reason.items())
    return document.card("Not available from these logs", document.definitions(rows))
