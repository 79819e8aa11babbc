"""Whether the transfers of a window waited for the syncer's link, or for the learners' own.

On a link of its own, a learner's rate is steady. A shared link has a steady total, which the learners that are sending
divide. TCP may do that unequally for minutes, so each learner has a weight. Both models are fitted to the times of the
transfers. If all learners always send together, both fit, and no timing tells the two apart. Then the limits that the
run has set itself decide. Without any, one narrow link is likelier than many that are all narrow.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from workbench.config.idle_settings import syncer_bandwidth_in_force
from workbench.health.bandwidth import count_busy_links
from workbench.health.links import MeasuredLink, Passage
from workbench.protocol.settings import SECOND

LIMIT_SHARES = (0.5, 1.3)
"""Range of a measured rate over a set limit that explains it. States and lost messages use a link unseen."""
ERROR_MIN = 0.03
"""Relative error of a model up to which it counts as exact."""
ERROR_RATIO = 1.4
"""Error of a shared link over that of own links, above which it is ruled out."""
DRIFT_MAX = 0.15
"""Inequality of rates, and error of a shared link, that TCP causes while the learners' shares of a link even out."""
WEIGHT_MIN = 0.03
"""Least weight of a learner on a shared link, relative to the largest."""
FIT_ITERATIONS = 30

type _Direction = Mapping[int, Sequence[Passage]]
"""The uploads or the downloads of a window, by learner."""


class SyncerBottleneck(NamedTuple):
    """The syncer's link, where it is narrower than the own links of some ``learners``."""

    bytes_per_s: float  # for all learners together, in its slower direction; with shards, of each one's link
    learners: frozenset[int]
    is_inferred: bool  # from times alone


class _DirectionRates(NamedTuple):
    """Rates in one direction during the passages of some learners."""

    total_bytes_per_s: float  # of all learners together, median
    num_senders: int
    has_own_links: bool  # whether their times rule out a shared link


class _Passages(NamedTuple):
    """Passages in one direction, as columns (passage,)."""

    learners: np.ndarray
    nbytes: np.ndarray
    began_s: np.ndarray
    ended_s: np.ndarray
    uncertainties_s: np.ndarray

    @property
    def durations_s(self) -> np.ndarray:
        return self.ended_s - self.began_s

    @property
    def rates(self) -> np.ndarray:
        """Mean rate of each [B/s]."""
        return self.nbytes / self.durations_s

    def select(self, mask: np.ndarray) -> _Passages:
        return _Passages(*(column[mask] for column in self))


class _Timeline:
    """The stretches of time between all beginnings and ends of some passages."""

    def __init__(self, passages: _Passages) -> None:
        edges_s = np.concatenate([passages.began_s, passages.ended_s])
        self._order = np.argsort(edges_s, kind="stable")
        self._lengths_s = np.diff(edges_s[self._order])
        self._first_edges, self._last_edges = np.argsort(self._order).reshape(2, -1)

    def sum_active(self, values: np.ndarray) -> np.ndarray:
        """Return for each stretch the sum of ``values``, (passage,), over the passages that are under way."""
        return np.cumsum(np.concatenate([values, -values])[self._order])[:-1]

    def integrate(self, values: np.ndarray) -> np.ndarray:
        """Return for each passage the integral of ``values``, (stretch,), over its seconds."""
        integral = np.concatenate([[0.0], np.cumsum(values * self._lengths_s)])
        return integral[self._last_edges] - integral[self._first_edges]


def find_syncer_bottleneck(
    links: Mapping[int, MeasuredLink], values: Mapping[str, Any], injected_limits: Sequence[tuple[int, float]]
) -> SyncerBottleneck | None:
    """Return the syncer's link if it set the speed of transfers, however harmless that was.

    Parameters
    ----------
    links : mapping
        The links of a window, by learner.
    values : mapping
        Settings in force, by dotted key. Those of virtual time count only where the measurements bear them out.
    injected_limits : sequence of (int, float)
        Learner and bandwidth [B/s] of the ``bandwidth`` faults that acted in the window.
    """
    limits = [(learner, limit) for learner, limit in injected_limits if learner in links]
    if values["virtual.bandwidth"]:
        limits += [(learner, values["virtual.bandwidth"]) for learner in links]
    busy_links = count_busy_links(values)
    uploads = {learner: link.uploads for learner, link in links.items()}
    downloads = {learner: link.downloads for learner, link in links.items()}
    directions = [uploads, downloads]
    if configured := syncer_bandwidth_in_force(values):
        share_bytes_per_s = configured * busy_links / len(links)
        behind = frozenset(links) - {learner for learner, limit in limits if limit <= share_bytes_per_s}
        totals = [rates.total_bytes_per_s for rates in _measure_directions(directions, behind)]
        if any(_explains(configured, total, busy_links) for total in totals):
            return SyncerBottleneck(bytes_per_s=configured, learners=behind, is_inferred=False)
    behind = frozenset(links) - {learner for learner, limit in limits if _explains(limit, links[learner].bytes_per_s)}
    slow_directions = [passages for passages in directions if _is_slow_for_all(passages, behind)]
    slow = [rates for rates in _measure_directions(slow_directions, behind) if rates.num_senders > 1]
    if not slow or any(rates.has_own_links for rates in slow):
        return None
    bytes_per_s = min(rates.total_bytes_per_s for rates in slow) / busy_links
    return SyncerBottleneck(bytes_per_s=bytes_per_s, learners=behind, is_inferred=True)


