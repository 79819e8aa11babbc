"""Training methods, presets and budgets: each stands for the values of several settings."""

from __future__ import annotations

import math
import operator
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from workbench.config.aliases import nearest
from workbench.config.combinations import ONE_MODEL
from workbench.config.keys import METHOD, SETTINGS
from workbench.errors import ConfigError

if TYPE_CHECKING:
    from workbench.config.schema import RunConfig


ENDS = ("tokens", "seconds", "loss", "epochs")
"""Quantities that a budget may limit."""
NO_LIMIT = int(SETTINGS["rounds"].high)
"""``rounds`` of a run that only its budget ends."""


def parse_until(texts: Iterable[str]) -> dict[str, float]:
    """Return the budgets in texts such as ``tokens=1e6``; each has a name of `ENDS` and a number above 0."""
    budgets = {}
    for text in texts:
        name, _, number = text.partition("=")
        try:
            value = float(number)
        except ValueError:
            value = math.nan
        if name not in ENDS or not 0 < value < math.inf:
            raise ConfigError(
                f"--until {text!r} is not a budget; allowed: epochs=1, tokens=1e6, seconds=60 or loss=2.0, above 0"
            )
        budgets[name] = value
    return budgets


def step_tokens(config: RunConfig) -> int:
    """Return the tokens of one step of all learners together: the joint batch."""
    own = config.learners * config.inner.batch * config.inner.accumulation
    return (config.global_batch or own) * config.model.context


def merges_per_period(pace: str, learners: int, quorum: int) -> float:
    """Return how often a fragment is merged while a learner makes H steps."""
    return learners / quorum if pace == "arrivals" else 1.0


def _merges_in_period(values: Mapping[str, Any]) -> float:
    """Return the merges of all fragments in H steps."""
    return float(values["fragments"] * merges_per_period(values["pace"], values["learners"], values["quorum"]))


def planned_merges(config: RunConfig) -> int:
    """Return the expected number of merges: ``rounds``, or fewer if the budget ends the run earlier."""
    steps = config.inner.horizon if config.rounds == NO_LIMIT else 0
    if config.until.tokens:
        steps = math.ceil(config.until.tokens / step_tokens(config))
    merges = math.ceil(steps * _merges_in_period(vars(config)) / config.period)
    return min(config.rounds, merges) if steps else config.rounds


def horizon_of(config: RunConfig) -> int:
    """Return the global steps over which the learning rate falls: ``inner.horizon``, or if that is 0 the whole run.

    ``rounds`` merges, ``fragments`` of them in every ``period`` steps, take ``rounds * period / fragments`` steps.
    """
    return config.inner.horizon or math.ceil(config.rounds * config.period / _merges_in_period(vars(config)))


def changes_for(config: RunConfig, budget: dict[str, float]) -> dict[str, Any]:
    """Return the changes of `RunConfig.ending_at`, by dotted key."""
    changes: dict[str, Any] = {f"until.{name}": value for name, value in budget.items()}
    if "tokens" in budget:
        changes["until.tokens"] = math.ceil(budget["tokens"])
    if not config.inner.horizon and "epochs" not in budget:  # the length of an epoch is known at the start
        steps = horizon_of(config)
        if "tokens" in budget:
            steps = max(1, math.ceil(budget["tokens"] / step_tokens(config)))
        changes["inner.horizon"] = steps
    if budget.keys() & {"tokens", "seconds", "epochs"}:
        changes["rounds"] = NO_LIMIT
    return changes


class SameAs(str):
    """Reference to another key: the setting has that key's value, also after a change."""


class Method(NamedTuple):
    """Training method, such as DiLoCo, with its ArXiv number, or an empty one.

    ``values`` are the settings that define it, by key. All others remain unchanged. With other values of the ``usual``
    ones, which are only defaults, it is still this method.
    """

    about: str
    paper: str
    values: Mapping[str, Any]
    usual: tuple[str, ...] = ()


