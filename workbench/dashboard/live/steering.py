"""Controls beside "why": the actions that apply to the chosen learner, the grace window and the merge rule."""

from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from typing import Any, NamedTuple

from workbench.config import RunConfig
from workbench.config.registry import min_contributions
from workbench.dashboard.components import style
from workbench.dashboard.components.select import labelled, select
from workbench.dashboard.jobs import page_words
from workbench.dashboard.live import commands
from workbench.dashboard.live.commands import ControlCommand
from workbench.dashboard.live.merge_log import MergeStats
from workbench.faults.kinds import HEALABLE_KINDS, LASTING_KINDS
from workbench.supervisor.status import LearnerProcessStatus
from workbench.utils import formatting
from workbench.views.markup import html, join
from workbench.views.page_parts import ButtonRank
from workbench.views.status import name_state


class LearnerAction(NamedTuple):
    """A button for the chosen learner; ``command`` makes its request from the learner's id."""

    command: Callable[..., ControlCommand]
    meaning: str
    rank: ButtonRank = "secondary"


STRONG_SLOW = "slow 3×"
"""The action whose small button is attached to that of ``slow``."""
ACTIONS = {
    "kill": LearnerAction(
        command=partial(commands.fault, "kill", down_s=0.0),
        meaning="SIGKILL; it stays down until revived",
        rank="danger",
    ),
    "slow": LearnerAction(
        command=partial(commands.fault, "slow", factor=1.25, for_s=0.0),
        meaning="its steps take 1.25 times as long, until healed",
    ),
    STRONG_SLOW: LearnerAction(
        command=partial(commands.fault, "slow", factor=3.0, for_s=0.0),
        meaning="its steps take three times as long, until healed",
    ),
    "hang": LearnerAction(
        command=partial(commands.fault, "hang", for_s=0.0),
        meaning="its step blocks while its heartbeats go on, until it is healed or restarted as hung",
    ),
    "delay": LearnerAction(
        command=partial(commands.fault, "delay", for_s=0.0),
        meaning="delays its messages, which makes its work stale, until healed",
    ),
    "heal": LearnerAction(
        command=commands.heal,
        meaning="ends its slow-down, hang, corruption, partition, delay, packet loss or bandwidth limit",
        rank="primary",
    ),
    "release": LearnerAction(command=commands.release, meaning="lifts its quarantine", rank="primary"),
    "revive": LearnerAction(command=commands.revive, meaning="starts a new process now", rank="primary"),
    "remove": LearnerAction(
        command=commands.remove,
        meaning="removes it permanently: its id is never reused",
        rank="danger",
    ),
}
DELAY_INTERVALS = 0.6
"""Delay of each message [sync intervals]. A round trip then takes between one and two, which makes work stale."""


def stale_delay_s(config: RunConfig, recent: MergeStats | None) -> float:
    """Return a delay that makes work stale at the present pace, but is too short for its learner to count as lost."""
    delay_s = config.heartbeat_limit_s / 2
    if recent is not None:
        sync_interval_s = config.fragments / recent.merges_per_s
        delay_s = min(DELAY_INTERVALS * sync_interval_s, delay_s)
    return float(f"{delay_s:.2g}")  # two digits, since the user reads it


def actions_for(learner: LearnerProcessStatus) -> list[str]:
    """Return the names of the actions that apply to a learner of a status: faults that it lacks, and their undoing.

    >>> actions_for({"state": "running", "connected": True, "healed": True, "acting": ["slow"]})
    ['kill', 'delay', 'hang', 'heal']
    """
    state = name_state(learner)
    acting = learner.get("acting", ())
    if state in ("removed", "left", "lost"):
        return []

    if state in ("down", "failed", "ended"):
        actions = ["revive"]
    elif "hang" in acting:
        actions = ["kill", "revive"]
    elif state == "quarantined":
        actions = ["kill", "release"]
    else:
        actions = ["kill"]
        if "slow" not in acting:
            actions.append("slow")
        if "delay" not in acting and state != "partitioned":
            actions.append("delay")
        if state != "stalled":
            actions.append("hang")
        elif not any(kind in LASTING_KINDS for kind in acting):
            actions.append("revive")

    if any(kind in HEALABLE_KINDS for kind in acting):
        actions.append("heal")
    return actions


@lru_cache(maxsize=64)  # each update of the page shows the same few
def action_button(name: str, learner: int) -> str:
    action = ACTIONS[name]
    text = f"{name} L{learner}"
    button = style.do("act", text, f"{text}: {action.meaning}", rank=action.rank, name=name, learner=learner)
    if name != "slow":
        return button
    title = f"3× slower L{learner}: {ACTIONS[STRONG_SLOW].meaning}"
    strong_button = style.do("act", "3×", title, name=STRONG_SLOW, learner=learner)
    return html(t'<span class="split">{button}{strong_button}</span>')


def actions_html(learner: LearnerProcessStatus, *, may_control: bool) -> str:
    """Return the state of the chosen learner with the buttons that apply to it."""
    number = learner["learner"]
    buttons = []
    if may_control:
        buttons = [action_button(name, number) for name in actions_for(learner)]
    return html(
        t'<div class="chosen"><h2>L{number} <span class="quiet">{name_state(learner)}</span></h2>'
        t'<span class="quiet small">or click another name</span></div><div class="dos acts">{join(buttons)}</div>'
    )


