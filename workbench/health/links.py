"""Latency and bandwidth of a learner's link, from the times in the records of both of its ends."""

import math
from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from workbench.protocol.records import NEVER, Kind, Record
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer.shards import shard_of
from workbench.protocol.traffic import count_download_bytes

TRANSFER_MIN_NS = SECOND // 50
"""Shortest transfer that counts as time on a link: a busy host delays a message by about as much."""
STUCK_FACTOR = 4
"""Time without an update that neither latency nor a long step explains, as a multiple of both together."""
ARRIVALS = (Kind.FRAGMENT_ARRIVED, Kind.FRAGMENT_BUFFERED, Kind.FRAGMENT_DROPPED)


class Passage(NamedTuple):
    """The time in which a payload was on a link, on the syncer's clock [ns]."""

    began_ns: float
    ended_ns: float
    nbytes: int
    is_noticeable: bool  # whether that is too long for an error of measurement
    uncertainty_ns: float = 0.0  # of its length, either way

    @property
    def bytes_per_s(self) -> float:
        return self.nbytes * SECOND / (self.ended_ns - self.began_ns) if self.is_noticeable else math.inf


class MeasuredLink(NamedTuple):
    """A link, and the size of what it has carried."""

    round_trip_s: float  # of a small message
    bytes_per_s: float  # in its slower direction; infinite if transfers took no noticeable time
    up_bytes_per_param: float  # of the smallest payload, like the next; 4 without any
    down_bytes_per_param: float
    is_upper_bound: bool = False  # whether no payload got through in time, so that the bandwidth may be lower
    uploads: Sequence[Passage] = ()
    downloads: Sequence[Passage] = ()


class _Transfer(NamedTuple):
    sent_ns: int
    arrived_ns: int
    nbytes: int
    params: int
    shard: int = 0


class _ExcessDelays(NamedTuple):
    """Delays of small messages beyond the least of a window, as (time of sending, excess) [ns].

    Latency may rise, fall or jitter within a window. Without this, the difference would count as time for bytes.
    """

    pulls: list[tuple[int, float]]
    reports: list[tuple[int, float]]  # lower bounds

    def around_ns(self, time_ns: int) -> float:
        return max(_largest_around(samples, time_ns) for samples in self)

    def usual_ns(self) -> float:
        """Return the upper quartile: a learner that becomes far loses its work while it yields few samples."""
        quartiles = (_upper_quartile([excess_ns for _, excess_ns in samples]) for samples in self if samples)
        return max([0.0, *quartiles])


