"""Controls of a run: those beside the timeline, the forms of faults and settings, and the progress of each click."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import panel as pn

from workbench.config.keys import flatten
from workbench.config.requirements import FIXED
from workbench.config.script_limits import why_ignored
from workbench.dashboard.components import style
from workbench.dashboard.components.fault_form import FaultForm, StormForm
from workbench.dashboard.components.fields import Fields, field_of, text_of, typed, without_effect
from workbench.dashboard.jobs import page_words
from workbench.dashboard.live import commands
from workbench.dashboard.live.commands import ControlCommand
from workbench.dashboard.live.steering import (
    ACTIONS,
    SettingSelect,
    action_button,
    actions_html,
    grace_options,
    last_click_html,
    merge_options,
    rule_html,
    stale_delay_s,
)
from workbench.dashboard.live.watcher import RunWatcher
from workbench.dashboard.session import Session
from workbench.supervisor.status import LearnerProcessStatus
from workbench.views.markup import data_table, html, join
from workbench.views.status import state_of

FIRST = ("merge", "quorum", "grace", "grace_s", "grace_gamma")
"""Settings that are always shown, in this order; the others on request."""


class SettingsForm:
    """Form of the live settings.

    settings: values in force, by key
    config: all settings that the run began with; they decide which live settings have an effect
    """

    def __init__(
        self, settings: dict[str, Any], send: Callable[[ControlCommand], None], config: Mapping[str, Any] | None = None
    ) -> None:
        self._send = send
        self._in_force = dict(settings)
        self._edited: set[str] = set()  # fields that a policy's changes must leave alone
        self._all = {**(config or {}), **settings}
        order = [key for key in FIRST if key in settings] + [key for key in settings if key not in FIRST]
        if self._all.get("script.command"):
            order = [key for key in order if not why_ignored(key)]
        texts = {key: text_of(settings[key]) for key in order}
        form_fields = [field_of(key, texts[key], folded=key not in FIRST) for key in order]
        self.fields = Fields(fields=form_fields, values=texts, action="apply", primary=True, more="all settings")
        self.fields.names_edited = self._all.get("work", FIXED) != FIXED
        self.fields.on_message = self.on_message
        self._note({})

    def update(self, settings: dict[str, Any]) -> None:
        if settings == self._in_force:
            return
        self._in_force.update(settings)
        self.fields.values = {
            key: shown if key in self._edited else text_of(self._in_force[key])
            for key, shown in self.fields.values.items()
        }
        self._note({})

    def _note(self, values: dict[str, Any]) -> None:
        now = {**self._all, **self._in_force, **values}
        self.fields.notes = without_effect(self.fields.values, now) if "model.kind" in now else {}

    def on_message(self, message: dict[str, Any]) -> None:
        texts = {key: str(text) for key, text in dict(message.get("values", {})).items() if key in self._in_force}
        changed = {key: text for key, text in texts.items() if text != text_of(self._in_force[key])}
        if "edited" in message:
            # A field may lag behind the policy. To send its value would take the key from the policy for good.
            changed = {key: text for key, text in texts.items() if key in message["edited"]}
            self._edited = set() if message.get("go") else set(changed)
        values, problems = typed(changed)
        self.fields.problems = problems
        self._note(values)
        if not message.get("go") or problems:
            return
        if changed:
            self.fields.again += 1  # the fields show the old values until the run confirms the change
            self._send(commands.change(values, {key: self._in_force[key] for key in values}))
        elif pn.state.notifications is not None:
            pn.state.notifications.info("No changes to apply.", duration=4000)


VIEW_ONLY = html("View only. To control the run, open the other link that <code>workbench serve</code> printed.")


class Controls:
    """Controls of one run in one tab.

    learner: target of the buttons and of the form's faults
    on_aim: called with the learner that the form of faults was aimed at
    side: what stands beside the timeline
    faults, settings, changes: contents of tabs
    """

    def __init__(self, session: Session, watcher: RunWatcher) -> None:
        self._session = session
        self._watcher = watcher
        self.learner = 0
        self.on_aim: Callable[[int], None] = self.choose
        self._acts, self._outcome, self._stop, self._roster = (style.pane("") for _ in range(4))
        self._clicks = style.pane("")
        self._rule = style.pane("")
        self._fault_form = FaultForm(watcher.targets, self.send, lambda learner: self.on_aim(learner))
        self._settings_form = SettingsForm(watcher.settings, self.send, flatten(watcher.config))
        self._storm = StormForm(watcher, session)
        self._selects = [
            SettingSelect(label, options_of, watcher.settings, self.send)
            for label, key, options_of in (
                ("grace window", "grace", grace_options),
                ("merge rule", "merge", lambda now: merge_options(now, len(watcher.targets), watcher.config.quorum)),
            )
            if key in watcher.settings
        ]
        self.changes = style.card(html("<h2>Your changes</h2>"), self._clicks)
        self.side = style.stack()
        self.faults = style.stack()
        self.settings = style.card()
        if session.may_control:
            self._lay_out()
        else:
            self._close(VIEW_ONLY)

    def _lay_out(self) -> None:
        selects = [select.widget for select in self._selects]
        row = pn.Row(*selects, sizing_mode="stretch_width", margin=0, styles={"gap": f"{style.SPACE}px"})
        self._rule.margin = (-style.SPACE, 0, 0, 0)  # it belongs to the menu above it
        self._stop.sizing_mode = "fixed"
        last = pn.Row(self._outcome, self._stop, sizing_mode="stretch_width", margin=self._rule.margin)
        self.side[:] = [self._acts, row, self._rule, last]
        any_fault = style.card(html("<h2>Inject a fault</h2>"), self._fault_form.panel(), self._roster)
        storm = style.card(html("<h2>Random faults</h2>"), self._storm.panel())
        self.faults[:] = [style.beside(style.column(any_fault), style.column(storm))]
        self.settings[:] = [self._settings_form.fields]
        self.ask_to_stop(False)

    def _close(self, reason: str) -> None:
        """Put a sentence in the place of everything that acts on the run."""
        note = html('<p class="quiet">{}</p>', reason)
        self.side[:] = [self._acts, self._rule, self._outcome, style.pane(note)]
        self.faults[:] = [style.card(note)]
        self.settings[:] = [style.pane(note)]

    def end(self) -> None:
        self._close("The run is over.")
        self.side[:] = []

    @property
    def may_control(self) -> bool:
        return self._session.may_control and self._watcher.is_running

    def choose(self, learner: int) -> None:
        self.learner = learner
        self._show_learner()
        self._fault_form.choose(learner, self._why_no_fault())

    def chosen_status(self) -> LearnerProcessStatus | None:
        """Return the chosen learner's part of the status; None before the run has one."""
        learners = self._watcher.status["learners"] if self._watcher.status is not None else []
        return learners[self.learner] if self.learner < len(learners) else None

    def _show_learner(self) -> None:
        learner = self.chosen_status()
        self._acts.object = actions_html(learner, may_control=self.may_control) if learner else ""
        buttons: list[str] = [style.do("add", "add a learner", "add a learner, with the next id")]
        if learner and state_of(learner) not in ("removed", "left"):
            buttons.append(action_button("remove", self.learner))
        self._roster.object = html('<h2 class="next">Learners</h2><div class="dos">{}</div>', join(buttons))

    def _why_no_fault(self) -> str:
        """Return why no fault can act on the chosen learner, "" if one can."""
        learner = self.chosen_status()
        if not learner:
            return ""

        state = state_of(learner)
        if state == "removed":
            return f"L{self.learner} was removed; choose another learner"
        if state == "left":
            return f"L{self.learner} has left; choose another learner"
        if state == "ended":
            return f"L{self.learner} is down; revive it first"
        return ""

    def act(self, name: str, learner: int) -> None:
        if name == "delay":
            with self._watcher.lock:
                recent = self._watcher.history.recent(self._watcher.history.end_s)
            self.send(ACTIONS[name].command(learner, delay_s=stale_delay_s(self._watcher.config, recent)))
        elif name in ACTIONS:
            self.send(ACTIONS[name].command(learner))

    def undo(self, number: Any) -> None:
        if not self.may_control:
            return
        with self._watcher.lock:
            inverse = self._watcher.commands.inverse(str(number))
        if inverse is not None:
            self.send(inverse)

    def send(self, command: ControlCommand) -> None:
        if not self.may_control:
            return
        with self._watcher.lock:
            command.refused = command.refused or self._watcher.commands.why_not(command)
            self._watcher.commands.add(command)
        if not command.refused:
            self._session.site.command_pool.submit(self._watcher.send, command)

    def ask_to_stop(self, is_asked: bool) -> None:
        """Show the button that stops the run, or the question that it asks.

        Question and answer are two messages, so that one which comes twice cannot undo the other.
        """
        buttons = [style.do("stop", "stop the run", "stop the run cleanly; asks for confirmation", rank="quiet")]
        if is_asked:
            buttons = [style.do("stop_now", "yes, stop it", rank="danger"), style.do("keep_running", "cancel")]
        self._stop.object = html('<div class="dos stop">{}</div>', join(buttons))

    def stop(self) -> None:
        self.ask_to_stop(False)
        self.send(commands.stop())

    def update(self) -> None:
        """Show the progress of the clicks and the settings in force. Call with the watcher's lock held."""
        watcher = self._watcher
        self._show_learner()
        self._fault_form.offer(watcher.targets, self._why_no_fault())
        self._clicks.object = clicks_html(list(watcher.commands.kept), may_control=self.may_control)
        self._settings_form.update(watcher.settings)
        for select in self._selects:
            select.update(watcher.settings, watcher.status.get("revision", -1) if watcher.status else -1)
        self._rule.object = rule_html(watcher.settings)
        self._storm.update()
        self._outcome.object = join(map(last_click_html, watcher.commands.kept[-1:]))


def clicks_html(kept: list[ControlCommand], *, may_control: bool = False) -> str:
    if not kept:
        return html('<p class="quiet">Your changes appear here.</p>')
    heads = ("click", "requested", "acknowledged", "seen", "")
    return style.region(
        "your changes",
        data_table(heads, [_row(command, may_control) for command in reversed(kept)], "clicks"),
        "scrolled",
    )


def _row(command: ControlCommand, may_control: bool) -> tuple[str, ...]:
    if command.refused:
        refused = html('<td colspan="3">✕ refused: {}</td>', page_words(command.refused))
        return command.what, command.requested, refused
    undo = (
        style.do("undo", "undo", f"undo: {command.what}", number=command.number)
        if may_control and command.can_be_undone
        else ""
    )
    return command.what, command.requested, command.acknowledged or "…", command.seen or "…", undo
