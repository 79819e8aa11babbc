"""Revisions of the protocol's rules: a run keeps its initial rules.

The syncer records the number in SYNCER_STARTED and sends it in WELCOME. So a tape with older rules replays with equal
records, and an older run continues after a resume with its own rules. A machine checks ``state.rules >= NAME``. To
change a rule, add a constant with the next number and make it `NEWEST`.
"""

from __future__ import annotations

from collections.abc import Iterable

from workbench.protocol.records import SYNCER, Kind, Record

FIRST = 0
"""Rules of runs without a recorded number."""
FAR_LINKS = 1
"""A round with K fragments waits for the others only within the overlap."""
CHECKPOINTS_WAIT = 2
"""A snapshot waits until at least one learner is connected."""
STATES_HEAL = 3
"""A learner whose state holds NaN or infinity replaces it, never passes it on, and leaves quarantine by itself."""
BUSY_MACHINES = 4
"""A learner with a slower link than the others delays no round, even if all pulls take long."""
FAR_PACE = 5
"""Learners that cannot be merged, for example because of a slow link, count for the pace; slower ones replace them."""
LATE_MERGES = 6
"""Far and slow learners are pulled early, and late contributions wait for the next merge. A staleness discount scales
the outer gradient, and optax optimisers get shaped tensors."""
EQUAL_SHARES = 7
"""The remainder of a global batch goes round the learners. With ``grace = all`` and ``lead = 0`` a round also waits for
learners that are still in their first step on its base."""
LATE_REMEDIES = 8
"""A starved learner's report names late merges in place of ``anchor = base``, unless their bound has room to spare."""
LEAD_AWAITS_UPDATE = 9
"""A learner with a lead waits for the UPDATE of a merged round, not only for the news that the round is closed."""
NEAR_PACE = 10
"""Learners that are pulled early, or whose late answer is awaited, cannot set the pace of rounds alone."""
DRAINED_LINKS = 11
"""A lagging learner gets no early PULL while several answers that are already too old are on their way."""
NEWEST = DRAINED_LINKS
"""Rules of new runs."""


def rules_of(record: Record) -> int:
    """Return the rules in a SYNCER_STARTED record."""
    return int(record.detail.get("rules", FIRST))


def recorded_rules(records: Iterable[Record]) -> int:
    """Return the initial rules of a run with these records."""
    started = (r for r in records if r.kind == Kind.SYNCER_STARTED and r.process == SYNCER)
    return next((rules_of(record) for record in started), FIRST)
