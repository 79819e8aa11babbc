"""The studies on the start page: one row for each, with its question and its verdict."""

from asyncio import wrap_future
from typing import Any, NamedTuple

import panel as pn

from workbench.dashboard.components import style
from workbench.dashboard.session import Session
from workbench.dashboard.start.run_scan import RunScan
from workbench.dashboard.study.finding import Study
from workbench.dashboard.urls import STUDY
from workbench.errors import ConfigError
from workbench.reporting.finding import Finding
from workbench.tape import TapeError
from workbench.views.markup import html, join

READ_MAX = 12
"""Most studies whose verdict is shown, the newest: it takes reading their runs."""
HEADS = ("question", "verdict", "runs", "folder")


class _StudyRow(NamedTuple):
    """Texts of a study in the table; the verdict includes its caveats."""

    question: str
    verdict: str
    progress: str

    @classmethod
    def unread(cls, study: Study, verdict: str) -> _StudyRow:
        return cls(question=study.folder.name, verdict=verdict, progress=f"{len(study.members)} runs")


def _read_row(study: Study) -> _StudyRow:
    from workbench.dashboard.study.reading import read_study  # it loads the sweeps, which takes a second
    from workbench.views.map_answer import state_map_answer

    try:
        results = read_study(study)
    except (ConfigError, TapeError, OSError) as error:
        return _StudyRow.unread(study, verdict=str(error))
    if not results.answers:
        return _StudyRow(question=results.question, verdict="no result yet", progress=results.progress)

    findings = results.answers[:1]
    if results.trends:
        findings = [results.trends[0].finding]
    claims = findings[0].qualified_claim
    if results.study_map is not None and not results.trends:
        findings = results.answers
        claims = state_map_answer(results.study_map)
    verdict = join([claims, _render_caveats(findings)])
    return _StudyRow(question=results.question, verdict=verdict, progress=results.progress)


def _render_caveats(findings: list[Finding]) -> str:
    """Return a line with the name of each caveat and its text as a tooltip; no line if there is none."""
    texts = {}
    for finding in findings:
        for code, text in finding.caveats:
            if code != finding.proviso:  # that one is part of the claim
                texts[code] = text
    if not texts:
        return ""
    names = []
    for code, text in texts.items():
        name = code.replace("_", " ")
        names.append(html(t'<span title="{text}">{name}</span>'))
    return html(t'<br><span class="quiet">Caveats: {join(names, ", ")}</span>')


class StudyList:
    """A card of the server's studies, hidden while there is none."""

    def __init__(self, session: Session, scan: RunScan) -> None:
        self._session = session
        self._scan = scan
        self._rows: dict[str, _StudyRow] = {}
        self._read_states: dict[str, tuple[Any, ...]] = {}  # the `Study.state` in which each row was read
        self._table = style.pane("")
        self.card = style.card(html(t"<h2>Studies</h2>"), self._table)
        self._show()

    def start(self) -> None:
        pn.state.onload(self._read_changed_studies)
        self._scan.listeners.append(self._read_changed_studies)

    async def _read_changed_studies(self) -> None:
        site = self._session.site
        for study in self._scan.studies[:READ_MAX]:
            state = study.state
            if self._read_states.get(study.name) != state:
                self._rows[study.name] = await wrap_future(site.tape_pool.submit(_read_row, study))
                self._read_states[study.name] = state
                self._show()
        self._show()

    def _show(self) -> None:
        rows = []
        for number, study in enumerate(self._scan.studies):
            placeholder = "…" if number < READ_MAX else ""
            question, verdict, progress = self._rows.get(study.name, _StudyRow.unread(study, placeholder))
            study_url = self._session.link(STUDY, study.name)
            link = html(t'<a href="{study_url}"><b>{question}</b></a>')
            rows.append([link, verdict, progress, study.name])
        self._table.object = style.table("studies", HEADS, rows, "studies")
        self.card.visible = bool(rows)