def last_click_html(command: ControlCommand, *, is_run_starting: bool = False) -> str:
    """Return a line on how far a click has come."""
    css_class = "last-click"
    if command.refused:
        css_class = "last-click caveat"
        outcome = f"✕ refused: {page_words(command.refused)}"
    elif command.last_seen:
        outcome = command.last_seen
    elif command.acknowledged:
        outcome = "acknowledged"
    elif is_run_starting:
        outcome = "waits for the run to start"
    else:
        outcome = "requested"
    return html(t'<p class="{css_class}" role="status"><b>{command.what}</b>: {outcome}</p>')


type SettingValues = dict[str, Any]
"""Values of live settings, by key."""
GRACE_WINDOWS_S = (0.05, 0.1, 0.2, 0.3, 0.5, 1.0, 2.0, 5.0, 30.0)


def grace_options(settings: Mapping[str, Any]) -> dict[str, SettingValues]:
    """Return the choices of the grace window with the settings that each stands for, the present one among them."""
    windows_s = list(GRACE_WINDOWS_S)
    if settings["grace"] == "fixed":
        present_s = settings["grace_s"]
        windows_s = sorted({*windows_s, present_s})
        windows_s.append(present_s)  # again, so that it wins over a usual window that is rounded to the same text

    options: dict[str, SettingValues] = {"none": {"grace": "none"}, "adaptive": {"grace": "adaptive"}}
    for window_s in windows_s:
        options[formatting.seconds(window_s)] = {"grace": "fixed", "grace_s": window_s}
    options["wait for all"] = {"grace": "all"}
    return options


MERGE_RULES = {
    "rda": "rda averages norm and direction.",
    "mean": "mean is the weighted average.",
    "median": "median ignores a few outliers.",
}
"""Rules of the menu, each with its explanation. The tab of settings has all rules."""


def merge_options(settings: Mapping[str, Any], learners: int = 1, first_quorum: int = 1) -> dict[str, SettingValues]:
    """Return the merge rules that so many learners allow, and the present one. A choice names the quorum that it sets.

    Parameters
    ----------
    settings
        The live settings in force.
    learners
        Number of learners, and so the largest quorum on offer.
    first_quorum
        The quorum with which the run began. One that only the present rule needed goes back to it.

    Examples
    --------
    >>> merge_options({"merge": "rda", "quorum": 1}, learners=4)["median, with quorum 3"]
    {'merge': 'median', 'quorum': 3}
    >>> list(merge_options({"merge": "rda", "quorum": 1}, learners=2))
    ['rda', 'mean']
    """
    present_rule = settings["merge"]
    present_quorum = settings.get("quorum", 1)
    preferred_quorum = present_quorum
    if present_rule in MERGE_RULES and present_quorum == min_contributions(present_rule):
        preferred_quorum = min(present_quorum, first_quorum)

    options: dict[str, SettingValues] = {}
    for rule in MERGE_RULES:
        quorum = max(preferred_quorum, min_contributions(rule))
        if quorum == present_quorum:
            options[rule] = {"merge": rule}
        elif quorum <= learners:
            options[f"{rule}, with quorum {quorum}"] = {"merge": rule, "quorum": quorum}

    present_name, _, _code_digest = present_rule.partition("@")  # only a custom rule has a digest
    options[present_name] = {"merge": present_rule}
    return options


def rule_html(settings: Mapping[str, Any]) -> str:
    """Return the quorum in force, which no menu shows, and what the merge rule does."""
    meaning = MERGE_RULES.get(settings.get("merge", ""), "")
    quorum = settings.get("quorum", 1)
    return html(t'<p class="quiet small rule">Quorum {quorum}. {meaning}</p>')


class SettingSelect:
    """A select that changes live settings at once, and otherwise shows those in force.

    options_of: returns, for the settings in force, the settings that each choice stands for
    settings: those in force at first
    send: called with the click that a choice makes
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
        self._pending_change: ControlCommand | None = None
        self._choice = self._find_choice_in_force()
        self.widget = select(label, labelled(options_of(settings)), self._choice, 96, self._on_choice)
        self.widget.param.update(acts=True, width=None, sizing_mode="stretch_width")

    def _find_choice_in_force(self) -> str:
        """Return the first choice all of whose values are in force; without one, the value of a blank select."""
        for name, values in self._options_of(self._settings).items():
            if values.items() <= self._settings.items():
                return name
        return ""

    def _on_choice(self, name: str) -> None:
        """Send the user's choice. The widget also calls this when `update` sets it, which sends nothing."""
        values = self._options_of(self._settings).get(name)
        if name == self._choice or values is None:
            return
        self._choice = name
        before = {key: self._settings[key] for key in values}
        self._pending_change = commands.change(values, before)
        self._send(self._pending_change)

    def update(self, settings: Mapping[str, Any], revision: int | None) -> None:
        """Show the settings of a revision, unless the user's choice is still on its way to the run."""
        self._settings = settings
        if self._pending_change is not None and not self._pending_change.is_settled_by(revision):
            return
        if self.widget.value != self._choice:  # in a notebook, a choice reaches `_on_choice` a moment later
            return
        self._pending_change = None
        self._choice = self._find_choice_in_force()
        options = labelled(self._options_of(settings))
        if (options, self._choice) != (self.widget.options, self.widget.value):  # param compares far more slowly
            self.widget.param.update(options=options, value=self._choice)
