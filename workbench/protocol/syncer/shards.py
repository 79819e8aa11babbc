"""Shards: processes that hold and merge the syncer's fragments (docs/design/protocol.md, "Shards").

A shard decides nothing, so the machine needs only three rules for it:

1. A learner has one UPDATE at the transport for each shard, since each has a link of its own.
2. A lost shard takes payloads and orders with it. The syncer then starts again from its journal, as after its own
   crash. No learner can connect until every shard has joined.
3. The run ends only when the last versions are back at the syncer.
"""

from collections.abc import Sequence

import msgspec

from workbench.protocol.actions import CollectFragments, Fail, Restart
from workbench.protocol.events import FragmentsCollected, ShardJoined, ShardLost
from workbench.protocol.records import FOREVER, LOST_DISK, SYNCER, Kind, Record, label_of_shard
from workbench.protocol.syncer.state import Shards, SyncerCore, SyncerState

SILENCE_LIMITS = 3
"""Silence after which a shard is lost, in multiples of ``heartbeat_limit_s``. No merge can do without it anyway."""


def shard_of(fragment: int, num_shards: int) -> int:
    """Return the shard that holds a fragment. Without shards it is 0, which then stands for the syncer.

    >>> [shard_of(fragment, 3) for fragment in range(5)], shard_of(4, 0)
    ([0, 1, 2, 0, 1], 0)
    """
    return fragment % max(num_shards, 1)


def select_shard_sizes(sizes: Sequence[int], shard: int, num_shards: int) -> list[int]:
    """Return the sizes of the fragments as a shard has them: 0 for those of the others."""
    return [size if shard_of(fragment, num_shards) == shard else 0 for fragment, size in enumerate(sizes)]


def count_shards(state: SyncerState) -> int:
    """Return the number of shards at the syncer's last start; 0 if it merges by itself."""
    return state.shards.count if state.shards else 0


def list_missing(state: SyncerState) -> list[int]:
    """Return the shards that have not joined this process of the syncer."""
    if not state.shards:
        return []
    return [shard for shard in range(state.shards.count) if shard not in state.shards.joined]


def begin(state: SyncerState, num_shards: int) -> None:
    """Expect so many shards, at a start of the syncer."""
    state.shards = Shards(count=num_shards) if num_shards else msgspec.UNSET


def restore(state: SyncerState, record: Record) -> None:
    """Follow a record of the journal, so that a resume knows the shards, and whether their disks can be used."""
    if record.kind == Kind.SYNCER_STARTED:
        begin(state, record.detail.get("shards", 0))
    elif record.kind == Kind.SHARD_LOST and record.reason == LOST_DISK and state.shards:
        state.shards.has_lost_disk = True


def on_joined(core: SyncerCore, event: ShardJoined) -> None:
    """Record a shard that holds the journal's versions of its fragments, and listens for learners."""
    shards = core.state.shards
    if shards and event.shard in list_missing(core.state):
        shards.joined.append(event.shard)
        core.record(Kind.SHARD_JOINED, peer=SYNCER, value=float(event.shard), detail=event.identity.copy())
        if not list_missing(core.state):
            _await_learners(core.state, core.now)


def _await_learners(state: SyncerState, now_ns: int) -> None:
    """Leave learners time to connect, which none could while a shard was missing. Else the first would begin alone."""
    fixed = state.fixed
    state.start_until = max(state.start_until, now_ns + min(fixed.start_limit_ns, fixed.heartbeat_limit_ns))


def on_lost(core: SyncerCore, event: ShardLost) -> None:
    """Record the loss of a shard, and start again. If it has lost merges, only a resume can go on."""
    core.record(Kind.SHARD_LOST, peer=SYNCER, value=float(event.shard), reason=event.reason)
    if event.reason == LOST_DISK:
        line = f"{label_of_shard(event.shard)} no longer has the last merges of its fragments"
        core.out.append(Fail(f"{line}; workbench resume goes back to the last checkpoint"))
    else:
        core.out.append(Restart())


# The end of a run


def on_stop(core: SyncerCore) -> None:
    """Limit the wait for missing shards, since the end of the run was requested."""
    shards = core.state.shards
    if shards:
        shards.give_up_at = min(shards.give_up_at, core.now + core.state.fixed.heartbeat_limit_ns)


def collect_last_versions(core: SyncerCore) -> bool:
    """Order the current versions back to the syncer, once. Return whether the end of the run must still wait."""
    state = core.state
    shards = state.shards
    if not shards or shards.collected == state.versions:
        return False
    if shards.collecting != state.versions:
        shards.collecting = list(state.versions)
        core.out.append(CollectFragments(list(state.versions)))
    return core.now < find_give_up_ns(state)


def on_collected(core: SyncerCore, event: FragmentsCollected) -> None:
    if core.state.shards:
        core.state.shards.collected = list(event.versions)


def is_collecting(state: SyncerState) -> bool:
    """Return whether only the last versions keep the run from ending."""
    shards = state.shards
    return isinstance(shards, Shards) and shards.collecting == state.versions != shards.collected


def find_give_up_ns(state: SyncerState) -> int:
    """Return when the run ends without its last versions, which then stay on the shards for a resume [ns]."""
    if state.shards and list_missing(state):
        return state.shards.give_up_at
    return FOREVER
