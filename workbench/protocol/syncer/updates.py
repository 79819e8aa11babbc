"""UPDATEs and notices to learners, with one waiting version for each fragment, and one rule to send again."""

from __future__ import annotations

from workbench.algorithms.recent_differences import count_worth_keeping
from workbench.config.requirements import ALL_GATHER
from workbench.protocol.details import Detail
from workbench.protocol.messages import Notice, Update
from workbench.protocol.records import UNSET, Kind, ema, process_of
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer import loop_end
from workbench.protocol.syncer.state import Member, SentUpdate, SyncerCore, SyncerState

DIFFERENCE_TRIES = 3
"""Sendings of one version as differences, after which a learner gets it whole: it may decode them to other bits."""


def gathers(state: SyncerState) -> bool:
    """Return whether the difference to a version is the contributions that made it."""
    return state.fixed.topology == ALL_GATHER and state.flags.gathers_contributions


def note_difference(state: SyncerState, p: int, version: int, metrics: Detail) -> None:
    """Keep the size of the difference to a new version, from the ``metrics`` of its merge."""
    by_fragment = state.difference_bytes or {}
    if "update_bytes" not in metrics:
        by_fragment.pop(p, None)  # earlier differences do not lead to this version
        return
    if "gathered_bytes" in metrics:
        by_learner = {pair[0]: pair[1] for pair in metrics["gathered_bytes"]}
        state.gathered_bytes = (state.gathered_bytes or {}) | {p: (version, by_learner)}
    sizes = by_fragment.get(p, {}) | {version: metrics["update_bytes"]}
    count = count_worth_keeping(list(sizes.values()), metrics["whole_bytes"])
    state.difference_bytes = by_fragment | {p: {v: nbytes for v, nbytes in sizes.items() if v > version - count}}


def _difference_bytes(state: SyncerState, member: Member, p: int, version: int) -> int:
    """Return the bytes of the differences from a learner's base to ``version``; 0 if it gets the whole fragment.

    They start at the base that it has reported, not at the last version sent, so no lost UPDATE makes them useless.
    """
    sizes = (state.difference_bytes or {}).get(p, {})
    if member.base[p] + 1 not in sizes or _tries(member, p, version) >= DIFFERENCE_TRIES:
        return 0
    return sum(nbytes for v, nbytes in sizes.items() if member.base[p] < v <= version)


def _own_bytes(state: SyncerState, member: Member, p: int, version: int) -> int:
    """Return the bytes of a learner's own contribution that the difference to ``version`` can do without.

    A second sending has them: the contribution may be that of an earlier process of this learner.
    """
    newest, by_learner = (state.gathered_bytes or {}).get(p, (UNSET, {}))
    is_next = version == newest == member.base[p] + 1
    return by_learner.get(member.learner, 0) if is_next and not _tries(member, p, version) else 0


def _tries(member: Member, p: int, version: int) -> int:
    sent = member.sent.get(p)
    return sent.tries if sent is not None and sent.version == version else 0


def broadcast(core: SyncerCore, p: int, grace_ended_at: int) -> None:
    """Send the new version of ``p`` to every connected learner, merged or not."""
    state = core.state
    connected = [m.learner for m in state.members.values() if m.connected]
    state.sync_since[p] = grace_ended_at if connected else UNSET
    for learner in connected:
        enqueue(core, state.members[learner], p)


def enqueue(core: SyncerCore, member: Member, p: int) -> None:
    """Queue the current version of ``p`` for the learner; it replaces an older waiting one."""
    # The last version would lift a learner beyond its loop's end before it has made its steps.
    is_final = loop_end.is_last(core.state, core.state.version_rounds[p]) and member.base[p] >= 0
    if is_final or is_withheld(core, member, p):
        member.pending.pop(p, None)
        return
    member.pending[p] = core.state.versions[p]
    pump(core, member)


def is_withheld(core: SyncerCore, member: Member, p: int) -> bool:
    """Return whether the learner must stay on its base, because work on that may still be merged."""
    return p in member.reserved and member.reserved[p].base_version < core.state.versions[p]


