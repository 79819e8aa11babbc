"""The welcome of the start page: what the workbench is, five scenes of the demo tape, and the maps."""

from functools import cache
from typing import Any

from workbench.analysis.run_sets.example_maps import read_question
from workbench.dashboard.components import style
from workbench.dashboard.session import Session
from workbench.dashboard.study.finding import list_examples
from workbench.dashboard.urls import STUDY
from workbench.views.markup import html, join
from workbench.views.sharing.scenes import scenes_file

INTRODUCTION = html(
    t'<div class="welcome"><h2>Train through failures, and see why</h2><p>This is a workbench for Decoupled DiLoCo: '
    t"training in which learners never wait for each other. Kill or slow one while it trains, then replay the run to "
    t"see what happened and what it cost.</p></div>"
)
_read_example_question = cache(read_question)  # the package's files do not change


def maps_pane(session: Session) -> Any:
    """Return a link to each map and trend that comes with the package."""
    links = []
    for study in list_examples():
        url = session.link(STUDY, study.name)
        question = _read_example_question(study.folder)
        links.append(html(t'<a class="question" href="{url}"><b>{question}</b><span>See a finished study</span></a>'))
    return style.pane(html(t'<div class="questions">{join(links)}</div>'), visible=bool(links))


def scenes_pane() -> Any:
    """Return the scenes in a frame; it is the file that the manual embeds too."""
    return style.pane(
        html(t'<iframe class="scenes" title="five scenes of the demo tape" srcdoc="{scenes_file()}"></iframe>')
    )
