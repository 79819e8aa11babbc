"""Settings with which a topology, a trigger or a work policy cannot work; checked at launch and at a live change."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from workbench.config.registry import read_part
from workbench.errors import ConfigError
from workbench.host.cores import DATA, parse_mesh

STAR, ALWAYS, FIXED = "star", "always", "fixed"
"""Topology, trigger and work policy that leave the protocol as it is."""
ONE_MODEL = (STAR, "ring", "all_gather")
"""Topologies under which all learners get the same version."""

Requirements = Mapping[str, tuple[tuple[Any, ...], str]]
"""Allowed values by key, and the reason."""

_PEERS: Requirements = {
    "pace": (("steps",), "peers exchange at the same step"),
    "anchor": (("current",), "no peer keeps old versions"),
}
_SUMS: Requirements = {
    "merge": (("mean",), "no learner sees all contributions"),
    "correct": (("none",), "no learner sees all contributions"),
    "codec": (("f32",), "sums that are passed on are not compressed again"),
}
_ROWS: Requirements = {
    "weights": (("uniform", "tokens"), "the mixing matrices weigh the contributions"),
    "inner.payload": (("params",), "each learner has params of its own"),
}
_TRIGGERED: Requirements = {
    "pace": (("steps",), "it decides about rounds at fixed steps"),
    "inner.payload": (("params",), "learners without an optimiser do not drift"),
}
_ASSIGNED: Requirements = {"global_batch": ((0,), "both set the learners' batches")}
_DEADLINES: Requirements = {
    "period": ((1,), "a deadline cuts off the backward pass of one step"),
    "lead": ((0,), "a contribution must be of that one step"),
}
_RESIZED: Requirements = {"data.own": (("",), "a custom batch has the size that its function gives it")}
_NEEDS_OF_WORK: Mapping[str, Requirements] = {
    "deadline": _DEADLINES,
    "equal_depth": {**_DEADLINES, **_RESIZED},
    "norm_test": {"merge": (("mean",), "the test needs the norm of the mean")},
}


def has_rows(topology: str) -> bool:
    """Return whether each learner has params and an outer state of its own."""
    return topology not in ONE_MODEL


def allows_deadlines(period: int, merge: str) -> bool:
    """Return whether steps may be cut off; a user's merge rule finds out by ``ctx.progress``."""
    rule = read_part(merge)
    return period == 1 and (rule.name == "layerwise" or bool(rule.digest))


def batch_unit(values: Mapping[str, Any]) -> int:
    """Return the number of which every batch is a multiple; 0 for custom data, which has its own size."""
    return 0 if values["data.own"] else parse_mesh(values["inner.mesh"]).get(DATA, 1)


def check_combinations(values: Mapping[str, Any], learners: int) -> None:
    """Raise `ConfigError` for the first conflict among some settings, by dotted key."""
    if values["topology"] != STAR:
        _check_topology(values, learners)
    if values["trigger"] != ALWAYS:
        _require(values, "trigger", _TRIGGERED)
    if values["work"] != FIXED:
        _check_work(values)


def _refuse(values: Mapping[str, Any], slot: str, key: str, needed: str, why: str) -> ConfigError:
    value = str(values[key]).partition("(")[0].lower()
    line = f"{slot} = {read_part(values[slot]).name} cannot work with {key} = {value}: {why} (try {needed})"
    return ConfigError(line, code="conflict", key=key)


def _require(values: Mapping[str, Any], slot: str, needs: Requirements) -> None:
    for key, (allowed, why) in needs.items():
        if values[key] not in allowed:
            raise _refuse(values, slot, key, f"{key}={allowed[0]}" if allowed[0] != "" else "built-in data", why)


def _check_topology(values: Mapping[str, Any], learners: int) -> None:
    topology = values["topology"]
    _require(values, "topology", _PEERS)
    if values["max_staleness"] and values["lead"] is None:
        raise _refuse(values, "topology", "max_staleness", "max_staleness=0 or lead=0", "no peer buffers late work")
    if topology != "all_gather":
        _require(values, "topology", _SUMS)
    if has_rows(topology):
        _require(values, "topology", _ROWS)
    part = read_part(topology)
    if part.name == "pairs" and not part.digest and not part.options["allow_unstable"]:
        _check_stable(values, part.options, learners)


def pull_limit(momentum: float, learners: int) -> float:
    """Return NoLoCo's gamma below which random pairs reach consensus in mean square, without gradients.

    >>> round(pull_limit(0.9, 16), 2)
    0.4
    """
    return 2 * (1 - momentum**2) / (1 - momentum / (learners - 1))


def _check_stable(values: Mapping[str, Any], options: Mapping[str, Any], learners: int) -> None:
    """Refuse NoLoCo outside its stable range, which is known for pairs under heavy-ball momentum."""
    if values["outer"] not in ("heavy_ball", "sgd") or options["size"] != 2 or learners < 2:
        return
    momentum = values["outer_momentum"] if values["outer"] == "heavy_ball" else 0.0
    gamma, limit = options["pull"] * values["outer_rate"], pull_limit(momentum, learners)
    if not 0 < gamma < limit:
        raise ConfigError(
            f"NoLoCo is unstable at topology.pull x outer_rate = {gamma:g} with outer_momentum = {momentum:g} and "
            f"{learners} learners; allowed: above 0 and below {limit:.3g}, or topology.allow_unstable=true",
            code="conflict",
            key="topology",
        )


def _check_work(values: Mapping[str, Any]) -> None:
    part = read_part(values["work"])
    needs = {} if part.digest else _NEEDS_OF_WORK.get(part.name, {})
    _require(values, "work", {**_ASSIGNED, **needs})
    if "period" in needs and not allows_deadlines(1, values["merge"]):
        raise _refuse(values, "work", "merge", "merge=layerwise", "it would merge layers that were not reached")
    if part.name == "norm_test" and not part.digest:
        if part.options["instances"] > 1 and values["topology"] != "instances":
            needed = "topology=instances or work.instances=1"
            raise _refuse(values, "work", "topology", needed, "its instances need models of their own")
        if values["topology"] != "instances" and has_rows(values["topology"]):
            raise _refuse(values, "work", "topology", "topology=star", "the test needs the norm of the mean")
