"""The `Method` type, and groups of settings that several methods share."""

import math
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple


class SameAs(str):
    """Reference to another key: the setting has that key's value, also after a change."""


class ByLearners(NamedTuple):
    """Default that is a function of the number of learners, M."""

    formula: str  # for the manual
    compute: Callable[[int], Any]


class Fidelity(NamedTuple):
    """Distance of a method from its paper or its authors' code, in Markdown for the manual."""

    exact: str = ""  # how close it is to `compared_with`: what a test measures, or "read"
    emulated: str = ""
    left_out: str = ""
    reading: str = ""  # what differs, in sentences
    compared_with: str = ""  # repository and commit, or what was read of the paper


class Method(NamedTuple):
    """Training method, such as DiLoCo.

    Attributes
    ----------
    about : str
        Description in one line.
    paper : str
        arXiv number; may be empty.
    values : mapping
        Settings that define the method, by key; a part is written with all its options. Other settings keep
        the user's values.
    usual : tuple of str
        Keys of ``values`` that are only defaults: with other values it is still this method.
    order : int
        Place in lists of methods; equal ones are sorted by name.
    fidelity : Fidelity or None
        What it was compared with, and what differs, is emulated or is left out.
    check : callable or None
        ``check(values, learners)`` raises `ConfigError` for settings with which the method's parts cannot work. It is
        called for every configuration, since those parts can be chosen without the method.
    emulation_label : callable or None
        ``emulation_label(values)`` says what the method's parts emulate in a run; "" if the run does not use them.
    by_learners : mapping
        Settings and options of parts that follow the number of learners until the user gives them, by key. ``values``
        has them for four learners.
    earlier, earliest : mapping
        Settings that earlier releases had in place of some ``values``, and those that the releases before these had
        besides. A run that stored them is of this method too.
    all_reduces : bool
        Whether its published implementations average by an all-reduce. Its topology is then a ring, which gives way to
        a star where only a syncer can work (`workbench.config.baselines`).
    """

    about: str
    paper: str
    values: Mapping[str, Any]
    usual: tuple[str, ...] = ()
    order: int = 1000
    fidelity: Fidelity | None = None
    check: Callable[[Mapping[str, Any], int], None] | None = None
    emulation_label: Callable[[Mapping[str, Any]], str] | None = None
    earlier: Mapping[str, Any] = MappingProxyType({})
    all_reduces: bool = False
    by_learners: Mapping[str, ByLearners] = MappingProxyType({})
    earliest: Mapping[str, Any] = MappingProxyType({})


def shrink_beyond_four(value: float) -> ByLearners:
    """Return a learning rate that is ``value`` for up to four learners, and falls with the root of their number."""
    return ByLearners(f"{value:g} min(1, 2 / sqrt(M))", lambda learners: value * min(1.0, 2 / math.sqrt(learners)))


type Settings = Mapping[str, Any]

COORDINATION: Settings = {"topology": "star", "trigger": "always", "work": "fixed", "inner.gradient_delay": 0}
"""Settings of every method that names no others."""

ANY_ELIGIBILITY: Settings = {"eligibility": SameAs("eligibility")}
"""For `Method.earlier`: the method left it to the user."""
WAIT_FOR_ALL: Settings = {"quorum": SameAs("learners"), "grace": "none", **ANY_ELIGIBILITY}
"""For `Method.earlier`: the synchronous methods also waited for dead learners."""
WAIT_FOR_SURVIVORS: Settings = {"quorum": 1, "grace": "all", "eligibility": "step"}
UNIFORM_MEAN: Settings = {"inner.payload": "params", "merge": "mean", "weights": "uniform"}
AVERAGE_PARAMS: Settings = {**UNIFORM_MEAN, "outer": "sgd", "outer_learning_rate": 1.0}
BLOCKING: Settings = {"overlap": 0, "lead": 0, "fold": "overwrite", "fold_at": "receipt", "pace": "steps"}
EVERY_STEP: Settings = {"quorum": 1, "grace": "all", "sync_interval": 1, "fragments": 1, **BLOCKING}

LOCAL_SGD: Settings = {**WAIT_FOR_SURVIVORS, "fragments": 1, **AVERAGE_PARAMS, **BLOCKING}
DILOCO: Settings = {**WAIT_FOR_SURVIVORS, "fragments": 1, **UNIFORM_MEAN, "outer": "nesterov", **BLOCKING}
GOSSIP: Settings = {**DILOCO, "codec": "f32", "correct": "none", "anchor": "current"}
ASYNCHRONOUS: Settings = {
    **UNIFORM_MEAN,
    "pace": "arrivals",
    "quorum": 1,
    "fragments": 1,
    "lead": None,
    "fold": "overwrite",
    "fold_at": "receipt",
    "max_staleness": 64,
    "correct": "none",
    "dynamic_steps": False,
}
STALENESS_BY_LEARNERS: Mapping[str, ByLearners] = {
    "max_staleness": ByLearners("16 M, from 64 to 1024", lambda learners: min(max(16 * learners, 64), 1024))
}
"""Staleness is about M if each arrival is merged, so this admits a learner that is 16 times as slow as the others."""
DISCOUNT_BY_AGE: Settings = {"weights": "discounted(of='uniform', power=0.5)", "outer": "sgd"}
LAYERWISE: Settings = {
    **EVERY_STEP,
    "inner.payload": "gradient",
    "merge": "layerwise(correction='salf')",
    "weights": "uniform",
}
