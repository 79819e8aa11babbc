"""The list of the newest events on the live page."""

from workbench.dashboard.components import style
from workbench.dashboard.components.event_text import row_of
from workbench.dashboard.components.widgets import EventList
from workbench.dashboard.live.history import EVENTS_KEPT, RunHistory
from workbench.protocol.records import Record
from workbench.views.markup import html

UNNUMBERED = -1
"""Stands for the number of an event, which only a tape gives it."""


class NewestEvents:
    """A ``card`` with the newest notable events. Merges would crowd out the others, so they come on request."""

    def __init__(self) -> None:
        self._list = EventList(label="events, the newest first")
        self._title_pane = style.pane("")
        self._listed_records: list[Record] = []
        self._with_merges = False
        self.card = style.card(self._title_pane, style.scrolled(320, self._list))

    def toggle_merges(self) -> None:
        self._with_merges = not self._with_merges

    def update(self, history: RunHistory) -> None:
        records = list(history.events)
        if self._with_merges:
            records.extend(history.merge_events)
        newest = sorted(records, key=lambda record: record.time_ns, reverse=True)[:EVENTS_KEPT]
        if newest != self._listed_records:
            self._listed_records = newest
            self._list.rows = [row_of(UNNUMBERED, record.time_ns / 1e9 - history.origin_s, record) for record in newest]

        toggle = style.do("merges", "with merges", rank="quiet", pressed=self._with_merges)
        self._title_pane.object = html(t'<div class="dos"><h2 class="grow">Newest events</h2>{toggle}</div>')
