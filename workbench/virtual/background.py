"""States in the background of a learner's link, and reports of flowing bytes, as between real hosts.

A state is a learner's params and opt_state, for a joining peer or as its part of a checkpoint. On a link with a limit
it would hold up the fragments, so it goes in a lane of its own (`workbench.faults.background_lane`).

While a payload takes long, its receiver gets a *report* at intervals: the input `BytesArrived`. So it does not give
the sender up.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from workbench.faults.active import TO_LEARNER, TO_SYNCER
from workbench.faults.background_lane import BackgroundTransfer
from workbench.protocol.actions import CancelState
from workbench.protocol.events import BytesArrived, CheckpointPartProgressed
from workbench.protocol.messages import BULK, PeerState, StateCopy, records_ahead
from workbench.protocol.settings import PROGRESS_REPORTS
from workbench.virtual.durations import sending_ns
from workbench.virtual.network import VirtualConnection

if TYPE_CHECKING:
    from workbench.virtual.world import World

type Arrival = Callable[["World", int, Any], None]
"""Function that delivers a message, given the world, the number of its connection and the message."""


# States


def goes_in_background(message: StateCopy | PeerState) -> bool:
    """Return whether other messages may pass a state. One that the joiner fetches from its donor is a header alone."""
    return not message.is_direct


def _is_checkpoint_part(message: StateCopy | PeerState) -> bool:
    return isinstance(message, StateCopy) and message.is_checkpoint


def send_in_background(world: World, number: int, message: StateCopy | PeerState, arrive: Arrival) -> bool:
    """Send a state in the background lane of its link, if it has a payload and the link has a limit.

    Parameters
    ----------
    world : World
        The run.
    number : int
        Number of the connection.
    message : StateCopy or PeerState
        The state, on its way to the syncer or to a joiner.
    arrive : callable
        Delivers it.

    Returns
    -------
    bool
        Whether it was sent, even if it is lost. If not, the caller must send it like any other message.
    """
    network = world.network
    connection = network.connections.get(number)
    if connection is None or not goes_in_background(message):
        return False
    direction = TO_SYNCER if isinstance(message, StateCopy) else TO_LEARNER
    bytes_per_s = network.bytes_per_s(connection, BULK, direction)
    if not bytes_per_s:  # no limit, so it holds nothing up
        return False

    # A header without bytes decides whether the state is lost, and gives its delay.
    header_arrival_ns = network.queue_message(world.now, number, direction, BULK, nbytes=0, message=message)
    if header_arrival_ns < 0:  # it is lost
        world.release_payload(message)
        return True
    if isinstance(message, StateCopy):  # later messages will overtake it, but its records must stay in sequence
        heartbeat, message = records_ahead(message)
        world.at(header_arrival_ns, arrive, (world, number, heartbeat))

    lane_start_ns = connection.find_lane_start_ns(direction, world.now)
    takes_ns = sending_ns(message.nbytes, bytes_per_s)
    transfer = connection.lanes[direction].add(message.number, _is_checkpoint_part(message), takes_ns, lane_start_ns)
    in_flight = _StateInFlight(
        world=world,
        connection=connection,
        direction=direction,
        transfer=transfer,
        message=message,
        arrive=arrive,
        delay_ns=header_arrival_ns - lane_start_ns,
        reported_left_ns=takes_ns,
    )
    in_flight.follow()
    report_flow(world, number, direction)
    return True


def cancel_state(world: World, order: CancelState, direction: int) -> None:
    """Take the peer's state for request ``order.number`` off one direction of a link; with None, all peers' states.

    Parts of checkpoints stay.
    """
    if world.syncer_links:
        world.syncer_links[direction].cancel_state(order)
        return
    connection = world.network.connections.get(order.connection)
    if connection is None:
        return

    lane = connection.lanes[direction]
    for transfer in list(lane.transfers):
        if not transfer.is_checkpoint and order.number in (None, transfer.number):
            lane.remove(transfer, connection.find_lane_start_ns(direction, world.now))


@dataclass(eq=False)
class _StateInFlight:
    """A state in a background lane. Later payloads postpone its end, so it is checked until it has arrived."""

    world: World
    connection: VirtualConnection
    direction: int
    transfer: BackgroundTransfer
    message: StateCopy | PeerState
    arrive: Arrival
    delay_ns: int  # from its last byte to its arrival
    reported_left_ns: int  # time on the link that it still needed at the last report of its progress

    def follow(self) -> None:
        """Deliver or lose the state, or else report the progress of a checkpoint's part and check again later."""
        world = self.world
        connection = self.connection
        transfer = self.transfer
        lane = connection.lanes[self.direction]
        if transfer not in lane.transfers:  # it was cancelled, or replaced by the part of a later checkpoint
            world.release_payload(self.message)
            return

        lane_start_ns = connection.find_lane_start_ns(self.direction, world.now)
        is_cut = world.network.active_faults.is_cut(connection.learner, self.direction)
        is_closed_early = not connection.open and world.now < transfer.ends_at
        if is_cut or is_closed_early or not world.syncer.alive:
            lane.remove(transfer, lane_start_ns)
            world.release_payload(self.message)
            return
        if world.now >= transfer.ends_at + self.delay_ns:
            lane.remove(transfer, lane_start_ns)
            self.arrive(world, connection.number, self.message)
            return

        left_ns = transfer.left_ns(lane_start_ns)
        if transfer.is_checkpoint and left_ns < self.reported_left_ns:
            self.reported_left_ns = left_ns
            world.give(world.syncer, CheckpointPartProgressed(connection.number, transfer.number))
        next_report_ns = world.now + world.fixed.state_limit_ns // PROGRESS_REPORTS
        world.at(min(next_report_ns, transfer.ends_at + self.delay_ns), self.follow)


