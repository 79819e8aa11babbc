"""Failures of a cluster's nodes, as a distribution of repair times, as another cluster or as faults of a run."""

import math
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from workbench.algorithms import rng
from workbench.algorithms.rng import sub_seed
from workbench.cluster_sim.hardware import Cluster, cluster_of
from workbench.cluster_sim.repairs import MeasuredRepair, RepairFit, fit_repair
from workbench.config import RunConfig
from workbench.errors import ConfigError
from workbench.faults.joint_process import count_targets
from workbench.faults.kinds import FaultPlan
from workbench.faults.scenario import format_scenario
from workbench.faults.tables import parse_faults
from workbench.training.batches.token_counts import estimate_seconds
from workbench.utils.array_type import Array
from workbench.utils.limits import DRAWN_FAULTS_MAX, check_total

DAY_S = 86_400.0
DOWN_MIN_S = 0.001
"""Shortest time away [s]; 0 would mean for ever."""


@dataclass(frozen=True)
class FailureLog:
    """Failures of a cluster's nodes.

    Attributes
    ----------
    name : str
        Of the file.
    nodes : int or None
        Number of the cluster's nodes, failed or not; None if neither the caller nor the log tells it.
    days : float or None
        Time during which they were watched [d]; None likewise.
    start_s, end_s : ndarray (failure,)
        Seconds since the first row of the log; infinite for an unknown end.
    counts : dict of str to int
        ``rows`` read; ``unsorted``, ``repeated``, ``overlapping``, ``without_end``, ``without_start`` and ``ignored``
        (other events) among them; for a list of jobs, ``guessed`` counts jobs whose failed node it does not name.
    node : ndarray (failure,)
        Name of the node that failed.
    span_days : float
        Time from the first to the last row [d].
    """

    name: str
    nodes: int | None
    days: float | None
    start_s: Array = field(repr=False)
    end_s: Array = field(repr=False)
    counts: dict[str, int]
    node: Array = field(repr=False, default_factory=lambda: np.array([], str))
    span_days: float = 0.0

    @property
    def _covered_s(self) -> float:
        return (self.days or self.span_days) * DAY_S

    @property
    def repairs_s(self) -> Array:
        """Repair times of the failures whose end is known [s]."""
        took = self.end_s - self.start_s
        return took[np.isfinite(took)]

    @property
    def per_node_day(self) -> float:
        """Interruptions of a node in a day."""
        return len(self.start_s) / self._count_node_days()

    @property
    def away(self) -> float:
        """Mean share of the nodes that was away."""
        took = np.minimum(self.end_s, self._covered_s) - self.start_s
        return float(took.sum() / (self._count_node_days() * DAY_S))

    def _count_node_days(self) -> float:
        if self.nodes is not None and self.days is not None:
            return self.nodes * self.days
        questions = {}
        if self.nodes is None:
            questions["nodes"] = "the number of all nodes of the logged cluster, as --nodes N"
        if self.days is None:
            questions["days"] = f"the days that were logged, as --log-days D, at least {math.ceil(self.span_days)}"
        raise ConfigError(
            f"{self.name} tells only of failures, so it gives no failure rate; give "
            f"{', and '.join(questions.values())} (in Python, {' and '.join(questions)} of wb.read_failures)",
            code="conflict",
            key=next(iter(questions)),
        )

    def fit(self, law: str = "weibull") -> RepairFit:
        """Fit a distribution to the repair times; open failures are censored.

        Parameters
        ----------
        law : str
            ``exponential`` or ``weibull`` (exponentiated).
        """
        open_s = self._covered_s - self.start_s[np.isinf(self.end_s)]
        return fit_repair(self.repairs_s, open_s, law)

    def faults(self, config: RunConfig, in_s: float | None = None) -> FaultPlan:
        """Return these failures as faults of a run, for `workbench.launch`.

        Each learner plays one of the nodes; if more nodes failed than there are learners, the run's seed draws them. A
        failure kills its learner, and the node's return starts the learner again. Overlapping failures of a node are
        one. A node that never returns in the log stays away. Where a later failure shows that it was back, or the log
        has no ends at all, its learner starts again after the usual time of a ``kill``.

        Parameters
        ----------
        in_s : float, optional
            Time of the run to which the whole log is scaled [s]; the run's expected length by default.

        Raises
        ------
        ConfigError
            The time is not above 0.
        """
        length_s = estimate_seconds(config) if in_s is None else in_s
        if not 0 < length_s < math.inf:
            raise ConfigError(f"a failure log cannot happen in {length_s:g} s; allowed: any time above 0")
        failed_nodes = sorted(set(self.node.tolist()))
        names = _drawn(failed_nodes, config)
        scale = length_s / self._covered_s
        ends_known = bool(np.isfinite(self.end_s).any())
        kills: list[dict[str, Any]] = []
        for learner, name in enumerate(names):
            is_node = self.node == name
            for start_s, down_s in _away(self.start_s[is_node], self.end_s[is_node], ends_known):
                kills.append({"kind": "kill", "learner": learner, "at_s": round(start_s * scale, 3)})
                if down_s is not None:
                    kills[-1]["down_s"] = round(max(DOWN_MIN_S, down_s * scale), 3) if math.isfinite(down_s) else 0.0
        check_total(f"kills from {self.name}", len(kills), DRAWN_FAULTS_MAX, "faults", "take a part of the log")
        played = "".join(f"# L{learner} plays node {name!a}\n" for learner, name in enumerate(names))
        learners = count_targets(config)
        note = (
            f"{self.name}: {_counted(len(self.start_s), 'failure')} of {_counted(len(failed_nodes), 'node')} in "
            f"{self._covered_s / DAY_S:.3g} days; {_counted(len(names), 'learner')} of {learners} play a node "
            f"each, which makes {_counted(len(kills), 'kill')} in {length_s:.4g} s of the run "
            "(--faults-in TIME for another length)"
        )
        faults = parse_faults(kills, self.name, config)
        return FaultPlan(faults, scenario=played + format_scenario(kills), notes=(note,))

    def cluster(self, base: Cluster | str | None = None, *, node_chips: int = 8, **numbers: Any) -> Cluster:
        """Return a cluster whose nodes fail as often as these, and whose repair times are drawn from theirs.

        Parameters
        ----------
        base : Cluster or str, optional
            Everything else, as for `simulate`.
        node_chips : int
            Chips of a node.
        **numbers
            Other numbers of the cluster.
        """
        mtbi_years = node_chips / (self.per_node_day * 365.25)
        repair = MeasuredRepair(tuple(self.repairs_s.tolist()), self.name)
        given = {"mtbi_years": mtbi_years, "slice_chips": node_chips, "repair": repair, "preset": "", **numbers}
        return cluster_of(base).set(**given)


def _drawn(names: list[str], config: RunConfig) -> list[str]:
    """Return the nodes that learners play, by learner."""
    learners = count_targets(config)
    if len(names) <= learners:
        return names
    seed = sub_seed(config.seed, "failure log")
    order = sorted(range(len(names)), key=lambda number: rng.uniform(seed, number))
    return [names[number] for number in order[:learners]]


def _away(start_s: np.ndarray, end_s: np.ndarray, ends_known: bool) -> list[tuple[float, float | None]]:
    """Return the start and length of each absence of a node [s]: infinite for good, None if unknown."""
    absences: list[tuple[float, float | None]] = []
    until = -math.inf
    for at, (start, end) in enumerate(zip(start_s.tolist(), end_s.tolist(), strict=True)):
        if math.isinf(end) and (not ends_known or at + 1 < len(start_s)):
            if start > until:
                absences.append((start, None))
        elif start > until:
            absences.append((start, end - start))
            until = end
        elif end > until:
            absences[-1] = (absences[-1][0], end - absences[-1][0])
            until = end
    return absences


def _counted(number: int, what: str) -> str:
    return f"{number:,} {what}{'s' * (number != 1)}"
