"""Invariant 20 of docs/design/protocol.md: a transfer lasts while its bytes flow, and no longer than it is wanted.

A transfer is a peer's state for a joiner, or a fragment for a round. All times are in ns.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from workbench.faults.kinds import TO_SYNCER
from workbench.protocol.actions import Send
from workbench.protocol.messages import BULK, Fragment
from workbench.protocol.records import NEVER, SYNCER, Kind, Record, learner_of
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer.state import StateTransfer
from workbench.protocol.syncer.state_transfers import DONOR_STEPS
from workbench.virtual.durations import sending_ns
from workbench.virtual.fuzz.journal_checks import raise_broken
from workbench.virtual.network import VirtualConnection

if TYPE_CHECKING:
    from workbench.virtual.world import World

HARMLESS_FAULTS = ("bandwidth", "slow")
"""Faults that neither lose nor hold up a report of flowing bytes, or the cancellation of a state."""
SLACK_NS = SECOND // 2
"""Time for a report or a cancellation to arrive."""


@dataclass
class _StateOnLink:
    """A peer's state on a learner's link. Its bytes flow from when it is the first in its lane."""

    learner: int
    first_seen_at: int
    flows_since: int | None = None


class _Upload(NamedTuple):
    """A fragment that a learner has sent, and whose last byte leaves at ``leaves_at``."""

    connection: VirtualConnection
    sent_at: int
    leaves_at: int

    def is_on_link(self, now: int) -> bool:
        """Return whether its bytes are still leaving; a fragment that was lost has never occupied the link."""
        return now < self.leaves_at <= self.connection.free_at[TO_SYNCER][BULK]


class TransferChecker:
    """Check the syncer's decisions about transfers against what the network carries, not against drivers' reports."""

    def __init__(self) -> None:
        self._states: dict[tuple[int, int], _StateOnLink] = {}  # by request and direction
        self._uploads: dict[int, list[_Upload]] = {}  # by learner

        # The last time at which ...
        self._moved_at: dict[tuple[int, bool], int] = {}  # a state's link was busy, by request and whether relayed
        self._wanted_at: dict[int, int] = {}  # the syncer waited for a state, by request
        self._disturbed_at: dict[int, int] = {}  # a learner's messages could be lost or held up, by learner
        self._resumed_at = 0  # the syncer started, or continued after a suspension

    def check_before_input(self, world: World) -> None:
        """Look at the network before an input of the syncer, and check that a state that nobody wants is cancelled."""
        transfers = world.syncer.machine.state.transfers
        if not (transfers or self._states or self._uploads):
            return
        for learner in world.learners:
            if _is_disturbed(world, learner):
                self._disturbed_at[learner] = world.now
        self._follow_states(world)
        for transfer in transfers.values():
            self._wanted_at[transfer.number] = world.now

        for (request, _direction), on_link in self._states.items():
            wanted_at = self._wanted_at.get(request, on_link.first_seen_at)
            unwanted_ns = world.now - max(wanted_at, on_link.first_seen_at, self._resumed_at)
            # The cancellation is sent once, perhaps long before the state leaves. A fault since then may have lost it.
            is_undisturbed = self._disturbed_at.get(on_link.learner, NEVER) < wanted_at
            if is_undisturbed and unwanted_ns > 2 * SLACK_NS + world.fixed.heartbeat_ns:
                raise_broken("20: an abandoned state is still being sent", f"request {request}")

    def _follow_states(self, world: World) -> None:
        """Note the peers' states that are on the links now, and forget those that have left."""
        known = self._states
        self._states = {}
        for connection in _list_open_connections(world):
            for direction, lane in enumerate(connection.lanes):
                for transfer in lane.transfers:
                    if transfer.is_checkpoint:
                        continue
                    key = (transfer.number, direction)
                    on_link = known.get(key) or _StateOnLink(learner=connection.learner, first_seen_at=world.now)
                    if on_link.flows_since is None and transfer is lane.transfers[0]:
                        on_link.flows_since = world.now
                    self._states[key] = on_link

    def note_send(self, world: World, action: Send) -> None:
        """Note a learner's fragment that takes longer than a heartbeat's limit, before it is sent."""
        connection = world.network.connections.get(action.connection)
        message = action.message
        if connection is None or not isinstance(message, Fragment):
            return
        takes_ns = sending_ns(message.nbytes, world.network.bytes_per_s(connection, BULK))
        if takes_ns > world.fixed.heartbeat_limit_ns:
            leaves_at = max(world.now, connection.free_at[TO_SYNCER][BULK]) + takes_ns
            upload = _Upload(connection=connection, sent_at=world.now, leaves_at=leaves_at)
            self._uploads.setdefault(connection.learner, []).append(upload)

    def check_record(self, world: World, record: Record) -> None:
        """Check that neither a fragment nor a state times out while its bytes flow."""
        if record.process != SYNCER:
            return
        if record.kind in (Kind.SELF_STOPPED, Kind.SYNCER_STARTED):  # the first marks the end of a suspension
            self._resumed_at = world.now
        elif record.kind == Kind.LEARNER_LOST:
            learner = learner_of(record.peer)
            for upload in self._uploads.pop(learner, ()):
                is_flowing = upload.is_on_link(world.now) and self._is_flow_known(world, learner, upload.sent_at)
                if record.reason == "unanswered" and is_flowing:  # lost because it did not answer a PULL in time
                    raise_broken("20: a fragment expired while its bytes flowed", record)
        elif "timed_out" in record.detail:  # it holds the number of a request for a state that the syncer has given up
            for (request, _direction), on_link in self._states.items():
                if request != record.detail["timed_out"] or on_link.flows_since is None:
                    continue
                if self._is_flow_known(world, on_link.learner, on_link.flows_since):
                    raise_broken("20: a state expired while its bytes flowed", record)

    def _is_flow_known(self, world: World, learner: int, flows_since: int) -> bool:
        """Return whether bytes have flowed undisturbed for so long that the syncer must have heard of them."""
        undisturbed_since = max(flows_since, self._disturbed_at.get(learner, NEVER), self._resumed_at)
        return world.now - undisturbed_since > world.fixed.flow_report_ns + SLACK_NS

    def check_stalled_states(self, world: World) -> None:
        """Check that the syncer gives up a state whose link stands still."""
        state = world.syncer.machine.state
        if not world.syncer.alive or world.syncer.stops or state.finished:
            return
        for transfer in state.transfers.values():
            # A state crosses the donor's link, and once the syncer has relayed it, the joiner's.
            member = state.members[transfer.joiner if transfer.relayed else transfer.donor]
            connection = world.network.connections.get(member.connection)
            is_moving = connection is None or _is_busy(world, connection) or _is_donor_busy(world, transfer)
            is_disturbed = self._disturbed_at.get(member.learner) == world.now
            leg = (transfer.number, transfer.relayed)
            if leg not in self._moved_at or is_disturbed or is_moving:
                self._moved_at[leg] = world.now

            limit_ns = state.fixed.state_limit_ns + DONOR_STEPS * member.median_ns + 2 * SLACK_NS
            if world.now - max(self._moved_at[leg], self._resumed_at) > limit_ns:
                raise_broken("20: a state that stands still is not given up", f"request {transfer.number}")


