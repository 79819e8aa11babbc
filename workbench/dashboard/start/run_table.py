"""The table of runs, a Tabulator with a filter and a selection that outlives the filter."""

import math
import time
from asyncio import wrap_future
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from textwrap import shorten
from typing import Any

import pandas as pd
import panel as pn

from workbench.dashboard.components import style
from workbench.dashboard.folders import DEMO, LISTED_RUNS_MAX, changed_s, has_live_page
from workbench.dashboard.session import Session
from workbench.dashboard.start.run_list import (
    NEVER_BEGAN,
    RUNNING,
    STARTING,
    RunSummary,
    goodput_of,
    is_active,
    matches,
    open_result_cache,
    summaries,
)
from workbench.dashboard.start.run_scan import RunScan
from workbench.dashboard.start.run_settings import differing
from workbench.dashboard.study.finding import Study, find_parents, lineage_of
from workbench.dashboard.urls import LIVE, LONGEST, NEW, REPLAY
from workbench.errors import ConfigError
from workbench.exporters.api import guarded
from workbench.tape.notes import read_note
from workbench.utils.formatting import plural
from workbench.utils.keys.redactor import KeyRedactor
from workbench.views.markup import html, join

FIRST_S = 0.15
"""Time for reading runs before the page is shown [s]."""
PART_S = 0.5
"""Time for reading runs between later additions [s]."""
GOODPUT_MAX = 40
"""Most runs whose goodput is shown, the newest: it takes reading their whole tape."""
PAGE_SIZE = 20
DIFFERS_MAX = 120
"""Most characters of the differing settings in a row; the filter and the CSV file know all."""
UNREAD = RunSummary("…")
TEXT = {"type": "plaintext"}
MARKUP = {"type": "html"}
COLUMNS: dict[str, tuple[str, dict[str, Any], int]] = {
    "tick": ("✓", MARKUP, 34),
    "run": ("run", {"type": "link", "urlField": "url"}, 150),
    "state": ("state", {"type": "textarea"}, 105),
    "differs": ("what differs", {"type": "textarea"}, 150),
    "curve": ("loss curve", MARKUP, 104),
    "loss": ("validation loss", {"type": "money", "precision": 3}, 130),
    "goodput": ("goodput", {"type": "money", "precision": 1, "symbol": " %", "symbolAfter": True}, 90),
    "tokens": ("tokens merged", {"type": "money", "precision": 0}, 138),
    "merges": ("merges", {"type": "money", "precision": 0}, 85),
    "note": ("note", MARKUP, 90),
    "written": ("last written", TEXT, 130),
}
"""Title, formatter and least width [pixels]. Tabulator escapes all cells but those of `MARKUP`."""
GROWTH = {"run": 3, "differs": 4, "note": 2}
NUMBERS = ("loss", "goodput", "tokens", "merges")


@lru_cache(LISTED_RUNS_MAX)
def sparkline(losses: tuple[float, ...]) -> str:
    """Return a loss curve as an SVG that fills a cell; an empty cell for fewer than two finite losses."""
    finite_losses = list(filter(math.isfinite, losses))
    if len(finite_losses) < 2:
        return ""
    low = min(finite_losses)
    spread = (max(finite_losses) - low) or 1
    points = []
    for index, loss in enumerate(losses):
        if math.isfinite(loss):
            x = 90 * index / (len(losses) - 1)
            y = 16 - 15 * (loss - low) / spread
            points.append(f"{x:.0f},{y:.1f}")
    polyline = " ".join(points)
    return html(t'<svg width="90" height="17" aria-hidden="true"><polyline points="{polyline}"/></svg>')


def note_html(note: str) -> str:
    """Return a note whose #tags are buttons that filter the table."""
    words: list[str] = []
    for word in note.split():
        if word.startswith("#"):
            words.append(style.do("tag", word, tag=word))
        else:
            words.append(word)
    return join(words, " ")


def checkbox_html(name: str, is_selected: bool) -> str:
    """Return a checkbox that sends its run's name.

    Tabulator's own selection sends a row number, which means another run if the rows have changed meanwhile.
    """
    checked = " checked" if is_selected else ""
    return html(t'<input type="checkbox" data-do="tick" data-name="{name}" aria-label="select {name}"{checked}>')


def what_differs(settings: Mapping[str, Mapping[str, Any]], paths: Mapping[str, Path]) -> dict[str, str]:
    """Return the differing settings by run. The demo tape and its what-ifs are set only against each other."""
    demo = DEMO.resolve()
    recorded = lineage_of(demo)

    def is_of_demo(path: Path) -> bool:
        lineage = lineage_of(path)
        return path == demo or bool(recorded and lineage and lineage.parent.get("run_id") == recorded.run_id)

    demo_runs = {}
    other_runs = {}
    for name, run_settings in settings.items():
        if is_of_demo(paths[name]):
            demo_runs[name] = run_settings
        else:
            other_runs[name] = run_settings
    texts: dict[str, str] = {}
    for runs in (demo_runs, other_runs):
        texts.update(zip(runs, differing(list(runs.values())), strict=True))
    return texts


