"""Warnings about faults that end after a default duration, because the user has given none."""

from collections.abc import Iterable, Mapping
from typing import Any

from workbench.config.aliases import word_of
from workbench.faults.kinds import DOWN, FAULTS, FOR, LASTING_KINDS, LATER, SYNCER_KINDS

DURATIONS = (FOR, DOWN, LATER)
"""The parameters that give a fault's duration. A kind has at most one of them."""


def describe_default_durations(tables: Iterable[Any]) -> tuple[str, ...]:
    """Return one warning for each kind of fault whose duration some table leaves out.

    Invalid tables are passed over, since building their faults refuses them.

    Examples
    --------
    >>> describe_default_durations([{"kind": "delay", "learner": 2}, {"kind": "kill", "learner": 1, "down_s": 3}])
    ('the fault delay without for_s ends after 3 s; with for_s = 0 it lasts until healed',)
    """
    warning_by_kind = {}
    for table in tables:
        if not isinstance(table, Mapping) or any(duration.key in table for duration in DURATIONS):
            continue
        kind = word_of(str(table.get("kind")), tuple(FAULTS))
        if kind not in FAULTS:
            continue
        for duration in DURATIONS:
            if duration not in FAULTS[kind].parameters:
                continue
            warning = f"the fault {kind} without {duration.key} ends after {duration.usual:g} s"
            if kind in LASTING_KINDS:
                warning += "; with for_s = 0 it lasts until healed"
            elif duration == DOWN and kind not in SYNCER_KINDS:
                warning += "; with down_s = 0 the learner stays down"
            warning_by_kind[kind] = warning
    return tuple(warning_by_kind.values())