_ALL: dict[str, Any] = {"quorum": SameAs("learners"), "grace": "none"}
_MEAN: dict[str, Any] = {"inner.payload": "params", "merge": "mean", "weights": "uniform"}
_SURVIVORS: dict[str, Any] = {"quorum": 1, "grace": "all", "eligibility": "step"}
_AVERAGE: dict[str, Any] = {**_MEAN, "outer": "sgd", "outer_rate": 1.0}
_AT_ONCE: dict[str, Any] = {"overlap": 0, "lead": 0, "fold": "overwrite", "fold_at": "receipt", "pace": "steps"}
_EVERY_STEP: dict[str, Any] = {"quorum": 1, "grace": "all", "period": 1, "fragments": 1, **_AT_ONCE}
_LOCAL_SGD: dict[str, Any] = {**_ALL, "fragments": 1, **_AVERAGE, **_AT_ONCE}
_DILOCO: dict[str, Any] = {**_ALL, "fragments": 1, **_MEAN, "outer": "nesterov", **_AT_ONCE}
_ASYNC: dict[str, Any] = {
    **_MEAN,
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
_DISCOUNTED: dict[str, Any] = {"weights": "discounted(of='uniform', power=0.5)", "outer": "sgd"}
_GOSSIP: dict[str, Any] = {**_DILOCO, **_SURVIVORS, "codec": "f32", "correct": "none", "anchor": "current"}
_LAYERWISE: dict[str, Any] = {
    **_EVERY_STEP,
    "inner.payload": "gradient",
    "merge": "layerwise(correction='salf')",
    "weights": "uniform",
}
_DEVICES = "devices='0.5,0.5 0.6,0.4'"
COORDINATION: dict[str, Any] = {"topology": "star", "trigger": "always", "work": "fixed", "inner.gradient_delay": 0}
"""Settings of every method that names no others, so that none is left over from the method before."""

_ROWS: dict[str, Method] = {
    "data_parallel": Method(
        "one process makes each step on the global batch of all learners",
        "1706.02677",
        {"learners": 1, "quorum": 1, "grace": "none", "period": 1, "fragments": 1, **_AVERAGE, **_AT_ONCE},
    ),
    "elastic_data_parallel": Method(
        "learners average their gradients for one optimiser; the others go on when one is gone",
        "",
        {**_EVERY_STEP, **_MEAN, "weights": "tokens", "inner.payload": "gradient"},
    ),
    "local_adam": Method(
        "learners average their params after every step, and each has its own opt_state",
        "",
        {**_EVERY_STEP, **_AVERAGE, "weights": "tokens"},
    ),
    "local_sgd": Method(
        "learners average after H steps, and wait for each other",
        "1805.09767",
        _LOCAL_SGD,
    ),
    "diloco": Method(
        "local SGD with an outer optimiser",
        "2311.08105",
        _DILOCO,
        ("outer",),
    ),
    "streaming_diloco": Method(
        "DiLoCo by fragments, each on its way while the learners step on",
        "2501.18512",
        {
            **_ALL,
            **_MEAN,
            "outer": "nesterov",
            "lead": SameAs("overlap"),
            "fold": "blend",
            "fold_at": "due",
            "pace": "steps",
        },
        ("outer",),
    ),
    "decoupled": Method(
        "learners never wait; a round takes those that are ready",
        "2604.21428",
        {
            "inner.payload": "params",
            "quorum": 1,
            "grace": "adaptive",
            "merge": "rda",
            "weights": "tokens2_per_step",
            "outer": "nesterov",
            "lead": None,
            "fold": "overwrite",
            "fold_at": "receipt",
            "pace": "steps",
        },
        ("quorum", "grace", "merge", "weights", "outer", "fold", "fold_at"),
    ),
    "fedasync": Method(
        "each arriving model is mixed into the syncer's, with less weight the older it is",
        "1903.03934",
        {**_ASYNC, **_DISCOUNTED, "correct": "mixing"},
        ("max_staleness", "weights"),
    ),
    "fedbuff": Method(
        "every K arrivals are discounted by age and averaged",
        "2106.06639",
        {**_ASYNC, **_DISCOUNTED, "quorum": 2},
        ("max_staleness", "weights", "quorum", "outer"),
    ),
    "async_local_sgd": Method(
        "each arrival makes a step of Delayed Nesterov; slower learners make fewer local steps",
        "2401.09135",
        {**_ASYNC, "outer": "delayed_nesterov(rate=0.5, momentum=0.5, every=4, spread=0.0)", "dynamic_steps": True},
        ("max_staleness", "outer"),
    ),
    "heloco": Method(
        "each arrival is corrected against the outer momentum; learners start from a look-ahead point",
        "2606.00271",
        {
            **_ASYNC,
            "outer": "momentum_lookahead",
            "outer_rate": 0.3,
            "outer_momentum": 0.9,
            "correct": "heloco(c_ok=0.2, k_s=0.5, k_d=1.0, beta_max=0.5, kappa=3.0, rho=0.5, min_age=0)",
        },
        ("max_staleness", "outer_rate", "outer_momentum"),
    ),
    "muloco": Method(
        "DiLoCo with Muon inside, and outer gradients of 2 bits with error feedback",
        "2505.23725",
        {
            **_DILOCO,
            "inner.optimizer": "muon",
            "codec": "two_bit(block=256, feedback=True)",
            "topology": "all_gather",
        },
        ("outer", "codec", "topology"),
    ),
    "sparseloco": Method(
        "learners send the top-k of each chunk in 2 bits; error feedback replaces the outer momentum",
        "2508.15706",
        {**_LOCAL_SGD, "codec": "chunk_topk(k=64, chunk=64, decay=0.95, bits=2)", "topology": "all_gather"},
        ("outer_rate", "codec", "topology"),
    ),
    "demo": Method(
        "after every step learners send the top-k DCT coefficients of their momentum, for a sign step",
        "2411.19870",
        {
            **_EVERY_STEP,
            "inner.payload": "gradient",
            "inner.optimizer": "sign_sgd",
            "codec": "dct_topk(k=32, chunk=64, decay=0.999)",
            "merge": "sender_mean(chunk=64)",
            "weights": "uniform",
            "topology": "all_gather",
        },
        ("codec", "merge", "topology"),
    ),
    "factored_gossip": Method(
        "params are averaged behind the local steps; only outer gradients, in random pairs, block",
        "2606.22768",
        {**_GOSSIP, "topology": "factored(params_group=0, gradients_group=2)"},
        ("topology", "outer"),
    ),
    "noloco": Method(
        "random pairs average their outer gradients and pull their params together; no all-reduce",
        "2506.10911",
        {
            **_GOSSIP,
            "topology": "pairs(size=2, pull=1.0, allow_unstable=False)",
            "outer": "heavy_ball",
            "outer_rate": 0.7,
            "outer_momentum": 0.5,
        },
        ("topology", "outer_rate", "outer_momentum"),
    ),
    "fda": Method(
        "learners average their params whenever their estimated variance reaches a threshold",
        "2405.20988",
        {**_EVERY_STEP, **_AVERAGE, "trigger": "variance(threshold=4e-05, estimator='linear', depth=5, width=250)"},
        ("trigger", "period"),
    ),
    "adloco": Method(
        "DiLoCo in several instances that unite over time, with batches that grow by the norm test",
        "2508.18182",
        {
            **_GOSSIP,
            "weights": "tokens",
            "topology": "instances",
            "work": "norm_test(eta=0.5, batch_max=16, accumulation_max=4, instances=2, merge_every=2)",
        },
        ("work", "outer"),
    ),
    "salf": Method(
        "steps end at a deadline; each layer is averaged over the learners that reached it",
        "2403.18375",
        {**_LAYERWISE, "work": "deadline(factor=1.2, seconds=0.0)"},
        ("work", "merge"),
    ),
    "adel_fl": Method(
        "SALF with a deadline that shrinks, and a batch for each learner by its speed",
        "2505.23973",
        {**_LAYERWISE, "work": "equal_depth(first=1.5, last=1.0, growth_max=2)"},
        ("work", "merge"),
    ),
    "ravnest": Method(
        "each learner is an asynchronous pipeline with delayed gradients; they average over a ring",
        "2401.01728",
        {
            **_GOSSIP,
            **_AVERAGE,
            "topology": "ring",
            "work": f"pipeline({_DEVICES}, micro_batches=1, transfer=0.0)",
            "inner.gradient_delay": 1,
        },
        ("work", "inner.gradient_delay"),
    ),
    "collapipe": Method(
        "each learner is a synchronous pipeline of unequal devices; they average after H steps",
        "2509.19855",
        {**_LOCAL_SGD, **_SURVIVORS, "work": f"pipeline({_DEVICES}, micro_batches=4, transfer=0.0)"},
        ("work",),
    ),
}
METHODS = {name: row._replace(values={**COORDINATION, **row.values}) for name, row in _ROWS.items()}
"""Methods by name."""

SYNONYMS = {"synchronous_diloco": "diloco"}
"""Other names of methods, in training and in the cluster simulator."""

_JOINT = "data_parallel"
_COUNTED = ("rounds", "eval_every", "snapshot_every")
"""Keys that count merges; a change of the method adapts them to the same number of steps."""


def method_name(value: Any) -> str:
    """Return the name of a method as it is in `METHODS`."""
    plain = value.strip().strip("\"'").lower().replace("-", "_") if isinstance(value, str) else ""
    plain = SYNONYMS.get(plain, plain)
    if plain not in METHODS:
        line = f"method = {value!r:.60} is unknown{nearest(plain, METHODS)}; allowed: {', '.join(METHODS)}"
        raise ConfigError(line, code="unknown_word", key=METHOD)
    return plain


def is_joint(values: Mapping[str, Any]) -> bool:
    """Return whether settings, by dotted key, are those of one process that stands for several learners."""
    return bool(values["learners"] == 1 and values["data.streams"] > 1)


def method_of(values: Mapping[str, Any]) -> str:
    """Return the method with exactly these settings, by dotted key; empty if there is none."""
    return _matching_method(values, operator.eq)


def _matching_method(values: Mapping[str, Any], is_same: Callable[[Any, Any], bool]) -> str:
    """Return the matching method with the most settings: MuLoCo has all of DiLoCo's."""
    matches = [
        name
        for name in METHODS
        if (name == _JOINT) == is_joint(values)
        and all(is_same(values[key], value) for key, value in _defining(name, values).items())
    ]
    return max(matches, key=lambda name: len(METHODS[name].values), default="")


def _defining(name: str, values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings by which a method is recognised; one process trains the same with any period."""
    row = resolved(METHODS[name].values, values)
    return {key: value for key, value in row.items() if (name, key) != (_JOINT, "period")}


def resolved(row: Mapping[str, Any], values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of a method, with the values of other keys in place of references to them."""
    settings = {key: values[value] if isinstance(value, SameAs) else value for key, value in row.items()}
    if settings.get("fold") == "blend" and not values["overlap"]:
        settings["fold"] = "overwrite"  # without overlap there are no steps that a blend could keep
    return settings


def changed(before: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return all settings after some changes, which may include ``method``; ``before`` is complete.

    Settings in ``changes`` override those of the method. Each learner makes as many steps as before, so the number of
    merges may change. A reference to another key (`SameAs`) is resolved after the changes.
    """
    given = {key: value for key, value in changes.items() if key != METHOD}
    old = method_of(before)
    name = changes.get(METHOD) or (old if _follows(old, given) else "")
    if not name:
        return {**before, **given}
    values = _apart(before) if old == _JOINT else dict(before)
    if old == _JOINT or METHOD in changes:
        values["first_round"] = 0  # it belongs to the period before
    if before["pace"] != "arrivals" and METHOD in changes:  # other options of its codec leave it that method
        old = _matching_method(before, _same_arithmetic)
    if old not in ("", name):  # settings that only the old method needed
        values |= {key: SETTINGS[key].default for key in METHODS[old].values if key != "learners"}
    elif not old and _is_special(before):
        values |= {key: SETTINGS[key].default for key in _keys_of_tuned_method(before)}
    values |= given
    values |= {key: min(values[key], values["period"] - less) for key, less in (("fragments", 0), ("overlap", 1))}
    joined = joint_settings(values) if name == _JOINT else {}
    row = {key: value for key, value in METHODS[name].values.items() if key not in given}
    values |= resolved(row, {**values, **{key: value for key, value in row.items() if key == "overlap"}})
    return {**values, **_as_many_steps(before, values, given), **given, **joined}


def _is_special(values: Mapping[str, Any]) -> bool:
    """Return whether settings are those of an asynchronous method, or have a topology, trigger or work policy."""
    return values["pace"] == "arrivals" or any(values[key] != plain for key, plain in COORDINATION.items())


def _keys_of_tuned_method(values: Mapping[str, Any]) -> list[str]:
    """Return the keys that still have the values of the closest special method, apart from options.

    `method_of` does not recognise a tuned method, so its correction would stay active under the next one.
    """
    matches = [
        [key for key, value in method.values.items() if _same_part(values[key], value)]
        for method in METHODS.values()
        if _is_special(method.values) and method.values["pace"] == values["pace"]
    ]
    return max(matches, key=lambda keys: (len(COORDINATION.keys() & keys), len(keys)))


def _same_part(first: Any, second: Any) -> bool:
    return str(first).partition("(")[0] == str(second).partition("(")[0]


def _same_arithmetic(first: Any, second: Any) -> bool:
    """Return whether two values are the same part, or topologies that differ only in their bytes."""
    return _same_part(first, second) or (first in ONE_MODEL and second in ONE_MODEL)


def _follows(old: str, given: Mapping[str, Any]) -> bool:
    """Return whether the current method must be applied again after a change of other settings."""
    if old == _JOINT:
        return "learners" in given and not {"data.streams", "inner.batch"} & given.keys()
    return bool(old) and any(isinstance(value, SameAs) and value in given for value in METHODS[old].values.values())


def joint_settings(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of one process that trains on the sequences of all learners."""
    learners, global_batch = values["learners"], values["global_batch"]
    batch = learners * values["inner.batch"]
    joint = {"learners": 1, "data.streams": learners * values["data.streams"], "inner.batch": batch}
    if global_batch % batch and global_batch > batch:
        if values["data.own"]:
            raise ConfigError(
                f"data_parallel takes as many batches of data.own from each learner, but global_batch = {global_batch} "
                f"leaves a remainder; allowed: multiples of {batch}, or method = elastic_data_parallel",
                code="conflict",
                key="global_batch",
            )
        # one micro-batch holds the whole global batch, and takes longer in proportion
        joint |= {"inner.batch": global_batch, "virtual.step_s": values["virtual.step_s"] * global_batch / batch}
    return joint


def _apart(values: Mapping[str, Any]) -> dict[str, Any]:
    """Undo `joint_settings`: return settings with a learner for each stream of the joint batch."""
    streams, joint_batch, global_batch = values["data.streams"], values["inner.batch"], values["global_batch"]
    batch = next(rows for rows in range(max(1, joint_batch // streams), 0, -1) if not global_batch % rows)
    apart = {**values, "learners": streams, "data.streams": 1, "inner.batch": batch}
    if global_batch and batch * streams != joint_batch:
        apart["virtual.step_s"] = values["virtual.step_s"] * batch * streams / joint_batch
        apart["accumulation_max"] = max(values["accumulation_max"], math.ceil(global_batch / (batch * streams)))
    return apart


def _as_many_steps(before: Mapping[str, Any], after: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, int]:
    """Return the numbers of merges that correspond to the same number of a learner's steps as before."""
    factor = before["period"] * _merges_in_period(after) / (_merges_in_period(before) * after["period"])
    rounds = before["rounds"]
    if before["first_round"]:  # its first period is short
        rounds += before["first_round"] / before["period"] - 1
    return {
        key: max(1, math.ceil(round(rounds * factor, 6)) if key == "rounds" else round(before[key] * factor))
        for key in _COUNTED
        if key not in given and 0 < before[key] < NO_LIMIT
    }


_LLAMA: dict[str, Any] = {"model.vocab": 49152, "model.tie_embeddings": True, "model.norm_eps": 1e-5}
LARGE_MODEL_TIMEOUTS = {
    "heartbeat_limit_s": 10.0,
    "pull_limit_min_s": 2.0,
    "start_limit_s": 600.0,
    "state_limit_s": 600.0,
}
"""Limits for a model whose fragments and states take seconds to copy, and whose step takes minutes to compile."""
_ACCELERATED: dict[str, Any] = {
    "model.dtype": "bf16",
    "model.remat": True,
    "period": 24,
    "fragments": 24,
    "eval_every": 1000,
    "eval_batches": 32,
    "snapshot_every_s": 1800.0,
    **LARGE_MODEL_TIMEOUTS,
}

PRESETS: dict[str, dict[str, Any]] = {
    "tiny-4": {"learners": 4, "rounds": 900},
    "small-8": {"learners": 8, "rounds": 600},
    "storm": {
        "learners": 8,
        "rounds": 5000,
        "grace_cap_steps": 1.5,
        "eligibility": "paced",
        "snapshot_every_s": 60.0,
        "eval_every": 100,
        "inner": {"batch": 8, "schedule": "constant"},
        "model": {"layers": 2, "width": 64, "heads": 2, "kv_heads": 1, "mlp": 128, "context": 64},
    },
    "llama-20m": {
        **_LLAMA,
        "learners": 2,
        "rounds": 2000,
        "eval_every": 100,
        "eval_batches": 8,
        "inner": {"batch": 4, "rate": 2e-3},
        "model": {"layers": 8, "width": 256, "heads": 4, "kv_heads": 2, "mlp": 1024, "context": 256},
    },
    "llama-150m": {
        **_LLAMA,
        **_ACCELERATED,
        "rounds": 24_000,
        "inner": {"batch": 8, "accumulation": 4, "rate": 6e-4, "warmup": 1000},
        "model": {"layers": 12, "width": 896, "heads": 14, "kv_heads": 14, "mlp": 2176, "context": 1024},
    },
    "llama-1b": {
        **_LLAMA,
        **_ACCELERATED,
        "rounds": 40_000,
        "inner": {"batch": 4, "accumulation": 16, "rate": 3e-4, "warmup": 2000},
        "model": {"layers": 16, "width": 2048, "heads": 32, "kv_heads": 8, "mlp": 8192, "context": 2048},
    },
}
"""Keys that differ from `RunConfig`'s defaults, by preset."""
