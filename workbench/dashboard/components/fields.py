"""Fields of forms, made from the declarations of settings; each shows its error while the user types."""

from collections.abc import Iterable, Mapping
from typing import Any

import param

from workbench.config.aliases import ALIASES, each_setting, known_key
from workbench.config.idle_settings import idle_beside
from workbench.config.keys import CHOICES, SETTINGS, expand_grace, parse, span
from workbench.config.script_trust import value_as_text
from workbench.dashboard.components.widgets import Component
from workbench.errors import ConfigError

type FieldTexts = Mapping[str, str]


GROUPS = {
    "Model": ("model.",),
    "Data": ("data.",),
    "Inner optimizer and schedule": ("inner.", "global_batch", "accumulation_max"),
    "Merge and outer optimizer": ("merge", "weights", "outer", "fold", "codec", "update_codec", "correct", "anchor"),
    "Topology, trigger and work": ("topology", "trigger", "work"),
    "Guards": ("guard_", "quarantine_", "audit_"),
    "Timeouts and recovery": (
        "heartbeat_",
        "pull_limit",
        "start_limit",
        "connect_limit",
        "state_limit",
        "recovery",
        "peer_listen",
    ),
    "Validation, checkpoints and logging": ("eval_", "snapshot", "tensorboard"),
    "Budget and seed": ("until.", "rounds", "seed"),
    "Simulated time and network": ("virtual.",),
    "Hardware": ("machine.",),
    "Synchronization": ("",),
}
"""Groups of settings, by the beginnings of their keys; the first match counts."""


class Fields(Component):
    """A form. Its messages are ``{"values": {key: text}}``, and with ``"go": True`` when its button is pressed.

    fields: ``key``, and perhaps ``label``, ``choices`` (else it is typed), ``hint``, ``about``, ``folded``, ``wide``,
      ``first`` in its row, ``names`` of the choices, and the ``group`` that a folded field stands in
    values: their contents; a field keeps what the user typed until its value here changes
    problems, notes: texts below a field: its error; the reason that it has no effect
    hidden: keys of the fields that do not apply; one is still shown if it is edited, invalid or found by the search
    action, more: text of the button, "" for none; name of the part with the folded fields
    primary: whether the button is the one next step of its screen
    names_edited: whether a message lists under ``edited`` the keys of the fields that the user has changed
    again: counter; when it rises, all fields return to ``values``
    """

    scripts = ("make", "fields")
    fields = param.List(default=[])
    values = param.Dict(default={})
    problems = param.Dict(default={})
    notes = param.Dict(default={})
    hidden = param.List(default=[])
    action = param.String(default="")
    primary = param.Boolean(default=False)
    more = param.String(default="more")
    names_edited = param.Boolean(default=False)
    again = param.Integer(default=0)


def field_of(key: str, now: str = "", *, folded: bool = False) -> dict[str, Any]:
    """Return the field of a setting; ``now`` is its present value, which must be among the choices."""
    setting = SETTINGS.get(key)
    choices = ("true", "false") if setting and setting.kind is bool else CHOICES.get(key)
    about = f"{', '.join([key, *ALIASES.get(key, ())])}: {setting.help}" if setting else ""
    group = next(name for name, beginnings in GROUPS.items() if key.startswith(beginnings))
    field = {"key": key, "label": key, "about": about, "folded": folded, "group": group}
    return field | ({"choices": sorted({*choices, now} - {""})} if choices else {"hint": span(key)})


def text_of(value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, tuple) and value and isinstance(value[0], str):  # a script's command
        return value_as_text(value)
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(text_of, value))}]"
    if isinstance(value, float) and float(f"{value:g}") == value:
        return f"{value:g}"
    return "none" if value is None else str(value)


def assignments(text: str) -> dict[str, str]:
    """Return the typed values by key. Raises ConfigError: a key or a value is invalid.

    >>> assignments("quorum=3, outer_lr = 0.5")
    {'quorum': '3', 'outer_learning_rate': '0.5'}
    """
    texts = {}
    for item in each_setting([text], SETTINGS) if text.strip() else ():
        name, equals, value = (part.strip() for part in item.partition("="))
        if not equals:
            raise ConfigError("write key=value, with commas between several")
        key = known_key(name, SETTINGS)
        parse(key, value)
        texts[key] = value
    return texts


def beside_field(error: ConfigError) -> str:
    """Shorten an error to its last clause, since the field shows key and value."""
    return str(error).rpartition("; ")[2]


def typed(texts: FieldTexts) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the values of typed texts, and the errors of the others, by key.

    >>> typed({"quorum": "2", "grace_gamma": "3"})
    ({'quorum': 2}, {'grace_gamma': 'allowed: 0 to 1'})
    """
    values: dict[str, Any] = {}
    problems = {}
    for key, text in texts.items():
        try:
            values |= expand_grace({key: parse(key, text)})
        except ConfigError as error:
            problems[key] = beside_field(error)
    return values, problems


def without_effect(keys: Iterable[str], values: Mapping[str, Any], clock: str = "real") -> dict[str, str]:
    """Return the settings that others make ineffective, with the reasons."""
    reasons = {key: idle_beside(key, values, clock) for key in keys if key in SETTINGS}
    clocks = {"--clock real": "real processes", "--clock virtual": "a sweep"}
    return {key: f"no effect with {clocks.get(why, why)}" for key, why in reasons.items() if why}