def pump(core: SyncerCore, member: Member) -> None:
    """Hand the next waiting UPDATE to the transport, which takes one at a time."""
    if member.in_hand != UNSET or not member.pending or not member.connected:
        return
    state = core.state
    p = next(iter(member.pending))
    version = member.pending.pop(p)
    member.in_hand = p
    if state.flags.avoids_narrow_donors:
        member.in_hand_since = core.now
    member.offered[p] = version
    anew = member.anew[p]
    was_buffered = member.merged_buffered.get(p) == member.last_merged[p]
    merged_version, link_bytes = member.link_bytes.get(p, (UNSET, None))
    nbytes = _difference_bytes(state, member, p, version)
    own_bytes = _own_bytes(state, member, p, version) if nbytes else 0
    nbytes -= own_bytes
    base_version = member.base[p] if nbytes else -1
    origin = core.record(
        Kind.UPDATE_SENT,
        peer=process_of(member.learner),
        fragment=p,
        version=version,
        round=state.version_rounds[p],
        value=1.0 if anew else 0.0,
        base_version=base_version,
        detail={"bytes": nbytes} if nbytes else {},
    )
    core.send(
        member,
        Update,
        bulk=True,
        fragment=p,
        version=version,
        round=state.version_rounds[p],
        last_merged=member.last_merged[p],
        last_merged_step=member.last_merged_step[p],
        anew=anew,
        origin=origin,
        global_step=state.global_step or 0,
        renewal=member.renewal,
        # the steps that it keeps were made before these versions, so the bound holds for them too
        carry=was_buffered and version - member.last_merged[p] < state.book.policy.max_staleness,
        link_bytes=link_bytes if merged_version == version else None,
        base_version=base_version,
        nbytes=nbytes,
        without=member.learner if own_bytes else -1,
    )


def _connection(state: SyncerState, member: Member) -> int:
    return member.connection


def on_handed_off(core: SyncerCore, connection: int, p: int, version: int) -> None:
    """Note that the transport took an UPDATE; the first one of a version ends the sync time of its round."""
    state = core.state
    for member in core.roster.members(core.roster.groups(_connection)[connection]):
        if member.connected and member.in_hand == p:
            member.in_hand = UNSET
            member.sample_hand_off(core.now)
            tries = _tries(member, p, version) + 1 if state.difference_bytes else 0
            member.sent[p] = SentUpdate(version, core.now, tries)
            if version == state.versions[p] and state.sync_since[p] != UNSET:
                state.sample_sync(core.now - state.sync_since[p])
                state.sync_since[p] = UNSET
            pump(core, member)
            return


def on_bases_reported(core: SyncerCore, member: Member) -> None:
    """Handle the bases in a METADATA: their versions have arrived; missing ones are sent again unless in flight."""
    state = core.state
    for p in list(member.sent):
        sent = member.sent[p]
        if member.base[p] >= sent.version and not member.anew[p]:
            member.send_ema = ema(member.send_ema, core.now - sent.at)
            del member.sent[p]
    # The only rule for sending again. It serves lost messages, cut links, new processes and a restarted syncer alike.
    for p, version in enumerate(state.versions):
        if (member.base[p] < version or member.anew[p]) and not _on_its_way(core, member, p, version):
            enqueue(core, member, p)


def _on_its_way(core: SyncerCore, member: Member, p: int, version: int) -> bool:
    if p in member.pending or member.in_hand == p:
        return True
    sent = member.sent.get(p)
    if sent is None or sent.version != version:
        return False
    # Reports of arriving bytes may be further apart than the send times of a link that was fast until now.
    if core.now - member.downloaded_at < core.state.fixed.heartbeat_limit_ns:
        return True
    patience = 2 * (member.send_ema if member.send_ema >= 0 else SECOND)
    if member.source == "snapshot" and core.state.flags.awaits_checkpoint_reader:
        # It folds nothing meanwhile, and would get the whole model every few seconds.
        patience = max(patience, core.state.fixed.state_limit_ns)
    return core.now - max(sent.at, member.downloaded_at) < patience


def notify(core: SyncerCore, t: int) -> None:
    """Tell every connected learner that a round was closed without an update."""
    for member in core.state.members.values():
        if member.connected:
            core.send(member, Notice, round=t)
