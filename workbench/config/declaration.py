"""Declaration of a setting: a field of a dataclass, with its range, its spellings and when it may change."""

import dataclasses
import math
from collections.abc import Mapping
from copy import replace
from dataclasses import dataclass, field
from types import NoneType
from typing import Any, Literal, get_args


@dataclass(frozen=True, kw_only=True)
class Earlier:
    """The value of a setting in configurations that were stored before its key existed."""

    beside: str  # an older key, whose presence tells a stored configuration from a few lines of a user
    value: Any = None
    same_as: str = ""  # another key, which has the value
    only_with: tuple[Any, ...] = ()  # a condition in the form of `Setting.acts_with`
    added_with: str = ""  # a key of the same age, which must be missing too

    def applies_to(self, stored: Mapping[str, Any]) -> bool:
        """Return whether some values by key, which lack the setting, are of its earlier time."""
        if self.beside not in stored or self.added_with in stored:
            return False
        if self.same_as and self.same_as not in stored:
            return False
        return holds(self.only_with, stored)

    def value_in(self, stored: Mapping[str, Any]) -> Any:
        if self.same_as:
            return stored[self.same_as]
        return self.value


def holds(condition: tuple[Any, ...], values: Mapping[str, Any]) -> bool:
    """Return whether values by key meet a condition in the form of `Setting.acts_with`.

    >>> holds(("grace", "fixed"), {"grace": "none"}), holds(("overlap",), {"overlap": 2}), holds((), {})
    (False, True, True)
    """
    if not condition:
        return True
    key, *allowed = condition
    if allowed:
        return values.get(key) in allowed
    return bool(values.get(key))


@dataclass(frozen=True)
class Setting:
    """Declaration of a setting, except its key."""

    default: Any
    help: str  # description in one line, with the unit
    low: float = -math.inf  # range of a number, ends included
    high: float = math.inf
    choices: tuple[str, ...] = ()  # allowed words
    slot: str = ""  # folder of ``workbench/algorithms`` whose files are the choices, beside a custom function
    # When a change during a run takes effect: ``policy`` at once, also on waiting rounds; ``merge`` on rounds opened
    # later; ``learner`` at each learner's next step. Empty: it cannot change.
    live: Literal["", "policy", "merge", "learner"] = ""
    # How a what-if changes it: ``exact`` recomputes the recorded schedule; ``schedule`` reruns the protocol from the
    # first difference on; ``start`` reruns it from the beginning. Empty: it is refused, for the reason ``why_not``.
    what_if: Literal["", "exact", "schedule", "start"] = ""
    why_not: str = ""
    acts_with: tuple[Any, ...] = ()  # another key, and its values that this one needs for an effect; none: any but 0
    clock: str = ""  # ``real`` or ``virtual`` if it only has an effect with that clock
    per_machine: bool = False  # a standalone learner may have another value than the syncer
    aliases: tuple[str, ...] = ()  # further keys, from the paper and from other trainers
    in_baseline: bool = True  # the data-parallel baseline of a run keeps its value, and does not take the default
    # The next three let a new setting leave the runs and processes of earlier releases as they are.
    written_if_set: bool = False  # the default is left out of ``config.toml``, so digests and cache keys stay
    unclaimed: str = ""  # value, as text, that a standalone learner does not send: an older syncer knows no such key
    earlier: Earlier | None = None  # needed if the default is not what earlier releases did
    kind: type = str  # type of the value; this and the next two follow from the annotation
    optional: bool = False  # the value may be none
    several: bool = False  # the value is a list

    @property
    def stored_type(self) -> Any:
        """Type of a single value; a number with a slot may be the text of a function instead."""
        if self.slot:
            return self.kind | str
        return self.kind


def setting(default: Any, help: str, low: float = -math.inf, high: float = math.inf, **attributes: Any) -> Any:
    """Declare a setting as a field of a configuration class.

    Parameters
    ----------
    default
        Its value if none is given.
    help
        Description in one line, with the unit.
    low, high
        Range of a number, ends included.
    **attributes
        Further attributes of `Setting`.
    """
    return field(default=default, metadata={"setting": Setting(default, help, low, high, **attributes)})


def shared(**attributes: Any) -> dict[str, Any]:
    """Return metadata for a group's field: attributes of `Setting` for all settings of the group without them."""
    return {"shared": attributes}


def declared(spec: dataclasses.Field[Any], annotation: Any, of: dataclasses.Field[Any] | None = None) -> Setting:
    """Return the declaration of a field, with its type and the attributes of its group.

    Parameters
    ----------
    spec
        A field that `setting` has made.
    annotation
        Its type, such as ``int | None`` or ``tuple[float, ...]``.
    of
        The field of `RunConfig` that holds its group, if it is in one.
    """
    declaration: Setting = spec.metadata["setting"]
    inherited = {}
    if of is not None:
        inherited = {name: value for name, value in of.metadata["shared"].items() if not getattr(declaration, name)}
    kind, *rest = get_args(annotation) or (annotation,)
    return replace(declaration, kind=kind, optional=NoneType in rest, several=Ellipsis in rest, **inherited)


POLICY: dict[str, Any] = {"live": "policy", "what_if": "schedule"}
MERGE: dict[str, Any] = {"live": "merge", "what_if": "exact"}
LEARNER: dict[str, Any] = {"live": "learner", "what_if": "exact"}
"""Attributes that many settings have in common."""
