"""Values of a setting as the coordinate of a dimension."""

import json
from collections.abc import Sequence
from typing import Any

import xarray as xr

from workbench.config.keys import COMMAND, SETTINGS, as_typed
from workbench.config.learning_rates import LEARNING_RATES
from workbench.config.registry import without_options
from workbench.config.script_trust import value_as_text
from workbench.utils.keys.redactor import KeyRedactor

SPELLED_OUT = "spelled_out"
"""Attribute of a coordinate whose labels are short: the label of each value's whole text, as JSON."""
SETTING = "setting"
"""Attribute of a coordinate with the key of its setting, which stays if the user renames the coordinate."""


def are_numbers(values: Sequence[Any]) -> bool:
    return all(isinstance(value, int | float) and not isinstance(value, bool) for value in values)


def text_of(value: Any) -> str:
    """Return a value as a label, without keys."""
    if isinstance(value, str | list | tuple):
        value = KeyRedactor(is_tagged=True).data(value, "" if isinstance(value, str) else COMMAND)
    return "none" if value in (None, "") else value_as_text(value)


def labels_of(key: str, values: Sequence[Any]) -> tuple[Any, ...]:
    """Return numbers as they are, else names; parts are named without their options if that is unambiguous.

    >>> labels_of("merge", ["rda", "trimmed_mean(trim=0.1)"]), labels_of("lead", [None, 2])
    (('rda', 'trimmed_mean'), ('none', '2'))
    """
    values = [as_typed(key, value) for value in values]
    if are_numbers(values):
        return tuple(values)
    texts = tuple(map(text_of, values))
    if key not in SETTINGS or not SETTINGS[key].slot:
        return texts
    names = tuple(short_name(text) for text in texts)
    return names if len(set(names)) == len(set(texts)) else texts


def short_name(part: str) -> str:
    """Return the name of a part, without options and digest.

    >>> short_name("trimmed_mean(trim=0.1)"), short_name("rda, mean from round 20")
    ('trimmed_mean', 'rda, mean from round 20')
    """
    try:
        return without_options(part).partition("@")[0]
    except ValueError:  # the history of a setting that changed during the run
        return part


def coordinate(key: str, values: Sequence[Any]) -> xr.Variable:
    """Return the dimension of a setting with these values."""
    labels = labels_of(key, values)
    attrs: dict[str, Any] = {}
    if key in SETTINGS:
        attrs[SETTING] = key
    if key in LEARNING_RATES and are_numbers(values):
        attrs["grid_edges"] = [min(values), max(values)]
    if any(str(label) != text_of(value) for label, value in zip(labels, values, strict=True)):
        attrs[SPELLED_OUT] = json.dumps(dict(zip(map(text_of, values), labels, strict=True)))
    return xr.Variable(key, list(labels), attrs)


def renamed_settings(runs: xr.Dataset) -> dict[str, str]:
    """Return the key of each coordinate that was renamed, as by ``runs.rename(sync_interval="H")``."""
    names = {}
    for name, labels in runs.coords.items():
        key = labels.attrs.get(SETTING, labels.attrs.get("long_name"))  # studies from before 0.27 have only the latter
        if isinstance(key, str) and key in SETTINGS and key not in runs and key not in runs.dims:
            names[key] = str(name)
    return {name: key for key, name in names.items()}
