"""Controls beside "why": the actions that apply to the chosen learner, the grace window and the merge rule."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from functools import cache, partial
from typing import Any, NamedTuple

from workbench.config import RunConfig
from workbench.config.registry import least_quorum
from workbench.dashboard.components import style
from workbench.dashboard.components.select import labelled, select
from workbench.dashboard.jobs import page_words
from workbench.dashboard.live import commands
from workbench.dashboard.live.commands import ControlCommand
from workbench.dashboard.live.merge_log import MergeStats
from workbench.faults.kinds import LASTING_KINDS
from workbench.supervisor.status import LearnerProcessStatus
from workbench.utils import formatting
from workbench.views.markup import html, join
from workbench.views.page_parts import ButtonRank
from workbench.views.status import state_of


class LearnerAction(NamedTuple):
    """A button for the chosen learner; ``command`` makes its request from the learner's id."""

    command: Callable[..., ControlCommand]
    meaning: str
    rank: ButtonRank = "secondary"


ACTIONS = {
    "kill": LearnerAction(
        partial(commands.fault, "kill", down_s=0.0), "SIGKILL; it stays down until revived", "danger"
    ),
    "slow": LearnerAction(
        partial(commands.fault, "slow", factor=3.0, for_s=0.0), "its steps take three times as long, until healed"
    ),
    "delay": LearnerAction(
        partial(commands.fault, "delay", for_s=0.0), "delays its messages, which makes its work stale, until healed"
    ),
    "heal": LearnerAction(
        commands.heal, "ends its slow-down, partition, delay, packet loss or bandwidth limit", "primary"
    ),
    "release": LearnerAction(commands.release, "lifts its quarantine", "primary"),
    "revive": LearnerAction(commands.revive, "starts its process now", "primary"),
    "remove": LearnerAction(commands.remove, "removes it permanently: its id is never reused", "danger"),
}
DELAY_INTERVALS = 0.6
"""Delay of each message [sync intervals]. A round trip then takes between one and two, which makes work stale."""


def stale_delay_s(config: RunConfig, recent: MergeStats | None) -> float:
    """Return a delay that makes work stale at the present pace, but is too short for its learner to count as lost."""
    interval_s = config.fragments / recent.merges_per_s if recent else math.inf
    return float(f"{min(DELAY_INTERVALS * interval_s, config.heartbeat_limit_s / 2):.2g}")


def actions_for(learner: LearnerProcessStatus) -> list[str]:
    """Return the names of the actions that apply to a learner of a status: faults that it lacks, and their undoing.

    >>> actions_for({"state": "running", "connected": True, "healed": True, "acting": ["slow"]})
    ['kill', 'delay', 'heal']
    """
    state = state_of(learner)
    acting = learner.get("acting", ())
    if state in ("removed", "left", "lost"):
        return []
    heal = ["heal"] if any(kind in LASTING_KINDS for kind in acting) else []
    if state in ("down", "failed", "ended"):
        return ["revive", *heal]
    if state == "quarantined":
        return ["kill", "release", *heal]
    kinds = ("slow",) if state == "partitioned" else ("slow", "delay")
    return ["kill", *(kind for kind in kinds if kind not in acting), *heal]


def action_button(name: str, learner: int) -> str:
    action = ACTIONS[name]
    text = f"{name} L{learner}"
    return style.do("act", text, f"{text}: {action.meaning}", rank=action.rank, name=name, learner=learner)


def actions_html(learner: LearnerProcessStatus, *, may_control: bool) -> str:
    """Return the state of the chosen learner with the buttons that apply to it."""
    number = learner["learner"]
    buttons = [action_button(name, number) for name in actions_for(learner)] if may_control else []
    return html(
        '<div class="chosen"><h2>L{} <span class="quiet">{}</span></h2>'
        '<span class="quiet small">or click another name</span></div><div class="dos acts">{}</div>',
        number,
        state_of(learner),
        join(buttons),
    )


def last_click_html(command: ControlCommand) -> str:
    """Return the newest thing that is known of a click."""
    if command.refused:
        outcome = f"✕ refused: {page_words(command.refused)}"
    else:
        outcome = command.last_seen or ("acknowledged" if command.acknowledged else "requested")
    css_class = "last-click caveat" if command.refused else "last-click"
    return html('<p class="{}" role="status"><b>{}</b>: {}</p>', css_class, command.what, outcome)


