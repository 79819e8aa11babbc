"""Layout files, which the pages of earlier releases saved. One is opened as an address of today's page."""

from collections.abc import Collection
from typing import Annotated, Any, Literal, NamedTuple

import msgspec

from workbench.dashboard.components.layouts import LISTS, LaneChoice
from workbench.dashboard.urls import AXES, REPLAY, SHOWN, PageAddress
from workbench.errors import ConfigError

FORMAT = "workbench-layout-1"
LENGTH_MAX = 65_536
"""Longest file [characters], as in the releases that wrote them."""
NAMED_MAX = 16
LOAD_LAYOUT = ["load a layout from a file", "", {"do": "load"}]
"""The command on Ctrl+K."""
PANE_TITLES = {"fork": "what if", "chosen part": "selection", "take away": "export"}
"""Titles of the panes that a file knows by another name."""
USUAL = {"axis": AXES[0], "show": SHOWN[0], "figure": "loss"}

ShortName = Annotated[str, msgspec.Meta(max_length=40)]


class LayoutFile(msgspec.Struct, frozen=True, tag_field="format", tag=FORMAT):
    """The content of a layout file.

    page: the page that saved it; the other one could load it too
    hidden: panes that were not shown
    theme, axis, show: "" for whatever the page has
    figure: "" for the usual one
    """

    page: Literal["live", "replay"]
    hidden: tuple[ShortName, ...] = ()
    lanes: LaneChoice = LaneChoice()
    theme: Literal["light", "dark", ""] = ""
    axis: ShortName = ""
    show: ShortName = ""
    figure: ShortName = ""


class OpenedLayout(NamedTuple):
    """A layout file, applied to a page.

    theme: "" for whatever the page has
    left_out: names of what has no counterpart there, by kind
    """

    address: PageAddress
    theme: str
    left_out: dict[str, list[str]]

    @property
    def sentence(self) -> str:
        """The message for the user, as plain text."""
        if not self.left_out:
            return "The layout is loaded."
        kinds = []
        for kind, names in self.left_out.items():
            listed = ", ".join(names[:NAMED_MAX])
            if len(names) > NAMED_MAX:
                listed += f" and {len(names) - NAMED_MAX:,} more"
            kinds.append(f"{kind} ({listed})")
        return f"The layout is loaded. Not supported here, and ignored: {'; '.join(kinds)}."


def open_layout(text: str, at: PageAddress, learners: Collection[int], figures: Collection[str] = ()) -> OpenedLayout:
    """Apply the text of a layout file to the address of a live or a replay page.

    Parameters
    ----------
    text : str
    at : PageAddress
        A file names no run and no cursor, so these stay.
    learners, figures : collection
        Those that the page can show.

    Raises
    ------
    ConfigError
        The text is not a layout.
    """
    layout = _decode_layout(text)
    lanes, unknown_learners = _keep_known_lanes(layout.lanes, learners)
    left_out = {}
    if layout.hidden:
        left_out["hidden panes"] = [PANE_TITLES.get(name, name) for name in dict.fromkeys(layout.hidden)]
    if unknown_learners:
        left_out["learners"] = [f"L{learner}" for learner in unknown_learners]
    if layout.lanes.collapsed:
        left_out["idle times"] = ["collapsed"]

    fields: dict[str, Any] = at._asdict() | {"lanes": lanes.text, "figure": ""}
    # The figure comes last: of two tabs with a choice, its own is opened.
    choices = (
        ("axis", "axis", AXES, ""),
        ("show", "list of events", SHOWN, "events"),
        ("figure", "figure", figures, "curves"),
    )
    for key, kind, allowed, tab in choices:
        value = getattr(layout, key)
        if value == USUAL[key]:
            fields[key] = getattr(PageAddress(), key)
        elif at.page == REPLAY and value in allowed:
            fields |= {key: value, "tab": tab or fields["tab"]}
        elif value:
            left_out[kind] = [value]
    return OpenedLayout(address=PageAddress(**fields), theme=layout.theme, left_out=left_out)


def _keep_known_lanes(lanes: LaneChoice, learners: Collection[int]) -> tuple[LaneChoice, list[int]]:
    """Return a choice of lanes with only these ``learners``, each once in a list, and the others that it named."""
    known_lists = []
    unknown_learners = set()
    for name in LISTS:
        known_learners = []
        for learner in dict.fromkeys(getattr(lanes, name)):
            if learner in learners:
                known_learners.append(learner)
            else:
                unknown_learners.add(learner)
        known_lists.append(tuple(known_learners))
    order, pinned, hidden = known_lists
    return LaneChoice(order, pinned, hidden), sorted(unknown_learners)


def _decode_layout(text: str) -> LayoutFile:
    advice = "choose a layout.json saved by an earlier release"
    if len(text) > LENGTH_MAX:
        raise ConfigError(f"this file is too long for a layout; {advice}")
    try:
        return msgspec.json.decode(text.removeprefix("\ufeff"), type=LayoutFile)
    except (msgspec.MsgspecError, RecursionError, UnicodeError) as error:
        raise ConfigError(f"this file is not a layout ({error!s:.120}); {advice}") from None
