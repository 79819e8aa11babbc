"""Recognition of a method from values, for configurations that do not store theirs."""

import operator
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from workbench.config.chosen_method import DEFAULT_METHOD, ChosenMethod
from workbench.config.keys import SETTINGS
from workbench.config.methods._base import COORDINATION
from workbench.config.methods._catalog import METHODS, resolved, values_for
from workbench.config.methods.data_parallel import DATA_PARALLEL, is_joint, separate_settings
from workbench.config.requirements import ONE_MODEL, STAR


def method_of(values: Mapping[str, Any]) -> str:
    """Return the method with exactly these settings, by dotted key; empty if there is none."""
    return _matching_method(values, operator.eq)


def infer_method(values: Mapping[str, Any]) -> ChosenMethod:
    """Return the closest method; the values that it replaced are unknown, and count as the defaults."""
    name = method_of(values)
    if name == DATA_PARALLEL:
        replaced = _defaults(METHODS[name].values) | separate_settings(values)
        return ChosenMethod(name, replaced, fixed_period=True)
    if values["pace"] != "arrivals":  # other options of its codec leave it that method
        name = _matching_method(values, _same_arithmetic)
    if name:
        return ChosenMethod(name, _defaults(METHODS[name].values), fixed_period=name == DATA_PARALLEL)
    if _is_special(values):
        name, keys = _closest_special_method(values)
        return ChosenMethod(name, _defaults(keys))
    return ChosenMethod(DEFAULT_METHOD)


def spells_out_method(values: Mapping[str, Any]) -> bool:
    """Return whether settings are those of another method than the default, apart from options and usual numbers."""
    for name, method in METHODS.items():
        if name == DEFAULT_METHOD or (name == DATA_PARALLEL) != is_joint(values):
            continue
        tuned = {key for key in method.usual if not SETTINGS[key].slot or SETTINGS[key].kind is float}
        for row in _defining(name, values):
            if all(same_part(values[key], value) for key, value in row.items() if key not in tuned):
                return True
    return False


def same_part(first: Any, second: Any) -> bool:
    """Return whether two values are equal, apart from the options of a part."""
    return str(first).partition("(")[0] == str(second).partition("(")[0]


def _defaults(keys: Iterable[str]) -> dict[str, Any]:
    return {key: SETTINGS[key].default for key in keys}


def _matching_method(values: Mapping[str, Any], is_same: Callable[[Any, Any], bool]) -> str:
    """Return the matching method with the most settings: MuLoCo has all of DiLoCo's."""
    matches = [
        name
        for name in METHODS
        if (name == DATA_PARALLEL) == is_joint(values)
        and any(all(is_same(values[key], value) for key, value in row.items()) for row in _defining(name, values))
    ]
    return max(matches, key=lambda name: len(METHODS[name].values), default="")


def _defining(name: str, values: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the settings by which a method is recognised: today's, earlier releases', and those with a star."""
    method = METHODS[name]
    row = resolved(method.values, values)
    if name == DATA_PARALLEL:
        del row["sync_interval"]  # one process trains the same with any
    rows = [row]
    for earlier in filter(None, (method.earlier, method.earliest)):
        rows.append({**rows[-1], **resolved(earlier, values)})
    if method.by_learners and isinstance(values["learners"], int):  # among compared settings it may be a history
        rows.append(resolved(values_for(method, values["learners"]), values))
    if method.all_reduces:
        rows += [{**row, "topology": STAR} for row in rows]
    return rows


def _same_arithmetic(first: Any, second: Any) -> bool:
    """Return whether two values are the same part, or topologies that differ only in their bytes."""
    return same_part(first, second) or (first in ONE_MODEL and second in ONE_MODEL)


def _is_special(values: Mapping[str, Any]) -> bool:
    """Return whether settings are those of an asynchronous method, or have a topology, trigger or work policy."""
    return values["pace"] == "arrivals" or any(values[key] != plain for key, plain in COORDINATION.items())


def _closest_special_method(values: Mapping[str, Any]) -> tuple[str, list[str]]:
    """Return the closest special method, and the keys that still have its values, apart from options.

    `method_of` does not recognise a tuned method, so its correction would stay active under the next one.
    """
    matches = {
        name: [key for key, value in method.values.items() if same_part(values[key], value)]
        for name, method in METHODS.items()
        if _is_special(method.values) and (method.values["pace"] == "arrivals") == (values["pace"] == "arrivals")
    }
    return max(matches.items(), key=lambda match: (len(COORDINATION.keys() & match[1]), len(match[1])))
