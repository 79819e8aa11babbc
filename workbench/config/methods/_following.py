"""Values of a method that follow other settings until the user gives them.

A value that differs from the method's is the user's. One that the user gave, and that happens to be the method's, is
noted among the `ChosenMethod.overrides`.
"""

from collections.abc import Mapping
from copy import replace
from typing import Any

from workbench.config.chosen_method import ChosenMethod
from workbench.config.keys import options_of, slot_of, with_options
from workbench.config.methods._base import WAIT_FOR_ALL
from workbench.config.methods._catalog import METHODS, resolved, values_for
from workbench.config.methods._infer import same_part


def follow_learners(chosen: ChosenMethod, before: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that change with the ``learners`` among some ``given`` values; all are by dotted key."""
    method = METHODS[chosen.name]
    learners = given["learners"]
    changes = {}
    for key, rule in method.by_learners.items():
        setting = slot_of(key) or key
        has_methods_part = key == setting or same_part(before[setting], method.values[setting])
        is_default = has_methods_part and _read_value(before, key) == rule.compute(before["learners"])
        if is_default and setting not in given and not is_users(chosen, key, before):
            changes[key] = rule.compute(learners)

    waits_for_all = method.earlier == WAIT_FOR_ALL and resolved(WAIT_FOR_ALL, before).items() <= before.items()
    if waits_for_all and "quorum" not in given and not is_users(chosen, "quorum", before):
        changes["quorum"] = learners
    return with_options(changes, before.__getitem__)


def note_users_values(chosen: ChosenMethod, values: Mapping[str, Any], given: Mapping[str, Any]) -> ChosenMethod:
    """Return the method with those ``given`` values noted that could pass for its own. ``values`` include them."""
    method = METHODS[chosen.name]
    plain = values_for(method, values["learners"])
    keys = [*method.by_learners]
    if method.all_reduces:
        keys.append("topology")
    if method.earlier == WAIT_FOR_ALL:
        keys.append("quorum")

    settings = [slot_of(key) or key for key in keys if key in given or slot_of(key) in given]
    if not settings:
        return chosen
    values = with_options(values, values.__getitem__)
    noted = {setting: values[setting] for setting in settings if same_part(values[setting], plain[setting])}
    if not noted:
        return chosen
    return replace(chosen, overrides={**chosen.overrides, chosen.name: {**_list_noted(chosen), **noted}})


def is_users(chosen: ChosenMethod, key: str, values: Mapping[str, Any]) -> bool:
    """Return whether the value of a setting or an option is noted as the user's."""
    noted = _list_noted(chosen)
    return (slot_of(key) or key) in noted and _read_value(noted, key) == _read_value(values, key)


def _list_noted(chosen: ChosenMethod) -> Mapping[str, Any]:
    return chosen.overrides.get(chosen.name, {})


def _read_value(values: Mapping[str, Any], key: str) -> Any:
    """Return the value of a setting or an option; None if the chosen part lacks that option."""
    if slot := slot_of(key):
        return options_of(slot, values[slot]).get(key)
    return values[key]
