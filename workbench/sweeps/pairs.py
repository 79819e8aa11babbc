"""The two values of a verdict, found among a sweep's labels however they are spelled."""

import json
from collections.abc import Sequence
from typing import Any

import xarray as xr

from workbench.analysis.run_sets.labels import SPELLED_OUT, are_numbers, short_name, text_of
from workbench.config.aliases import known_key
from workbench.config.keys import SETTINGS
from workbench.errors import ConfigError
from workbench.sweeps.training import axis_of
from workbench.sweeps.verdict_inputs import list_settings


def find_dimension(name: str, column: xr.DataArray) -> str:
    """Return the dimension of ``column`` that any spelling of a setting's key means; `ConfigError` if it has none."""
    dims = list_settings(column)
    name = str(name)  # a list or a dict gets the message below
    for spelling in (
        name,
        name.replace(".", "_"),
    ):  # outer.rate is outer_learning_rate unless the optimiser has such an option
        key = known_key(spelling, dims)
        if key in dims:
            return key
    raise ConfigError(f"{name} is no setting that these runs vary; allowed: {', '.join(dims) or 'none'}", key=name)


def find_pair(column: xr.DataArray, keys: Sequence[str], between: Any) -> tuple[str, tuple[Any, Any]]:
    """Return the one setting that has both values of ``between``, and their labels in the same order.

    Parameters
    ----------
    column : xarray.DataArray
        The compared variable, whose coordinates have the labels.
    keys : sequence of str
        The dimensions to search.
    between : object
        The user's two values: labels, or anything that `workbench.sweep` takes for them.

    Raises
    ------
    ConfigError
        These are not two different values, or no setting has both, or several do.
    """
    if isinstance(between, str) or not hasattr(between, "__len__"):
        raise _make_pair_error(between)
    values = list(between)
    if len(values) != 2:
        raise _make_pair_error(between)

    labels_by_key = {key: [_find_label(column[key], value) for value in values] for key in keys}
    matching_keys = [key for key in keys if None not in labels_by_key[key]]
    if not matching_keys:
        raise ConfigError(_describe_no_match(column, keys, values))

    # The numbers 1 and 2 mean a setting with these numbers rather than one with the texts "1" and "2".
    exact_keys = [key for key in matching_keys if all(map(_is_exact_label, labels_by_key[key], values, strict=True))]
    if exact_keys:
        matching_keys = exact_keys
    key = matching_keys[0]
    if len(matching_keys) > 1:
        raise ConfigError(f"{_name_pair(values)} are values of {' and of '.join(matching_keys)}; give key={key!r}")

    first, second = labels_by_key[key]
    if first == second:
        raise _make_pair_error(between)
    return key, (first, second)


def _is_exact_label(label: Any, value: Any) -> bool:
    """Return whether the user's value is the label itself, and not another spelling of it."""
    return isinstance(value, str | int | float) and label == value


def _find_label(coordinate: xr.DataArray, value: Any) -> Any:
    """Return the label that a user's value has in a coordinate; None if it has none."""
    if getattr(value, "shape", None) == ():  # a scalar of NumPy or xarray
        value = value.item()
    labels = coordinate.values.tolist()
    if isinstance(value, str | int | float) and value in labels:
        is_same_kind = isinstance(value, bool) == isinstance(labels[0], bool)  # Python takes True for 1
        if is_same_kind:
            return labels[labels.index(value)]

    label = _convert_to_label(coordinate, value)
    if label in labels:
        return label
    return None


def _convert_to_label(coordinate: xr.DataArray, value: Any) -> Any:
    """Return the label that a sweep over the coordinate's setting would give a value, such as a function.

    The coordinate need not have it. None if the setting refuses the value, or the sweep's short labels lack it.
    """
    key = str(coordinate.name)
    labels = coordinate.values.tolist()
    try:
        (label,) = axis_of(key, [value]).values  # as a configuration stores it
    except ConfigError:
        return None
    if not are_numbers([label, *labels]):
        label = text_of(label)

    if SPELLED_OUT in coordinate.attrs:
        short_labels = json.loads(coordinate.attrs[SPELLED_OUT])
        return short_labels.get(label)
    is_part = key in SETTINGS and SETTINGS[key].slot
    if is_part and label not in labels:  # earlier releases shortened the labels of parts without that attribute
        return short_name(label)
    return label


def _make_pair_error(between: Any) -> ConfigError:
    return ConfigError(f"between = {between!r:.60} must be two different values of one setting")


def _describe_no_match(column: xr.DataArray, keys: Sequence[str], values: Sequence[Any]) -> str:
    """Return the message that none of the settings ``keys`` has both values, with the labels that they do have."""
    settings = []
    for key in keys:
        labels = ", ".join(str(label) for label in column[key].values.tolist())
        settings.append(f"{key}: {labels}")
    message = f"no setting has the values {_name_pair(values)}; the sweep has {'; '.join(settings) or 'none'}"
    if any(callable(value) for value in values):
        message += "; a function that has changed since the sweep goes by its name"
    return message


def _name_pair(values: Sequence[Any]) -> str:
    """Return a user's two values for a message; a function goes by its name."""
    return " and ".join(getattr(value, "__name__", None) or str(value) for value in values)
