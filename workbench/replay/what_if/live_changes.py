"""Changes of settings that somebody made during a run, and the names by which a question leaves them out."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from workbench.config.aliases import documented_key
from workbench.faults.incident_name import CHANGE, IncidentName
from workbench.protocol.events import SettingsRequested
from workbench.protocol.records import Kind
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer.policy_view import overlaps
from workbench.replay.what_if.parent import ParentRun


class RecordedChange(NamedTuple):
    """An accepted request for other settings, numbered from 1; ``began_ns`` is the start of training."""

    number: int
    time_ns: int
    event: int  # of its record
    request: int  # number among the syncer's inputs
    values: dict[str, Any]
    began_ns: int

    @property
    def name(self) -> IncidentName:
        return IncidentName(CHANGE, settings_words(self.values), (self.time_ns - self.began_ns) / SECOND, self.number)

    def is_called(self, name: int | str) -> bool:
        """Return whether a name in ``without`` means this change; that of a setting means all that changed it."""
        return name in (CHANGE, f"{CHANGE}:{self.number}", *self.values, *map(documented_key, self.values))


def settings_words(values: Mapping[str, Any]) -> str:
    return ", ".join(f"{documented_key(key)} = {value}" for key, value in values.items())


def live_changes_of(parent: ParentRun) -> Sequence[RecordedChange]:
    """Return a run's live changes in order, without those that the syncer made by itself, such as a quarantine."""
    changes: list[RecordedChange] = []
    for event, record in enumerate(parent.records):
        if record.kind != Kind.SETTING_CHANGED or (number := bisect_right(parent.positions, event) - 1) < 0:
            continue
        request = parent.decoded(number)
        is_requested = isinstance(request, SettingsRequested) and request.who == record.detail.get("who")
        if is_requested and parent.inputs[number].time_ns == record.time_ns:
            changes.append(
                RecordedChange(len(changes) + 1, record.time_ns, event, number, request.values, parent.began_ns)
            )
    return changes


def steered_among(parent: ParentRun, keys: Iterable[str]) -> list[str]:
    """Return those of some keys that the run's work policy has set."""
    changes = (record for record in parent.records if record.kind == Kind.SETTING_CHANGED)
    steered = [key for record in changes for key in record.detail.get("steers", ())]
    return [key for key in keys if overlaps(key, steered)]
