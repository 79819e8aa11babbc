"""Scavenging: further learners join a run for the middle half of its tokens, and then leave."""

from workbench.config import RunConfig
from workbench.errors import ConfigError
from workbench.faults.counts import check_added_learners
from workbench.faults.kinds import Fault, FaultPlan

SCAVENGED_WORK = 0.5
"""Share of the tokens that are processed while the further learners are there, as in arXiv 2604.21428."""


def scavenging(config: RunConfig, steps: int, share: float) -> tuple[FaultPlan, int]:
    """Return the faults that add and remove ``share`` times the run's learners, and the run's global steps.

    ``steps`` are those that the run would need without them. The time that they take to join is not planned for.
    """
    added = share * config.learners
    check_added_learners(added, config, "scavenged")
    if added != round(added) or config.pace != "steps" or config.method == "data_parallel" or config.global_batch:
        raise ConfigError(
            f"scavenged = {share:g} is not possible here; it needs a whole number of further learners "
            f"(not {added:g}), each with a batch of its own, and pace = steps",
            code="conflict",
            key="scavenged",
        )
    steps_before = steps * (1 - SCAVENGED_WORK) / 2
    steps_together = steps * SCAVENGED_WORK / (1 + share)
    merges_per_step = config.fragments / config.sync_interval
    join_merge = max(1, round(steps_before * merges_per_step))
    leave_merge = max(join_merge + 1, round((steps_before + steps_together) * merges_per_step))
    joiners = range(config.learners, config.learners + round(added))
    adds = [Fault("add", 0, at_merge=join_merge) for _ in joiners]
    removals = [Fault("remove", 0, learner, at_merge=leave_merge) for learner in joiners]
    return FaultPlan((*adds, *removals)), round(2 * steps_before + steps_together)
