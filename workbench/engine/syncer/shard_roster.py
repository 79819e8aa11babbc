"""The syncer's lines to its shards: who may join, who has, and who is lost (docs/design/protocol.md, "Shards")."""

import logging
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import workbench
from workbench.config import registry
from workbench.config.custom_code.array_files import array_contents
from workbench.engine.remote.handshake import ANSWER_LIMIT_S, BACKOFF_MAX_S
from workbench.engine.syncer.collected_fragments import CollectedFragments
from workbench.engine.transport import shard_messages as messages
from workbench.engine.transport.frames import FrameError, PeerCard, ShardRoutes
from workbench.engine.transport.shard_line import ShardLine
from workbench.engine.transport.sockets import ReceivedFrame
from workbench.protocol.events import ShardJoined, ShardLost
from workbench.protocol.records import LOST_DISK, label_of_shard
from workbench.protocol.syncer.shards import SILENCE_LIMITS
from workbench.utils.formatting import printable
from workbench.utils.logs import NO_PREFIX

logger = logging.getLogger(__name__)

PARTING_LIMIT_S = BACKOFF_MAX_S + ANSWER_LIMIT_S
"""Time for a shard to hear of the run's end [s]. One that looks for its syncer asks at least once in it."""


@dataclass
class _Member:
    """A process that has greeted as a shard. It has joined once it has a ``card``."""

    greeting: messages.Greeting
    identity: bytes  # of its connection
    line: ShardLine[messages.FromShard]
    card: PeerCard | None = None
    known_parts: set[str] = field(default_factory=set)


