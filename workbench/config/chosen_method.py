"""The method that a configuration stores; `workbench.config.methods` reads and changes it."""

from collections.abc import Callable, Mapping
from copy import replace
from dataclasses import dataclass, field
from typing import Any, NamedTuple

DEFAULT_METHOD = "decoupled"
"""Method whose settings are the defaults of `RunConfig`."""


class MergeCount(NamedTuple):
    """A number of merges, with the pace at which it was given. It is stored as a list."""

    merges: float
    merges_per_sync_interval: float
    sync_interval: int  # [steps]


@dataclass(frozen=True)
class ChosenMethod:
    """Method of a configuration, and the user's values that a switch of the method puts back; keys are dotted."""

    name: str = DEFAULT_METHOD
    replaced: Mapping[str, Any] = field(default_factory=dict)  # the user's values where the method has others
    # By method, its settings that the user had overridden when switching away from it.
    overrides: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    counts: Mapping[str, MergeCount] = field(default_factory=dict)  # rounds and intervals, as the user gave them
    fixed_period: bool = False  # data_parallel: the stored form of the sync interval among the keys that the user gave

    def rename_keys(self, rename: Callable[[Mapping[str, Any]], dict[str, Any]]) -> ChosenMethod:
        """Return a copy with ``rename`` applied to each table of settings."""
        overrides = {method: rename(values) for method, values in self.overrides.items()}
        return replace(self, replaced=rename(self.replaced), overrides=overrides, counts=rename(self.counts))
