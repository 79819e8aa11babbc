"""A sweep's runs with the values that their methods had until 0.26.0, by which a stored sweep is read."""

from collections.abc import Sequence
from typing import Any

from workbench.config import RunConfig, flatten
from workbench.config.baselines import has_default_ring
from workbench.config.changes import change_config
from workbench.config.methods import METHODS, WAIT_FOR_ALL, current_method, follow_learners, is_users
from workbench.config.registry import min_contributions
from workbench.config.requirements import STAR
from workbench.sweeps.training import SweepCell

RELEASED_LEARNERS = 4
"""Number of learners for which the constants of all methods were chosen."""


def with_released_methods(cells: Sequence[SweepCell], has_rings: bool) -> list[SweepCell]:
    """Return the runs as an earlier release planned them.

    With ``has_rings``, as from 0.23.0 on, a baseline pays a ring beside other methods, if all of its runs can.
    """
    methods = {cell.config.method for cell in cells}
    ring_methods = set()
    if has_rings and len(methods) > 1:
        ring_methods = methods - {cell.config.method for cell in cells if cell.config.topology == STAR}
    return [cell._replace(config=_restore_method(cell.config, cell.config.method in ring_methods)) for cell in cells]


def _restore_method(config: RunConfig, keeps_ring: bool) -> RunConfig:
    values = flatten(config)
    chosen = current_method(values, config.chosen_method)
    method = METHODS[chosen.name]

    changes: dict[str, Any] = {}
    if method.by_learners:
        changes |= follow_learners(chosen, values, {"learners": RELEASED_LEARNERS})
    if has_default_ring(values, chosen) and not keeps_ring:
        changes["topology"] = STAR
    if "eligibility" in method.earlier and config.eligibility == "step":
        changes["eligibility"] = chosen.replaced.get("eligibility", config.eligibility)
    if method.earlier == WAIT_FOR_ALL:
        if config.quorum == min_contributions(config.merge) and not is_users(chosen, "quorum", values):
            changes["quorum"] = config.learners
        if config.grace == "all":
            changes["grace"] = WAIT_FOR_ALL["grace"]
    return change_config(config, derived=changes) if changes else config