def _is_disturbed(world: World, learner: int) -> bool:
    """Return whether a learner's reports of flowing bytes, or a cancellation for it, may be lost or held up now."""
    process = world.learners[learner]
    if process.stops or process.queue:  # it is suspended, or has not caught up with its inputs yet
        return True
    if not process.machine.state.welcomed:  # after a lost WELCOME, this outlasts the fault
        return True
    return any(active.fault.kind not in HARMLESS_FAULTS for active in world.network.active_faults.list_faults(learner))


def _list_open_connections(world: World) -> list[VirtualConnection]:
    """Return the open connections of the members whose process is alive."""
    connections = []
    for member in world.syncer.machine.state.members.values():
        connection = world.network.connections.get(member.connection)
        if world.learners[member.learner].alive and connection is not None and connection.open:
            connections.append(connection)
    return connections


def _is_busy(world: World, connection: VirtualConnection) -> bool:
    """Return whether a connection carries a state or a fragment, on its own link or on the syncer's."""
    if any(link.is_busy(connection.number) for link in world.syncer_links.values()):
        return True
    has_state = any(lane.transfers for lane in connection.lanes)
    return has_state or any(free_at[BULK] > world.now for free_at in connection.free_at)


def _is_donor_busy(world: World, transfer: StateTransfer) -> bool:
    """Return whether a state goes directly from learner to learner, and its donor's link is busy."""
    if not transfer.is_direct:
        return False
    donor = world.syncer.machine.state.members[transfer.donor]
    connection = world.network.connections.get(donor.connection)
    return connection is not None and _is_busy(world, connection)
