"""Contributions that outlive a round (docs/design/protocol.md, "Late contributions").

A PULL that no round waits for is a `Reservation`. Its answer is buffered, and the next merge of the fragment takes it.
Until then the learner gets no newer version of the fragment (`updates.is_withheld`). So every UPDATE still decides all
earlier contributions, and no fold lies between a capture and its merge.
"""

from typing import Any

from workbench.protocol.actions import Release
from workbench.protocol.messages import Fragment
from workbench.protocol.records import Kind, process_of
from workbench.protocol.syncer.state import Member, Reservation, Round, SyncerCore, SyncerState, contribution_columns


def is_enabled(state: SyncerState) -> bool:
    """Return whether reservations are made; with a lead, learners wait for rounds instead."""
    return state.book.learner.lead is None


def max_age(state: SyncerState) -> int:
    """Return the largest age of a buffered contribution at its merge [versions]."""
    return state.book.policy.max_staleness if is_enabled(state) else 0


def reserve_late(core: SyncerCore, round_: Round, member: Member) -> None:
    """Keep a PULL valid although its round merges without the answer."""
    state = core.state
    pull = round_.pulls[member.learner]
    if max_age(state) and pull.base_version == state.versions[round_.p] and not member.quarantined:
        member.reserved[round_.p] = Reservation(round_.t, pull.base_version, round_.settings.codec, pull.sent_at)


def find_reservation(member: Member, message: Any) -> Reservation | None:
    """Return the unanswered reservation that a FRAGMENT or a refusal answers."""
    reservation = member.reserved.get(message.fragment)
    if reservation is None or reservation.contribution is not None:
        return None
    if isinstance(message, Fragment) and message.base_version != reservation.base_version:
        return None
    if (reservation.round, reservation.early) != (message.round, message.early):
        return None
    return reservation


def requested_codec(state: SyncerState, message: Fragment) -> str:
    """Return the codec in which the syncer still expects this fragment, "" if it does not."""
    member = state.members.get(message.learner)
    round_ = state.rounds.get(message.round)
    if member is not None and (reservation := find_reservation(member, message)):
        return reservation.codec
    return "" if round_ is None else round_.settings.codec


def list_buffered_members(state: SyncerState, p: int) -> list[Member]:
    """Return the learners whose contribution to fragment ``p`` waits for a merge, in order of arrival."""
    members = [m for m in state.members.values() if p in m.reserved and m.reserved[p].is_buffered]
    return sorted(members, key=lambda member: member.reserved[p].arrived_seq)


def move_into_round(core: SyncerCore, round_: Round, members: list[Member]) -> None:
    """Move buffered contributions into a round; their reservations last until it closes."""
    for member in members:
        reservation = member.reserved[round_.p]
        assert reservation.contribution is not None
        reservation.taken = True
        round_.contributions[member.learner] = reservation.contribution
        round_.left_out.pop(member.learner, None)
        _record(core, Kind.FRAGMENT_ARRIVED, member, round_.p, round_.t, reservation.codec)


def bases_to_keep(state: SyncerState, p: int) -> list[int]:
    """Return the versions of fragment ``p`` that reservations may need after its next merge."""
    oldest = state.versions[p] + 1 - max_age(state)
    reservations = (m.reserved[p] for m in state.members.values() if p in m.reserved)
    return sorted({r.base_version for r in reservations if not r.taken and r.base_version >= oldest})


def on_round_closed(core: SyncerCore, round_: Round) -> None:
    """End the reservations that a round took, and those whose base its merge did not keep."""
    for member in core.state.members.values():
        reservation = member.reserved.get(round_.p)
        if reservation is None:
            continue
        if reservation.taken:
            del member.reserved[round_.p]
        elif round_.merging and reservation.base_version not in (core.state.versions[round_.p], *round_.kept_bases):
            cancel_reservation(core, member, round_.p, "stale")


def _expired(state: SyncerState, member: Member) -> list[int]:
    """Return the fragments whose reservation is past the bound; all reserved ones of a quarantined learner."""
    age = max_age(state)
    return [p for p, r in member.reserved.items() if member.quarantined or state.versions[p] - r.base_version > age]


def _has_expired(state: SyncerState, member: Member) -> bool:
    return bool(member.reserved and _expired(state, member))


def expire(core: SyncerCore) -> None:
    """End the reservations past the bound, and those of quarantined learners."""
    for member in core.roster.members(core.roster.groups(_has_expired)[True]):
        for p in _expired(core.state, member):
            cancel_reservation(core, member, p, "quarantined" if member.quarantined else "stale")


def cancel_reservation(core: SyncerCore, member: Member, p: int, reason: str) -> None:
    """End a reservation unless a merge has taken it; a buffered contribution is dropped on record."""
    reservation = member.reserved[p]
    if reservation.taken:
        return
    if reservation.contribution is not None:
        _record(core, Kind.FRAGMENT_DROPPED, member, p, reservation.round, reason)
        if reservation.contribution.handle >= 0:
            core.out.append(Release(reservation.contribution.handle))
    del member.reserved[p]
    core.roster.touch(member)


def cancel_all(core: SyncerCore, member: Member, reason: str) -> None:
    for p in list(member.reserved):
        cancel_reservation(core, member, p, reason)


def payload_handles(state: SyncerState) -> list[int]:
    """Return the handles of all contributions that the syncer holds, in rounds and buffered."""
    contributions = [c for round_ in state.rounds.values() for c in round_.contributions.values()]
    for member in state.members.values():
        contributions += [r.contribution for r in member.reserved.values() if r.contribution and not r.taken]
    return [contribution.handle for contribution in contributions]


def _record(core: SyncerCore, kind: Kind, member: Member, p: int, t: int, reason: str) -> None:
    """Record that a contribution leaves the buffer."""
    reservation = member.reserved[p]
    age = max(core.state.versions[p] - reservation.base_version, 0)  # a resume may have rolled its base back
    core.record(
        kind,
        cause=reservation.cause,
        peer=process_of(member.learner),
        round=t,
        fragment=p,
        reason=reason,
        detail=reservation.detail | {"age": age},
        **contribution_columns(reservation.contribution),
    )
