"""`ChosenMethod` as the table ``[chosen_method]`` of a ``config.toml``."""

import math
from collections.abc import Mapping
from typing import Any

from workbench.config.chosen_method import DEFAULT_METHOD, ChosenMethod, MergeCount
from workbench.config.keys import CHOSEN_METHOD, SETTINGS, convert, quote_value
from workbench.config.methods._catalog import method_name
from workbench.config.methods._switch import COUNTED_KEYS
from workbench.config.stored_keys import documented_key, with_stored_keys
from workbench.errors import ConfigError
from workbench.utils.files import dotted, write_toml


def is_stored_key(key: str) -> bool:
    """Return whether a dotted key belongs to the table, and so is no setting."""
    return key.partition(".")[0] == CHOSEN_METHOD


def chosen_method_toml(chosen: ChosenMethod) -> str:
    """Return the table, without its empty entries."""
    entries = {key: value for key, value in vars(chosen.rename_keys(with_stored_keys)).items() if value}
    # A run stores, and asks its reader to trust, each custom part that its TOML names as NAME@DIGEST. Those in this
    # table are not executed, so they are written with TOML's escape for the at sign.
    return write_toml(dotted({CHOSEN_METHOD: entries})).replace("@", "\\u0040")


def split_chosen_method(flat: Mapping[str, Any]) -> tuple[dict[str, Any], ChosenMethod | None]:
    """Return the settings among some values by dotted key, and the method of the table; None without one."""
    settings = {key: value for key, value in flat.items() if not is_stored_key(key)}
    entries = {key: value for key, value in flat.items() if is_stored_key(key) and value not in (None, {})}
    if not entries:
        return settings, None

    name = DEFAULT_METHOD
    fixed_period = False
    replaced: dict[str, Any] = {}
    overrides: dict[str, dict[str, Any]] = {}
    counts: dict[str, MergeCount] = {}
    for key, value in entries.items():
        match key.split(".")[1:]:
            case ["name"]:
                name = method_name(value)
            case ["fixed_period"] if isinstance(value, bool):
                fixed_period = value
            case ["replaced", *path] if (setting := documented_key(".".join(path))) in SETTINGS:
                replaced[setting] = convert(setting, value)
            case ["overrides", method, *path] if (setting := documented_key(".".join(path))) in SETTINGS:
                overrides.setdefault(method_name(method), {})[setting] = convert(setting, value)
            case ["counts", stored] if (setting := documented_key(stored)) in COUNTED_KEYS and _is_count(value):
                counts[setting] = MergeCount(*value)
            case _:
                line = f"{key} = {quote_value(value)} cannot be read; remove the table [{CHOSEN_METHOD}]"
                raise ConfigError(line, code="unknown_key", key=key)
    return settings, ChosenMethod(name, replaced, overrides, counts, fixed_period)


def _is_count(value: Any) -> bool:
    if not isinstance(value, list | tuple) or len(value) != len(MergeCount._fields):
        return False
    return all(isinstance(number, int | float) and 0 < number < math.inf for number in value)
