"""The shared file of a run: heading, note, timeline, result, incidents, curves and settings."""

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
from workbench.config.data_paths import split_paths
from workbench.config.keys import as_typed
from workbench.config.script_trust import value_as_text
from workbench.errors import ConfigError
from workbench.tape import being_written
from workbench.tape.notes import read_note
from workbench.tape.run_files import folder_of
from workbench.utils.formatting import moment
from workbench.views import incident_text
from workbench.views.alt_text import caption
from workbench.views.markup import html, join
from workbench.views.page_parts import heading_html
from workbench.views.run_heading import build_heading, imported_heading
from workbench.views.sharing import document
from workbench.views.sharing.redaction import Redactor, error_type
from workbench.views.staleness_text import staleness_html
from workbench.views.summary_table import summary_rows
from workbench.views.timeline import TimelineData, merge_window, timeline_data, timeline_html

type MergeRange = tuple[int | None, int | None]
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
    """A run or a sweep as one HTML file.

    Attributes
    ----------
    name : str
        The name of the run or sweep, which is the default name of the file.
    text : str
        The HTML.
    thinned : str
        A note on what its timelines leave out; "" if they are complete.
    """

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
        The run's tape.
    name : str
        The title of the file.
    merges : (int or None, int or None), optional
        The part that the timeline covers; everything else covers the whole run.
    note : str, optional
        Text for the reader; by default the note in the run's folder.
    cursor_s : float, optional
        Where the timeline opens [s]; by default in the fault that cost most merges.
    secrets : iterable of str
        Texts to hide, besides those that `Redactor` recognises.
    """
    folder = folder_of(tape)
    redactor = build_redactor(tape, secrets)
    start_s, end_s = _find_time_window(tape, merges)
    timeline = timeline_data(tape, start_s, end_s, explained=EXPLAINED_MAX)
    thinned = describe_thinning(timeline)
    if cursor_s is None:
        cursor_s = find_worst_fault_time_s(timeline)
    if note is None:
        note = read_note(folder) if folder else ""

    if tape.attrs.get("imported"):
        imported_report = imported(tape)
        heading = imported_heading(imported_report)
        cards = [_render_curves(tape), _render_unsupported(imported_report)]
    else:
        is_live = folder is not None and being_written(folder)
        report = _strip_messages(overview(tape, written=is_live))
        heading = build_heading(report)
        cards = [*_render_report(report), _render_curves(tape), _render_settings(report["run"])]

    top = heading_html(name, heading.state, heading.sentence, heading.figures, tone=heading.tone)
    parts = [
        redactor.markup(top + document.note_html(note)),
        # The timeline's own note on thinning is cleared, since the remark below it has that.
        timeline_html(redactor.data(timeline | {"thinned": ""}), cursor_s=cursor_s),
        _render_coverage(timeline, merges, thinned),
        redactor.markup(join(cards)),
        document.FOOTER,
    ]
    return SharedFile(name=name, text=document.document(redactor.text(name), parts), thinned=thinned)


# Redaction


def build_redactor(tape: xr.DataTree, secrets: Iterable[str] = ()) -> Redactor:
    """Return a redactor that knows the paths and the command of a run, and also hides ``secrets``."""
    return Redactor(list_run_paths(tape), secrets, tables_of(tape).config.script.command)


def list_run_paths(tape: xr.DataTree) -> list[str]:
    """Return the paths in a run's settings and command, its folder, and the folder that holds that."""
    config = tables_of(tape).config
    paths: list[str] = []
    for value in (*flatten(config).values(), *config.script.command):
        if isinstance(value, str) and "/" in value:
            paths += split_paths(value)
    if folder := folder_of(tape):
        paths += [str(folder), str(folder.parent)]
    return paths


