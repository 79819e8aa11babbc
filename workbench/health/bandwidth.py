"""Bandwidth that a run needs, and the codecs and the sync interval with which it fits into a link.

The advice is the mildest of ``bf16``, ``int8`` and ``int4`` that uses at most half of the link, and gets a fragment
there and back within an eighth of the sync interval. If even ``int4`` needs more than half of the link or a quarter of
the interval, the interval grows, as long as the run keeps eight of them.
"""

import math
from collections.abc import Mapping
from typing import Any, NamedTuple

from workbench.algorithms.round_schedule import RoundSchedule
from workbench.config.methods import is_joint
from workbench.config.registry import read_part
from workbench.config.requirements import ALWAYS, STAR
from workbench.health.changes import Changes, allowed, longer_interval
from workbench.health.links import MeasuredLink

BYTES_PER_PARAM = {"f32": 4.0, "bf16": 2.0, "int8": 1.0625, "int4": 0.5625}
"""Sizes of the usual codecs with blocks of 64."""
ADVISED_CODECS = ("bf16", "int8", "int4")
"""Codecs that cost at most 0.1 % of the loss (docs/results/findings.md), the mildest first."""
LOAD_MAX = 0.5
"""Share of a link that advice plans to use; the first weights, states and repeated updates need the rest."""
EXCHANGE_SHARE_AIM = 1 / 8
"""Share of a sync interval for a fragment's way up and down, at which a milder codec is good enough."""
EXCHANGE_SHARE_MAX = 1 / 4
"""Share above which the sync interval must grow too: an overwriting fold discards the steps of an exchange."""
GROWTH_MIN = 1.1
"""Smallest growth of the sync interval that is worth advising."""
SYNCS_MIN = 8


class LinkLoad(NamedTuple):
    """Traffic of a learner that is in every merge.

    Attributes
    ----------
    values : mapping
        Settings, by dotted key.
    params : int
        Parameters of the model.
    step_s : float
        Duration of a step.
    link : MeasuredLink
        Its payload sizes count only for codecs that `BYTES_PER_PARAM` lacks.
    step_tokens : float, optional
        Tokens of all learners in one step.
    is_at_syncer : bool
        Whether the link is a share of the syncer's, of which each shard has one.
    """

    values: Mapping[str, Any]
    params: int
    step_s: float
    link: MeasuredLink
    step_tokens: float | None = None
    is_at_syncer: bool = False

    @property
    def bytes_per_param(self) -> dict[str, float]:
        """Size of the payloads of both directions, by the key of their codec."""
        return {
            "codec": _size_of(self.values["codec"], self.link.up_bytes_per_param),
            "update_codec": _size_of(self.values["update_codec"], self.link.down_bytes_per_param),
        }

    @property
    def total_bytes_per_s(self) -> float:
        """Traffic in the busier direction."""
        return self.params * max(self.bytes_per_param.values()) / self._interval_s

    @property
    def needed_bytes_per_s(self) -> float:
        """Bandwidth that the link needs: all of the traffic, or the part of one shard."""
        return self.total_bytes_per_s / (count_busy_links(self.values) if self.is_at_syncer else 1)

    @property
    def utilisation(self) -> float:
        return self.needed_bytes_per_s / self.link.bytes_per_s

    @property
    def exchange_share(self) -> float:
        """Share of a sync interval for which a fragment of the mean size is on the link, up and down."""
        fragment_bytes = self.params * sum(self.bytes_per_param.values()) / int(self.values["fragments"])
        return fragment_bytes / self.link.bytes_per_s / self._interval_s

    @property
    def _interval_s(self) -> float:
        return int(self.values["sync_interval"]) * self.step_s

    def under(self, changes: Changes) -> LinkLoad:
        return self._replace(values={**self.values, **changes})


def count_busy_links(values: Mapping[str, Any]) -> float:
    """Return the traffic of all shards as a multiple of what one link carries; 1 without shards.

    The shard with the most fragments sets the pace, and no more shards work at once than rounds are in flight.
    """
    if not values["shards"]:
        return 1
    fragments: int = values["fragments"]
    fragments_per_step = RoundSchedule.spread(fragments, values["sync_interval"]).fragments_per_step
    rounds_in_flight: int = max(values["overlap"], 1) * fragments_per_step
    return min(fragments / math.ceil(fragments / int(values["shards"])), rounds_in_flight)


def _size_of(codec: str, measured: float) -> float:
    part = read_part(codec)
    is_usual = not part.digest and part.options.get("block", 64) == 64
    return BYTES_PER_PARAM.get(part.name, measured) if is_usual else measured


def has_regular_traffic(values: Mapping[str, Any]) -> bool:
    """Return whether each link carries the model once in a sync interval, in both directions."""
    return values["topology"] == STAR and values["trigger"] == ALWAYS and not is_joint(values)


def with_codec(load: LinkLoad, codec: str) -> Changes:
    """Return ``codec`` for each direction that it would shrink."""
    larger_keys = (key for key, size in load.bytes_per_param.items() if size > BYTES_PER_PARAM[codec])
    return allowed(load.values, dict.fromkeys(larger_keys, codec))


def changes_that_fit(load: LinkLoad) -> Changes:
    """Return the mildest codec that fits into a link, with a longer sync interval if none does.

    The result is empty if that interval would leave the run fewer than `SYNCS_MIN` merges of each fragment.
    """
    if load.link.is_upper_bound:
        load = load._replace(link=load.link._replace(bytes_per_s=load.link.bytes_per_s / 2))
    for codec in ADVISED_CODECS:
        changes = with_codec(load, codec)
        compressed = load.under(changes)
        if compressed.utilisation <= LOAD_MAX and compressed.exchange_share <= EXCHANGE_SHARE_AIM:
            return changes
    growth = max(compressed.utilisation / LOAD_MAX, compressed.exchange_share / EXCHANGE_SHARE_MAX)
    if growth > GROWTH_MIN:
        changes |= longer_interval(load.values, math.ceil(growth * load.values["sync_interval"]))
    if "sync_interval" not in changes:
        return changes
    syncs = min(
        changes.get("rounds", math.inf) / load.values["fragments"],
        count_budget_steps(load.values, load.step_s, load.step_tokens) / changes["sync_interval"],
    )
    return changes if syncs >= SYNCS_MIN else {}


def count_budget_steps(values: Mapping[str, Any], step_s: float, step_tokens: float | None) -> float:
    """Return the global steps that a run's budgets allow, given the time [s] and the tokens of one; inf without any."""
    steps = [math.inf]
    if values["until.seconds"]:
        steps.append(values["until.seconds"] / step_s)
    if values["until.tokens"] and step_tokens:
        steps.append(values["until.tokens"] / step_tokens)
    return min(steps)
