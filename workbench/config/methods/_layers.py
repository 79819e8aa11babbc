"""A method beside a file of settings: the values that it switches, and those that override it."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from workbench.config.chosen_method import ChosenMethod
from workbench.config.keys import METHOD, SETTINGS, with_options
from workbench.config.length import BUDGET_KEYS, NO_LIMIT
from workbench.config.methods._catalog import METHODS, resolved
from workbench.config.methods._infer import same_part
from workbench.config.methods._stored import is_stored_key, split_chosen_method
from workbench.config.methods._switch import current_method

_WRITTEN_BY_EVERY_RELEASE = frozenset(
    {"quorum", "grace", "merge", "outer", "lead", "fold", "anchors_kept", "guard_norm", "heartbeat_s", "inner.eps"}
)
"""Keys of every stored ``config.toml`` that nobody types all together."""


class SettingLayers(NamedTuple):
    """Values by dotted key: those that describe a configuration, and ``changes`` to it as for `RunConfig.set`."""

    described: dict[str, Any]
    changes: dict[str, Any]


def is_whole(values: Mapping[str, Any]) -> bool:
    """Return whether values, by dotted key, are a configuration as a run stores it, and not a user's selection."""
    return values.keys() >= _WRITTEN_BY_EVERY_RELEASE or any(map(is_stored_key, values))


def layers_of(base: Mapping[str, Any], file: Mapping[str, Any], typed: Mapping[str, Any]) -> SettingLayers:
    """Sort the values of a file, and those typed after it, into layers.

    A stored configuration spells out its own method, so its values must not override the next one. Nor must those of
    a short file that is of another method. The values of any other file count as typed.

    Parameters
    ----------
    base : mapping
        All settings of the preset, by dotted key.
    file, typed : mapping
        The values of the file, and those of the flags and keywords after it.
    """
    if is_whole(typed):
        file = {**file, **typed}
        typed = {}
    if is_whole(file):
        described = {key: value for key, value in file.items() if key != METHOD}
        if METHOD in file and file[METHOD] != described_settings(base, described)[1].name:
            return SettingLayers(described, {METHOD: file[METHOD], **typed})
        return SettingLayers(described, dict(typed))
    if METHOD in typed and _is_of_another_method(base, file, typed):
        return SettingLayers(dict(file), dict(typed))
    return SettingLayers({}, {**file, **typed})


def _is_of_another_method(base: Mapping[str, Any], file: Mapping[str, Any], typed: Mapping[str, Any]) -> bool:
    """Return whether a file names another method than the typed one, or has a value with which it is not that one."""
    if METHOD in file:
        return bool(file[METHOD] != typed[METHOD])
    method = METHODS[typed[METHOD]]
    required = resolved(method.values, {**base, **file, **typed})
    defining = (required.keys() & file.keys()) - {*method.usual, *typed, "learners"}
    return any(not same_part(file[key], required[key]) for key in defining)


def described_settings(base: Mapping[str, Any], described: Mapping[str, Any]) -> tuple[dict[str, Any], ChosenMethod]:
    """Return all settings and the method of a stored configuration; ``base`` has those that it lacks."""
    values, stored = complete_stored(base, described)
    return values, current_method(values, stored)


def complete_stored(base: Mapping[str, Any], stored: Mapping[str, Any]) -> tuple[dict[str, Any], ChosenMethod | None]:
    """Return the stored settings with those of ``base`` for the rest, and the stored method if there is one."""
    settings, method = split_chosen_method(stored)
    if any(map(settings.get, BUDGET_KEYS)):
        settings.setdefault("rounds", NO_LIMIT)  # their line may have been deleted
    return with_options({**base, **settings}, base.__getitem__), method


def changed_by_method(before: Mapping[str, Any], after: Mapping[str, Any], changes: Mapping[str, Any]) -> list[str]:
    """Return the keys that differ after some ``changes``, although these do not name them."""
    return [key for key in SETTINGS if before[key] != after[key] and key not in changes]