class LinkMeter:
    """Samples of one link; ``sizes`` are the parameters of each fragment, which lie on ``num_shards`` shards."""

    def __init__(self, sizes: Sequence[int], num_shards: int = 0) -> None:
        self._sizes = sizes
        self._num_shards = num_shards
        self._pulls: dict[tuple[int, int], Record] = {}  # by fragment and round
        self._captures: dict[tuple[int, int], Record] = {}  # by fragment and round
        self._updates: dict[tuple[int, int], Record] = {}  # by fragment and version
        self._pull_delays_ns: list[tuple[int, int]] = []  # time of sending, and delay
        self._report_delays_ns: list[tuple[int, int]] = []  # lower and upper bound
        self._report_times_ns: list[int] = []  # of sending these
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
                arrived_ns = record.time_ns - record.detail.get("deferred_ns", 0)
                self._pull_delays_ns.append((pull.time_ns, arrived_ns - pull.time_ns))
        elif record.kind in ARRIVALS and (capture := self._captures.pop(exchange, None)):
            self._uploads.append(self._transfer(capture, record, capture.detail.get("bytes", 0)))
        elif record.kind == Kind.UPDATE_SENT:
            self._updates[version] = record  # an earlier sending may have been lost
        elif record.kind == Kind.UPDATE_FOLDED and (update := self._updates.pop(version, None)):
            self._downloads.append(self._transfer(update, record, count_download_bytes(update, self._sizes)))

    def note_report(self, step: Record, after_ns: int, before_ns: int) -> None:
        """Note that the record of a step reached the syncer between two times of the syncer's clock."""
        self._report_delays_ns.append((after_ns - step.time_ns, before_ns - step.time_ns))
        self._report_times_ns.append(step.time_ns)

    def _transfer(self, sent: Record, arrived: Record, nbytes: int) -> _Transfer:
        shard = shard_of(sent.fragment, self._num_shards)
        return _Transfer(sent.time_ns, arrived.time_ns, nbytes, self._sizes[sent.fragment], shard)

    def result(self, span_ns: tuple[int, int], fold_wait_ns: float) -> MeasuredLink:
        """Return the link from the first merge of a window to its last, ``span_ns``.

        An update that has arrived waits at most ``fold_wait_ns`` for its fold.
        """
        down_ns, up_ns = self._delays_ns()
        excess = self._measure_excess(down_ns, up_ns)
        round_trip_ns = max(down_ns + up_ns, 0) + 2 * excess.usual_ns()
        round_trip_s = round_trip_ns / SECOND
        if not (self._uploads or self._downloads):
            # The syncer sends an update as soon as the one before has left, so a long gap is a single transfer.
            sent_at = [span_ns[0], *(update.time_ns for update in self._updates.values()), span_ns[1]]
            gap_ns = max(later - earlier for earlier, later in pairwise(sent_at))
            is_stuck = len(self._updates) <= 1 and gap_ns > STUCK_FACTOR * (round_trip_ns + fold_wait_ns)
            if is_stuck:
                return MeasuredLink(round_trip_s, 4 * max(self._sizes) * SECOND / gap_ns, 4.0, 4.0, is_upper_bound=True)
        sent_up = [sent._replace(sent_ns=sent.sent_ns + int(up_ns)) for sent in self._uploads]
        sent_down = [sent._replace(arrived_ns=sent.arrived_ns - int(down_ns)) for sent in self._downloads]
        uploads = _time_passages(_join_parallel(sent_up), excess, wait_ns=0)
        downloads = _time_passages(_join_parallel(sent_down), excess, fold_wait_ns)
        return MeasuredLink(
            round_trip_s=round_trip_s,
            bytes_per_s=min(_find_bandwidth(uploads), _find_bandwidth(downloads)),
            up_bytes_per_param=min((sent.nbytes / sent.params for sent in self._uploads), default=4.0),
            down_bytes_per_param=min((sent.nbytes / sent.params for sent in self._downloads), default=4.0),
            uploads=uploads,
            downloads=downloads,
        )

    def _measure_excess(self, down_ns: float, up_ns: float) -> _ExcessDelays:
        reports = zip(self._report_times_ns, self._report_delays_ns, strict=True)
        return _ExcessDelays(
            pulls=sorted((sent_ns, delay_ns - down_ns) for sent_ns, delay_ns in self._pull_delays_ns),
            reports=sorted((sent_ns + int(up_ns), least_ns - up_ns) for sent_ns, (least_ns, _) in reports),
        )

    def _delays_ns(self) -> tuple[float, float]:
        """Return the least delay of a small message to the learner and from it; both include the clocks' offset."""
        lower_bounds, upper_bounds = zip(*self._report_delays_ns or [(0, 0)], strict=True)
        surely_ns = min(max(*lower_bounds, 0), *upper_bounds)  # for a learner that no round pulls
        down_ns = min((delay_ns for _, delay_ns in self._pull_delays_ns), default=surely_ns)
        # The directions count as equally long, as far as the order of the journal allows: clocks drift apart.
        return down_ns, min(max(down_ns, _upper_quartile(lower_bounds)), *upper_bounds)


def _upper_quartile(values: Sequence[float]) -> float:
    return sorted(values)[3 * len(values) // 4]


def _join_parallel(transfers: Sequence[_Transfer]) -> list[_Transfer]:
    """Return transfers in order of arrival, with those that went to different shards at the same time as one."""
    joined: list[_Transfer] = []
    shards: set[int] = set()  # of the last of them
    for transfer in transfers:
        if joined and transfer.shard not in shards and transfer.sent_ns < joined[-1].arrived_ns:
            earlier = joined.pop()
            sent_ns = min(earlier.sent_ns, transfer.sent_ns)
            transfer = transfer._replace(sent_ns=sent_ns, nbytes=earlier.nbytes + transfer.nbytes)
        else:
            shards.clear()
        shards.add(transfer.shard)
        joined.append(transfer)
    return joined


def _time_passages(transfers: Sequence[_Transfer], excess: _ExcessDelays, wait_ns: float) -> list[Passage]:
    """Return the passages of transfers without their least delay; arrivals were noted up to ``wait_ns`` late."""
    passages = []
    previous_ns: float = NEVER
    for transfer in transfers:
        # A payload has the link once it is sent and the one before it has left.
        began_ns = transfer.sent_ns + excess.around_ns(transfer.sent_ns)
        shortest_ns = transfer.arrived_ns - max(began_ns + wait_ns, previous_ns)
        passage = Passage(
            began_ns=min(max(began_ns + wait_ns / 2, previous_ns), transfer.arrived_ns),
            ended_ns=transfer.arrived_ns,
            nbytes=transfer.nbytes,
            is_noticeable=transfer.nbytes > 0 and shortest_ns >= max(TRANSFER_MIN_NS, wait_ns),
            uncertainty_ns=wait_ns / 2,
        )
        passages.append(passage)
        previous_ns = transfer.arrived_ns
    return passages


def _find_bandwidth(passages: Sequence[Passage]) -> float:
    # Whatever else delays a payload makes the link look slower, so the faster samples are closer to the truth.
    return _upper_quartile([passage.bytes_per_s for passage in passages] or [math.inf])


def _largest_around(samples: Sequence[tuple[int, float]], time_ns: float) -> float:
    """Return the larger of the two values before and after a time, at least 0; ``samples`` are sorted (time, value)."""
    after = bisect_left(samples, (time_ns,))
    return max([0.0, *(value for _, value in samples[max(after - 1, 0) : after + 1])])