def _explains(limit_bytes_per_s: float, measured_bytes_per_s: float, links_max: float = 1) -> bool:
    """Return whether a rate is that of a limit, on one link or on up to ``links_max`` such links at once."""
    low, high = LIMIT_SHARES
    return low <= measured_bytes_per_s / limit_bytes_per_s <= high * links_max


def _measure_directions(directions: Sequence[_Direction], learners: frozenset[int]) -> list[_DirectionRates]:
    """Return the rates of each direction in which some of ``learners`` had a payload."""
    return [rates for passages in directions if (rates := _measure_rates(passages, learners))]


def _measure_rates(passages: _Direction, learners: frozenset[int]) -> _DirectionRates | None:
    rows = [
        (learner, passage.nbytes, passage.began_ns / SECOND, passage.ended_ns / SECOND, passage.uncertainty_ns / SECOND)
        for learner, own in passages.items()
        for passage in own
        if passage.nbytes and passage.ended_ns - passage.began_ns > SECOND / 10**6
    ]
    senders = sorted(learners.intersection(row[0] for row in rows))
    if not senders:
        return None
    everyone = _Passages(*np.array(rows).T)
    is_behind = np.isin(everyone.learners, senders)
    behind = everyone.select(is_behind)
    shared_rates = _fit_shared_link(behind)

    # The other learners are held back by their own links, and take that much of this one.
    timeline = _Timeline(everyone)
    other_bytes = timeline.integrate(timeline.sum_active(everyone.rates * ~is_behind))
    other_rates = other_bytes[is_behind] / behind.durations_s

    is_judged = _find_surrounded(behind)
    return _DirectionRates(
        total_bytes_per_s=float(np.median(shared_rates + other_rates)),
        num_senders=len(senders),
        has_own_links=_fits_own_links(behind.select(is_judged), shared_rates[is_judged]),
    )


def _is_slow_for_all(passages: _Direction, learners: frozenset[int]) -> bool:
    return all(_is_mostly_slow(passages[learner]) for learner in learners)


def _is_mostly_slow(passages: Sequence[Passage]) -> bool:
    """Return whether three quarters of the passages took noticeable time; true of a learner that got none through."""
    return 4 * sum(passage.is_noticeable for passage in passages) >= 3 * len(passages)


def _fit_shared_link(passages: _Passages) -> np.ndarray:
    """Return the rate of a shared link that each passage implies [B/s], (passage,).

    Passages under way divide the link by the weights of their learners, which are scaled until all imply the same rate.
    """
    timeline = _Timeline(passages)
    senders = np.unique_inverse(passages.learners).inverse_indices
    sent_bytes = np.bincount(senders, passages.nbytes)
    weights = sent_bytes / np.bincount(senders, passages.durations_s)
    for _ in range(FIT_ITERATIONS):
        weights = np.maximum(weights / weights.max(), WEIGHT_MIN)
        total_weights = np.maximum(timeline.sum_active(weights[senders]), WEIGHT_MIN)  # not 0 while the link is idle
        link_times_s = weights[senders] * timeline.integrate(1 / total_weights)
        weights *= sent_bytes / np.bincount(senders, link_times_s)
    return passages.nbytes / link_times_s


def _find_surrounded(passages: _Passages) -> np.ndarray:
    """Return which passages have all their rivals in the window, (passage,); all, if those are fewer than half.

    A window lacks the passages that cross its ends.
    """
    by_learner = [passages.select(passages.learners == learner) for learner in np.unique(passages.learners)]
    from_s = max(own.began_s.min() for own in by_learner)
    until_s = min(own.ended_s.max() for own in by_learner)
    is_surrounded = (passages.began_s >= from_s) & (passages.ended_s <= until_s)
    return is_surrounded | (is_surrounded.mean() < 0.5)


def _fits_own_links(passages: _Passages, shared_rates: np.ndarray) -> bool:
    """Return whether own links explain passages better than a shared one, for which they imply these rates [B/s]."""
    resolution = float(np.mean(passages.uncertainties_s / passages.durations_s))
    own_error = max(_measure_error(passages.learners, passages.rates), resolution)
    shared_error = _measure_error(passages.learners, shared_rates)
    inequality = _measure_error(np.zeros_like(passages.learners), passages.rates)
    # Weights can mimic unequal links in lock step, but TCP does not hold unequal shares so steady.
    if own_error < ERROR_MIN and inequality > 2 * ERROR_MIN:
        return True
    if max(inequality, shared_error) <= DRIFT_MAX:
        return False
    return shared_error > ERROR_RATIO * max(own_error, ERROR_MIN)


def _measure_error(groups: np.ndarray, rates: np.ndarray) -> float:
    """Return the mean distance of logarithmic rates from the median of their group; both are (passage,)."""
    logs_by_group = (np.log(rates[groups == group]) for group in np.unique(groups))
    return float(np.concatenate([np.abs(logs - np.median(logs)) for logs in logs_by_group]).mean())
