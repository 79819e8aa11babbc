"""Latency and bandwidth of one direction of a learner's link, estimated from the messages that crossed it.

The model is that of `workbench.virtual.network`. A message waits until its channel is free, occupies it for its bytes
over the bandwidth, and arrives one latency later. Control messages are small and fragments large, so the two channels
together tell distance from narrowness.
"""

import math
from collections.abc import Hashable, Iterator, Sequence
from statistics import median_low
from typing import NamedTuple

from workbench.protocol.messages import BULK, CONTROL
from workbench.protocol.settings import SECOND
from workbench.replay.what_if.timing.fault_spans import BLOCKING, DISTURBING, FaultSpans
from workbench.virtual.durations import sending_ns
from workbench.virtual.messaging import CONTROL_BYTES

UNHINDERED = 0.25
"""Quantile of durations that stands for a message that met no queue and no busy process."""
STEADY_SHARE = 1 / 3
"""Share of control messages that take the least time, to the nanosecond, on a link without noise."""
NARROWING = ("bandwidth",)
"""Faults that limit a link's bandwidth."""


class TimedMessage(NamedTuple):
    """A message between the syncer and a learner, with the times that the tape has for it.

    Attributes
    ----------
    learner, direction, channel : int
        Its link, `TO_SYNCER` or `TO_LEARNER`, and `CONTROL` or `BULK`.
    sent_ns : int
    arrived_ns : int or None
        None if it was lost, or the tape does not say.
    kind, key
        The name of its duration in `MeasuredDurations`; None if that is not kept.
    nbytes : int
        Its size as a simulation counts it.
    relayed_bytes : int
        The size that real processes sent in its place, if they emulated another topology through the syncer.
    background_bytes : int
        Further bytes that occupy the channel after it, but do not delay it.
    is_in_lane : bool
        Whether it is a peer's state that travels in the background, and makes way for later messages.
    hops : int
        One-way delays that it takes; with 0 it takes no time (`workbench.virtual.exchanges`).
    detour_ns : int
        Time that the links of a ring's other learners add to these delays, or that they save.
    donor : int or None
        For a state that a joiner fetches directly: the learner that gives it.
    donor_link_ns : int
        The time that such a state takes on the donor's link.
    is_header : bool
        Whether it only tells the syncer of such a state.
    """

    learner: int
    direction: int
    channel: int
    sent_ns: int
    arrived_ns: int | None
    kind: str | None = None
    key: Hashable = None
    nbytes: int = CONTROL_BYTES
    relayed_bytes: int = 0
    background_bytes: int = 0
    is_in_lane: bool = False
    hops: int = 1
    detour_ns: int = 0
    donor: int | None = None
    donor_link_ns: int = 0
    is_header: bool = False


class LinkEstimate(NamedTuple):
    """One direction of a link."""

    latency_ns: int = 1_000_000
    bytes_per_s: float | None = None  # 0 if no limit shows; None if no fragment was measured
    spread_ns_per_byte: float = 0.0  # interquartile range of the time that a byte took
    is_steady: bool = False  # messages differ only by their bytes and queues, as in virtual time without jitter

    def sending_ns(self, nbytes: int) -> int:
        """Return for how long some bytes occupy a channel."""
        return sending_ns(nbytes, self.bytes_per_s or 0.0)

    @property
    def control_ns(self) -> int:
        """Time from the sending of a control message on a free channel to its arrival."""
        return self.latency_ns + self.sending_ns(CONTROL_BYTES)


class _LinkSample(NamedTuple):
    nbytes: int
    took_ns: int  # from sending to arrival, without injected delays
    gap_ns: float  # since the previous arrival on its channel
    is_delayed: bool  # by a fault, whose delay is known only in the mean


def estimate_link(
    messages: Sequence[TimedMessage], faults: FaultSpans, fallback_bytes_per_s: float | None = None
) -> LinkEstimate | None:
    """Estimate the latency and the bandwidth of one direction of a link.

    Parameters
    ----------
    messages : sequence of TimedMessage
        All that crossed it, in the order of sending, with their times on one clock.
    faults : FaultSpans
        Messages that a fault held up are left out.
    fallback_bytes_per_s : float, optional
        The bandwidth to assume if no fragment could be measured.

    Returns
    -------
    LinkEstimate or None
        None if no control message could be measured.
    """
    control = _prefer_undelayed(list(_sample_channel(messages, CONTROL, faults)))
    if not control:
        return None
    durations_ns = sorted(sample.took_ns for sample in control)
    control_ns = int(_get_quantile(durations_ns, UNHINDERED))
    control_bytes = median_low(sample.nbytes for sample in control)
    is_steady = durations_ns.count(min(durations_ns)) > max(1, STEADY_SHARE * len(control))

    # A size close to that of a control message says little about the time of a byte.
    bulk = [
        sample
        for sample in _sample_channel(messages, BULK, faults)
        if sample.nbytes and abs(sample.nbytes / control_bytes - 1) > 0.5
    ]
    bytes_per_s = fallback_bytes_per_s
    spread = 0.0
    if bulk:
        # On a free channel, the time beyond a control message's is that of the further bytes. In a queue, the time of
        # all bytes is the gap between two arrivals. Whichever case does not apply gives the larger value.
        ns_per_byte = sorted(
            min((sample.took_ns - control_ns) / (sample.nbytes - control_bytes), sample.gap_ns / sample.nbytes)
            for sample in _prefer_undelayed(bulk)
        )
        if not is_steady:
            spread = _get_quantile(ns_per_byte, 0.75) - _get_quantile(ns_per_byte, 0.25)
        bytes_per_s = _estimate_bandwidth(ns_per_byte, spread)

    latency_ns = max(0, control_ns - sending_ns(control_bytes, bytes_per_s or 0.0))
    return LinkEstimate(latency_ns, bytes_per_s, spread_ns_per_byte=spread, is_steady=is_steady)


