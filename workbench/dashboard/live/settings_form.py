"""The form of all live settings of a running run."""

from collections.abc import Callable, Mapping
from typing import Any

import panel as pn

from workbench.config.requirements import FIXED
from workbench.config.script_limits import why_ignored
from workbench.dashboard.components.fields import Fields, field_of, text_of, typed, without_effect
from workbench.dashboard.live import commands
from workbench.dashboard.live.commands import ControlCommand

MAIN_KEYS = ("merge", "quorum", "grace", "grace_s", "grace_gamma", "max_staleness")
"""Settings that are always visible, in this order; the others on request."""


class SettingsForm:
    """Form of the live settings.

    settings: values in force, by key
    send: called with the click that applies the user's changes
    config: all settings that the run began with; they decide which live settings have an effect
    """

    def __init__(
        self, settings: dict[str, Any], send: Callable[[ControlCommand], None], config: Mapping[str, Any] | None = None
    ) -> None:
        self._send = send
        self._in_force = dict(settings)
        self._initial = {**(config or {}), **settings}
        self._edited_keys: set[str] = set()  # fields that a policy's changes must leave alone

        keys = [key for key in MAIN_KEYS if key in settings]
        keys += [key for key in settings if key not in MAIN_KEYS]
        if self._initial.get("script.command"):
            keys = [key for key in keys if not why_ignored(key)]
        texts = {key: text_of(settings[key]) for key in keys}
        fields = [field_of(key, texts[key], folded=key not in MAIN_KEYS) for key in keys]

        self.fields = Fields(fields=fields, values=texts, action="apply", primary=True, more="all settings")
        has_policy = self._initial.get("work", FIXED) != FIXED
        self.fields.names_edited = has_policy
        self.fields.on_message = self.on_message
        self._mark_ineffective_fields({})

    def update(self, settings: dict[str, Any]) -> None:
        """Show the settings in force, except in the fields that the user is editing."""
        if settings == self._in_force:
            return
        self._in_force.update(settings)
        texts = dict(self.fields.values)
        for key in texts.keys() - self._edited_keys:
            texts[key] = text_of(self._in_force[key])
        self.fields.values = texts
        self._mark_ineffective_fields({})

    def on_message(self, message: dict[str, Any]) -> None:
        """Check what the user has typed, and send it if the button was pressed and all of it is valid."""
        is_submitted = bool(message.get("go"))
        changed_texts = self._read_changed_texts(message)
        if "edited" in message:
            self._edited_keys = set(changed_texts)
            if is_submitted:
                self._edited_keys.clear()

        values, problems = typed(changed_texts)
        self.fields.problems = problems
        self._mark_ineffective_fields(values)
        if not is_submitted or problems:
            return

        if changed_texts:
            self.fields.again += 1  # the fields show the old values until the run confirms the change
            before = {key: self._in_force[key] for key in values}
            self._send(commands.change(values, before))
        elif pn.state.notifications is not None:
            pn.state.notifications.info("No changes to apply.", duration=4000)

    def _read_changed_texts(self, message: dict[str, Any]) -> dict[str, str]:
        """Return the texts of the fields that a message names as edited; without such a list, of those that differ."""
        texts = {key: str(text) for key, text in dict(message.get("values", {})).items() if key in self._in_force}
        if "edited" in message:
            # A field may lag behind a policy. To send its value would take the key from the policy for good.
            return {key: text for key, text in texts.items() if key in message["edited"]}
        return {key: text for key, text in texts.items() if text != text_of(self._in_force[key])}

    def _mark_ineffective_fields(self, typed_values: dict[str, Any]) -> None:
        """Put a note beside each setting that would have no effect once these values are applied."""
        settings = {**self._initial, **self._in_force, **typed_values}
        if "model.kind" in settings:  # only a whole configuration can tell
            self.fields.notes = without_effect(self.fields.values, settings)
