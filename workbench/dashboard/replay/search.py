"""Search on a tape: places as typed text, and patterns of interaction with steps from match to match."""

import re
from asyncio import wrap_future
from collections.abc import Callable
from typing import Any

import numpy as np
import xarray as xr

from workbench.analysis.patterns import WORDS, find, parts_of
from workbench.dashboard.components import style
from workbench.dashboard.replay.recording import PLACES, Recording
from workbench.dashboard.session import Session
from workbench.errors import ConfigError
from workbench.protocol.records import Kind
from workbench.tape import TapeError
from workbench.tape.slices.tape import sliced
from workbench.views.markup import html, join

EXAMPLE = "a command, a position (12.5 s, round 40, merge 7) or a pattern (sent, excluded, sent)"
_TIME = re.compile(r"(-?\d+(?:\.\d+)?)\s*(ms|s)$")
_NUMBERED = re.compile(r"(event|round|merge|fault|exclusion)?\s*#?(\d{1,12})$")


def event_of(recording: Recording, text: str) -> int:
    """Return the event at a place. Raises ConfigError: there is no such place.

    text: ``120`` or ``event 120``, ``12.5 s``, ``round 40`` (its opening), ``merge 7``, ``fault 2``, ``exclusion 3``
      (counted from 0)
    """
    words = " ".join(text.lower().replace(",", "").split())[:60]
    if match := _TIME.match(words):
        time_s = float(match[1])
        if match[2] == "ms":
            time_s *= 1e-3
        return recording.at_time(time_s)

    match = _NUMBERED.match(words)
    if match is None:
        raise ConfigError(f"{text[:60]!r} is not a position; type event 120, 12.5 s, round 40, merge 7 or fault 2")
    kind = match[1] or "event"
    number = int(match[2])
    if kind == "round":
        return _find_opening(recording, number)

    places: Any
    if kind == "event":
        places = range(recording.count)
    elif kind in PLACES:
        places = recording.series(kind)  # unlike `places`, it reads only the slice that is asked for
    else:
        places = recording.places(kind)
    if not len(places):
        raise ConfigError(f"there is no {kind} {number:,}: there is none")
    if number >= len(places):
        raise ConfigError(f"there is no {kind} {number:,}: the last is {len(places) - 1:,}")
    return int(places[number])


def _find_opening(recording: Recording, round_: int) -> int:
    events = sliced(recording.tape).events
    of_round = events.of_round(round_)
    opened = of_round[events["kind"][of_round] == Kind.ROUND_OPENED]
    if len(opened):
        return int(opened[0])

    rounds = events["round"][recording.places("round")]
    if not len(rounds):
        raise ConfigError(f"no round {round_:,} was opened; the run has no rounds")
    raise ConfigError(f"no round {round_:,} was opened; rounds run from {rounds.min():,} to {rounds.max():,}")


def normalize_pattern(text: str) -> str:
    """Return a valid pattern in its usual form; "" for an invalid one.

    >>> normalize_pattern("Sent -> excluded, re-sent"), normalize_pattern("round 40")
    ('sent, excluded, sent', '')
    """
    try:
        return ", ".join(parts_of(text))
    except ConfigError:
        return ""


def is_meant_as_pattern(text: str) -> bool:
    """Return whether a typed text is meant as a pattern: it has at least one known word."""
    words = text.lower().replace("->", " ").replace(",", " ").split()
    return any(word in WORDS for word in words)


