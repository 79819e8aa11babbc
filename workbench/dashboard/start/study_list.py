"""The studies on the start page: one row for each, with its question and its verdict."""

from asyncio import wrap_future
from typing import Any

import panel as pn

from workbench.dashboard.components import style
from workbench.dashboard.session import Session
from workbench.dashboard.start.run_table import EVERY_MS
from workbench.dashboard.study.finding import Study, find_studies
from workbench.dashboard.urls import STUDY
from workbench.errors import ConfigError
from workbench.tape import TapeError
from workbench.views.markup import html, join

READ_MAX = 12
"""Most studies whose verdict is shown, the newest: it takes reading their runs."""
HEADS = ("question", "verdict", "runs", "folder")


def _summary(study: Study) -> tuple[str, str, str]:
    """Return question, verdict with its caveats, and progress of a study."""
    from workbench.dashboard.study.reading import read_study  # it loads the sweeps, which takes a second
    from workbench.views.map_answer import state_map_answer

    try:
        results = read_study(study)
    except (ConfigError, TapeError, OSError) as error:
        return study.folder.name, str(error), f"{len(study.members)} runs"
    if not results.answers:
        return results.question, "no result yet", results.progress
    first = results.trends[0].finding if results.trends else results.answers[0]
    claims = first.qualified_claim
    shown = [first]
    if results.study_map is not None and not results.trends:
        shown = results.answers
        claims = state_map_answer(results.study_map)
    texts = {code: text for answer in shown for code, text in answer.caveats if code != answer.proviso}
    words = (html(t'<span title="{text}">{code.replace("_", " ")}</span>') for code, text in texts.items())
    caveats = html(t'<br><span class="quiet">Caveats: {join(words, ", ")}</span>') if texts else ""
    return results.question, join([claims, caveats]), results.progress


class StudyList:
    """A card of the server's studies, hidden while there is none."""

    def __init__(self, session: Session, names: list[str]) -> None:
        self._session = session
        self._studies = find_studies(session.site, names)
        self._summaries: dict[str, tuple[Any, tuple[str, str, str]]] = {}  # with the state that each was read in
        self._table = style.pane("")
        self.card = style.card(html(t"<h2>Studies</h2>"), self._table)
        self._show()

    def start(self) -> None:
        pn.state.onload(self.refresh)
        self._session.host.every(self.refresh, EVERY_MS)

    async def refresh(self) -> None:
        site = self._session.site
        self._studies = await wrap_future(site.tape_pool.submit(lambda: find_studies(site, site.folders.names())))
        for study in self._studies[:READ_MAX]:
            state = study.state
            if study.name not in self._summaries or self._summaries[study.name][0] != state:
                self._summaries[study.name] = state, await wrap_future(site.tape_pool.submit(_summary, study))
                self._show()
        self._show()

    def _show(self) -> None:
        rows = []
        for number, study in enumerate(self._studies):
            unread = (study.folder.name, "…" if number < READ_MAX else "", f"{len(study.members)} runs")
            question, verdict, progress = self._summaries.get(study.name, (None, unread))[1]
            study_url = self._session.link(STUDY, study.name)
            link = html(t'<a href="{study_url}"><b>{question}</b></a>')
            rows.append([link, verdict, progress, study.name])
        self._table.object = style.table("studies", HEADS, rows, "studies")
        self.card.visible = bool(rows)
