"""Start page: what this is, the ways to begin, and the studies and runs."""

from collections.abc import Sequence
from typing import Any

from workbench.dashboard.components import style
from workbench.dashboard.components.widgets import Browser
from workbench.dashboard.folders import DEMO
from workbench.dashboard.session import Session
from workbench.dashboard.start.live_start import LiveStart
from workbench.dashboard.start.run_actions import RunActions
from workbench.dashboard.start.run_scan import RunScan
from workbench.dashboard.start.run_table import RunTable
from workbench.dashboard.start.study_list import StudyList
from workbench.dashboard.start.welcome import INTRODUCTION, maps_pane, scenes_pane
from workbench.dashboard.urls import NEW, REPLAY
from workbench.views.markup import html


def make(session: Session) -> Any:
    scan = RunScan(session, with_studies=True)
    browser = Browser()
    study_list = StudyList(session, scan)
    is_empty = all(_is_demo(session, name) for name in scan.names) and not scan.studies
    top = _build_welcome(session, browser, scan.names, is_empty)
    study_list.start()
    runs = runs_card(session, browser, scan)
    return style.page(session.header(), *top, study_list.card, runs, browser)


def runs_card(session: Session, browser: Browser, scan: RunScan, ticked: Sequence[str] = ()) -> Any:
    """Return the table of runs, from which some can be chosen to be compared.

    Parameters
    ----------
    session : Session
    browser : Browser
        Sends the clicks on the table and its buttons.
    scan : RunScan
        Finds the runs, and is started here.
    ticked : sequence of str
        Those that are selected at first.
    """
    scan.start()
    if not scan.names:
        where = session.site.folders.description
        hint = f"No runs in {where} yet. Start one from the start page, or run"
        code = html(t"<code>workbench train --preset lab-4 --out runs/first</code>")
        return style.card(html(t"<h2>Runs</h2><p>{hint}<br>{code}</p>"))
    table = RunTable(session, scan, ticked)
    actions = RunActions(session, table, browser)
    table.start()

    def put_in_address(event: Any) -> None:
        browser.place = {"address": session.address._replace(find=event.new).query(session.token), "replace": True}

    table.filter.param.watch(put_in_address, "value_input")  # for a reload, and for Back from a run
    tools = style.beside(table.filter, table.count, actions.buttons)
    parts = [tools, actions.cause, actions.form, actions.message, table.widget]
    if older := session.site.folders.left_out:
        parts.append(html(t'<p class="quiet">not shown: {older:,} older runs; serve their folder to see them</p>'))
    return style.card(*parts, gap="4px")


def _is_demo(session: Session, name: str) -> bool:
    return name == DEMO.name and session.site.folders.path(name) == DEMO


def _build_welcome(session: Session, browser: Browser, names: list[str], is_empty: bool) -> list[Any]:
    """Return the top of the page. Once the user has runs, the scenes are folded, so that the runs stay in view."""
    buttons = []
    scenes = style.stack()
    if is_empty:
        scenes[:] = _build_scenes(session, names)
    else:
        buttons.append(_fold_scenes(session, names, scenes))
    actions, answer = _build_actions(session, browser, is_first=is_empty, others=buttons)
    actions.margin = (12, 0, 0, 0)
    introduction = style.column(style.pane(INTRODUCTION), share=20, least=560)
    return [style.beside(introduction, actions), answer, maps_pane(session), scenes]


def _build_scenes(session: Session, names: list[str]) -> list[Any]:
    """Return the scenes, with a link to their tape if it is served."""
    if not any(_is_demo(session, name) for name in names):
        return [scenes_pane()]
    link = html(t'<a href="{session.link(REPLAY, DEMO.name)}">Open the demo tape</a>')
    origin = html(t"<p>These scenes come from one recorded run. {link} to try your own what-ifs.</p>")
    return [scenes_pane(), style.pane(origin)]


def _fold_scenes(session: Session, names: list[str], box: Any) -> Any:
    """Hide a box, and return the button that shows the scenes in it."""

    def toggle(_: Any) -> None:
        if box.visible:
            box.param.update(objects=[], visible=False)
            button.label = "Five short scenes"
        else:
            box.param.update(objects=_build_scenes(session, names), visible=True)
            button.label = "Hide the scenes"

    box.visible = False
    button = style.button("Five short scenes", toggle, margin=0, width=150)
    return button


def _build_actions(session: Session, browser: Browser, is_first: bool, others: list[Any]) -> tuple[Any, Any]:
    """Return the column of buttons, and the pane for a refusal. A viewer gets only the ``others``."""
    if not session.may_control:
        hint = html(t'<p class="quiet">To start a run, open the link with controls that the server printed.</p>')
        return style.column(style.beside(*others), style.pane(hint), least=480), style.pane("", visible=False)

    live = LiveStart(session, browser, is_primary=is_first)
    new = style.button(
        "New experiment", lambda _: browser.go(session.link(NEW)), primary=not is_first, margin=0, width=150
    )
    buttons = style.beside(live.menu, live.button, new, *others)
    buttons.align_items = "flex-end"  # the menu has a label above it
    return style.column(buttons, live.hint, least=480), live.refusal