class PatternSearch:
    """Search for a pattern on a tape.

    move: moves the cursor, and sets the searched pattern
    pattern: the first pattern, known when the pane is made: a pane must not appear before it has been drawn
    pane: pane with the matches, empty without a pattern
    """

    def __init__(self, session: Session, recording: Recording, move: Callable[..., None], pattern: str) -> None:
        self._session = session
        self._recording = recording
        self._move = move
        self._pattern = ""
        self._event = 0
        self._wants_first = False
        self._matches: xr.Dataset | None = None
        self.pane = style.pane("", visible=bool(pattern))

    def show(self, pattern: str, event: int) -> bool:
        """Show the cursor's place and the pattern; return whether the caller must await `run_search`."""
        is_new = pattern != self._pattern
        self._event = event
        if is_new:
            self._pattern = pattern
            self._matches = None
        self._show_status()
        return is_new and bool(pattern)

    async def run_search(self) -> None:
        pattern = self._pattern
        try:
            matches = await wrap_future(self._session.site.tape_pool.submit(find, self._recording.tape, pattern))
        except (ConfigError, TapeError) as error:
            style.show_banner(self.pane, str(error), bad=True)
            return
        if pattern == self._pattern:
            self._matches = matches
            self._show_status()
            if self._wants_first:
                self._go_to_first_match()

    def first_of(self, pattern: str) -> None:
        """Search for a pattern, and go to its first match once that is known."""
        self._wants_first = True
        self._move(find=pattern)
        if pattern == self._pattern and self._matches is not None:
            self._go_to_first_match()

    def _go_to_first_match(self) -> None:
        """Go to the first match at or after the cursor, or else to the first of all."""
        self._wants_first = False
        starts = self._list_match_starts()
        if not len(starts):
            return
        index = int(np.searchsorted(starts, self._event))
        if index == len(starts):
            index = 0
        self._move(event=int(starts[index]))

    def step(self, event: int, *, forward: bool) -> None:
        """Go to the first match that starts after an event, or to the last before it, if there is one."""
        starts = self._list_match_starts()
        if forward:
            index = int(np.searchsorted(starts, event, "right"))
        else:
            index = int(np.searchsorted(starts, event, "left")) - 1
        if 0 <= index < len(starts):
            self._move(event=int(starts[index]))

    def _list_match_starts(self) -> np.ndarray[Any, Any]:
        """Return the events at which a match starts, in order; none while the search runs."""
        if self._matches is None:
            return np.zeros(0, np.int64)
        return np.unique(self._matches["event"].values[:, 0])

    def _show_status(self) -> None:
        content = ""
        if self._pattern:
            content = html(t'<p class="dos" role="status">{self._status_html()}</p>')
        self.pane.param.update(object=content, visible=bool(self._pattern))

    def _status_html(self) -> str:
        close = style.do("match", "close", "close the search", how="clear")
        sequence = self._pattern.replace(", ", " → ")
        head = html(t"<b>{sequence}</b>")
        matches = self._matches
        if matches is None:
            return html(t"{head} <span class='quiet'>searching …</span> {close}")
        count = int(matches.sizes["match"])
        events = matches["event"].values
        if not count:
            return html(t"{head} <span>was not found on this tape</span> {close}")
        buttons = style.do("match", "◂ match", "previous match", how="previous")
        buttons += style.do("match", "match ▸", "next match", how="next")

        event_buttons = []
        rows, word_indices = np.nonzero(events == self._event)
        if len(rows):  # the cursor stands in a match, or in several: take the one in which it comes earliest
            row = int(rows[word_indices.argmin()])
            place = f"match {row + 1:,} of {count:,}: {_describe_match(matches.isel(match=row))}"
            for word, event in zip(matches["word"].values.tolist(), events[row].tolist(), strict=True):
                title = f"{word}: event {event:,}"
                event_buttons.append(style.do("go", word, title, pressed=event == self._event, event=event))
        elif count == 1:
            place = "1 match"
        else:
            place = f"{count:,} matches"
        return html(t"{head} <span>{place}</span> {join(event_buttons)} {buttons} {close}")


def _describe_match(match: xr.Dataset) -> str:
    clauses = [f"L{int(match['learner'])}"]
    if match["fragment"] >= 0:
        clauses.append(f"fragment {int(match['fragment'])}")
    clauses.append(f"{float(match['start_s']):.2f} to {float(match['end_s']):.2f} s")
    return ", ".join(clauses)
