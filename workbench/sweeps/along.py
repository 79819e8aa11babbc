"""The argument ``along`` of a sweep: the points at which its arms are compared. Reading it executes no code."""

import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from workbench.analysis.run_sets.curves import COSTS, CURVES, TARGET
from workbench.analysis.run_sets.figures import RUN_RECORD, TEXTS, VARIABLES
from workbench.analysis.run_sets.labels import are_numbers
from workbench.analysis.run_sets.points import PARAMETER_COUNT, TRIAL
from workbench.analysis.run_sets.sweep_files import ALONG, ARM, CHAOS
from workbench.config.aliases import known_key
from workbench.config.typed_numbers import unquoted_numbers
from workbench.config.typed_settings import TYPED, without_trust
from workbench.errors import ConfigError
from workbench.sweeps.arms import PAPER, SweepArm, read_arm
from workbench.sweeps.conditions import CONDITIONS, TOKENS_PER_PARAMETER
from workbench.utils.files import dotted
from workbench.utils.limits import RUNS_MAX, take_values

MODEL_SIZE = "model_size"
"""Name of an axis whose points are labelled by the parameter counts of their models."""
_OF_CURVES = (TARGET, *CURVES, *CURVES.values(), *COSTS.values())
_TAKEN_NAMES = (*VARIABLES, *TEXTS, *CONDITIONS, *_OF_CURVES, ARM, CHAOS, PAPER, PARAMETER_COUNT, RUN_RECORD, TRIAL)

type AlongSpec = Mapping[str, Sequence[Any] | np.ndarray | Mapping[Any, Mapping[str, Any]]] | None


class SweepPoints(NamedTuple):
    """The points of a sweep, in the user's order.

    Attributes
    ----------
    name : str
        A setting, a condition, `MODEL_SIZE`, or a name of the user's.
    values : tuple
        The values of the setting or condition, or else labels. Model sizes are numbered until they are counted.
    changes : tuple of SweepArm
        The settings and conditions of each point; empty if ``name`` is a setting.
    """

    name: str
    values: tuple[Any, ...]
    changes: tuple[SweepArm, ...] = ()

    def to_table(self) -> dict[str, Any]:
        """Return the argument that `read_points` reads as these points."""
        if not self.changes or self.name in CONDITIONS:
            return {self.name: self.values}
        tables = [{**point.conditions, **point.settings} for point in self.changes]
        if self.name == MODEL_SIZE:
            return {self.name: tables}
        return {self.name: dict(zip(map(str, self.values), tables, strict=True))}


def read_points(along: Any) -> SweepPoints:
    """Return the points that the argument ``along``, or the table of that name in a file, describes.

    Raises `ConfigError` unless it is one axis with distinct points.
    """
    name, points = _take_only_axis(along)
    if name == MODEL_SIZE:
        return _read_model_sizes(points)
    if isinstance(points, Mapping) and _are_tables(list(points.values())):
        return _read_labelled_points(name, points)

    name, values = _take_only_axis(without_trust(dotted(along)))  # TOML reads model.width as a table in a table
    if hasattr(values, "__array__"):
        values = np.asarray(values).tolist()
    if isinstance(values, str) or not isinstance(values, Sequence) or not values:
        raise _refusal(f"{name} = {values!r:.60} has no points; allowed: a list of values, or settings by label")
    values = tuple(take_values(name, values, RUNS_MAX))
    if name not in CONDITIONS:
        return SweepPoints(name, values)

    labels = _read_labels(name, values)
    if name in ("total_steps", TOKENS_PER_PARAMETER) and 0 in labels:
        raise _refusal(f"{name} = 0 would stand for the length of the preset; allowed: values above 0")
    return SweepPoints(name, labels, tuple(SweepArm(conditions={name: label}) for label in labels))


def _take_only_axis(along: Any) -> tuple[str, Any]:
    if not isinstance(along, Mapping) or len(along) != 1 or not isinstance(next(iter(along)), str):
        raise _refusal(
            f'{along!r:.60} is not one axis; allowed: a name with its points, as in {{"learners": [2, 4, 8]}}'
        )
    ((name, points),) = along.items()
    return name, points


def _are_tables(points: Any) -> bool:
    return isinstance(points, list | tuple) and bool(points) and all(isinstance(point, Mapping) for point in points)


def _read_model_sizes(tables: Any) -> SweepPoints:
    if not _are_tables(tables):
        example = '[{"model.width": 32}, {"model.width": 64}]'
        raise _refusal(
            f"{MODEL_SIZE} = {tables!r:.60}; allowed: a list with the settings of each model, as in {example}"
        )
    places = tuple(f"point {number}" for number in range(1, len(tables) + 1))
    return SweepPoints(MODEL_SIZE, places, tuple(map(read_arm, tables)))


def _read_labelled_points(name: str, tables: Mapping[Any, Mapping[str, Any]]) -> SweepPoints:
    if not name.isidentifier() or name in _TAKEN_NAMES or known_key(name, TYPED) in TYPED:
        raise _refusal(
            f"points with settings of their own cannot be named {name!r:.60}; allowed: a word that is no setting, "
            "condition or variable, such as 'scale'"
        )
    return SweepPoints(name, _read_labels(name, list(tables)), tuple(map(read_arm, tables.values())))


def _read_labels(name: str, values: Sequence[Any]) -> tuple[Any, ...]:
    """Return finite numbers if all values are or spell such numbers, and otherwise texts."""
    labels = [value.item() if isinstance(value, np.generic) else value for value in values]
    numbers = unquoted_numbers(labels)  # the keys of a TOML table are texts
    if are_numbers(numbers) and all(map(math.isfinite, numbers)):
        labels = numbers
    elif not all(isinstance(label, str) and label for label in labels):
        raise _refusal(f"{name} has the labels {labels!r:.60}; allowed: only finite numbers, or only texts")
    if len(set(labels)) < len(labels):
        raise _refusal(f"{name} = {labels!r:.60} holds a point twice; allowed: each once")
    return tuple(labels)


def _refusal(text: str) -> ConfigError:
    return ConfigError(f"{ALONG}: {text}", key=ALONG)
