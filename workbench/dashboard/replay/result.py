"""Result of a recorded run, from the report of ``workbench inspect``: numbers, cost of faults, what would help."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from concurrent.futures import Future
from functools import partial
from typing import Any

from workbench.analysis.metrics.faults import fault_effects
from workbench.analysis.reports import imported, overview
from workbench.analysis.tables import NS, tables_of
from workbench.dashboard.components import style
from workbench.dashboard.replay.recording import Recording
from workbench.dashboard.replay.what_if_form import KEYS
from workbench.dashboard.session import Session
from workbench.effects.findings import fault_incident
from workbench.errors import ConfigError
from workbench.health.changes import changes_text
from workbench.protocol.divergence import DIVERGED
from workbench.protocol.records import process_of
from workbench.tape import TapeError
from workbench.tape.notes import read_note
from workbench.utils import formatting
from workbench.views import incident_text, tape_text
from workbench.views.markup import data_table, html, join, table_cell
from workbench.views.page_parts import KeyFigure, heading_html
from workbench.views.run_heading import RunHeading, heading_of, imported_heading
from workbench.views.summary_table import summary_rows

Report = Mapping[str, Any]
FAULTS_MAX = 12
READING = "Reading the whole run …"
CARDS = ("val_loss", "merges", "merged_share", "goodput", "participation_of_possible", "sync_latency")
"""Rows of the summary that the page shows."""
PHASES = {"noticed": "noticed", "restarted": "restarted", "step": "caught up", "merge": "merged again"}
"""Phases of the recovery from a fault, keys of `fault_effects`; caught up: the first step after it."""


def interesting_event(recording: Recording) -> int:
    """Return an interesting merge: one during the most expensive fault, else the one in the middle."""
    merges = recording.series("merge")
    if not len(merges):
        return recording.count - 1
    if (worst := _worst_fault(recording)) is None:
        return merges[len(merges) // 2]
    amidst_s = worst["time_s"] + (worst["for_s"] or 1.0) / 2
    following = merges.count_before(recording.at_time(amidst_s))
    return merges[min(following, len(merges) - 1)]


def worst_fault_s(recording: Recording) -> tuple[float, float] | None:
    """Return when the fault with most missed merges began, and when its learner was back or the run ended [s]."""
    if (worst := _worst_fault(recording)) is None:
        return None
    return worst["time_s"], worst["merged_again_s"] or recording.seconds(recording.count - 1)


def _worst_fault(recording: Recording) -> Report | None:
    costly = (row for row in fault_effects(tables_of(recording.tape)) if row.get("merges_missed"))
    return max(costly, key=lambda row: row["merges_missed"], default=None)


class ResultPanel:
    """Parts of the page about the whole run; they are filled when its report is ready.

    heading: name, state, one sentence and three figures
    sums, story, remedies: more numbers, what happened, and what would help
    """

    def __init__(self, session: Session, recording: Recording, is_running: bool) -> None:
        self._session, self._recording, self._is_running = session, recording, is_running
        self._note = read_note(recording.path)
        waiting = [
            KeyFigure(label, "…", "\N{NO-BREAK SPACE}") for label in ("validation loss", "goodput", "tokens merged")
        ]
        self.heading = style.pane(self._heading_html(RunHeading("", READING, waiting)))
        self.story = style.pane(html('<h2>What happened</h2><p class="quiet">{}</p>', READING))
        self.sums, self.remedies = style.pane(""), style.pane("")

    def start(self) -> None:
        """Read the whole run in another thread; awaiting that would hold the document's lock, and so the cursor."""
        reading = self._session.site.ledger_pool.submit(self._report)
        reading.add_done_callback(lambda _: self._session.host.soon(partial(self._fill, reading)))

    def _fill(self, reading: Future[tuple[RunHeading, str, str, str]]) -> None:
        try:
            heading, sums, story, remedies = reading.result()
        except (TapeError, ConfigError) as error:
            heading = RunHeading("no result", str(error), (), "bad")
            sums, story, remedies = "", style.banner_html(str(error), bad=True), ""
        with self._session.host.batch():
            self.heading.object = self._heading_html(heading)
            self.sums.object, self.story.object, self.remedies.object = sums, story, remedies

    def _heading_html(self, heading: RunHeading) -> str:
        name = self._session.address.run
        return heading_html(name, heading.state, heading.sentence, heading.figures, self._note, heading.tone)

    def _report(self) -> tuple[RunHeading, str, str, str]:
        tape, asks = self._recording.tape, self._session.may_control
        if tape.attrs.get("imported"):
            report = imported(tape)
            return imported_heading(report), "", imported_html(report), ""
        report = overview(tape, written=self._is_running)
        story = story_html(report, self._recording, asks=asks)
        return heading_of(report), sums_html(report), story, remedies_html(report, asks=asks)


def sums_html(report: Report) -> str:
    """Return the summary of a run as cards."""
    rows = summary_rows(report)
    shown = (rows[key] for key in CARDS)
    return style.metric_cards([style.metric_card(row.label, row.value, row.caption, row.help) for row in shown], "sums")