def _sample_channel(messages: Sequence[TimedMessage], channel: int, faults: FaultSpans) -> Iterator[_LinkSample]:
    """Yield a sample for each message that arrived on a channel, unless a fault hides its time on the link.

    States that travelled in the background are left out too.
    """
    hiding_kinds: tuple[str, ...] = BLOCKING
    if channel == BULK:
        hiding_kinds += NARROWING
    previous_ns = -math.inf
    for message in messages:
        if message.channel != channel or message.arrived_ns is None or message.is_in_lane:
            continue
        if not faults.has_acted(hiding_kinds, message.learner, message.sent_ns, message.arrived_ns):
            delay_ns = faults.sum_delays_ns(message.learner, message.sent_ns)
            yield _LinkSample(
                nbytes=message.relayed_bytes or message.nbytes,
                took_ns=message.arrived_ns - message.sent_ns - delay_ns,
                gap_ns=message.arrived_ns - previous_ns,
                is_delayed=delay_ns > 0,
            )
        previous_ns = message.arrived_ns


def _prefer_undelayed(samples: list[_LinkSample]) -> list[_LinkSample]:
    """Return the samples that no fault delayed; all of them if there are no such."""
    return [sample for sample in samples if not sample.is_delayed] or samples


def _estimate_bandwidth(ns_per_byte: Sequence[float], spread: float) -> float:
    """Return the bandwidth [bytes/s] for ascending times of a byte; 0 if no limit stands out from their ``spread``."""
    unhindered = _get_quantile(ns_per_byte, UNHINDERED)
    if unhindered <= 2 * spread / math.sqrt(len(ns_per_byte)):  # about two standard errors
        return 0.0
    return float(f"{SECOND / unhindered:.4e}")  # further digits come from rounding times to nanoseconds


def _get_quantile(ascending: Sequence[float], share: float) -> float:
    return ascending[int(share * len(ascending))]


def time_departures(
    messages: Sequence[TimedMessage], link: LinkEstimate, faults: FaultSpans
) -> Iterator[tuple[TimedMessage, int]]:
    """Yield each message with the time at which its last byte left, by the model of its link [ns].

    Parameters
    ----------
    messages : sequence of TimedMessage
        All messages of one direction of a link, in the order of sending.
    link : LinkEstimate
    faults : FaultSpans
        Under a limit that a fault set, a message is taken to leave one latency before it arrived.
    """
    free_ns = {CONTROL: 0, BULK: 0}  # from when on each channel is free
    for message in messages:
        learner = message.learner
        sent_ns = message.sent_ns
        turn_ns = max(sent_ns, free_ns[message.channel])
        background_ns = link.sending_ns(message.background_bytes)

        if message.hops == 0:  # it takes no time itself
            free_ns[message.channel] = turn_ns + background_ns
            yield message, sent_ns
        elif message.arrived_ns is None and faults.has_acted(DISTURBING, learner, sent_ns, sent_ns):
            yield message, sent_ns  # a fault took it, so it occupied nothing
        elif message.is_in_lane:
            yield message, _time_departure_from_lane(message, messages, link, faults)
        else:
            left_ns = turn_ns + link.sending_ns(message.nbytes)
            is_narrowed = message.channel == BULK and faults.has_acted(NARROWING, learner, sent_ns, sent_ns)
            if is_narrowed and message.arrived_ns is not None:
                hop_ns = link.latency_ns + faults.sum_delays_ns(learner, sent_ns)
                left_ns = max(left_ns, message.arrived_ns - message.hops * hop_ns - message.detour_ns)
            free_ns[message.channel] = left_ns + background_ns
            yield message, left_ns


def _time_departure_from_lane(
    state: TimedMessage, messages: Sequence[TimedMessage], link: LinkEstimate, faults: FaultSpans
) -> int:
    """Return when the last byte left of a state that travelled in the background [ns].

    It made way for the other payloads among the link's ``messages``, so their bytes add to its time. The result is
    never later than the state's recorded arrival allows.
    """
    sent_ns = state.sent_ns
    arrived_ns = state.arrived_ns
    if arrived_ns is None:
        return sent_ns + max(link.sending_ns(state.nbytes), state.donor_link_ns)

    latest_ns = max(arrived_ns - link.latency_ns - faults.sum_delays_ns(state.learner, sent_ns), sent_ns)
    for learner in (state.learner, state.donor):
        if learner is not None and faults.has_acted(NARROWING, learner, sent_ns, sent_ns):
            return latest_ns
    nbytes = sum(other.nbytes for other in messages if other.channel == BULK and sent_ns <= other.sent_ns <= arrived_ns)
    return min(sent_ns + max(link.sending_ns(nbytes), state.donor_link_ns), latest_ns)
