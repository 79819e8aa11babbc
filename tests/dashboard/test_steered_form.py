"""The form of the live settings, while a policy changes them."""

from workbench.dashboard.live import commands
from workbench.dashboard.live.settings_form import SettingsForm


def test_only_edited_fields_are_sent_and_the_policy_does_not_overwrite_them(monkeypatch):
    monkeypatch.setattr(commands, "change", lambda values, before: values)
    sent = []
    form = SettingsForm({"quorum": 1, "outer_learning_rate": 0.5}, sent.append, {"work": "controller@0123456789abcdef"})
    message = {"values": {"quorum": "2", "outer_learning_rate": "0.5"}, "edited": ["quorum"]}
    form.on_message(message)
    form.update({"quorum": 3, "outer_learning_rate": 0.4})
    assert form.fields.values == {"quorum": "1", "outer_learning_rate": "0.4"}
    form.on_message(message | {"go": True})
    assert sent == [{"quorum": 2}]
