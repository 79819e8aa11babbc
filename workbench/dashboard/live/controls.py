"""Controls of a run: buttons, live settings, its end, and the progress of each click."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import panel as pn

from workbench.config.keys import flatten
from workbench.dashboard.components import style
from workbench.dashboard.components.fault_form import FaultForm, StormForm
from workbench.dashboard.components.fields import Fields, field_of, text_of, typed, without_effect
from workbench.dashboard.jobs import page_words
from workbench.dashboard.live import commands
from workbench.dashboard.live.commands import ControlCommand
from workbench.dashboard.live.watcher import RunWatcher
from workbench.dashboard.session import Session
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
        self._all = {**(config or {}), **settings}
        order = [key for key in FIRST if key in settings] + [key for key in settings if key not in FIRST]
        texts = {key: text_of(settings[key]) for key in order}
        form_fields = [field_of(key, texts[key], folded=key not in FIRST) for key in order]
        self.fields = Fields(fields=form_fields, values=texts, action="apply", more="all settings")
        self.fields.on_message = self.on_message
        self._note({})

    def update(self, settings: dict[str, Any]) -> None:
        if settings == self._in_force:
            return
        self._in_force.update(settings)
        self.fields.values = {key: text_of(self._in_force[key]) for key in self.fields.values}
        self._note({})

    def _note(self, values: dict[str, Any]) -> None:
        now = {**self._all, **self._in_force, **values}
        self.fields.notes = without_effect(self.fields.values, now) if "model.kind" in now else {}

    def on_message(self, message: dict[str, Any]) -> None:
        texts = {key: str(text) for key, text in dict(message.get("values", {})).items() if key in self._in_force}
        changed = {key: text for key, text in texts.items() if text != text_of(self._in_force[key])}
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


ACTIONS: dict[str, tuple[Callable[[int], ControlCommand], str]] = {
    "kill": (partial(commands.fault, "kill", down_s=3.0), "SIGKILL; another process starts after 3 s"),
    "stall 3 s": (partial(commands.fault, "stall", for_s=3.0), "SIGSTOP for 3 s"),
    "slow ×3": (
        partial(commands.fault, "slow", factor=3.0, for_s=0.0),
        "its steps take three times as long, until it is healed",
    ),
    "partition": (partial(commands.fault, "cut", for_s=0.0), "its link loses everything, until it is healed"),
    "delay 0.2 s": (
        partial(commands.fault, "delay", delay_s=0.2, for_s=0.0),
        "its messages take 0.2 s longer each way, until it is healed",
    ),
    "nan": (partial(commands.fault, "nan", count=1), "its next outer gradient holds NaN"),
    "heal": (commands.heal, "ends what lasts: slow-down, partition, delay, packet loss, bandwidth limit"),
    "release": (commands.release, "lets it in again after a guard has quarantined it"),
    "revive": (commands.revive, "starts it now after it failed or was killed"),
    "remove": (commands.remove, "removes it permanently: its id is never given again"),
}
"""Buttons for the chosen learner: their clicks and meanings."""


class Controls:
    """Controls of one run in one tab.

    learner: target of the buttons and of the form's faults
    on_aim: called with the learner that the form of faults was aimed at
    """

    def __init__(self, session: Session, watcher: RunWatcher) -> None:
        self._session, self._watcher = session, watcher
        self.learner = 0
        self._asked_to_stop = False
        self.on_aim: Callable[[int], None] = self.choose
        self._acts, self._clicks = style.pane(""), style.pane("")
        self._faults = FaultForm(watcher.targets, self.send, lambda learner: self.on_aim(learner))
        self._settings = SettingsForm(watcher.settings, self.send, flatten(watcher.config))
        self._moved = style.pane("")
        self._storm = StormForm(watcher, session)
        self._card: Any = style.card()
        self.choose(0)
        self._more: dict[str, Any] = {}

    def panel(self) -> Any:
        if not self._session.may_control:
            next_step = html("To control the run, open the other link that <code>workbench serve</code> printed.")
            note = html("<h2>View only</h2><p>{}</p>", next_step)
            self._card = style.card(note, self._moved, self._clicks)
            return self._card
        settings = html('<h2 class="next">Settings</h2>')
        self._card = style.card(self._acts, settings, self._settings.fields, self._moved, self._clicks)
        return self._card

    def more(self) -> dict[str, Any]:
        """Return the controls that are folded away at first, by name."""
        if not self._session.may_control:
            return {}
        if not self._more:
            self._more = {
                "any fault": style.card(html("<h2>Inject a fault</h2>"), self._faults.panel()),
                "random faults": style.card(html("<h2>Random faults</h2>"), self._storm.panel()),
            }
        return self._more

    def end(self) -> None:
        self._card[:] = [self._moved, *([self._clicks] if self._watcher.commands.kept else [])]
        self._card.visible = bool(self._moved.object or self._watcher.commands.kept)
        for card in self._more.values():
            card[:] = [style.pane(html('<p class="quiet">The run is over.</p>'))]

    def choose(self, learner: int) -> None:
        self.learner = learner
        self._show()
        self._faults.choose(learner, self._why_not("kill"))

    def _show(self) -> None:
        why_not = {name: self._why_not(name) for name in ACTIONS}
        self._acts.object = acts_html(self.learner, why_not, stopping=self._asked_to_stop)

    def _why_not(self, action: str) -> str:
        """Return why an action makes no sense for the selected learner, "" if it does."""
        status = self._watcher.status
        learners = status["learners"] if status is not None else []
        state = state_of(learners[self.learner]) if self.learner < len(learners) else ""
        if state in ("removed", "left"):
            return f"L{self.learner} {'was removed' if state == 'removed' else 'has left'}: it takes part no more"
        if state == "ended" and action not in ("revive", "remove"):
            return f"L{self.learner} has ended: there is no process; revive it first"
        return ""

    def act(self, name: str, learner: int) -> None:
        if name in ACTIONS:
            self.send(ACTIONS[name][0](learner))

    def undo(self, number: Any) -> None:
        with self._watcher.lock:
            inverse = self._watcher.commands.inverse(str(number))
        if inverse is not None:
            self.send(inverse)

    def send(self, command: ControlCommand) -> None:
        if not (self._session.may_control and self._watcher.is_running):
            return
        with self._watcher.lock:
            command.refused = command.refused or self._watcher.commands.why_not(command)
            self._watcher.commands.add(command)
        if not command.refused:
            self._session.site.command_pool.submit(self._watcher.send, command)

    def update(self) -> None:
        """Show the progress of the clicks and the settings in force. Call with the watcher's lock held."""
        self._show()
        self._faults.offer(self._watcher.targets, self._why_not("kill"))
        may_control = self._session.may_control and self._watcher.is_running
        self._clicks.object = clicks_html(list(self._watcher.commands.kept), may_control=may_control)
        self._settings.update(self._watcher.settings)
        self._storm.update()
        moved = self._watcher.spans.moved(self._watcher.began_s)
        notice = html('<p role="status"><b>Since {}:</b> {}</p>', moved[0], moved[1]) if moved else ""
        self._moved.object = notice

    def stop(self) -> None:
        """End the run at the second request."""
        self._asked_to_stop = not self._asked_to_stop
        self._show()
        if not self._asked_to_stop:
            self.send(commands.stop())