# Reports of flowing bytes


def report_flow(world: World, number: int, direction: int) -> None:
    """Begin to tell the receiver on connection ``number`` at intervals that bytes are arriving.

    That is needed only if a peer's state is on the link, or the queued payloads outlast the first interval.
    """
    connection = world.network.connections.get(number)
    if connection is None or connection.is_reporting[direction]:
        return

    first_report_ns = world.now + world.fixed.flow_report_ns
    has_peer_state = any(not transfer.is_checkpoint for transfer in connection.lanes[direction].transfers)
    is_slow = has_peer_state or connection.free_at[direction][BULK] > first_report_ns
    if is_slow:
        connection.is_reporting[direction] = True
        world.at(first_report_ns, _report_while_busy, (world, connection, direction))


def _report_while_busy(world: World, connection: VirtualConnection, direction: int) -> None:
    """Tell the receiver that bytes arrive, now and at intervals, while the connection is open and has payloads."""
    lane = connection.lanes[direction]
    is_busy = lane.transfers or connection.free_at[direction][BULK] > world.now
    if not connection.open or not is_busy:
        connection.is_reporting[direction] = False
        return
    world.call_later(world.fixed.flow_report_ns, _report_while_busy, world, connection, direction)
    report_bytes(world, connection, direction, lane.is_sending_state)


def schedule_flow_reports(world: World, number: int, direction: int, arrives_at: int, is_state: bool) -> None:
    """Schedule every `report_bytes` for a payload whose arrival is known, such as one in flight at a what-if's fork.

    Parameters
    ----------
    world : World
        The run.
    number : int
        Number of the connection.
    direction : int
        `TO_SYNCER` or `TO_LEARNER`.
    arrives_at : int
        Time of arrival [ns].
    is_state : bool
        Whether the payload is a peer's state.
    """
    connection = world.network.connections.get(number)
    if connection is None:
        return
    interval_ns = world.fixed.flow_report_ns
    for report_ns in range(world.now + interval_ns, arrives_at, interval_ns):
        world.at(report_ns, report_bytes, (world, connection, direction, is_state))


def report_bytes(world: World, connection: VirtualConnection, direction: int, is_state: bool) -> None:
    """Tell the receiver that bytes have arrived, unless the link is broken; ``is_state`` if of a peer's state."""
    if world.network.is_broken(connection, direction):
        return
    event = BytesArrived(connection.number, connection.learner, is_state)
    if direction == TO_SYNCER:
        world.give(world.syncer, event)
        return

    # Here heartbeats have a channel of their own, and no buffer hides an UPDATE. So only joiners and donors need it.
    process = world.learners[connection.learner]
    state = process.machine.state
    # A joiner is ``awaiting`` a state, and a donor's state is ``wanted``.
    if process.number == connection.process_number and (state.awaiting or state.wanted):
        world.give(process, event)
