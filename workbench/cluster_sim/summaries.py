"""Failure logs and simulations as plain data."""

from typing import Any

from workbench.cluster_sim.failures import FailureLog
from workbench.cluster_sim.sweeps import Simulation

REPAIRS_MIN = 5
"""Fewest repair times to which a distribution is fitted."""


def summarize_log(log: FailureLog) -> dict[str, Any]:
    """Return the size and the failure rate of a log, and how well each distribution fits its repair times."""
    repair = {}
    if len(log.repairs_s) >= REPAIRS_MIN:
        for distribution in ("exponential", "weibull"):
            fit = log.fit(distribution)
            repair[distribution] = {"law": str(fit.law), "misfit": fit.misfit, "bound": fit.bound, "fits": fit.fits}
    return {
        "name": log.name,
        "nodes": log.nodes,
        "days": log.days,
        "failures": len(log.start_s),
        "per_1000_node_days": 1000 * log.per_node_day,
        "away": log.away,
        "rows": log.counts,
        "repair": repair,
    }


def list_cells(simulation: Simulation) -> list[dict[str, Any]]:
    """Return a record for each simulated combination. An interval becomes ``NAME_low`` and ``NAME_high``."""
    table = simulation.drop_dims("limit")
    for name in map(str, simulation.data_vars):
        if name.endswith("_interval"):
            for end in ("low", "high"):
                table[name.replace("interval", end)] = simulation[name].sel(limit=end, drop=True)

    dimensions = list(simulation.seeds.dims)
    if not dimensions:
        return [{str(name): variable.item() for name, variable in table.data_vars.items()}]
    return table.to_dataframe(dimensions).reset_index().to_dict("records")