SettingValues = dict[str, Any]
GRACE_WINDOWS_S = (0.05, 0.1, 0.2, 0.3, 0.5, 1.0, 2.0, 5.0, 30.0)


def grace_options(settings: Mapping[str, Any]) -> dict[str, SettingValues]:
    """Return the choices of the grace window with the settings that each stands for, the present one among them."""
    present = [settings["grace_s"]] if settings["grace"] == "fixed" else []
    # The present window comes last, so that it wins over a usual one that is rounded to the same text.
    windows_s = [*sorted({*GRACE_WINDOWS_S, *present}), *present]
    fixed = {formatting.seconds(window_s): {"grace": "fixed", "grace_s": window_s} for window_s in windows_s}
    return {"none": {"grace": "none"}, "adaptive": {"grace": "adaptive"}, **fixed, "wait for all": {"grace": "all"}}


MERGE_RULES = {
    "rda": "rda averages norm and direction.",
    "mean": "mean is the weighted average.",
    "median": "median ignores a few outliers.",
}
"""Rules of the menu, each with its explanation. The tab of settings has all rules."""


def merge_options(settings: Mapping[str, Any], learners: int = 1, first_quorum: int = 1) -> dict[str, SettingValues]:
    """Return the merge rules that so many learners allow, and the present one. A choice names the quorum that it sets.

    A quorum that the present rule needed goes back to ``first_quorum``, with which the run began.

    >>> merge_options({"merge": "rda", "quorum": 1}, learners=4)["median, with quorum 3"]
    {'merge': 'median', 'quorum': 3}
    >>> list(merge_options({"merge": "rda", "quorum": 1}, learners=2))
    ['rda', 'mean']
    """
    present = wanted = settings.get("quorum", 1)
    if settings["merge"] in MERGE_RULES and present == _least_quorum(settings["merge"]):
        wanted = min(present, first_quorum)
    options: dict[str, SettingValues] = {}
    for rule in MERGE_RULES:
        if (quorum := max(wanted, _least_quorum(rule))) == present:
            options[rule] = {"merge": rule}
        elif quorum <= learners:
            options[f"{rule}, with quorum {quorum}"] = {"merge": rule, "quorum": quorum}
    # A custom rule is named without the digest of its code.
    return options | {settings["merge"].partition("@")[0]: {"merge": settings["merge"]}}


def rule_html(settings: Mapping[str, Any]) -> str:
    """Return the quorum in force, which no menu shows, and what the merge rule does."""
    meaning = MERGE_RULES.get(settings.get("merge", ""), "")
    return html('<p class="quiet small rule">Quorum {}. {}</p>', settings.get("quorum", 1), meaning)


@cache
def _least_quorum(rule: str) -> int:
    """Read a rule's file once, and not at every tick of a page."""
    return least_quorum(rule)


class SettingSelect:
    """A select that changes live settings at once, and otherwise shows those in force.

    options_of: returns, for the settings in force, the settings that each choice stands for
    """

    def __init__(
        self,
        label: str,
        options_of: Callable[[Mapping[str, Any]], dict[str, SettingValues]],
        settings: Mapping[str, Any],
        send: Callable[[ControlCommand], None],
    ) -> None:
        self._options_of = options_of
        self._send = send
        self._settings = settings
        self._pending: ControlCommand | None = None
        self._shown = self._in_force()
        self.widget = select(label, labelled(options_of(settings)), self._shown, 96, self._on_choice)
        self.widget.param.update(width=None, sizing_mode="stretch_width")

    def _in_force(self) -> str:
        options = self._options_of(self._settings)
        return next((name for name, values in options.items() if values.items() <= self._settings.items()), "")

    def _on_choice(self, name: str) -> None:
        values = self._options_of(self._settings).get(name)
        if name == self._shown or values is None:
            return
        self._shown = name
        self._pending = commands.change(values, {key: self._settings[key] for key in values})
        self._send(self._pending)

    def update(self, settings: Mapping[str, Any], revision: int) -> None:
        """Show the settings of a revision, unless the user's choice is still on its way to the run."""
        self._settings = settings
        pending = self._pending
        if pending is not None and not pending.refused and not 0 <= pending.revision <= revision:
            return
        if self.widget.value != self._shown:  # in a notebook, a choice reaches `_on_choice` a moment later
            return
        self._pending = None
        self._shown = self._in_force()
        self.widget.param.update(options=labelled(self._options_of(settings)), value=self._shown)
