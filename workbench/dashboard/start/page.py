"""Start page: the table of runs and the buttons that start one; without runs, what this is and five scenes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from workbench.dashboard.components import style
from workbench.dashboard.components.widgets import Browser
from workbench.dashboard.folders import DEMO
from workbench.dashboard.session import Session
from workbench.dashboard.start.run_actions import RunActions
from workbench.dashboard.start.run_table import RunTable
from workbench.dashboard.start.study_list import StudyList
from workbench.dashboard.start.welcome import INTRODUCTION, maps_pane, scenes_pane
from workbench.dashboard.urls import NEW, REPLAY
from workbench.views.markup import html


def make(session: Session) -> Any:
    names = session.site.folders.names()
    browser = Browser()
    studies = StudyList(session, names)
    is_empty = all(_is_demo(session, name) for name in names) and not studies.card.visible
    top = _welcome(session, browser, names) if is_empty else _starter(session, browser)
    studies.start()
    runs = runs_card(session, browser, names, folds_studies=True)
    maps = [] if is_empty else [maps_pane(session)]
    return style.page(session.header(), *top, studies.card, runs, *maps, browser)


def runs_card(
    session: Session, browser: Browser, names: list[str], ticked: Sequence[str] = (), folds_studies: bool = False
) -> Any:
    """Return the table of runs, from which some can be chosen to be compared."""
    if not names:
        where = session.site.folders.description
        hint = f"No runs in {where} yet. Start one from the start page, or run"
        code = html("<code>workbench train --preset lab-4 --out runs/first</code>")
        return style.card(html("<h2>Runs</h2><p>{}<br>{}</p>", hint, code))
    table = RunTable(session, names, ticked, folds_studies)
    actions = RunActions(session, table, browser)
    table.start()
    parts = [style.beside(table.filter, table.count, actions.buttons), actions.form, actions.message, table.widget]
    if older := session.site.folders.left_out:
        parts.append(html('<p class="quiet">not shown: {:,} older runs; serve their folder to see them</p>', older))
    return style.card(*parts, gap="4px")


def _is_demo(session: Session, name: str) -> bool:
    return name == DEMO.name and session.site.folders.path(name) == DEMO


def _welcome(session: Session, browser: Browser, names: list[str]) -> list[Any]:
    """Return the top of a page without runs of the user's own."""
    buttons, answer = _start_buttons(session, browser, is_first=True)
    actions = style.column(style.beside(*buttons), _hint(session), least=300)
    actions.margin = (12, 0, 0, 0)
    parts = [style.beside(style.column(style.pane(INTRODUCTION), share=20, least=560), actions), answer]
    parts += [maps_pane(session), scenes_pane()]
    if names:
        link = html('<a href="{}">Open the demo tape</a>', session.link(REPLAY, DEMO.name))
        parts.append(
            style.pane(html("<p>These scenes come from one recorded run. {} to try your own what-ifs.</p>", link))
        )
    return parts


def _starter(session: Session, browser: Browser) -> list[Any]:
    """Return a line with the buttons that start a run, and a box that shows the scenes on request."""
    buttons, answer = _start_buttons(session, browser, is_first=False)
    scenes = style.page()
    scenes.param.update(margin=0, visible=False)

    def toggle(_: Any) -> None:
        scenes.param.update(objects=[] if scenes.visible else [scenes_pane()], visible=not scenes.visible)
        show.name = "Hide the scenes" if scenes.visible else "Five short scenes"

    show = style.button("Five short scenes", toggle, rank="quiet", margin=0, width=140)
    return [style.card(style.beside(*buttons, _hint(session, styles={"flex": "1 1 320px"}), show), answer), scenes]


def _hint(session: Session, **options: Any) -> Any:
    config = session.site.tiny
    length = f" for {config.until.seconds / 60:g} minutes" if config.until.seconds else ""
    hint = f"A live run trains {config.learners} learners on this machine{length}, even if you close the page."
    if not session.may_control:
        hint = "To start a run, open the link with controls that the server printed."
    return style.pane(html('<p class="quiet">{}</p>', hint), **options)


def _start_buttons(session: Session, browser: Browser, is_first: bool) -> tuple[list[Any], Any]:
    """Return the buttons, none for a viewer, and the pane for a refusal; a live run is the best first one."""
    answer = style.pane("", visible=False)
    if not session.may_control:
        return [], answer

    async def start(_: Any) -> None:
        live.disabled = True
        live.name = "starting …"
        if not await session.start(browser, answer, session.site.launch, session.site.tiny):
            live.disabled = False
            live.name = "Start a live run"

    live = style.button("Start a live run", start, primary=is_first, margin=0, width=140)
    new = style.button(
        "New experiment", lambda _: browser.go(session.link(NEW)), primary=not is_first, margin=0, width=140
    )
    return [live, new] if is_first else [new, live], answer
