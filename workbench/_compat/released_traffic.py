"""The count of a run's traffic from its records, as earlier releases had it. Today it is read from the tables."""

from collections.abc import Iterable, Sequence

from workbench.protocol.records import Kind, Record
from workbench.protocol.traffic import Traffic, update_bytes


def traffic_of(records: Iterable[Record], sizes: Sequence[int]) -> Traffic:
    """Return the traffic of a run with fragments of these ``sizes`` [parameters]."""
    up = down = 0
    for record in records:
        if record.kind == Kind.FRAGMENT_CAPTURED:
            up += record.detail["bytes"]
        elif record.kind == Kind.UPDATE_SENT:
            down += update_bytes(record, sizes)
    return Traffic(up, down)