def _configure_column(key: str) -> dict[str, Any]:
    """Return Tabulator's options for a column."""
    _title, _formatter, width = COLUMNS[key]
    options: dict[str, Any] = {"field": key}
    if key in GROWTH:
        options |= {"minWidth": width, "widthGrow": GROWTH[key]}
    else:
        options["width"] = width
    if key in NUMBERS:
        options |= {"sorter": "number", "sorterParams": {"alignEmptyValues": "bottom"}}
    options["headerSort"] = key not in ("tick", "curve")
    return options


def _list_outdated(shown: Mapping[Path, RunSummary]) -> list[Path]:
    """Return the runs whose files may say more than their summaries."""
    outdated = []
    for path, run in shown.items():
        is_running = run.state in (RUNNING, STARTING) or is_active(path)
        if is_running or run.changed_s != changed_s(path) or run.note != read_note(path):
            outdated.append(path)
    return outdated


def _list_members(studies: list[Study]) -> set[str]:
    return {name for study in studies for name in study.members}


class RunTable:
    """The runs of a server, in one tab.

    paths: of the runs by name, the newest first
    selected: names in the order of selection; the first is the reference of a comparison
    scan: finds the runs; those of its studies are listed only while there is a filter
    changed: called after the selection or the runs have changed
    """

    def __init__(self, session: Session, scan: RunScan, selected: Sequence[str]) -> None:
        pn.extension("tabulator")
        self._session = session
        self.scan = scan
        self._folded = _list_members(scan.studies)
        self.paths: dict[str, Path] = {}
        self._update_paths(sorted(scan.names, key=lambda name: name not in selected))
        self.runs = summaries(self.paths.values(), FIRST_S)
        self.selected = [name for name in selected if name in self.paths]
        self.changed: Callable[[], None] = lambda: None
        self._goodput: dict[Path, float | None] = {}
        self._compared_settings: dict[str, Any] = {}
        self._differences: dict[str, str] = {}  # among those settings, by run
        self._parents: dict[Path, Path] = {}  # of the what-ifs
        self._closed = False
        self.count = style.pane("", sizing_mode=None, styles={"align-self": "end"})
        self.filter: Any = pn.widgets.TextInput(
            label="filter the runs",
            placeholder="merge=mean seed=2 #tag",
            value=session.address.find,
            value_input=session.address.find,
            max_length=LONGEST["find"],
            margin=0,
            stylesheets=[style.WIDGET_SHEET],
        )
        self.filter.param.watch(lambda _: self.show(), "value_input")
        titles = {}
        formatters = {}
        for key, (title, formatter, _width) in COLUMNS.items():
            titles[key] = title
            formatters[key] = formatter
        self.widget: Any = pn.widgets.Tabulator(
            self._frame(),
            titles=titles,
            formatters=formatters,
            text_align=dict.fromkeys(NUMBERS, "right"),
            hidden_columns=["url"],
            show_index=False,
            disabled=True,
            selectable=False,
            configuration={"columns": [_configure_column(key) for key in COLUMNS]},
            pagination="local",
            page_size=PAGE_SIZE,
            layout="fit_columns",
            sizing_mode="stretch_width",
            margin=(6, 0),
            stylesheets=[style.sheet("runs")],
        )
        self._show_count()

    def start(self) -> None:
        pn.state.onload(self._fill)
        self.scan.listeners.append(self._read_changed_runs)
        pn.state.on_session_destroyed(lambda _: setattr(self, "_closed", True))

    def summary(self, name: str) -> RunSummary:
        return self.runs.get(self.paths[name], UNREAD)

    def is_running(self, name: str) -> bool:
        return self.summary(name).state in (RUNNING, STARTING)

    def _update_paths(self, names: list[str]) -> None:
        """Put new runs first and drop those that are gone; the others keep their order."""
        new = {}
        present = set(names)
        for name in names:
            if name not in self.paths:
                with suppress(ConfigError):  # deleted meanwhile
                    new[name] = self._session.site.folders.path(name)
        kept = {name: path for name, path in self.paths.items() if name in present}
        self.paths = new | kept

    async def _read_changed_runs(self) -> None:
        """Read the runs that are new, running, written to, or annotated."""
        site = self._session.site
        self._folded = _list_members(self.scan.studies)
        self._update_paths(self.scan.names)
        self.selected = [name for name in self.selected if name in self.paths]
        shown = {path: self.summary(name) for name, path in self.paths.items()}
        outdated = await wrap_future(site.tape_pool.submit(_list_outdated, shown))
        while not self._closed:
            read = await wrap_future(site.tape_pool.submit(summaries, outdated, PART_S))
            self.runs |= read
            for path in read:
                self._goodput.pop(path, None)
            self.show()
            if not (outdated := outdated[len(read) :]):
                break

    async def _fill(self) -> None:
        await self._read_changed_runs()
        await wrap_future(self._session.site.tape_pool.submit(open_result_cache().write))
        ended = []
        for name, path in self.paths.items():
            if self.summary(name).merges and not self.is_running(name):
                ended.append(path)
        self._session.site.ledger_pool.submit(self._read_goodput, ended[:GOODPUT_MAX])

    def _read_goodput(self, paths: list[Path]) -> None:
        """Read goodputs in a thread, so that the table stays usable meanwhile."""
        for path in paths:
            if self._closed or not self._session.host.connected:
                return
            self._goodput[path] = goodput_of(path, changed_s(path))
        self._session.host.soon(self.show)

    def _frame(self) -> pd.DataFrame:
        query = self.filter.value_input or ""
        folded: set[str] = set()
        if not query:
            folded = self._folded.difference(self.selected)
        settings = {}
        for name in self.paths:
            if name not in folded:
                settings[name] = self.summary(name).settings
        if settings != self._compared_settings:  # not for each letter typed into the filter
            self._differences = what_differs(settings, self.paths)
            self._parents = find_parents(self.paths.values())
            self._compared_settings = settings
        names = []
        for name in settings:
            if not query or matches(query, f"{name} {self._describe_parent(name)}", self.summary(name)):
                names.append(name)
        names.sort(key=lambda name: not self.is_running(name))
        rows = [self._row(name, self._differences[name]) for name in names]
        return pd.DataFrame(rows, columns=[*COLUMNS, "url"], dtype=object)

    def _describe_parent(self, name: str) -> str:
        """Return whose what-if a run is; "" for a run of its own."""
        path = self.paths[name]
        lineage = lineage_of(path)
        if lineage is None or not lineage.parent:
            return ""
        parent = self._parents.get(path) or Path(lineage.parent.get("path", ""))  # it may not be served
        return f"what-if of {parent.name}"

    def _row(self, name: str, differs: str) -> dict[str, Any]:
        """Return the cells of a run by column; those of unknown values are empty."""
        run = self.summary(name)
        page = REPLAY
        if self.is_running(name) and has_live_page(self.paths[name]):
            page = LIVE
        elif run.state in NEVER_BEGAN and self._session.may_control:  # it has no tape to show
            page = NEW
        state = run.state
        if run.share is not None and 0 < run.share < 1:
            state += f" at {run.share:.0%}"
        description = "; ".join(filter(None, (run.cause, self._describe_parent(name), differs)))

        row: dict[str, Any] = dict.fromkeys(COLUMNS, "")
        if run.losses:
            row["loss"] = run.losses[-1]
        if (goodput := self._goodput.get(self.paths[name])) is not None:
            row["goodput"] = 100 * goodput
        if run.tokens is not None:
            row["tokens"] = run.tokens
        if run is not UNREAD:
            row["merges"] = run.merges
            row["written"] = time.strftime("%Y-%m-%d %H:%M", time.localtime(run.changed_s))
        return row | {
            "tick": str(checkbox_html(name, name in self.selected)),
            "run": name,
            "url": self._session.link(page, name),
            "state": state,
            "differs": shorten(description, DIFFERS_MAX, placeholder=" …"),
            "curve": str(sparkline(tuple(run.losses))),
            "note": str(note_html(run.note)),
        }

    @property
    def listed(self) -> list[str]:
        """Names of the runs that pass the filter."""
        return list(self.widget.value["run"])

    def show(self) -> None:
        frame = self._frame()
        if not frame.equals(self.widget.value):
            self.widget.value = frame
        self._show_count()
        self.changed()

    def _show_count(self) -> None:
        listed = len(self.listed)
        total = len(self.paths)
        if self.filter.value_input:
            count = f"{listed:,} of {plural(total, 'run')}"
        elif listed != total:
            count = f"{plural(listed, 'run')}; the filter also finds the {total - listed:,} in studies"
        else:
            count = plural(total, "run")
        self.count.object = html(t'<p class="quiet count" role="status">{count}</p>')

    def select(self, names: Sequence[str]) -> None:
        self.selected = [name for name in dict.fromkeys(names) if name in self.paths]
        self.show()

    def toggle(self, name: str) -> None:
        if name in self.selected:
            self.select([other for other in self.selected if other != name])
        else:
            self.select([*self.selected, name])

    def to_csv(self) -> bytes:
        """Return the filtered rows, with a column for every setting and without keys."""
        rows = []
        for name in self.listed:
            run = self.summary(name)
            row = {
                "run": name,
                "state": run.state,
                "val_loss": run.losses[-1] if run.losses else None,
                "goodput": self._goodput.get(self.paths[name]),
                "tokens_merged": run.tokens,
                "merges": run.merges,
                "note": run.note,
                **run.settings,
            }
            row = dict(KeyRedactor().data(row))
            for key, value in row.items():
                if isinstance(value, str):  # a spreadsheet could take it for a formula
                    row[key] = guarded(value)
            rows.append(row)
        return str(pd.DataFrame(rows, dtype=object).to_csv(index=False)).encode("utf-8-sig")
