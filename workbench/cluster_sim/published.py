"""The published goodput and uptime tables (Tables 1a and 1b of arXiv 2604.21428) beside the simulated ones."""

from typing import NamedTuple

import numpy as np

from workbench.cluster_sim.hardware import Cluster
from workbench.cluster_sim.sweeps import simulate

CHIPS = (150_000, 300_000, 600_000, 1_200_000, 2_400_000)
GOODPUT = {
    ("data_parallel", 1): (72, 57, 38, 27, 18),
    ("elastic_data_parallel", 1): (88, 80, 69, 58, 40),
    ("decoupled", 2): (94, 88, 80, 70, 54),
    ("decoupled", 4): (96, 93, 89, 82, 73),
    ("decoupled", 8): (98, 96, 94, 88, 80),
    ("decoupled", 16): (99, 98, 96, 93, 86),
}
"""Percent, by method and learners, for each of `CHIPS`; a chip is interrupted once a year."""
UPTIME = {
    ("data_parallel", 1): (72, 57, 38, 27, 18),
    ("elastic_data_parallel", 1): (88, 81, 69, 59, 42),
    ("decoupled", 2): (100, 97, 96, 90, 80),
    ("decoupled", 4): (100, 100, 99, 99, 99),
    ("decoupled", 8): (100, 100, 100, 100, 99),
    ("decoupled", 16): (100, 100, 100, 100, 99),
}
DAYS = 30.0
WORST_POINTS = 4.0
"""Largest deviation of a cell that counts as reproduced [points]."""
RMS_POINTS = 1.5
"""Largest root mean square deviation of all cells that counts as reproduced [points]."""


class PublishedResult(NamedTuple):
    """One system at one size, in percent; ``low`` and ``high`` are the 95 % interval of the goodput over seeds."""

    system: str
    learners: int
    chips: int
    goodput: float
    goodput_published: float
    uptime: float
    uptime_published: float
    low: float
    high: float


def reproduce(cluster: Cluster | None = None, *, seeds: int = 5) -> list[PublishedResult]:
    """Simulate every published cell, each for 30 days, with the numbers of one cluster (the preset ``paper`` by
    default).

    After Ctrl-C the systems that are done are returned.
    """
    rows = []
    for system, learners in GOODPUT:
        simulation = simulate(cluster, method=system, learners=learners, chips=list(CHIPS), days=DAYS, seeds=seeds)
        if simulation.attrs["interrupted"]:
            break
        numbers = 100 * np.stack(
            [simulation.goodput.values, simulation.uptime.values, *simulation.goodput_interval.values.T], axis=1
        )
        for column, (chips, (goodput, uptime, low, high)) in enumerate(zip(CHIPS, numbers.tolist(), strict=True)):
            published = GOODPUT[system, learners][column], UPTIME[system, learners][column]
            rows.append(
                PublishedResult(system, learners, chips, goodput, published[0], uptime, published[1], low, high)
            )
    return rows


def misses(rows: list[PublishedResult]) -> np.ndarray:
    """Return the deviation of each goodput and uptime from the published one [points]."""
    return np.array([(row.goodput - row.goodput_published, row.uptime - row.uptime_published) for row in rows])


def judge_reproduction(rows: list[PublishedResult]) -> tuple[float, float, bool]:
    """Return the largest and the root mean square deviation [points], and whether both count as reproduced."""
    deviations = abs(misses(rows))
    worst = float(deviations.max())
    rms = float((deviations**2).mean() ** 0.5)
    return worst, rms, worst <= WORST_POINTS and rms <= RMS_POINTS
