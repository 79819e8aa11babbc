"""Measurement of the links of one epoch, and of what each message took beyond the model of its link."""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from copy import replace
from typing import Any

from workbench.config.exchanges import all_reduce_hops
from workbench.config.requirements import RING
from workbench.faults.active import TO_LEARNER, TO_SYNCER
from workbench.protocol.messages import BULK, Update
from workbench.protocol.records import DIRECT, Kind, learner_of
from workbench.replay.what_if.parent import ParentRun
from workbench.replay.what_if.timing.fault_spans import BLOCKING, DISTURBING, FaultSpans
from workbench.replay.what_if.timing.links import LinkEstimate, TimedMessage, estimate_link, time_departures
from workbench.replay.what_if.timing.measured import MeasuredDurations
from workbench.replay.what_if.timing.messages import (
    MessageTimes,
    PostedMessage,
    estimate_clock_offsets,
    shift_to_syncer_clock,
    time_mail,
    time_recorded_messages,
)
from workbench.virtual.direct_states import time_setup
from workbench.virtual.durations import ConfiguredDurations, read_far_ns
from workbench.virtual.exchanges import count_control_hops
from workbench.virtual.ring import find_detour_ns


class TransferMeter:
    """The measurement of all that travelled in one epoch.

    Parameters
    ----------
    parent : ParentRun
        That epoch.
    faults : FaultSpans
        Those of the whole run.
    peer_links_ns : int or None
        From when on virtual time treated messages as an exchange between peers (`workbench.virtual.exchanges`); None if
        it never did.

    Attributes
    ----------
    measured : MeasuredDurations
        The result, which `measure` fills.
    times : MessageTimes
    arrivals_ns : dict
        The arrival of each message on the syncer's clock, by the kind, learner and key of its duration.
    """

    def __init__(self, parent: ParentRun, faults: FaultSpans, peer_links_ns: int | None) -> None:
        self.parent = parent
        self.faults = faults
        self._peer_links_ns = peer_links_ns
        self._control_hops = 1
        if peer_links_ns is not None:
            self._control_hops = count_control_hops(parent.config.trigger)
        self.measured = MeasuredDurations()
        self.times = MessageTimes(parent)
        self.arrivals_ns: dict[tuple[str, int, Hashable], int] = {}

    def measure(self, mail: Sequence[PostedMessage], arrival_times_ns: Mapping[int, int]) -> None:
        """Measure clocks, links and messages. The ``mail`` arrived at ``arrival_times_ns``, if those are known."""
        timed_mail = time_mail(self.parent, mail, arrival_times_ns)
        messages = [*time_recorded_messages(self.parent, self.times), *timed_mail.values()]
        resume = self.parent.outlived_resume
        # A learner that outlived a resume has a clock that is ahead from then on, so later messages cannot be timed.
        if resume is not None:
            messages = [each for each in messages if max(each.sent_ns, each.arrived_ns or 0) <= resume.lost_ns]

        offsets_ns = self.measured.offsets_ns = estimate_clock_offsets(messages)
        messages = [shift_to_syncer_clock(message, offsets_ns[message.learner]) for message in messages]
        messages = [self._mark_lane(message)._replace(hops=self._count_hops(message)) for message in messages]
        if self._peer_links_ns is not None:
            messages = self._mark_detours(messages)
            self._take_configured_links({message.learner for message in messages})
        else:
            self._estimate_links(messages)

        for join in self.parent.select(Kind.LEARNER_JOINED):
            if "fingerprint" in join.detail:  # only a learner that no supervisor started sends one
                self.measured.listens[learner_of(join.peer)] = bool(join.detail.get("listens"))
        messages = [*self._time_fetches(messages), *map(self._mark_lane, self._time_donated_states())]
        for (learner, direction), link_messages in _group_by_link(messages).items():
            link = self.measured.get_link(learner, direction)
            for message, left_ns in time_departures(link_messages, link, self.faults):
                self._measure_message(message, left_ns, link, knows_arrivals=bool(arrival_times_ns))
        self._measure_hand_offs(mail, timed_mail)

    def time_control_ns(self, learner: int, direction: int) -> int:
        """Return the time of a control message on a learner's free link."""
        return self._control_hops * self.measured.get_link(learner, direction).control_ns

    def time_delayed_control_ns(self, learner: int, direction: int, sent_ns: int) -> int:
        """Return `time_control_ns` plus the delay that faults added to a message that was sent at ``sent_ns``."""
        delay_ns = self._control_hops * self.faults.sum_delays_ns(learner, sent_ns)
        return self.time_control_ns(learner, direction) + delay_ns

    def _mark_lane(self, message: TimedMessage) -> TimedMessage:
        """Return the message, with ``is_in_lane`` set if it is a peer's state that travelled in the background."""
        if message.kind in ("state", "passed", "fetched") and not message.is_header:
            return message._replace(is_in_lane=True)
        return message

    def _count_hops(self, message: TimedMessage) -> int:
        """Return how many one-way delays a message took."""
        if self._peer_links_ns is None or message.sent_ns < self._peer_links_ns:
            return 1
        if message.kind in ("update", "passed", "fetched"):
            return message.hops
        if message.kind == "up" and not message.nbytes:  # a contribution, which is timed with its UPDATE
            return 0
        return self._control_hops

    def _mark_detours(self, messages: list[TimedMessage]) -> list[TimedMessage]:
        """Return the messages, with the ``detour_ns`` of each UPDATE that stands for a ring."""
        config = self.parent.config
        if config.topology != RING:
            return messages

        merges = self.parent.select(Kind.MERGED)
        rings = {(merge.fragment, merge.version): merge.detail["learners"] for merge in merges}
        marked = []
        for message in messages:
            key: Any = message.key
            ring = rings.get(key[:2], ()) if message.kind == "update" else ()
            if message.learner not in ring or message.hops != all_reduce_hops(len(ring)):
                marked.append(message)
                continue
            far_ns = {
                learner: read_far_ns(config.virtual, learner) + self.faults.sum_delays_ns(learner, message.sent_ns)
                for learner in ring
            }
            marked.append(message._replace(detour_ns=find_detour_ns(far_ns, message.learner)))
        return marked

    # Links

    def _take_configured_links(self, learners: Iterable[int]) -> None:
        """Take the links from the settings of virtual time, since the messages of an exchange do not show them."""
        virtual = self.parent.config.virtual
        model = ConfiguredDurations(replace(virtual, step_model="fixed", delay_jitter=0.0), seed=0)
        for learner in learners:
            for direction in (TO_SYNCER, TO_LEARNER):
                self.measured.links[learner, direction] = LinkEstimate(
                    latency_ns=model.message_ns(learner, direction, message=None, count=0),
                    bytes_per_s=virtual.bandwidth,
                    is_steady=not virtual.delay_jitter,
                )
        self.measured.delay_ns = model.delay_ns(count=0)

    def _estimate_links(self, messages: Sequence[TimedMessage]) -> None:
        """Estimate each direction of each link. One without fragments gets the bandwidth of the other direction."""
        configured_bytes_per_s = None
        if self.parent.has_shared_link:  # fragments queued for the syncer's link, which hides the learner's
            messages = [message for message in messages if message.channel != BULK]
            configured_bytes_per_s = self.parent.config.virtual.bandwidth

        by_link = _group_by_link(messages)
        estimates = {name: estimate_link(by_link[name], self.faults, configured_bytes_per_s) for name in by_link}
        links = self.measured.links
        for (learner, direction), link in estimates.items():
            reverse = estimates.get((learner, 1 - direction))
            if link is not None and link.bytes_per_s is None and reverse is not None:
                link = estimate_link(by_link[learner, direction], self.faults, reverse.bytes_per_s)
            if link is not None:
                links[learner, direction] = link
        if links:
            self.measured.delay_ns = min(link.latency_ns for link in links.values())

    # States for peers

    def _time_fetches(self, messages: Sequence[TimedMessage]) -> Iterator[TimedMessage]:
        """Yield the messages. A state that was fetched directly is timed from its donor, or left out if that failed."""
        # A state is known by its donor's process, and the seq of the copy that records have in their ``version``.
        adopted_states = {
            (adoption.peer, adoption.version)
            for adoption in self.parent.select(Kind.STATE_ADOPTED)
            if adoption.reason == "peer"
        }
        sendings = list(self.parent.select(Kind.STATE_SENT))
        # A request has a ``route`` only if the joiner could not reach its donor, so that the syncer relays the state.
        # ``value`` is the number of the request.
        fallbacks = {request.value for request in self.parent.select(Kind.STATE_ASKED) if "route" in request.detail}
        relayed_instead = {(sent.peer, sent.detail["donor"]) for sent in sendings if sent.value in fallbacks}
        sendings_by_time = {(learner_of(sent.peer), sent.time_ns): sent for sent in sendings}

        for message in messages:
            if message.donor is None:
                yield message
                continue
            sent = sendings_by_time[message.learner, message.sent_ns]
            if (sent.detail["donor"], sent.version) in adopted_states:
                yield self._skip_setup(message, message.donor)
            elif (sent.peer, sent.detail["donor"]) in relayed_instead:
                self._note_failed_fetch(message, message.donor)

    def _skip_setup(self, state: TimedMessage, donor: int) -> TimedMessage:
        """Return a fetched state as a message that is sent when its first byte leaves the donor."""
        joiner_hop_ns, donor_hop_ns = (
            self.measured.get_link(learner, TO_LEARNER).latency_ns + self.faults.sum_delays_ns(learner, state.sent_ns)
            for learner in (state.learner, donor)
        )
        return state._replace(
            sent_ns=state.sent_ns + time_setup(joiner_hop_ns, donor_hop_ns),
            donor_link_ns=self.measured.get_link(donor, TO_SYNCER).sending_ns(state.nbytes),
        )

    def _note_failed_fetch(self, state: TimedMessage, donor: int) -> None:
        """Keep the time of a fetch that failed by itself. If a fault explains it, a simulation injects that again."""
        if state.arrived_ns is None:
            return
        ends = (state.learner, donor)
        if not any(self.faults.has_acted(DISTURBING, learner, state.sent_ns, state.arrived_ns) for learner in ends):
            self.measured.failed_fetches_ns[ends] = state.arrived_ns - state.sent_ns

    def _time_donated_states(self) -> Iterator[TimedMessage]:
        """Yield the states that donors sent to the syncer.

        Each leaves once it is encoded and the syncer has acknowledged the record of its copy. If the joiner fetches
        the state directly, the message is only its header.
        """
        for arrival in self.parent.select(Kind.STATE_SENT):  # the syncer passes a state on as soon as it has it
            encoded = self.parent.find_record(arrival.cause)
            if encoded is None:
                continue
            # ``version`` has the seq of the record at which the copying began.
            copied = self.parent.find_record((encoded.process, encoded.version))
            if copied is None:
                continue

            donor = learner_of(encoded.process)
            round_trip_ns = self.time_control_ns(donor, TO_SYNCER) + self.time_control_ns(donor, TO_LEARNER)
            ready_ns = max(encoded.time_ns, copied.time_ns + round_trip_ns) + self.measured.offsets_ns[donor]
            message = TimedMessage(
                donor,
                TO_SYNCER,
                BULK,
                sent_ns=min(ready_ns, arrival.time_ns),
                arrived_ns=arrival.time_ns,
                kind="state",
                key=(0, int(arrival.value)),
            )
            if arrival.detail.get("route") == DIRECT:
                yield message._replace(is_header=True)
            else:
                yield message._replace(nbytes=encoded.detail["bytes"])

    # Single messages

    def _measure_message(self, message: TimedMessage, left_ns: int, link: LinkEstimate, knows_arrivals: bool) -> None:
        """Keep what a message took for each hop after its last byte left, at ``left_ns``.

        A simulation adds its time in queue and link. This also keeps its arrival, the span in which it occupied the
        link, and the hand-off of an UPDATE. ``knows_arrivals`` is False if the tape does not tell the arrivals at
        learners. They are then estimated.
        """
        if left_ns > message.sent_ns and not message.is_in_lane:
            self.measured.busy_spans[message.learner, message.direction, message.channel].append(
                (message.sent_ns, left_ns)
            )
        # On a steady link, any further time was spent behind messages that no record times, such as heartbeats.
        is_modelled = link.is_steady or (self.parent.has_shared_link and message.channel == BULK)

        arrived_ns = message.arrived_ns
        if arrived_ns is None and message.direction == TO_LEARNER and not knows_arrivals:
            arrived_ns = left_ns + message.hops * link.latency_ns
        if message.kind is not None and arrived_ns is not None:
            self.arrivals_ns.setdefault((message.kind, message.learner, message.key), arrived_ns)
            hop_ns = link.latency_ns
            if message.hops and not is_modelled:
                hop_ns = (arrived_ns - left_ns - message.detour_ns) // message.hops
            self._keep_undisturbed(message.kind, message, hop_ns, until_ns=arrived_ns)

        if message.kind == "update":
            handed_ns = self._find_hand_off_ns(message)
            if handed_ns is not None:
                self._keep_undisturbed("handed", message, 0 if is_modelled else handed_ns - left_ns, until_ns=handed_ns)

    def _keep_undisturbed(self, kind: str, message: TimedMessage, duration_ns: int, until_ns: int) -> None:
        """Keep a duration of a message, unless a fault acted on its link between its sending and ``until_ns``."""
        if not self.faults.has_acted(DISTURBING, message.learner, message.sent_ns, until_ns):
            self.measured.tables[kind].setdefault((message.learner, message.key), duration_ns)

    def _find_hand_off_ns(self, update: TimedMessage) -> int | None:
        """Return when the transport had taken an UPDATE; None if it never did."""
        key: Any = update.key
        fragment, version, _sending = key
        times_ns = self.times.hand_offs_ns[update.learner, fragment, version]
        return next((time_ns for time_ns in times_ns if time_ns >= update.sent_ns), None)

    def _measure_hand_offs(self, mail: Sequence[PostedMessage], timed_mail: Mapping[int, TimedMessage]) -> None:
        """Keep the time from the sending of each UPDATE until the transport had taken it.

        A branch needs it for the UPDATEs that are in the transport. If the tape lacks it, or a fault held the UPDATE
        up, it is the time of its bytes on the link.
        """
        for sent_ns, _epoch, learner, message in mail:
            if not isinstance(message, Update):
                continue
            update = timed_mail[message.serial]
            handed_ns = self._find_hand_off_ns(update)
            if handed_ns is None or self.faults.has_acted(BLOCKING, learner, sent_ns, handed_ns):
                handed_ns = sent_ns + self.measured.get_link(learner, TO_LEARNER).sending_ns(update.nbytes)
            self.measured.hand_offs_ns[message.origin] = handed_ns - sent_ns


def _group_by_link(messages: Sequence[TimedMessage]) -> dict[tuple[int, int], list[TimedMessage]]:
    """Return messages by learner and direction, in the order of sending."""
    by_link = defaultdict(list)
    for message in sorted(messages, key=lambda message: message.sent_ns):
        by_link[message.learner, message.direction].append(message)
    return by_link