def acts_html(learner: int, why_not: dict[str, str], *, stopping: bool = False) -> str:
    acts = [
        _press(name, "act", meaning, why_not[name], html(' data-name="{}"', name))
        for name, (_, meaning) in ACTIONS.items()
    ]
    acts += [_press("add a learner", "add", "one more, with the next id")]
    acts += [_press("really stop it?" if stopping else "stop the run", "stop", "ends the run cleanly; asks once more")]
    return html(
        '<h2>Act on L{} <span class="quiet" style="font-weight:400">(click a learner to choose '
        'it)</span></h2><div class="dos acts">{}</div>',
        learner,
        join(acts),
    )


def _press(text: str, do: str, meaning: str, off: str = "", data: str = "") -> str:
    """Return a button whose meaning appears below the pointer until it is pressed."""
    off_or_on = html('disabled title="{}"', off) if off else html('title="{}"', meaning)
    return html('<button type="button" class="do" data-do="{}"{} {}>{}</button>', do, data, off_or_on, text)


def clicks_html(kept: list[ControlCommand], *, may_control: bool = False) -> str:
    if not kept:
        return html('<p class="quiet">Your changes and their effect appear here.</p>')
    heads = ("click", "requested", "acknowledged", "seen", "")
    return style.region(
        "your changes", data_table(heads, [_row(command, may_control) for command in reversed(kept)], "clicks"), "few"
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
