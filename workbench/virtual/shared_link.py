"""One direction of a link that several connections share, as a fluid with max-min fair rates.

Connections that have bytes to send get equal rates, as TCP flows roughly do. What a connection cannot use, because its
own link is narrower, goes to the others.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Literal

from workbench.protocol.settings import SECOND

SendLane = Literal["messages", "peer_state", "checkpoint"]


@dataclass(slots=True, eq=False)
class SharedTransfer:
    """A message that waits for the link, or is on it."""

    connection: int
    message: Any
    lane: SendLane
    bytes_left: float
    own_bytes_per_s: float  # of the learner's link; infinite without a limit
    delay_ns: int  # from its last byte to its arrival


class SharedLink:
    """Transfers on a link of ``bytes_per_s``. Call `advance` with the present time before each change."""

    def __init__(self, bytes_per_s: float) -> None:
        self._bytes_per_s = bytes_per_s
        self._queues: dict[int, list[SharedTransfer]] = {}  # by connection, in the order of sending
        self._rates: dict[SharedTransfer, float] = {}  # of those that move [B/s]
        self._now = 0

    def transfers(self, connection: int) -> list[SharedTransfer]:
        return list(self._queues.get(connection, ()))

    def add(self, transfer: SharedTransfer) -> None:
        self._queues.setdefault(transfer.connection, []).append(transfer)
        self._share_out()

    def remove(self, transfers: list[SharedTransfer]) -> None:
        for transfer in transfers:
            self._queues[transfer.connection].remove(transfer)
            if not self._queues[transfer.connection]:
                del self._queues[transfer.connection]
        if transfers:
            self._share_out()

    def next_departure_ns(self) -> int | None:
        """Return when the last byte of a transfer leaves next, unless something changes; None on an idle link."""
        return min(map(self._departure_ns, self._rates), default=None)

    def advance(self, now: int) -> list[SharedTransfer]:
        """Send until ``now``, which is not after `next_departure_ns`; take out and return what has left."""
        if now == self._now:
            return []
        departed = [transfer for transfer in self._rates if self._departure_ns(transfer) <= now]
        for transfer, rate in self._rates.items():
            transfer.bytes_left -= rate * (now - self._now) / SECOND
        self._now = now
        self.remove(departed)
        return departed

    def _departure_ns(self, transfer: SharedTransfer) -> int:
        return self._now + max(math.ceil(transfer.bytes_left / self._rates[transfer] * SECOND), 1)

    def _share_out(self) -> None:
        """Set the rates by water-filling, from the narrowest connection to the widest."""
        senders = [list(_find_moving(queue)) for queue in self._queues.values()]
        senders.sort(key=lambda moving: moving[0].own_bytes_per_s)
        spare_bytes_per_s = self._bytes_per_s
        self._rates = {}
        for served, moving in enumerate(senders):
            rate = min(moving[0].own_bytes_per_s, spare_bytes_per_s / (len(senders) - served))
            spare_bytes_per_s -= rate
            for transfer in moving:
                self._rates[transfer] = rate / len(moving)


def _find_moving(queue: list[SharedTransfer]) -> Iterator[SharedTransfer]:
    """Yield the transfers that split a connection's rate, by the rules of `workbench.faults.background_lane`."""
    message = next((transfer for transfer in queue if transfer.lane == "messages"), None)
    states = [transfer for transfer in queue if transfer.lane != "messages"]
    if message is not None:
        yield message
    if message is None or any(state.lane == "peer_state" for state in states):
        yield states[0]
