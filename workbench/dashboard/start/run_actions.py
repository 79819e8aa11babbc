"""Actions on the selected runs: compare, name, annotate, resume, delete."""

from asyncio import wrap_future
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from workbench.dashboard.components import style
from workbench.dashboard.components.fields import Fields
from workbench.dashboard.components.widgets import Browser
from workbench.dashboard.folders import check_changeable
from workbench.dashboard.session import Session
from workbench.dashboard.start import housekeeping
from workbench.dashboard.start.run_list import NEVER_BEGAN
from workbench.dashboard.start.run_table import RunTable
from workbench.dashboard.urls import COMPARE, LIVE, NEW
from workbench.errors import ConfigError
from workbench.tape import TapeError
from workbench.tape.notes import read_note, write_note
from workbench.utils.formatting import plural
from workbench.views.cards import DIGEST
from workbench.views.markup import html, join

REFERENCES_MAX = 6
"""Most selected runs with a button that makes them the reference."""


class RunActions:
    """Buttons beside the filter, and the forms and messages below it."""

    def __init__(self, session: Session, table: RunTable, browser: Browser) -> None:
        self._session = session
        self._table = table
        self._browser = browser
        self._to_delete: list[str] = []
        self._edited = ""
        self._resumed: Any = None
        self.buttons = style.pane("", styles={"flex": "1 1 400px", "align-self": "end"})
        self.cause = style.pane("", visible=False)  # a row has room only for its beginning
        self.message = style.pane("", visible=False)
        fields = [{"key": "name", "wide": True}, {"key": "note", "wide": True, "hint": "a note, #tags"}]
        self.form = Fields(fields=fields, action="save", visible=False, draft=session.name_draft("name"))
        self.form.on_message = self._on_form_message
        browser.on_message = self._on_message
        table.changed = self._show
        self._show()

    def _show(self) -> None:
        selected = self._table.selected
        may_control = self._session.may_control
        buttons = [style.do("csv", "CSV", "CSV: the listed runs with all their settings")]
        if set(self._table.listed) - set(selected):
            buttons.append(style.do("tick_all", "tick all"))
        if selected:
            buttons.append(style.do("tick_none", "tick none"))
        if len(selected) > 1:
            buttons.append(style.do("compare", f"compare {len(selected)}", rank="primary"))
            buttons.append(html(t'<span class="quiet">against</span>'))
            for name in selected[:REFERENCES_MAX]:
                text = DIGEST.sub("", name.rpartition("/")[2])[:24]
                meaning = f"{name}: use as the baseline"
                buttons.append(style.do("reference", text, meaning, pressed=name == selected[0], name=name))
        elif selected and may_control:
            buttons += [style.do("edit", "name and note"), style.do("form", "open in the form")]
            if self._table.summary(selected[0]).state not in NEVER_BEGAN:
                buttons.append(style.do("resume", "resume"))
        if selected and may_control:
            buttons.append(style.do("delete", "delete", rank="danger"))
        if len(selected) < 2:
            buttons.append(html(t'<span class="quiet">Tick two or more runs to compare them.</span>'))
        self.buttons.object = html(t'<p class="dos">{join(buttons)}</p>')
        cause = self._table.summary(selected[0]).cause if len(selected) == 1 else ""
        self.cause.param.update(object=style.banner_html(cause, bad=True), visible=bool(cause))
        if selected != [self._edited]:
            self._close_form()
        if self._resumed is not None and self._resumed.over:
            error = self._resumed.error
            self._resumed = None
            style.show_banner(self.message, error or "The resumed run has ended.", bad=bool(error))

    def _on_message(self, message: dict[str, Any]) -> None:
        action = message.get("do")
        table = self._table
        if action == "tag":
            table.filter.param.update(value=str(message.get("tag")), value_input=str(message.get("tag")))
        elif action == "tick":
            table.toggle(str(message.get("name")))
        elif action == "tick_all":
            table.select([*table.selected, *table.listed])
        elif action == "tick_none":
            table.select([])
        elif action == "csv":
            self._browser.offer_file("runs.csv", "text/csv", table.to_csv())
        elif action == "compare" and table.selected:
            self._browser.go(self._session.link(COMPARE, table.selected[0], others=tuple(table.selected[1:])))
        elif action == "form" and table.selected:
            self._browser.go(self._session.link(NEW, table.selected[0]))
        elif action == "reference":
            table.selected.sort(key=lambda name: name != message.get("name"))
            self._show()
        elif action == "cancel":
            self._to_delete = []
            self.message.visible = False
        elif action == "confirm":
            self._attempt(self._delete)
        elif action in ("edit", "resume", "delete") and table.selected:
            steps = {"edit": self._edit, "resume": self._resume, "delete": self._ask_to_delete}
            self._attempt(partial(steps[action], list(table.selected)))

    def _attempt(self, action: Callable[[], Awaitable[None]]) -> None:
        """Run an action that needs the control token, and show its refusal."""

        async def run() -> None:
            self.message.visible = False
            try:
                await action()
            except (ConfigError, TapeError, OSError) as error:
                style.show_banner(self.message, str(error), bad=True)
            await self._table.scan.refresh()

        if self._session.may_control:
            self._session.host.soon(run)

    async def _apply(self, function: Callable[..., Any], name: str, *args: Any) -> Any:
        """Call a function of `housekeeping` on a run, in a thread."""
        site = self._session.site
        return await wrap_future(site.command_pool.submit(function, site, site.folders.path(name), *args))

    async def _edit(self, names: list[str]) -> None:
        if not self.form.visible:  # a second click keeps what was typed
            self._open_form(names[0], again=self.form.again + 1)

    def _open_form(self, name: str, again: int) -> None:
        path = self._table.paths[name]
        check_changeable(path)
        self._edited = name
        values = {"name": path.name, "note": read_note(path)}
        self.form.param.update(values=values, problems={}, again=again, context={"run": name})
        self.form.visible = True  # last, or the reset could erase what is typed meanwhile

    def _close_form(self) -> None:
        if self.form.visible:
            self.form.param.update(visible=False, again=self.form.again + 1, context={})

    def _on_form_message(self, message: dict[str, Any]) -> None:
        self.form.problems = {}
        match message:
            case {"restored": {"run": str(name)}} if name in self._table.paths and self._session.may_control:
                self._table.select([name])
                self._open_form(name, again=self.form.again)
        if message.get("go") and self.form.visible:
            values = message.get("values", {})
            self._attempt(partial(self._save, str(values.get("name", "")).strip(), str(values.get("note", ""))))

    async def _save(self, new_name: str, note: str) -> None:
        folders = self._session.site.folders
        path = folders.path(self._edited)
        if note != read_note(path):
            write_note(path, note)
        if new_name != path.name.strip():
            try:
                new_path = await self._apply(housekeeping.rename, self._edited, new_name)
            except ConfigError as error:
                self.form.problems = {"name": str(error)}
                return
            self._table.selected = [folders.name(new_path)]
        self._close_form()

    async def _resume(self, names: list[str]) -> None:
        from workbench.engine.mirror.supervision import copy_warning, linked_url

        name = names[0]
        site = self._session.site
        style.show_banner(self.message, f"Resuming {name}.")
        path = site.folders.path(name)
        mirror_url = linked_url(path)
        if not await self._apply(housekeeping.resume, name):
            self._resumed = site.resumes[path]
        elif mirror_url and not linked_url(path):
            link = html(t'<a href="{self._session.link(LIVE, name)}">Watch it live</a>')
            self.message.object = style.banner_html(copy_warning(path, mirror_url), link, bad=True)
        else:
            self._browser.go(self._session.link(LIVE, name))

    async def _ask_to_delete(self, names: list[str]) -> None:
        sentences = [f"Delete {', '.join(names)}, with tape, checkpoints and note? This cannot be undone."]
        for name in names:
            sentences += await self._apply(housekeeping.deletion_notes, name)
        self._to_delete = names
        question = " ".join(sentences)
        answers = [
            style.do("confirm", f"yes, delete {plural(len(names), 'run')}", rank="danger"),
            style.do("cancel", "cancel"),
        ]
        self.message.param.update(object=style.banner_html(question, join(answers, " "), bad=True), visible=True)

    async def _delete(self) -> None:
        names = self._to_delete
        self._to_delete = []
        paths = [self._session.site.folders.path(name) for name in names]
        for name in names:
            await self._apply(housekeeping.delete, name)
        sentence = f"Deleted {', '.join(names)}."
        if kept := [str(path) for path in paths if path.exists()]:
            sentence += f" Your other files are still in {', '.join(kept)}."
        if names:
            style.show_banner(self.message, sentence)
