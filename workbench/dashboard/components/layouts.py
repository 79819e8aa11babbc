"""Choice and order of the lanes, as part of an address and as buttons."""

import re
from collections.abc import Mapping, Sequence
from copy import replace
from typing import Any

import msgspec

from workbench.dashboard.components.style import do
from workbench.views.markup import html, join

type LearnerIds = tuple[int, ...]


class LaneChoice(msgspec.Struct, frozen=True):
    """Choice and order of the lanes.

    order: learners from top to bottom; those that are not named follow by number
    collapsed: whether a layout file of an earlier release compressed idle times
    """

    order: LearnerIds = ()
    pinned: LearnerIds = ()
    hidden: LearnerIds = ()
    collapsed: bool = False

    @property
    def text(self) -> str:
        """The choice as part of an address; `choice_in` reads it."""
        parts = [f"{name[0]}{'.'.join(map(str, getattr(self, name)))}" for name in LISTS if getattr(self, name)]
        return "_".join([*parts, *(["c"] if self.collapsed else [])])

    def rows(self, learners: Sequence[int]) -> tuple[int, ...]:
        ordered = dict.fromkeys([*self.pinned, *self.order, *sorted(learners)])
        return tuple(m for m in ordered if m in learners and m not in self.hidden)

    def on_message(
        self, message: Mapping[str, Any], learners: Sequence[int], behind: Mapping[int, float]
    ) -> LaneChoice:
        """Return the choice after one of its buttons was pressed; ``behind``: versions that each learner is late."""
        what = str(message.get("how", ""))
        learner = str(message.get("learner", ""))
        if what in ("pinned", "hidden") and learner.isdecimal() and int(learner) in learners:
            chosen = getattr(self, what)
            m = int(learner)
            turned = tuple(n for n in chosen if n != m) if m in chosen else (*chosen, m)
            changes: dict[str, Any] = {what: turned}
            return replace(self, **changes)
        ways: dict[str, dict[str, Any]] = {
            "late": {"order": tuple(sorted(behind, key=lambda m: (-behind[m], m)))},
            "number": {"order": ()},
            "all": {"pinned": (), "hidden": ()},
        }
        return replace(self, **ways.get(what, {}))


LISTS = ("order", "pinned", "hidden")
_PART = re.compile(r"([oph])(\d{1,6}(?:\.\d{1,6})*)$", re.ASCII)


def choice_in(text: str) -> LaneChoice:
    """Read a choice from an address, without parts that make no sense.

    >>> choice_in("o2.0_h1_c").rows(range(4)), choice_in("o2.0_h1_c").text, choice_in("o;x").text
    ((2, 0, 3), 'o2.0_h1_c', '')
    """
    parts = text.split("_")
    lists = {
        match[1]: tuple(dict.fromkeys(map(int, match[2].split(".")))) for match in map(_PART.match, parts) if match
    }
    return LaneChoice(lists.get("o", ()), lists.get("p", ()), lists.get("h", ()), "c" in parts)


WAYS = (
    ("number", "by number", "lanes by number"),
    ("late", "by lag", "lanes by lag, furthest behind first"),
    ("all", "show all", "show all lanes, pin none"),
)
"""Buttons for all lanes: message, text, meaning."""
LATE_MAX = 12
"""Most learners whose lateness is named."""


def lateness(message: Mapping[str, Any], before: str, behind: Mapping[int, float], when: str = "") -> str:
    """Return how late each learner is, if lanes were sorted by that; ``before`` is the previous text.

    >>> lateness({"how": "late"}, "", {0: 0.0, 1: 2.25}, "at event 7")
    'Sorted by versions behind at event 7, mean over fragments: L1 2.25, L0 0.'
    """
    if message.get("how") != "late":
        return "" if message.get("how") == "number" else before
    ordered = sorted(behind, key=lambda m: (-behind[m], m))
    listed = ", ".join(f"L{m} {behind[m]:.3g}" for m in ordered[:LATE_MAX])
    rest = f", {len(ordered) - LATE_MAX:,} more" if len(ordered) > LATE_MAX else ""
    return f"Sorted by versions behind{' ' * bool(when)}{when}, mean over fragments: {listed}{rest}." if listed else ""


def lanes_html(choice: LaneChoice, learners: Sequence[int], *, late: str = "") -> str:
    """Return the buttons; ``late`` says how late learners are, if that sorted them."""
    ways = join(do("lanes", text, meaning, how=how) for how, text, meaning in WAYS)
    shown = choice.rows(learners)
    left_out = [m for m in learners if m not in shown]
    rows = join(_row(choice, m) for m in (*shown, *left_out))
    summary = html(t"<b>Lanes</b>: {len(shown)} of {len(learners)} learners")
    pinned = ", ".join(f"L{m}" for m in choice.pinned if m in shown)
    sorted_by = html(t'<p class="quiet">{late}</p>') if late and choice.order else ""
    note = html(t", {pinned} pinned") if pinned else ""
    return html(
        t'<details class="lanes" open><summary>{summary + note}</summary><div class="dos">{ways}</div>{sorted_by}'
        t'<div class="chips">{rows}</div></details>'
    )


def _row(choice: LaneChoice, learner: int) -> str:
    def press(how: str, text: str) -> str:
        on = learner in getattr(choice, how)
        return do("lanes", text, f"{text} L{learner}", pressed=on, how=how, learner=learner)

    pin_button = press("pinned", "pin")
    hide_button = press("hidden", "hide")
    return html(t'<span class="chip"><b>L{learner}</b>{pin_button}{hide_button}</span>')


def lane_commands(learners: Sequence[int]) -> list[list[Any]]:
    commands = [[meaning, "", {"do": "lanes", "how": how}] for how, _, meaning in WAYS]
    for how, verb in (("pinned", "pin"), ("hidden", "hide")):
        commands += [[f"{verb} the lane of L{m}", "", {"do": "lanes", "how": how, "learner": str(m)}] for m in learners]
    return commands
