"""Page with several runs side by side: their finding and their loss curves, and tabs with all else."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from workbench.analysis.timelines import NAMES
from workbench.dashboard.compare.tables import (
    AXES,
    BYTES,
    OF_CURVES,
    LinkedRuns,
    figures_html,
    learners_html,
    settings_html,
    story_html,
    task_scores_html,
)
from workbench.dashboard.components import style
from workbench.dashboard.components.curve_grid import CurveGrid
from workbench.dashboard.components.linked_view import LinkedView
from workbench.dashboard.components.select import select
from workbench.dashboard.components.tabs import Tabs
from workbench.dashboard.components.widgets import COMMON, Browser, take_commands, take_html
from workbench.dashboard.replay.exports import code_of_comparison
from workbench.dashboard.session import Session, opening
from workbench.dashboard.start.page import runs_card
from workbench.dashboard.start.run_scan import RunScan
from workbench.dashboard.study.figure_card import FigureCard
from workbench.dashboard.urls import COMPARE, RUNS_MAX
from workbench.views.markup import html
from workbench.views.palette import THEMES


def named(session: Session) -> tuple[str, ...]:
    """Return the runs of an address, each once, in order."""
    names = filter(None, (session.address.run, *session.address.others))
    return tuple(dict.fromkeys(names))


def _label_folders(session: Session, linked: LinkedRuns) -> dict[str, Path]:
    """Return the folders of all runs of an address; those beyond the verdict's have no label, and keep their names."""
    labels = dict(zip(linked.names, linked.labels, strict=True))
    folders = {}
    for name in named(session):
        folders[labels.get(name, name)] = session.site.folders.path(name)
    return folders


def left_out(names: Sequence[str]) -> list[Any]:
    """Return a banner that names the runs beyond `RUNS_MAX`, in a list that is empty if there are none."""
    if len(names) <= RUNS_MAX:
        return []
    rest = ", ".join(names[RUNS_MAX:])
    scope = f"The training curves show all {len(names)} runs. The verdict and tables use the first {RUNS_MAX}"
    return [style.banner(f"{scope}. Left out: {rest}.")]


EXPORTS = ("link", "code", "png", "svg")
COMMANDS = [*take_commands(*EXPORTS), *COMMON]
RUNS = "runs"
TRAINING_CURVES = "training curves"


def make(session: Session) -> Any:
    asked = named(session)
    if len(asked) < 2:
        browser = Browser()
        intro = html(t"<h2>Compare runs</h2><p>Tick two or more. The first is the baseline.</p>")
        table = runs_card(session, browser, RunScan(session), asked)
        return style.page(session.header("compare"), style.card(intro), table, browser)
    names = asked[:RUNS_MAX]
    site = session.site
    paths = [site.folders.path(name) for name in names]
    return opening(
        session,
        f"Comparison of {len(names)} runs",
        "Loading the tapes.",
        lambda: LinkedRuns(names, [site.recording(path) for path in paths]),
        lambda linked, theme: [*left_out(asked), *_CompareView(session, linked, theme).parts()],
    )


def _draw(linked: LinkedRuns, axis: str, theme: str) -> dict[str, Any]:
    from workbench.dashboard.study.figures import FigureChoice, comparison_figures  # HoloViews takes a second to load

    choice = FigureChoice(x=OF_CURVES[axis], theme=theme)
    return comparison_figures(linked.judge, linked.finding, choice)


class _CompareView:
    """One tab's view of several runs."""

    def __init__(self, session: Session, linked: LinkedRuns, theme: str) -> None:
        self._session = session
        self._linked = linked
        self._theme = theme
        self._story = style.pane("")
        self._browser = Browser(commands=COMMANDS, image_name="comparison", share_token=session.share_token)
        self._browser.on_message = self._on_message
        self._view = LinkedView(session, self._browser)
        self._curves = CurveGrid(session, theme, view=self._view)
        axis = session.address.axis
        if axis not in AXES:
            axis = AXES[0]
        axes = {NAMES[name]: name for name in AXES}
        if not any(run.record.lacks_bytes for side in linked.judge.sides.values() for run in side.runs):
            axes["bytes in both directions"] = BYTES
            axis = self._view.read("axis", [BYTES], axis)
        self._axis = select("plot against", axes, axis, 190, self._show)
        exports = style.pane(html(t'<div class="dos last">{take_html(*EXPORTS)}</div>'), styles={"flex": "1 1 340px"})
        self._figures = FigureCard(session, self._view, [self._axis, exports])

        details = {
            "settings that differ": style.card(settings_html(linked)),
            "final metrics": style.card(figures_html(linked)),
        }
        if linked.comparison.task_scores:
            details["task scores"] = style.card(task_scores_html(linked))
        details["staleness"] = style.card(learners_html(linked))
        details[RUNS] = style.card(self._story)
        details[TRAINING_CURVES] = self._curves.card
        self._usual_tab = ""
        if session.address.at >= 0:  # the links to that place are among the runs
            self._usual_tab = RUNS
        self._tabs = Tabs(details, self._view.read("tab", details, self._usual_tab), self._on_tab)
        self._curves.card.visible = self._tabs.chosen == TRAINING_CURVES

    def parts(self) -> list[Any]:
        linked = self._linked
        session = self._session
        self._show(self._axis.value)
        self._curves.show(_label_folders(session, linked))
        return [
            session.header(linked.question, f"{len(linked.names)} runs", ("other runs", session.link(COMPARE))),
            style.card(style.finding_html(linked.finding)),
            self._figures.card,
            self._tabs.layout,
            self._browser,
        ]

    def _show(self, axis: str) -> None:
        if axis in AXES:
            self._view.move(axis=axis)
        self._view.keep("axis", axis, self._view.address.axis)
        self._story.object = story_html(self._linked, self._session._replace(address=self._view.address))
        self._figures.drawing.request(_draw, self._linked, axis, self._theme)

    def _on_tab(self, name: str) -> None:
        self._curves.card.visible = name == TRAINING_CURVES
        self._view.keep("tab", name, self._usual_tab)

    def _on_message(self, message: dict[str, Any]) -> None:
        self._tabs.on_message(message)
        self._curves.on_message(message)
        self._figures.on_message(message)
        if message.get("theme") in THEMES and message["theme"] != self._theme:
            self._theme = message["theme"]
            self._show(self._axis.value)
        elif message.get("do") == "code":
            code = code_of_comparison(self._linked.recordings, OF_CURVES[self._axis.value])
            self._browser.offer_text("This comparison as code", code)
