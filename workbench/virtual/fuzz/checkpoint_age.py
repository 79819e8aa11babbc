"""Invariant 19 of docs/design/protocol.md: the newest checkpoint is never much older than its schedule allows."""

from __future__ import annotations

from typing import TYPE_CHECKING

from workbench.protocol.records import DECLINED, FOREVER, SYNCER, Kind, Record
from workbench.protocol.settings import SECOND
from workbench.virtual.fuzz.journal_checks import broken

if TYPE_CHECKING:
    from workbench.virtual.world import World

SLACK_NS = SECOND // 10
"""Time for a commit before a checkpoint, and for writing it."""


class CheckpointAgeChecker:
    """Time for which a checkpoint has been due, by the journal's complete checkpoints alone.

    A due checkpoint is complete within ``state_limit_s`` after the last bytes of a part. The time counts while the
    syncer runs and has a learner with a state. A suspended syncer merges nothing, so its suspension ages no checkpoint,
    complete or in progress.
    """

    def __init__(self) -> None:
        self._rounds = 0  # closed ones that count towards ``checkpoint_every``
        self._begun = (0, 0)  # time and rounds at the cut of the last checkpoint that began
        self._newest = (0, 0)  # the same of the newest complete one
        self._waits_since = 0
        self._rounds_due_at = FOREVER
        self._flowed_at = 0

    def note(self, world: World, record: Record) -> None:
        """Follow a record of the journal."""
        if record.process != SYNCER:
            return
        if record.kind == Kind.MERGE_COMMITTED or (record.kind == Kind.ROUND_SKIPPED and record.reason == DECLINED):
            self._rounds += 1
        elif record.kind == Kind.CHECKPOINT_RECORDED:
            self._begun = (world.now, self._rounds)
        elif record.kind == Kind.CHECKPOINT_COMPLETED:
            self._begin_interval(world, self._begun)
        elif record.kind == Kind.SELF_STOPPED:
            self._skip_suspension(world, round(record.value * SECOND))
        elif record.kind == Kind.SYNCER_STARTED or record.reason == "every learner is gone":
            self._begin_interval(world, (world.now, self._rounds))
        if 0 < world.fixed.checkpoint_every_merges <= self._rounds - self._newest[1]:
            self._rounds_due_at = min(self._rounds_due_at, world.now)

    def _begin_interval(self, world: World, cut: tuple[int, int]) -> None:
        self._newest = cut
        self._waits_since = world.now
        self._rounds_due_at = FOREVER

    def _skip_suspension(self, world: World, gap_ns: int) -> None:
        self._begun = (self._begun[0] + gap_ns, self._begun[1])
        self._newest = (self._newest[0] + gap_ns, self._newest[1])
        self._waits_since = world.now

    def note_flow(self, world: World) -> None:
        """Note that bytes of a part have reached the syncer."""
        self._flowed_at = world.now

    def check(self, world: World) -> None:
        """Raise `InvariantBroken` if a checkpoint is overdue."""
        syncer = world.syncer
        fixed = world.fixed
        state = syncer.machine.state
        is_running = syncer.alive and syncer.started and not (syncer.stops or syncer.queue)
        has_learner = any(member.connected and member.healed for member in state.members.values())
        if not (is_running and has_learner and state.began) or state.ending:
            self._waits_since = FOREVER
            return
        self._waits_since = min(self._waits_since, world.now)
        time_due_at = self._newest[0] + fixed.checkpoint_every_ns if fixed.checkpoint_every_ns else FOREVER
        due_at = max(min(time_due_at, self._rounds_due_at), self._waits_since)
        limit = max(due_at, self._flowed_at) + fixed.state_limit_ns
        if world.now > limit + SLACK_NS:
            broken("19: a checkpoint is overdue", f"due since {due_at / SECOND:.3f} s, at {world.now / SECOND:.3f} s")
