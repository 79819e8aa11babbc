"""Warnings about faults that end after a duration which nobody has given."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from workbench.config.aliases import word_of
from workbench.faults.kinds import DOWN, FAULTS, FOR, LASTING_KINDS, LATER, SYNCER_KINDS

DURATIONS = (FOR, DOWN, LATER)


def describe_default_durations(tables: Iterable[Any]) -> tuple[str, ...]:
    """Return a line for each kind of fault that has a duration, and a table without one.

    >>> describe_default_durations([{"kind": "delay", "learner": 2}, {"kind": "kill", "learner": 1, "down_s": 3}])
    ('the fault delay without for_s ends after 3 s; with for_s = 0 it lasts until healed',)
    """
    lines = []
    for table in tables:
        kind = word_of(str(table.get("kind")), tuple(FAULTS)) if isinstance(table, Mapping) else None
        if kind not in FAULTS:  # whoever makes the faults refuses it
            continue
        duration = next((parameter for parameter in FAULTS[kind].parameters if parameter in DURATIONS), None)
        if duration is None or any(parameter.key in table for parameter in DURATIONS):
            continue
        line = f"{kind} without {duration.key} ends after {duration.usual:g} s"
        if kind in LASTING_KINDS:
            line += "; with for_s = 0 it lasts until healed"
        elif duration == DOWN and kind not in SYNCER_KINDS:
            line += "; with down_s = 0 the learner stays down"
        lines.append(f"the fault {line}")
    return tuple(dict.fromkeys(lines))