def story_html(report: Report, recording: Recording, *, asks: bool) -> str:
    """Return what each fault cost, and what else happened; ``asks``: with buttons for a what-if."""
    faults, incidents = report["faults"], report["incidents"]
    never = report["faults_unstruck"]
    lines = list(incident_text.sentences(incidents, " (workbench inspect has all)"))
    lines += [("never injected", incident_text.uninjected_text(never))] if never else []
    if not report["ledger"]["balanced"]:
        lines.insert(0, ("token accounting", f"does not balance: {report['ledger']['fault']}"))
    content = html("<h2>What happened</h2>") + _costs(faults, recording, asks)
    if not (faults or lines or any(_remedies(report))):
        content += html("<p>No fault was injected, and every learner was merged as expected.</p>")
    named = [(html("<th>{}</th>", name), table_cell(text, "long")) for name, text in lines]
    return content + (html('<h2 class="next">What else happened</h2>{}', data_table((), named)) if lines else "")


def remedies_html(report: Report, *, asks: bool) -> str:
    """Return the settings that would help, if there are any; ``asks``: with buttons for a what-if."""
    helps = join(
        html("<li>{}; try {} {}</li>", what, remedy, _ask(settings) if asks else "")
        for what, remedy, settings in _remedies(report)
    )
    return html('<h2 class="next">What would help</h2><ul class="plain">{}</ul>', helps) if helps else ""


def _costs(faults: list[Report], recording: Recording, asks: bool) -> str:
    """Return a table of the faults: merges missed, and when each phase of the recovery was reached."""
    if not faults:
        return ""
    shown, hidden = formatting.some(faults, FAULTS_MAX, " (workbench inspect has all)")
    reached = [key for key in PHASES if any((row.get("after_s") or {}).get(key) for row in shown)]
    heads = ["at", "fault", "merges missed", *(PHASES[key] for key in reached), ""]
    rows = [_cost(row, reached, recording, asks) for row in shown]
    note = html('<p class="quiet">{}</p>', hidden) if hidden else ""
    return style.table("what each fault cost", heads, rows, "costs") + note


def _cost(row: Report, reached: list[str], recording: Recording, asks: bool) -> list[str]:
    injected = incident_text.injected_at(row)
    go = style.do("go", injected, f"{injected}: go there", event=recording.at_time(row["time_s"]))
    what = [go, incident_text.injected(row)]
    if not row["effect"] or row["learner"] is None:
        return [*what, html("<td colspan={}>{}</td>", len(reached) + 2, incident_text.effect(row))]
    after = (row["after_s"][key] for key in reached)
    phases = ["" if at is None else f"+{formatting.seconds(at)}".replace(" ", "\N{NO-BREAK SPACE}") for at in after]
    time_ns = tables_of(recording.tape).events.began_ns + round(row["time_s"] / NS)
    incident = fault_incident(row["kind"], process_of(row["learner"]), time_ns)
    title = f"what if not? The run without {incident_text.named(row)}"
    ask = style.do("ask", "what if not?", title, without=incident) if asks else ""
    missed = f"{row['merges_missed']:,}{'' if row['merged_again_s'] is not None else ', to the end'}"
    return [*what, missed, *phases, ask]


def _remedies(report: Report) -> Iterator[tuple[str, str, Report]]:
    """Yield each remedy once: the problem, the remedy, and the settings in it."""
    if report["run"]["state_reason"] == DIVERGED:  # who was excluded on the way is then beside the point
        yield "The run diverged", "a lower inner.learning_rate or outer_learning_rate", {}
        return
    seen = {""}
    for _, note in incident_text.lost_work_of(report["incidents"]):
        if (remedy := changes_text(note.settings)) not in seen:
            seen.add(remedy)
            yield note.problem, remedy, note.settings
    part = report["participation"]
    for reason, remedy in part["remedies"].items():
        if remedy not in seen:
            seen.add(remedy)
            times = formatting.plural(part["left_out"][reason], "outer gradient")
            yield f"{times} excluded ({tape_text.word(reason)})", remedy, part["remedy_settings"].get(reason, {})


def _ask(settings: Report) -> str:
    """Return a button that puts the settings of a remedy into the what-if form, if that can change them all."""
    if not settings or not settings.keys() <= set(KEYS):
        return ""
    (key, value), *others = settings.items()
    title = f"what if? The run with {changes_text(settings)}"
    more = ", ".join(changes_text(dict([other])) for other in others)
    return style.do("ask", "what if?", title, key=key, to=str(value).lower(), more=more)


def imported_html(report: Report) -> str:
    untold = join(html("<li>{}: {}</li>", name, str(why)) for name, why in report["untold"].items())
    missing = html('<p>These logs cannot tell:</p><ul class="plain">{}</ul>', untold) if untold else ""
    return html("<h2>Imported from the logs of another trainer</h2>{}", missing)
