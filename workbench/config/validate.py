"""Checks of a configuration: an impossible one is refused."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from workbench.config.aliases import documented_key
from workbench.config.combinations import check_combinations
from workbench.config.derived import DIGITS_SIDE
from workbench.config.examples import SPLIT_KEY, names_examples, names_split
from workbench.config.groups import DataConfig, ModelConfig
from workbench.config.keys import flatten
from workbench.config.methods.demo import check_chunks as check_chunks
from workbench.config.registry import least_quorum, read_part
from workbench.config.requirements import Requirements, require
from workbench.config.schema import RunConfig
from workbench.config.script_limits import check_script
from workbench.errors import ConfigError
from workbench.host.cores import DATA, MODEL, parse_cores, parse_mesh

SYNCER_BANDWIDTH = "virtual.syncer_bandwidth"


def check(config: RunConfig) -> None:
    """Raise `ConfigError` for the first rule that the values of ``config`` break together."""
    check_script(config)
    _check_protocol(config)
    _check_model(config)
    _check_mesh(config)
    _check_machine(config)


def _unknown(key: str, line: str) -> ConfigError:
    return ConfigError(line, code="unknown_word", key=key)


def _conflict(key: str, line: str) -> ConfigError:
    return ConfigError(line, code="conflict", key=key)


def check_merge(merge: str, quorum: int, learners: int) -> None:
    """Raise `ConfigError` if a robust merge rule cannot work with the smallest number of contributions."""
    part = read_part(merge)
    least = 1 if part.digest else least_quorum(part.name)
    if quorum < least:
        instead = f"{part.name} quorum={least}" if learners >= least else "mean"
        raise _conflict(
            "merge",
            f"merge = {part.name} needs a quorum of {least} or more, since among fewer contributions none stands out; "
            f"quorum is {quorum} of {learners} learners (try merge={instead})",
        )


def check_split(data: DataConfig) -> None:
    """Refuse a new run with a validation split in memory beside other data. A configuration may get its data later."""
    if not names_split(data.validation) or names_examples(data.custom):
        return
    advice = "or let the data function return the split for learner = -1"
    if not data.custom:
        advice = "or give data.validation a glob for files of the corpus"
    raise _conflict(SPLIT_KEY, f"data.validation holds examples, but data does not; pass both as examples, {advice}")


def source_of_staleness(values: Mapping[str, Any]) -> str:
    """Return the setting that lets stale contributions into a merge, with a remedy; empty if there is none."""
    if values["max_staleness"] and values["lead"] is None:
        return f"max_staleness = {values['max_staleness']} (try max_staleness=0)"
    return "anchor = base merges them (try anchor=current)" if values["anchor"] == "base" else ""


def check_staleness(values: Mapping[str, Any]) -> None:
    """Raise `ConfigError` if settings, by key, cannot work with stale contributions."""
    source = source_of_staleness(values)
    for key in ("merge", "correct", "outer", "weights", "codec", "fold"):
        part = read_part(values[key])
        if source and not part.options.get("accepts_stale", True):
            line = f"{key} = {part.name} cannot take stale contributions (accepts_stale=False), but {source}"
            raise _conflict(key, line)
    if values["pace"] == "steps":
        return
    for key, needed in (("lead", None), ("fold_at", "receipt")):
        if values[key] != needed:
            line = f"{key} = {values[key]} needs rounds at fixed steps, but pace = {values['pace']}"
            raise _conflict(key, f"{line} (try {key}={str(needed).lower()})")


def check_gradient_payload(values: Mapping[str, Any]) -> None:
    """Raise `ConfigError` if settings, by key, cannot work with ``inner.payload = gradient``."""
    reasons = {
        "fragments": (1, "clipping and the optimiser's step need the whole gradient"),
        "lead": (0, "a learner has no optimiser with which to step on"),
        "fold": ("overwrite", "a learner has no params of its own to keep"),
    }
    for key, (needed, why) in reasons.items():
        if values[key] != needed:
            raise _conflict(
                key,
                f"inner.payload = gradient, as in elastic_data_parallel, needs {key} = {needed}, not "
                f"{str(values[key]).lower()}: {why} (try {key}={needed})",
            )
    correction = read_part(values["correct"])
    if correction.name != "none" and not correction.digest:
        raise _conflict("correct", f"correct = {correction.name} is for stale params, but inner.payload = gradient")


_STAGES: Requirements = {
    "fragments": ((1,), "the pipeline is drained once in a sync interval"),
    "pace": (("steps",), "the pipeline is drained at the step of a round"),
}
"""Requirements of a gradient delay with ``inner.delay_per=stage``."""


def _check_protocol(c: RunConfig) -> None:
    if c.inner.payload == "gradient":
        check_gradient_payload(vars(c))
    check_staleness(vars(c))
    check_merge(c.merge, c.quorum, c.learners)
    check_combinations(flatten(c), c.learners)
    if c.inner.has_stages:
        require(flatten(c), "inner.delay_per", _STAGES)
    if c.quorum > c.learners:
        raise _conflict(
            "quorum",
            f"quorum = {c.quorum} is more than learners = {c.learners}; allowed: 1 to {c.learners} "
            f"(try --set quorum={c.learners})",
        )
    least = c.learners * c.inner.batch_size
    most = c.learners * c.inner.batch_size * c.accumulation_max
    if c.global_batch and (c.global_batch % c.inner.batch_size or not least <= c.global_batch <= most):
        raise _conflict(
            "global_batch",
            f"global_batch = {c.global_batch} cannot be shared out by {c.learners} learners; allowed: multiples of "
            f"inner.batch_size = {c.inner.batch_size} from {least} to {most}",
        )
    if c.fragments > c.sync_interval:
        raise _conflict(
            "fragments",
            f"fragments = {c.fragments} is more than sync_interval = {c.sync_interval}; "
            f"allowed: 1 to {c.sync_interval}, since one fragment at most is due at a step "
            f"(try --set fragments={c.sync_interval})",
        )
    if c.pace == "any_step" and c.fragments != c.sync_interval:
        raise _conflict(
            "fragments",
            f"pace = any_step merges a fragment at every step, so fragments = {c.fragments} must equal sync_interval = "
            f"{c.sync_interval} (try --set fragments={c.sync_interval} or --set sync_interval={c.fragments})",
        )
    if c.first_round and (c.first_round >= c.sync_interval or c.fragments > 1 or c.pace != "steps"):
        raise _conflict(
            "first_round",
            f"first_round = {c.first_round} needs a longer sync_interval, fragments = 1 and pace = steps; "
            "allowed here: 0",
        )
    if c.overlap >= c.sync_interval:
        raise _conflict(
            "overlap",
            f"overlap = {c.overlap} must be below sync_interval = {c.sync_interval}; "
            f"allowed: 0 to {c.sync_interval - 1} (try --set overlap={c.sync_interval - 1})",
        )
    if c.until.loss and not c.eval_every:
        raise _conflict(
            "until.loss",
            f"until.loss = {c.until.loss:g} needs evaluations, and eval_every = 0 makes none (try --set eval_every=50)",
        )
    if c.heartbeat_s * 2 > c.heartbeat_limit_s:
        raise _conflict(
            "heartbeat_limit_s",
            f"heartbeat_limit_s = {c.heartbeat_limit_s} is less than two heartbeats (heartbeat_s = {c.heartbeat_s}); "
            f"allowed: from {2 * c.heartbeat_s}",
        )
    if c.pull_limit_min_s > c.heartbeat_limit_s:
        raise _conflict(
            "pull_limit_min_s",
            f"pull_limit_min_s = {c.pull_limit_min_s} is above heartbeat_limit_s = {c.heartbeat_limit_s}; a round "
            f"would outwait a dead learner; allowed: up to {c.heartbeat_limit_s}",
        )
    slow = c.virtual.slow
    trace = c.virtual.trace
    model = c.virtual.step_model
    if any(not 0 < factor < 1e6 for factor in slow):
        line = f"virtual.slow = {slow} must hold factors above 0, one per learner"
        raise ConfigError(line, code="out_of_range", key="virtual.slow")
    if any(not 0 <= delay_s <= 1e4 for delay_s in c.virtual.far_s):
        line = f"virtual.far_s = {c.virtual.far_s} must hold delays from 0 to 10000, one per learner"
        raise ConfigError(line, code="out_of_range", key="virtual.far_s")
    if 0 < c.virtual.syncer_bandwidth < 1:
        line = f"{SYNCER_BANDWIDTH} = {c.virtual.syncer_bandwidth:g} is in bytes per second; allowed: 0, or 1 to 1e+15"
        raise ConfigError(line, code="out_of_range", key=SYNCER_BANDWIDTH)
    if trace and model != "trace":
        raise _conflict("virtual.trace", f"virtual.trace = {trace!r} needs virtual.step_model = 'trace'")
    if model == "trace" and not trace:
        needs = "virtual.step_model = 'trace' needs virtual.trace, a file of durations in seconds"
        raise _conflict("virtual.step_model", needs)


def _check_model(config: RunConfig) -> None:
    m = config.model
    data = config.data
    _check_attention(m)
    if m.kind == "moe" and m.moe_top_k > m.experts:
        raise _conflict(
            "model.chosen",
            f"model.moe_top_k = {m.moe_top_k} is more than model.experts = {m.experts}; allowed: 1 to {m.experts}",
        )
    if not m.custom:
        _check_task(config)
    if data.tokenizer and (data.source == "digits" or data.files == "pictures" or data.format == "raw"):
        raise _conflict("data.tokenizer", "data.tokenizer goes neither with images nor with data.format = 'raw'")
    if data.source == "path" and not data.path:
        raise _conflict("data.source", "data.source = 'path' needs data.path (or --data PATH)")
    if data.source != "path" and data.path:
        raise _conflict("data.path", f"data.path = {data.path!r} needs data.source = 'path' (or --data PATH)")


def _check_attention(m: ModelConfig) -> None:
    if m.head_dim % 2:
        raise _conflict("model.head_dim", f"model.head_dim = {m.head_dim} must be even (RoPE turns pairs)")
    if not m.head_dim and (m.width % m.heads or m.head_size % 2):
        raise _conflict(
            "model.width",
            f"model.width = {m.width} over model.heads = {m.heads} must give a whole, even head size (RoPE turns "
            "pairs)",
        )
    if m.heads % m.kv_heads:
        raise _conflict("model.heads", f"model.heads = {m.heads} must be a multiple of model.kv_heads = {m.kv_heads}")
    if m.rope_scaling == "llama3" and m.rope_high_freq_factor <= m.rope_low_freq_factor:
        raise _conflict(
            "model.rope_high_freq_factor",
            f"model.rope_high_freq_factor = {m.rope_high_freq_factor:g} must be above model.rope_low_freq_factor = "
            f"{m.rope_low_freq_factor:g}",
        )
    if 0 < m.sliding_window < m.seq_len:
        raise _conflict(
            "model.sliding_window",
            f"model.sliding_window = {m.sliding_window} would act within model.seq_len = {m.seq_len}, and attention "
            f"has no window here; allowed: model.seq_len up to {m.sliding_window}, or model.sliding_window=0 for a "
            "model with full attention",
        )


def _check_task(config: RunConfig) -> None:
    """Refuse images for a model of text, text for a model of images, and patches that do not fill an image."""
    m = config.model
    data = config.data
    if m.kind == "gpt2" and not m.pretrained:
        raise _conflict(
            "model.pretrained",
            f"model.kind = {m.kind!r} and model.pretrained = {m.pretrained!r} do not go together; try --model "
            "hf:distilbert/distilgpt2",
        )
    has_images = data.source == "digits" or (data.source == "path" and data.files == "pictures")
    if (m.kind == "vit") != has_images and not data.custom:
        there, wanted = ("pictures", "--model vit") if has_images else ("text", "--data digits, or a folder of images")
        raise _conflict("model.kind", f"model.kind = {m.kind!r} cannot learn from {there}; try {wanted}")
    if data.source == "digits" and data.image_size != DIGITS_SIDE:
        raise _conflict("data.pixels", f"data.image_size = {data.image_size}, but digits have {DIGITS_SIDE}")
    patches = (data.image_size // m.patch) ** 2
    if has_images and (data.image_size % m.patch or m.seq_len != patches):
        raise _conflict(
            "model.context",
            f"model.seq_len = {m.seq_len} patches of {m.patch} pixels (model.patch) do not fill images of "
            f"{data.image_size} (data.image_size); allowed: a patch that divides the side, and as many as fill it (try "
            f"--set model.seq_len={patches})",
        )


def _check_mesh(config: RunConfig) -> None:
    text = config.inner.mesh
    m = config.model
    try:
        axes = parse_mesh(text)
    except ValueError as error:
        raise _unknown(
            "inner.mesh",
            f"inner.mesh = {text!r} is not a mesh; allowed: numbers of devices along data and model, as in data=4 or "
            "data=2,model=2",
        ) from error
    if text and config.inner.has_stages:
        raise _conflict("inner.mesh", "inner.delay_per = stage works on one device; leave out inner.mesh")
    sizes = (
        {} if m.custom or m.kind == "gpt2" else {key: getattr(m, key) for key in ("heads", "kv_heads", "width", "mlp")}
    )
    divided = {
        DATA: {"inner.batch": config.inner.batch_size},
        MODEL: {f"model.{key}": size for key, size in sizes.items()},
    }
    fits = {name: math.gcd(count, *divided[name].values()) for name, count in axes.items()}
    for name, count in axes.items():
        if fits[name] != count:
            sizes_text = ", ".join(f"{documented_key(key)} = {size}" for key, size in divided[name].items())
            mesh = ",".join(f"{axis}={fit}" for axis, fit in fits.items())
            line = f"inner.mesh = {text!r}: {name}={count} does not divide {sizes_text}; try --mesh {mesh}"
            raise _conflict("inner.mesh", line)


def _check_machine(config: RunConfig) -> None:
    machine = config.machine
    fragments = config.fragments
    if machine.syncers > fragments:
        raise _conflict(
            "machine.syncers",
            f"machine.syncers = {machine.syncers}, but there are {fragments} fragments to share; try --syncers "
            f"{fragments}, or more fragments",
        )
    _lists("devices", machine.devices, "auto, share, or one list of GPUs", ("auto", "share"))
    lists = _lists("cores", machine.cores, "none, spread, apart, or one list of cores")
    if lists and len(lists) != config.learners:
        raise _conflict(
            "machine.cores",
            f"machine.cores = {machine.cores!r} holds {len(lists)} lists; allowed: one for each of learners = "
            f"{config.learners}",
        )


def _lists(name: str, text: str, allowed: str, words: tuple[str, ...] = ()) -> list[tuple[int, ...]]:
    """Return the lists of numbers in ``machine.NAME``, one for each learner; none for a word."""
    try:
        return [] if text in words else parse_cores(text)
    except ValueError as error:
        line = f"machine.{name} = {text!r} is unknown; allowed: {allowed} for each learner, as in '0,1 2-3'"
        raise _unknown(f"machine.{name}", line) from error
