"""The start of a live run: a choice of situations, and the button that starts the chosen one."""

from pathlib import Path
from typing import Any

from workbench.dashboard.components import style
from workbench.dashboard.components.select import select
from workbench.dashboard.components.widgets import Browser
from workbench.dashboard.session import Session
from workbench.faults.scenario import build_fault_plan
from workbench.faults.situations import ADVICE, CALM, build_situation
from workbench.views.markup import html

LABEL = "Start a live run"


class LiveStart:
    """Widgets that start a live run, for a tab that may control runs.

    menu, button: choose a situation, and start it
    hint: the advice of the chosen situation, and what the button does
    refusal: says why a run did not start
    """

    def __init__(self, session: Session, browser: Browser, is_primary: bool) -> None:
        self._session = session
        self._browser = browser
        self._name = CALM
        options = {name.replace("_", " "): name for name in ADVICE}
        self.menu = select("situation", options, CALM, 150, self._choose)
        self.button = style.button(LABEL, self._start, primary=is_primary, margin=0, width=150)
        self.hint = style.pane("")
        self.refusal = style.pane("", visible=False)
        self._choose(CALM)

    def _choose(self, name: str) -> None:
        self._name = name
        config = self._session.site.tiny
        length = ""
        if config.until.seconds:
            length = f" for {config.until.seconds / 60:g} minutes"
        cost = f"The run trains {config.learners} learners on this machine{length}, even if you close the page."
        self.hint.object = html(t'<p role="status">{ADVICE[name]} <span class="quiet">{cost}</span></p>')

    async def _start(self, _click: Any) -> None:
        self.button.param.update(disabled=True, label="starting …")
        if not await self._session.start(self._browser, self.refusal, self._launch):
            self.button.param.update(disabled=False, label=LABEL)

    def _launch(self) -> Path:
        site = self._session.site
        situation = build_situation(self._name, site.tiny)
        stem = ""  # a calm run is named after its preset
        if situation.name != CALM:
            stem = situation.name.replace("_", "-")
        return site.launch(situation.config, stem, build_fault_plan(situation.faults, situation.config))