class ShardRoster:
    """The shards of one process of the syncer.

    Parameters
    ----------
    count
        Number of shards.
    describe_run
        Returns the setup for a shard that has greeted.
    list_parts
        Returns the values of the settings in force that name the parts which a shard executes.
    collected
        The syncer's own copy, from which a shard gets what it lacks.
    keys
        The public key of each shard; None without keys.
    heartbeat_s, heartbeat_limit_s, state_limit_s
        The run's settings.

    Attributes
    ----------
    events
        For the machine; the owner empties the list.
    """

    def __init__(
        self,
        count: int,
        *,
        describe_run: Callable[[], messages.ShardSetup],
        list_parts: Callable[[], str],
        collected: CollectedFragments,
        keys: Mapping[int, bytes] | None,
        heartbeat_s: float,
        heartbeat_limit_s: float,
        state_limit_s: float,
    ) -> None:
        self.count = count
        self._describe_run = describe_run
        self._list_parts = list_parts
        self._collected = collected
        self._keys = keys
        self._heartbeat_s = heartbeat_s
        self._heartbeat_limit_s = heartbeat_limit_s
        self._state_limit_s = state_limit_s
        self._members: dict[int, _Member] = {}
        self._early_orders: dict[int, list[object]] = {}  # for shards that have not joined
        self._beaten_at = self._checked_at = time.monotonic()
        self._last_refusal = ""
        self._warned_shards: set[int] = set()  # that came without their last merges, and were refused for that
        self._farewell: messages.Farewell | None = None
        self._parting_until: dict[int, float] = {}  # by shard that has yet to leave [s, monotonic]
        self.events: list[Any] = []

    def begin(self, wire: Any, on_report: Callable[[int, messages.FromShard], None]) -> None:
        """Take the shards' frames from the wire. ``on_report(shard, message)`` gets those that concern the work."""
        self._wire = wire
        self._on_report = on_report
        self._began_at = time.monotonic()
        wire.serve_shards(self._take_frame)
        self._update_routes()

    # Joining

    def _take_frame(self, received: ReceivedFrame, channel: int) -> None:
        member = next((member for member in self._members.values() if member.identity == received.identity), None)
        if member is None:
            self._greet(received, channel)
            return
        message = member.line.take_frame(received, channel)
        if self._farewell is not None:
            return
        shard = member.greeting.shard
        if isinstance(message, messages.Lacking):
            self._deal(member, message)
        elif isinstance(message, messages.Listens):
            self._join(member, PeerCard(message.address, message.key))
        elif message is not None and member.card is not None:
            self._on_report(shard, message)

    def _greet(self, received: ReceivedFrame, channel: int) -> None:
        send_piece = partial(self._wire.send_to_shard, received.identity)
        line: ShardLine[messages.FromShard] = ShardLine(send_piece, messages.FromShard)
        greeting = line.take_frame(received, channel)
        if not isinstance(greeting, messages.Greeting):
            raise FrameError("stranger")
        setup = self._describe_run()
        refusal = self._find_refusal(greeting, received, setup.run)
        if refusal is not None:
            self._refuse(line, refusal)
            return
        member = _Member(greeting, received.identity, line, known_parts=set(greeting.known_parts))
        self._members[greeting.shard] = member
        line.send(setup)
        self._send_parts(member, self._list_parts())
        if self._farewell is not None:  # after the setup, by which a new process finds the folder to remove
            self._send_farewell(member)

    def _refuse(self, line: ShardLine[messages.FromShard], refusal: messages.ShardRefused) -> None:
        line.send(refusal)
        if refusal.reason != self._last_refusal:
            self._last_refusal = refusal.reason
            logger.warning("syncer: refused a shard: %s", refusal.reason, extra=NO_PREFIX)

    def _find_refusal(
        self, greeting: messages.Greeting, received: ReceivedFrame, run_name: str
    ) -> messages.ShardRefused | None:
        label = label_of_shard(greeting.shard)
        if greeting.release != workbench.__version__:
            release = printable(greeting.release[:40])
            reason = f"{label} has release {release}, and the syncer {workbench.__version__}; use the same on both"
        elif not 0 <= greeting.shard < self.count:
            reason = f"there is no {label} in this run; allowed: --shard 0 to {self.count - 1}"
        elif self._keys is not None and _read_key(received) != self._keys.get(greeting.shard):
            reason = f"this is not the key of {label}; copy {label}.key from the syncer's folder of keys"
        elif greeting.run not in ("", run_name):
            reason = f"{label} holds fragments of run {printable(greeting.run[:80])}, and this is run {run_name}"
        elif not greeting.trusts and (names := registry.list_custom_names(self._list_parts())):
            reason = f"{label} would execute the run's custom {', '.join(names)}; give it --trust"
        elif (present := self._members.get(greeting.shard)) is not None and self._holds_its_place(present):
            host = _read_host(present)
            return messages.ShardRefused(f"another process is {label} already, on {host}", may_retry=True)
        else:
            return None
        return messages.ShardRefused(reason)

    def _holds_its_place(self, member: _Member) -> bool:
        """Return whether no other process may take over: one that has joined must first be recorded as lost."""
        member.line.send(messages.Alive())
        return member.card is not None or not self._find_loss(member)

    def _deal(self, member: _Member, lacking: messages.Lacking) -> None:
        shard = member.greeting.shard
        if self._collected.can_deal(lacking.fragments):
            member.line.send_lazily(self._collected.deal(lacking.fragments))
        elif lacking.chosen_folder and shard not in self._warned_shards:
            # A wrong machine or folder must not cost merges. A job that is restarted by itself just comes again.
            self._warned_shards.add(shard)
            del self._members[shard]
            reason = (
                f"{printable(lacking.chosen_folder)} on {_read_host(member)} lacks the last merges of "
                f"{label_of_shard(shard)}; start it on its earlier machine, with its earlier --out. If that folder is "
                "lost, repeat this command: the run then ends, and a resume goes back to the last checkpoint"
            )
            self._refuse(member.line, messages.ShardRefused(reason))
        else:
            self.events.append(ShardLost(shard, LOST_DISK))

    def _join(self, member: _Member, card: PeerCard) -> None:
        shard = member.greeting.shard
        member.card = card
        self.events.append(ShardJoined(shard, member.greeting.identity))
        for order in self._early_orders.pop(shard, ()):
            member.line.send(order)
        self._update_routes()

    def _update_routes(self) -> None:
        """Let learners connect once all shards have joined, and else tell them for which the run waits."""
        cards = {shard: member.card for shard, member in self._members.items() if member.card is not None}
        missing = [label_of_shard(shard) for shard in range(self.count) if shard not in cards]
        if missing:
            self._wire.route_payloads(f"the run waits for {', '.join(missing)}")
            return
        ordered = tuple(cards[shard] for shard in range(self.count))
        self._wire.route_payloads(ShardRoutes(self._describe_run().session, ordered, self._state_limit_s))

    # Orders

    def send(self, shard: int, order: object) -> None:
        """Send an order now, or when the shard has joined."""
        member = self._members.get(shard)
        if member is None or member.card is None:
            self._early_orders.setdefault(shard, []).append(order)
        else:
            member.line.send(order)

    def send_to_all(self, order: object) -> None:
        for shard in range(self.count):
            self.send(shard, order)

    def send_parts(self, text: str) -> None:
        """Give each shard the custom parts in some values of settings, unless it has them."""
        for member in self._members.values():
            self._send_parts(member, text)

    def _send_parts(self, member: _Member, text: str) -> None:
        sources = {registry.digest_of(source): source for source in registry.sources_in(text)}
        new_sources = {digest: source for digest, source in sources.items() if digest not in member.known_parts}
        if new_sources:
            member.known_parts.update(new_sources)
            member.line.send(messages.CustomParts(new_sources, array_contents(new_sources.values())))

    def list_untrusting(self) -> list[int]:
        """Return the shards that execute no custom part."""
        return sorted(shard for shard, member in self._members.items() if not member.greeting.trusts)

    # The end

    def dismiss(self, farewell: messages.Farewell, awaits_absent: bool) -> None:
        """Give each shard the last word, also one that has not joined yet or greets only later.

        With ``awaits_absent``, shards without a line may still be looking for this process, and get time to find it.
        """
        self._farewell = farewell
        if awaits_absent:
            self._parting_until = dict.fromkeys(range(self.count), self._began_at + PARTING_LIMIT_S)
        for member in list(self._members.values()):
            self._send_farewell(member)

    def _send_farewell(self, member: _Member) -> None:
        shard = member.greeting.shard
        member.line.send(self._farewell)
        self._parting_until[shard] = time.monotonic() + PARTING_LIMIT_S
        if member.line.is_closed:  # it has not heard, and may come again
            del self._members[shard]

    @property
    def is_parting(self) -> bool:
        """Whether a dismissed shard has yet to hang up. To close the wire before that could discard its last word."""
        now = time.monotonic()
        return any(now < until for until in self._parting_until.values())

    # Losses

    @property
    def is_waiting(self) -> bool:
        """Whether a channel is full, and must be tried again soon."""
        return any(member.line.is_waiting for member in self._members.values())

    def check(self) -> None:
        """Send what waits, and heartbeats when they are due; note the shards that are gone."""
        now = time.monotonic()
        was_away = now - self._checked_at > self._heartbeat_limit_s  # suspended or busy, and so has not listened
        self._checked_at = now
        is_beat_due = now - self._beaten_at >= self._heartbeat_s or self._wire.has_lost_peer
        if is_beat_due:
            self._beaten_at = now
        for shard, member in list(self._members.items()):
            if was_away:
                member.line.heard_at = now
            if is_beat_due:
                member.line.send(messages.Alive())
            member.line.flush()
            if self._farewell is not None:
                if member.line.is_closed:
                    del self._members[shard], self._parting_until[shard]
            elif member.card is not None and (reason := self._find_loss(member)):
                self.events.append(ShardLost(shard, reason))

    def _find_loss(self, member: _Member) -> str:
        if member.line.is_closed:
            return "socket"
        silent_s = time.monotonic() - member.line.heard_at
        return "heartbeat" if silent_s > SILENCE_LIMITS * self._heartbeat_limit_s else ""

    def list_silent(self) -> list[int]:
        """Return the shards that have missed their heartbeats, but are not lost yet."""
        heard_by = time.monotonic() - self._heartbeat_limit_s
        return [shard for shard, member in self._members.items() if member.line.heard_at < heard_by]


def _read_host(member: _Member) -> str:
    return printable(str(member.greeting.identity.get("host", "")))


def _read_key(received: ReceivedFrame) -> bytes:
    """Return the public key with which a frame's sender was admitted."""
    assert received.source is not None
    return str(received.source.get("User-Id")).encode()
