"""The revision of the protocol's rules. The machines have one set of rules, and a tape says which one made it.

The syncer records the number in SYNCER_STARTED and sends it in WELCOME. Only the machines of the same revision repeat a
tape's decisions. A replay of the arithmetic reads all that it needs from the records, so it works for any revision.

To change a rule, raise `NEWEST`, and keep no branch for the old rule.
"""

from collections.abc import Iterable

from workbench.protocol.details import Detail
from workbench.protocol.records import SYNCER, Kind, Record
from workbench.utils.stored_versions import check_known

NEWEST = 35
"""Revision of these machines."""
FIRST = 0
"""Revision of runs without a recorded number."""

# Revisions by which readers tell what a stored run means, or whether a later rule could have changed it.
LARGE_CHECKPOINTS = 19
STATEFUL_PARTS = 20
EVAL_PARAMS = 21
EQUAL_PARTS = 22
MEASURED_BUDGETS = 23
WAITING_DONORS = 24
NEGATIVE_LOSSES = 25
REAL_FAILURES = 26
OWN_RATES = 27
ONE_GATE = 28
NO_WASTE = 29
TRUE_COSTS = 30
LASTING_CORRUPTIONS = 33
TRUE_BYTES = 33
RELEASED_ROWS = 33
SHARDS = 34
RETURNING_LEARNERS = 35


def check_rules(revision: object, where: str) -> None:
    """Raise `NewerRelease` for a revision above `NEWEST`, under which the machines here would decide otherwise."""
    check_known(where, "rule revision", revision, NEWEST)


def rules_of(start: Detail) -> int:
    """Return the revision in the detail of a SYNCER_STARTED record."""
    return int(start.get("rules", FIRST))


def recorded_rules(records: Iterable[Record]) -> int | None:
    """Return the oldest revision under which a syncer started in these records; None if none did."""
    starts = (record for record in records if record.kind == Kind.SYNCER_STARTED and record.process == SYNCER)
    return min((rules_of(start.detail) for start in starts), default=None)


def is_earlier(revision: int | None) -> bool:
    """Return whether a run has an earlier revision, whose decisions these machines need not repeat.

    >>> is_earlier(FIRST), is_earlier(NEWEST), is_earlier(None)
    (True, False, False)
    """
    return revision is not None and revision < NEWEST
