"""Layout of a page: panes that are hidden, choice and order of the lanes, and both as a file."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated, Any, Literal

import msgspec

from workbench.dashboard.components import style
from workbench.dashboard.components.style import do
from workbench.dashboard.urls import AXES, SHOWN
from workbench.errors import ConfigError
from workbench.views.markup import html, join

LEARNERS_MAX = 4096
"""Most learners that a file may name."""
LearnerIds = Annotated[tuple[Annotated[int, msgspec.Meta(ge=0, lt=10**6)], ...], msgspec.Meta(max_length=LEARNERS_MAX)]
ShortName = Annotated[str, msgspec.Meta(max_length=40)]


class LaneChoice(msgspec.Struct, frozen=True):
    """Choice and order of the lanes.

    order: learners from top to bottom; those that are not named follow by number
    collapsed: whether times without any activity are compressed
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
        what, learner = str(message.get("how", "")), str(message.get("learner", ""))
        if what in ("pinned", "hidden") and learner.isdecimal() and int(learner) in learners:
            chosen, m = getattr(self, what), int(learner)
            turned = tuple(n for n in chosen if n != m) if m in chosen else (*chosen, m)
            return msgspec.structs.replace(self, **{what: turned})
        ways: dict[str, dict[str, Any]] = {
            "late": {"order": tuple(sorted(behind, key=lambda m: (-behind[m], m)))},
            "number": {"order": ()},
            "all": {"pinned": (), "hidden": ()},
            "idle": {"collapsed": not self.collapsed},
        }
        return msgspec.structs.replace(self, **ways.get(what, {}))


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
    ("late", "by lateness", "lanes by lateness, the latest first"),
    ("all", "show all", "show all lanes, pin none"),
)
"""Buttons for all lanes: message, text, meaning."""
LATE_MAX = 12
"""Most learners whose lateness is named."""
IDLE = ("idle", "collapse idle times", "collapse idle times: shorten times in which no shown process does anything")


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


def lanes_html(
    choice: LaneChoice,
    learners: Sequence[int],
    *,
    unfolded: bool = False,
    can_collapse: bool = False,
    late: str = "",
    colours: str = "",
) -> str:
    """Return the buttons, folded at first.

    ``late`` says how late learners are, if that sorted them; ``colours`` says what the lanes' colours are.
    """
    ways = join(do("lanes", text, meaning, how=how) for how, text, meaning in WAYS)
    if can_collapse:
        ways += do("lanes", IDLE[1], IDLE[2], pressed=choice.collapsed, how=IDLE[0])
    shown = choice.rows(learners)
    left_out = [m for m in learners if m not in shown]
    rows = join(_row(choice, m) for m in (*shown, *left_out))
    summary = html("<b>Lanes</b>: {} of {} learners", len(shown), len(learners))
    pinned = ", ".join(f"L{m}" for m in choice.pinned if m in shown)
    sorted_by = html('<p class="quiet">{}</p>', late) if late and choice.order else ""
    note = html(", {} pinned", pinned) if pinned else ""
    state = " open" if unfolded else ""
    note += html(' <span class="quiet small">· {}</span>', colours) if colours else ""
    return html(
        '<details class="lanes"{state}><summary>{summary}</summary><div class="dos">{buttons}</div>{order}'
        '<div class="chips">{chips}</div></details>',
        state=state,
        summary=summary + note,
        buttons=ways,
        order=sorted_by,
        chips=rows,
    )


def _row(choice: LaneChoice, learner: int) -> str:
    def press(how: str, text: str) -> str:
        on = learner in getattr(choice, how)
        return do("lanes", text, f"{text} L{learner}", pressed=on, how=how, learner=learner)

    return html('<span class="chip"><b>L{}</b>{}{}</span>', learner, press("pinned", "pin"), press("hidden", "hide"))


def lane_commands(learners: Sequence[int]) -> list[list[Any]]:
    commands = [[meaning, "", {"do": "lanes", "how": how}] for how, _, meaning in WAYS]
    for how, verb in (("pinned", "pin"), ("hidden", "hide")):
        commands += [[f"{verb} the lane of L{m}", "", {"do": "lanes", "how": how, "learner": str(m)}] for m in learners]
    return commands


FORMAT = "workbench-layout-1"


class PageLayout(msgspec.Struct, frozen=True, tag_field="format", tag=FORMAT):
    """Layout of a page.

    hidden: panes that are not shown
    theme: "" for whatever the page has
    axis, show, figure: timeline, list of events and figure, as in an address; "" for the usual one
    """

    page: Literal["live", "replay"]
    hidden: Annotated[tuple[ShortName, ...], msgspec.Meta(max_length=LEARNERS_MAX)] = ()
    lanes: LaneChoice = LaneChoice()
    theme: Annotated[str, msgspec.Meta(pattern="^(light|dark|)$")] = ""
    axis: Annotated[str, msgspec.Meta(pattern=f"^({'|'.join(AXES)}|)$")] = ""
    show: Annotated[str, msgspec.Meta(pattern=f"^({'|'.join(SHOWN)}|)$")] = ""
    figure: ShortName = ""

    def to_json(self) -> str:
        return msgspec.json.format(msgspec.json.encode(self)).decode() + "\n"


def layout_of(text: str) -> PageLayout:
    """Read a file; a page ignores parts that do not apply to it. Raises ConfigError: it is not a layout."""
    try:
        return msgspec.json.decode(text, type=PageLayout)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ConfigError(f"this file is not a layout ({error}); take one that a page saved") from None


PANE_TITLES = {"fork": "what if", "chosen part": "selection", "take away": "export"}
"""Titles of the panes that layout files know by another name."""


class Panes:
    """Cards by name."""

    def __init__(self) -> None:
        self._cards: dict[str, Any] = {}
        self._summary = style.pane("")

    def card(self, name: str, *parts: Any) -> Any:
        return self.keep(name, style.card(*parts))

    def keep(self, name: str, pane: Any) -> Any:
        """Let an existing card be hidden under a name."""
        self._cards[name], pane.tags = pane, [name]
        self._show()
        return pane

    @property
    def hidden(self) -> tuple[str, ...]:
        return tuple(name for name, card in self._cards.items() if not card.visible)

    def hide(self, names: Iterable[str]) -> None:
        hidden = set(names)
        for name, card in self._cards.items():
            if card.visible == (name in hidden):
                card.visible = name not in hidden
        self._show()

    def turn(self, name: str) -> None:
        """Hide a card, or show it again."""
        if name in self._cards:
            self.hide({*self.hidden} ^ {name})

    def panel(self) -> Any:
        return style.card(self._summary)

    def commands(self) -> list[list[Any]]:
        files = [["save the layout as a file", "", {"do": "layout"}], ["load a layout from a file", "", {"do": "load"}]]
        return [[f"show or hide: {title}", "", {"do": "pane", "name": name}] for name, title in self._titles()] + files

    def _titles(self) -> list[tuple[str, str]]:
        return [(name, PANE_TITLES.get(name, name)) for name in self._cards]

    def _show(self) -> None:
        made = join(
            do("pane", title, f"show {title}", pressed=self._cards[name].visible, name=name)
            for name, title in self._titles()
        )
        files = do("layout", "save", "save: this layout as a file") + do("load", "load", "load: a layout from a file")
        self._summary.object = html(
            '<div class="dos"><b>Show</b>{}<span class="quiet">layout:</span>{}</div>', made, files
        )
