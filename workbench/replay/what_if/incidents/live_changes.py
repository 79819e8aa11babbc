"""Changes of settings that were made while a parent ran: by its user, or by its work policy."""

from bisect import bisect_right
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from workbench.config.stored_keys import documented_key, stored_key
from workbench.faults.incident_name import CHANGE, IncidentName
from workbench.protocol.events import SettingsRequested
from workbench.protocol.records import Kind
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer.policy_view import overlaps
from workbench.replay.what_if.parent import ParentRun


class RecordedChange(NamedTuple):
    """A request for other settings that the syncer accepted."""

    number: int  # among the run's live changes, from 1
    time_ns: int
    event: int  # of its record
    input_number: int  # of the request
    values: dict[str, Any]
    began_ns: int  # start of training, from which the time in its name counts

    @property
    def name(self) -> IncidentName:
        time_s = (self.time_ns - self.began_ns) / SECOND
        return IncidentName(CHANGE, describe_settings(self.values), time_s, self.number)

    def is_called(self, name: int | str) -> bool:
        """Return whether a name in ``without`` means this change: ``change``, ``change:NUMBER``, or one of its keys."""
        return name in (CHANGE, f"{CHANGE}:{self.number}", *self.values, *map(stored_key, self.values))


def describe_settings(values: Mapping[str, Any]) -> str:
    return ", ".join(f"{key} = {value}" for key, value in values.items())


def read_live_changes(parent: ParentRun) -> list[RecordedChange]:
    """Return a run's live changes in order, without those that the syncer made by itself.

    A change counts if it answers a request for settings. A quarantine or a decision of the work policy does not.
    """
    changes: list[RecordedChange] = []
    for event, record in enumerate(parent.records):
        if record.kind != Kind.SETTING_CHANGED:
            continue
        input_number = bisect_right(parent.input_positions, event) - 1  # the last input before the record
        if input_number < 0 or parent.inputs[input_number].time_ns != record.time_ns:
            continue
        request = parent.decode_input(input_number)
        if isinstance(request, SettingsRequested) and request.who == record.detail.get("who"):
            changes.append(
                RecordedChange(
                    number=len(changes) + 1,
                    time_ns=record.time_ns,
                    event=event,
                    input_number=input_number,
                    values=request.values,
                    began_ns=parent.began_ns,
                )
            )
    return changes


def select_steered_keys(parent: ParentRun, keys: Iterable[str]) -> list[str]:
    """Return those of the ``keys`` that the run's work policy has set."""
    steered = [key for change in parent.select(Kind.SETTING_CHANGED) for key in change.detail.get("steers", ())]
    steered = list(map(documented_key, steered))
    return [key for key in keys if overlaps(key, steered)]
