"""Outages of a simulated cluster for a sweep's run; runs with the same seed and learners lose the same chips."""

from copy import replace

from workbench.cluster_sim.hardware import Cluster
from workbench.cluster_sim.runs import DAY_S, FEWER_OUTAGES, ClusterRun, simulate_outages
from workbench.config import RunConfig
from workbench.config.capabilities import makes_batches
from workbench.errors import ConfigError
from workbench.faults.kinds import FaultPlan
from workbench.tape.outages import stretched
from workbench.utils.limits import PLANNED_FAULTS_MAX, check_total

DRAWN_LENGTHS = (4, 16, 64, 256)
"""Time for which outages are drawn, relative to the run without any; the first that is long enough counts."""
RESERVE = 1.2
"""Least work that fits between the drawn outages, relative to that of the run."""


def cluster_outages(cluster: Cluster, config: RunConfig, steps: int, until_all_tokens: bool) -> tuple[FaultPlan, int]:
    """Return the outages of a run of ``steps`` undisturbed steps, and the global steps that it makes under them.

    The run ends after the time of those steps, or ``until_all_tokens`` once it has processed their tokens. A step of
    the cluster stands for a step of the run. A data-parallel run stops and resizes as a whole at each failure.
    """
    from workbench.cluster_sim.protocol_rounds import outages_of  # loads JAX

    is_data_parallel = config.learners == 1 or config.inner.payload == "gradient"
    outages = _simulated(cluster, is_data_parallel, steps, config.seed, until_all_tokens)
    seconds = steps * cluster.step_s / (outages.goodput if until_all_tokens else 1.0)
    factor = config.virtual.step_s / cluster.step_s
    keep_batch = not makes_batches(config)
    faults = [stretched(fault, factor, keep_batch) for fault in outages_of(outages)]
    if is_data_parallel:
        check_total("faults", len(faults) * config.learners, PLANNED_FAULTS_MAX, "cluster", FEWER_OUTAGES)
        faults = [replace(fault, learner=learner) for fault in faults for learner in range(config.learners)]
        # Its global step stands still while it resizes. Of several learners, some nearly always step.
        stops = outages.stop_table[0][:, :2].clip(max=seconds)
        seconds -= float((stops[:, 1] - stops[:, 0]).sum())
    return FaultPlan(tuple(faults), under=f"a cluster of {cluster.chips:,} chips"), round(seconds / cluster.step_s)


def _simulated(cluster: Cluster, is_data_parallel: bool, steps: int, seed: int, until_all_tokens: bool) -> ClusterRun:
    method, as_of = ("elastic_data_parallel", cluster.learners) if is_data_parallel else ("decoupled", 1)
    for length in DRAWN_LENGTHS:
        days = length * steps * cluster.step_s / DAY_S
        outages = simulate_outages(cluster, method, days=days, seed=seed, as_of=as_of)
        if not until_all_tokens or length * outages.goodput >= RESERVE:
            return outages
    raise ConfigError(f"this cluster trains less than {RESERVE / length:.1%} of the time", key="cluster")
