"""A plain count of a run's traffic from its records, against which that of the tape's tables is held."""

from workbench.protocol.records import Kind
from workbench.protocol.traffic import Traffic, update_bytes


def count_traffic(records, sizes):
    up = sum(record.detail["bytes"] for record in records if record.kind == Kind.FRAGMENT_CAPTURED)
    down = sum(update_bytes(record, sizes) for record in records if record.kind == Kind.UPDATE_SENT)
    return Traffic(up, down)