def _strip_messages(report: OverviewReport) -> OverviewReport:
    """Return a report with the type of each error in place of its message, and without who changed a setting.

    Messages may hold secrets. So may the ``line`` of an outage or of an unplanned exit (``own_ends``), which is the
    last output of its process.
    """
    incidents = report["incidents"]
    failed_parts = [
        row | {"place": _redact_place(row["place"]), "error": error_type(row["error"]) or "an error"}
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


def _redact_place(place: str) -> str:
    """Keep the name and line of a function that failed. Any other text may be part of its message, and is replaced."""
    if re.fullmatch(r"\w+(, line \d+)?", place):
        return place
    return "a custom part"


# The timeline


def _find_time_window(tape: xr.DataTree, merges: MergeRange | None) -> tuple[float | None, float | None]:
    """Return the start and the end [s] of a range of merges. None stands for an end of the run."""
    if merges is None:
        return None, None
    is_pair = isinstance(merges, tuple | list) and len(merges) == 2
    if not is_pair or not all(end is None or hasattr(end, "__index__") for end in merges):
        raise ConfigError(f"merges = {merges!r:.40} is not a range; allowed: (first, last), as (20, 40) or (20, None)")

    first, last = merges
    if first is not None and last is not None:
        return merge_window(tape, first, last)
    start_s = end_s = None
    if first is not None:
        start_s, _ = merge_window(tape, first, first)
    if last is not None:
        _, end_s = merge_window(tape, last, last)
    return start_s, end_s


def find_worst_fault_time_s(timeline: TimelineData) -> float | None:
    """Return a time [s] within the fault that made its learner miss most merges; None if no fault cost a merge.

    It is the time of the middle one of those merges.
    """
    merge_times_s = timeline["merges"]["t"]
    missing_learners = timeline["merges"]["missing"]
    most_missed_s: list[float] = []
    for fault in timeline["faults"]:
        first = bisect_left(merge_times_s, fault["start"])
        end = bisect_left(merge_times_s, fault["back"] or math.inf)  # "back" is when its learner is in merges again
        missed_s = [merge_times_s[merge] for merge in range(first, end) if fault["learner"] in missing_learners[merge]]
        most_missed_s = max(most_missed_s, missed_s, key=len)
    if not most_missed_s:
        return None
    return most_missed_s[len(most_missed_s) // 2]


def describe_thinning(timeline: TimelineData) -> str:
    """Return a note on what a timeline leaves out of its window; "" if it leaves out nothing.

    That is its own note on thinned merges and steps, and how many of the merges that lack a learner come with their
    reasons. The latter is omitted if all do, or if the tape cannot give reasons.
    """
    merges = timeline["merges"]
    explanations = [why for why, missing in zip(merges["why"], merges["missing"], strict=True) if missing]
    explained = sum(why is not None for why in explanations)
    if explained == len(explanations) or timeline["why_unexplained"]:
        return timeline["thinned"]

    note = f"{explained:,} of the {len(explanations):,} merges shown with a missing learner are explained"
    if timeline["thinned"]:
        return f"{timeline['thinned']}; {note}"
    return note


def _render_coverage(timeline: TimelineData, merges: MergeRange | None, thinned: str) -> Markup:
    """Return the remark below a timeline that covers only a range of merges, or is thinned; else nothing."""
    sentences = []
    if merges is not None:
        start, end = map(moment, timeline["window"])
        sentences.append(f"The timeline covers {start} to {end}; everything else covers the whole run.")
    if thinned:
        sentences.append(f"{thinned}. For full detail, share a range: workbench share RUN --merges FIRST:LAST.")
    return document.remark(" ".join(sentences))


# Cards below the timeline


def _render_report(report: OverviewReport) -> Iterator[Markup]:
    """Yield the cards of the result and of any incidents, side by side, and then the card of staleness."""
    result = document.definitions((row.label, row.line) for row in summary_rows(report).values())
    incidents = document.definitions(incident_text.label_incidents_beside_timeline(report))
    yield document.columns(document.card("Result", result), document.card("Incidents", incidents))
    yield document.card("Staleness by learner", staleness_html(report["staleness"]["learners"]))


def _render_curves(tape: xr.DataTree) -> Markup:
    """Return a card with those of `TRAINING_CURVES` and `FIGURES` for which the tape has data."""
    tables = tables_of(tape)
    figures = []
    for metric, text in TRAINING_CURVES.items():
        if len(curve_of(tables, metric, "time_s").x):
            figure = views.training_curves(tape, metrics=[metric], x="time_s", **document.FIGURE_SIZE)
            figures.append(document.figure_html(figure, text))
    for name in FIGURES:
        if len(tables.merged_ns) and name not in tape.wb.unsupported:
            figure = getattr(views, name)(tape, **document.FIGURE_SIZE)
            figures.append(document.figure_html(figure, caption(name)))
    return document.card("Curves", document.columns(*figures))


def _render_settings(run: RunFacts) -> Markup:
    """Return a card with the initial settings that differ from the run's preset."""
    base = "the defaults"
    if run["preset"]:
        base = f"the preset {run['preset']}"
    # "changed" has for each setting the preset's value and the run's.
    changed = {key: value for key, (_, value) in run["changed"].items() if key != "preset"}
    if not changed:
        return document.card("Settings", html(t"<p>Same as {base}.</p>"))

    rows = [(key, _format_value(as_typed(key, value))) for key, value in changed.items()]
    settings = html(t'<div class="settings">{document.definitions(rows)}</div>')
    return document.card("Settings", settings, document.remark(f"Initial settings that differ from {base}."))


def _format_value(value: Any) -> str:
    if value in (None, ""):
        return "none"
    return value_as_text(value)


def _render_unsupported(report: ImportedReport) -> Markup:
    """Return a card with the analyses for which imported logs lack data, grouped by the reason."""
    names_by_reason: dict[str, list[str]] = {}
    for name, reason in report["untold"].items():
        names_by_reason.setdefault(reason, []).append(name.replace("_", " "))
    rows = ((", ".join(names), reason) for reason, names in names_by_reason.items())
    return document.card("Not available from these logs", document.definitions(rows))
