"""Latency and bandwidth of a learner's link, from the times in the records of both of its ends."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from workbench.protocol.records import NEVER, Kind, Record
from workbench.protocol.settings import SECOND
from workbench.protocol.traffic import update_bytes

TRANSFER_MIN_NS = SECOND // 50
"""Shortest transfer that counts as time on a link: a busy host delays a message by about as much."""
STUCK_FACTOR = 4
"""Time without an update that neither latency nor a long step explains, as a multiple of both together."""
ARRIVALS = (Kind.FRAGMENT_ARRIVED, Kind.FRAGMENT_BUFFERED, Kind.FRAGMENT_DROPPED)


class MeasuredLink(NamedTuple):
    """A link, and the size of what it has carried."""

    round_trip_s: float  # of a small message
    bytes_per_s: float  # in its slower direction; infinite if transfers took no noticeable time
    up_bytes_per_param: float  # of the smallest payload, like the next; 4 without any
    down_bytes_per_param: float
    is_upper_bound: bool = False  # whether no payload got through in time, so that the bandwidth may be lower


class _Transfer(NamedTuple):
    sent_ns: int
    arrived_ns: int
    nbytes: int
    params: int


class LinkMeter:
    """Samples of one link; ``sizes`` are the parameters of each fragment."""

    def __init__(self, sizes: Sequence[int]) -> None:
        self._sizes = sizes
        self._pulls: dict[tuple[int, int], Record] = {}  # by fragment and round
        self._captures: dict[tuple[int, int], Record] = {}  # by fragment and round
        self._updates: dict[tuple[int, int], Record] = {}  # by fragment and version
        self._pull_delays_ns: list[int] = []
        self._report_delays_ns: list[tuple[int, int]] = []  # lower and upper bound
        self._uploads: list[_Transfer] = []
        self._downloads: list[_Transfer] = []

    def note(self, record: Record) -> None:
        """Take the next record of the learner, or of the syncer about it."""
        exchange = (record.fragment, record.round)
        version = (record.fragment, record.version)
        if record.kind == Kind.PULL_SENT:
            self._pulls[exchange] = record
        elif record.kind == Kind.FRAGMENT_CAPTURED:
            self._captures[exchange] = record
            if pull := self._pulls.pop(exchange, None):
                self._pull_delays_ns.append(record.time_ns - record.detail.get("deferred_ns", 0) - pull.time_ns)
        elif record.kind in ARRIVALS and (capture := self._captures.pop(exchange, None)):
            self._uploads.append(self._transfer(capture, record, capture.detail.get("bytes", 0)))
        elif record.kind == Kind.UPDATE_SENT:
            self._updates[version] = record  # an earlier sending may have been lost
        elif record.kind == Kind.UPDATE_FOLDED and (update := self._updates.pop(version, None)):
            self._downloads.append(self._transfer(update, record, update_bytes(update, self._sizes)))

    def note_report(self, step: Record, after_ns: int, before_ns: int) -> None:
        """Note that the record of a step reached the syncer between two times of the syncer's clock."""
        self._report_delays_ns.append((after_ns - step.time_ns, before_ns - step.time_ns))

    def _transfer(self, sent: Record, arrived: Record, nbytes: int) -> _Transfer:
        return _Transfer(sent.time_ns, arrived.time_ns, nbytes, self._sizes[sent.fragment])

    def result(self, span_ns: tuple[int, int], fold_wait_ns: float) -> MeasuredLink:
        """Return the link from the first merge of a window to its last, ``span_ns``.

        An update that has arrived waits at most ``fold_wait_ns`` for its fold.
        """
        down_ns, up_ns = self._delays_ns()
        round_trip_s = max(down_ns + up_ns, 0) / SECOND
        if not (self._uploads or self._downloads):
            # The syncer sends an update as soon as the one before has left, so a long gap is a single transfer.
            sent_at = [span_ns[0], *(update.time_ns for update in self._updates.values()), span_ns[1]]
            gap_ns = max(later - earlier for earlier, later in pairwise(sent_at))
            is_stuck = len(self._updates) <= 1 and gap_ns > STUCK_FACTOR * (down_ns + up_ns + fold_wait_ns)
            if is_stuck:
                return MeasuredLink(round_trip_s, 4 * max(self._sizes) * SECOND / gap_ns, 4.0, 4.0, is_upper_bound=True)
        return MeasuredLink(
            round_trip_s=round_trip_s,
            bytes_per_s=min(_bandwidth(self._uploads, up_ns, 0), _bandwidth(self._downloads, down_ns, fold_wait_ns)),
            up_bytes_per_param=min((sent.nbytes / sent.params for sent in self._uploads), default=4.0),
            down_bytes_per_param=min((sent.nbytes / sent.params for sent in self._downloads), default=4.0),
        )

    def _delays_ns(self) -> tuple[float, float]:
        """Return the delay of a small message to the learner and from it; both include the offset of the clocks."""
        lower_bounds, upper_bounds = zip(*self._report_delays_ns or [(0, 0)], strict=True)
        surely_ns = min(max(*lower_bounds, 0), *upper_bounds)  # for a learner that no round pulls
        down_ns = min(self._pull_delays_ns, default=surely_ns)
        # The directions count as equally long, as far as the order of the journal allows: clocks drift apart.
        return down_ns, min(max(down_ns, _upper_quartile(lower_bounds)), *upper_bounds)


def _upper_quartile(values: Sequence[float]) -> float:
    return sorted(values)[3 * len(values) // 4]


def _bandwidth(transfers: Sequence[_Transfer], delay_ns: float, wait_ns: float) -> float:
    """Return the bandwidth [B/s] that transfers show whose arrival was noted up to ``wait_ns`` late."""
    rates = []
    previous_ns = NEVER
    for transfer in transfers:
        # A payload has the link once it is sent and the one before it has left.
        began_ns = transfer.sent_ns + delay_ns
        shortest_ns = transfer.arrived_ns - max(began_ns + wait_ns, previous_ns)
        expected_ns = transfer.arrived_ns - max(began_ns + wait_ns / 2, previous_ns)
        previous_ns = transfer.arrived_ns
        is_noticeable = transfer.nbytes > 0 and shortest_ns >= max(TRANSFER_MIN_NS, wait_ns)
        rates.append(transfer.nbytes * SECOND / expected_ns if is_noticeable else math.inf)
    # Whatever else delays a payload makes the link look slower, so the faster samples are closer to the truth.
    return _upper_quartile(rates or [math.inf])
