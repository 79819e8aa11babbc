"""Settings that a synchronous baseline, such as DiLoCo, adapts: its topology and its quorum."""

from collections.abc import Mapping
from typing import Any

from workbench.config.chosen_method import ChosenMethod
from workbench.config.combinations import check_topology
from workbench.config.methods import METHODS, WAIT_FOR_ALL, is_users
from workbench.config.registry import min_contributions
from workbench.config.requirements import RING, STAR
from workbench.errors import ConfigError


def has_default_ring(values: Mapping[str, Any], chosen: ChosenMethod) -> bool:
    """Return whether settings, by dotted key, have a ring because their method all-reduces, and not by choice."""
    is_ring = METHODS[chosen.name].all_reduces and values["topology"] == RING
    return is_ring and not is_users(chosen, "topology", values)


def adapt_baseline(before: Mapping[str, Any], after: Mapping[str, Any], chosen: ChosenMethod) -> dict[str, Any]:
    """Return the method's values that give way to a change of the settings, by dotted key.

    A ring becomes a star for what only a syncer can do, and the quorum rises to what the merge rule needs. Neither
    returns by itself, so that no change to a stored run alters them without need.
    """
    changes: dict[str, Any] = {}
    had_idle_limit = before["topology"] == RING and before["virtual.syncer_bandwidth"]
    limits_syncer = after["virtual.syncer_bandwidth"] and not had_idle_limit
    if has_default_ring(after, chosen) and (limits_syncer or not _allows_ring(after)):
        changes["topology"] = STAR

    waits_for_survivors = METHODS[chosen.name].earlier == WAIT_FOR_ALL and after["quorum"] == 1
    if waits_for_survivors and not is_users(chosen, "quorum", after):
        changes["quorum"] = min(min_contributions(after["merge"]), after["learners"])
    return changes


def _allows_ring(values: Mapping[str, Any]) -> bool:
    try:
        check_topology(values)
    except ConfigError:
        return False
    return True
