"""Configuration of a run: one tree of frozen dataclasses, in which each setting is declared once.

TOML files, ``--set KEY=VALUE``, arguments of `RunConfig`, live settings and the tape have the same keys. Keys of a
nested group are written ``group.key`` (``model.width``). Ranges, choices, live settings, what-if classes, hints, forms,
``workbench train --keys`` and ``docs/reference/settings.md`` are made from the declarations.
"""

from __future__ import annotations

import dataclasses
import functools
import math
import operator
from collections.abc import Mapping
from dataclasses import dataclass, field
from types import NoneType
from typing import Any, Literal, NamedTuple, TypeVar, get_args

from workbench.errors import ConfigError as ConfigError  # released under this path


@dataclass(frozen=True)
class Setting:
    """Declaration of a setting, except its stored key."""

    default: Any
    help: str  # description in one line, with the unit
    low: float = -math.inf  # range of a number, ends included
    high: float = math.inf
    choices: tuple[str, ...] = ()  # allowed words
    slot: str = ""  # folder of ``workbench/algorithms`` whose files are the choices, beside a custom function
    # When a change during a run takes effect: ``policy`` at once, also on waiting rounds; ``merge`` on rounds opened
    # later; ``learner`` at each learner's next step. Empty: it cannot change.
    live: Literal["", "policy", "merge", "learner"] = ""
    # How a what-if changes it: ``exact`` recomputes the recorded schedule; ``schedule`` reruns the protocol from the
    # first difference on; ``start`` reruns it from the beginning. Empty: it is refused, for the reason ``why_not``.
    what_if: Literal["", "exact", "schedule", "start"] = ""
    why_not: str = ""
    acts_with: tuple[Any, ...] = ()  # another key, and its values that this one needs for an effect; none: any but 0
    clock: str = ""  # ``real`` or ``virtual`` if it only has an effect with that clock
    per_machine: bool = False  # a learner that was started by hand may have its own value
    # Documented spelling within its group, if that is not the field's name, which is what runs store. It is a key,
    # an argument and an attribute too.
    name: str = ""
    aliases: tuple[str, ...] = ()  # further keys, from the paper and from other trainers
    kind: type = str  # type of the value; this and the next two follow from the annotation
    optional: bool = False  # the value may be none
    several: bool = False  # the value is a list


def setting(default: Any, help: str, low: float = -math.inf, high: float = math.inf, **known: Any) -> Any:
    """Declare a setting as a field of a configuration class; ``known`` are further attributes of `Setting`."""
    return field(default=default, metadata={"setting": Setting(default, help, low, high, **known)})


def shared(**known: Any) -> dict[str, Any]:
    """Return metadata for a group's field: attributes of `Setting` for all settings of the group without them."""
    return {"shared": known}


def declared(spec: dataclasses.Field[Any], annotation: Any, of: dataclasses.Field[Any] | None = None) -> Setting:
    """Return the declaration of a field, with its type and the attributes of its group."""
    declaration: Setting = spec.metadata["setting"]
    common = {} if of is None else of.metadata["shared"]
    common = {name: value for name, value in common.items() if not getattr(declaration, name)}
    kind, *rest = get_args(annotation) or (annotation,)
    return dataclasses.replace(declaration, kind=kind, optional=NoneType in rest, several=Ellipsis in rest, **common)


ConfigT = TypeVar("ConfigT")


def with_documented_names(cls: type[ConfigT]) -> type[ConfigT]:
    """Make each `Setting.name` of a configuration class an attribute and an argument, beside the field's name."""
    stored_names: dict[str, str] = {}
    for spec in dataclasses.fields(cls):  # type: ignore[arg-type]
        declaration = spec.metadata.get("setting")
        if declaration is not None and declaration.name:
            stored_names[declaration.name] = spec.name
            setattr(cls, declaration.name, property(operator.attrgetter(spec.name), doc=declaration.help))
    init = cls.__init__

    @functools.wraps(init)
    def init_with_documented_names(self: ConfigT, /, *args: Any, **values: Any) -> None:
        for name in stored_names.keys() & values.keys():
            if stored_names[name] in values:
                line = f"{stored_names[name]} and {name} are the same setting; give one"
                raise ConfigError(line, code="conflict", key=stored_names[name])
            values[stored_names[name]] = values.pop(name)
        init(self, *args, **values)

    cls.__init__ = init_with_documented_names  # type: ignore[method-assign, assignment]
    return cls


POLICY: dict[str, Any] = {"live": "policy", "what_if": "schedule"}
MERGE: dict[str, Any] = {"live": "merge", "what_if": "exact"}
LEARNER: dict[str, Any] = {"live": "learner", "what_if": "exact"}
"""Attributes that many settings have in common."""
WITH_MOMENTUM = ("nesterov", "momentum_lookahead", "heavy_ball")
"""Outer optimisers that use ``outer_momentum``, and show their buffer to parts."""
OTHER_FRAGMENTS = "the rounds of the tape would be of other fragments"

DECODER = ("model.kind", "decoder", "moe")
EXPERTS = ("model.kind", "moe")
VISION = ("model.kind", "vit")
LLAMA_BLOCKS = ("model.kind", "decoder", "moe", "vit")
SCALED_ROPE = ("model.rope_scaling", "llama3")
CUSTOM_DATA = ("data.source", "path")
BUILT_IN = ("model.own", "")
DECAYS = ("inner.schedule", "cosine", "wsd")
ADAMW = ("inner.optimizer", "adamw", "muon")
ADAPTIVE = ("grace", "adaptive")
EVALUATED = ("eval_every",)
"""Settings with which others have an effect (`Setting.acts_with`)."""


@with_documented_names
@dataclass(frozen=True)
class ModelConfig:
    """Kind of model, and its sizes."""

    layers: int = setting(2, "transformer blocks", 1, 1024)
    width: int = setting(128, "model dimension", 2, 65536)
    heads: int = setting(4, "query heads", 1, 1024)
    kv_heads: int = setting(2, "key and value heads", 1, 1024)
    mlp: int = setting(352, "hidden size of the gated MLP", 1, 10**6)
    context: int = setting(64, "tokens per sequence", 2, 10**6, name="seq_len")
    vocab: int = setting(256, "tokens in the vocabulary; 256 for bytes", 2, 2**24)
    kind: str = setting(
        "decoder",
        "decoder: predicts the next byte; moe: the same with a mixture of experts in place of each MLP; vit: a vision "
        "transformer, tells the class of an image; gpt2: starts from published weights",
        choices=("decoder", "moe", "vit", "gpt2"),
    )
    experts: int = setting(8, "mixture of experts: experts in each layer", 1, 65536, acts_with=EXPERTS)
    chosen: int = setting(
        2, "mixture of experts: experts that see a token", 1, 65536, name="moe_top_k", acts_with=EXPERTS
    )
    capacity: float = setting(
        1.25,
        "mixture of experts: tokens that an expert takes, as a multiple of an equal share; the rest skip it",
        0.01,
        65536,
        acts_with=EXPERTS,
    )
    balance: float = setting(
        0.01,
        "mixture of experts: weight of the balance loss in the gradient",
        0,
        100,
        name="aux_loss_weight",
        acts_with=EXPERTS,
    )
    patch: int = setting(2, "vision transformer: side of a patch [pixels]", 1, 4096, acts_with=VISION)
    classes: int = setting(10, "vision transformer: classes of images", 2, 65536, acts_with=VISION)
    pretrained: str = setting(
        "",
        "checkpoint whose weights, architecture and tokenizer are taken: a Llama, Mistral, Qwen or GPT-2 as "
        "hf:OWNER/NAME or a folder, a run, or a run's safetensors export",
    )
    own: str = setting("", "a model of your own, as FILE.py:NAME; the sizes above have no effect then", slot="models")
    rope_base: float = setting(10_000.0, "base of the rotary position embedding (RoPE)", 1, 1e12, acts_with=DECODER)
    norm_eps: float = setting(1e-6, "epsilon of RMSNorm", 0, 1)
    tie_embeddings: bool = setting(False, "the embedding is also the output head", acts_with=DECODER)
    from_scratch: bool = setting(
        False, "take the architecture of model.pretrained, but random weights", acts_with=("model.pretrained",)
    )
    dtype: str = setting(
        "float32", "dtype of activations and products; params and opt_state stay float32", choices=("float32", "bf16")
    )
    remat: bool = setting(
        False, "rematerialisation: compute each layer again in the backward pass, to save memory", acts_with=BUILT_IN
    )
    scan: str = setting(
        "auto",
        "scan over layers, which compiles one of them; auto: with more than 12",
        choices=("auto", "always", "never"),
        acts_with=BUILT_IN,
    )
    attention: str = setting(
        "xla",
        "kernel of jax.nn.dot_product_attention; cudnn is flash attention, for bf16 on NVIDIA GPUs",
        choices=("xla", "cudnn"),
        acts_with=BUILT_IN,
    )
    numerics: int = setting(2, "revision of the inner step; runs of earlier releases have 1, and keep their bits", 1, 2)
    precision: str = setting(
        "default",
        "of the model's float32 products on accelerators; default: JAX's, TF32 on recent GPUs and bf16 on TPUs; high: "
        "TF32, or three bf16 passes; highest: float32",
        choices=("default", "high", "highest"),
    )
    head_dim: int = setting(0, "size of an attention head; 0: width over heads", 0, 65536, acts_with=LLAMA_BLOCKS)
    qkv_bias: bool = setting(False, "biases of queries, keys and values, as in Qwen2.5", acts_with=LLAMA_BLOCKS)
    qk_norm: bool = setting(False, "RMSNorm of each head's query and key, as in Qwen3", acts_with=LLAMA_BLOCKS)
    rope_scaling: str = setting(
        "none",
        "scaling of RoPE's frequencies; llama3: the low ones are divided by model.rope_factor",
        choices=("none", "llama3"),
        acts_with=DECODER,
    )
    rope_factor: float = setting(8.0, "llama3 scaling: divisor of the low frequencies", 1, 1e6, acts_with=SCALED_ROPE)
    rope_original_context: int = setting(
        8192, "llama3 scaling: context before it was extended [tokens]", 1, 10**9, acts_with=SCALED_ROPE
    )
    rope_low_freq_factor: float = setting(
        1.0,
        "llama3 scaling: a frequency with fewer periods in the original context is low",
        1e-6,
        1e6,
        acts_with=SCALED_ROPE,
    )
    rope_high_freq_factor: float = setting(
        4.0,
        "llama3 scaling: a frequency with more periods in the original context is kept",
        1e-6,
        1e6,
        acts_with=SCALED_ROPE,
    )
    sliding_window: int = setting(
        0,
        "attention window of a Mistral [tokens], which limits model.context and is kept in an export; 0: none",
        0,
        10**9,
        acts_with=("model.kind", "decoder"),
    )
    hf_type: str = setting(
        "llama",
        "model_type of an export for transformers; if it lacks one of the decoder's options, the first that has them",
        choices=("llama", "mistral", "qwen2", "qwen3"),
        acts_with=("model.kind", "decoder"),
    )
    frozen: str = setting(
        "", "tensors that are neither trained nor sent: globs of their names, as in embedding,layers.0.*; !GLOB thaws"
    )

    @property
    def head_size(self) -> int:
        """Features of an attention head."""
        return self.head_dim or self.width // self.heads


@with_documented_names
@dataclass(frozen=True)
class DataConfig:
    """Training text or images, and their distribution among learners."""

    source: str = setting(
        "stdlib",
        "stdlib: source code of Python's standard library; digits: 1,797 images of handwritten digits; path: your own "
        "corpus or images; workbench_manual: 250 kB of English, the same on every machine",
        choices=("stdlib", "digits", "path", "workbench_manual"),
        per_machine=True,
    )
    path: str = setting(
        "", "files, folders or globs of your corpus or images, with data.source = path", per_machine=True
    )
    shards: str = setting(
        "iid", "iid: each learner draws from all text; file: each has files of its own", choices=("iid", "file")
    )
    holdout_every: int = setting(20, "one n-th of the text is held out for validation", 2, 10**6)
    holdout: str = setting(
        "tails",
        "what is held out of a folder of your own: tails, the last part of each file; files, whole ones by hash of "
        "their names",
        choices=("tails", "files"),
        acts_with=CUSTOM_DATA,
    )
    files: str = setting(
        "text",
        "files of a folder of your own that are trained on: text; all, whatever they hold; or images, with a folder "
        "for each class",
        choices=("text", "all", "pictures"),
        acts_with=CUSTOM_DATA,
    )
    pixels: int = setting(
        8, "side to which images are scaled [pixels]", 1, 4096, name="image_size", acts_with=("data.files", "pictures")
    )
    streams: int = setting(
        1, "learners whose sequences make up one batch; above 1 for a data-parallel baseline", 1, 4096
    )
    own: str = setting("", "batches of your own, as FILE.py:NAME: a function (seed, learner, n)", slot="data")
    tokenizer: str = setting(
        "", "hf:OWNER/NAME, a tokenizer.json, or a folder with one; empty: text is read as bytes", per_machine=True
    )
    bos_token: str = setting(
        "",
        "token before each document; empty: that of a published model whose tokenizer adds one; none: no token",
        acts_with=("data.tokenizer",),
        per_machine=True,
    )
    eos_token: str = setting(
        "",
        "token after each document; empty: the tokenizer's own; none: no token",
        acts_with=("data.tokenizer",),
        per_machine=True,
    )
    text_field: str = setting("text", "field or column that holds a document's text", acts_with=CUSTOM_DATA)
    validation: str = setting(
        "",
        "glob for the validation files among those of data.path; empty: by names such as val; none: no such files",
        acts_with=CUSTOM_DATA,
    )
    format: str = setting(
        "auto",
        "auto: detected for each file; text: JSON and CSV count as plain text; tokens: token shards; uint16, uint32: "
        "shards without a header; raw: nothing is detected or decoded",
        choices=("auto", "text", "tokens", "uint16", "uint32", "raw"),
        acts_with=CUSTOM_DATA,
        per_machine=True,
    )
    sampling: str = setting(
        "auto",
        "shuffle: without replacement, disjoint between learners; random: with replacement; auto: shuffle for "
        "data.path, random for built-in data",
        choices=("auto", "shuffle", "random"),
    )
    revision: int = setting(
        2,
        "revision of the rules that find a corpus's files and splits; runs of earlier releases have 1, and keep theirs",
        1,
        2,
        acts_with=CUSTOM_DATA,
        per_machine=True,
    )

    @property
    def has_bos(self) -> bool:
        """Whether a token precedes each document. A run stores the token that it takes from a published model."""
        return self.bos_token not in ("", "none")

    @property
    def tokenized(self) -> bool:
        """Whether batches hold token ids. A run that detects token shards stores ``format = "tokens"``."""
        return bool(self.tokenizer) or self.format in ("tokens", "uint16", "uint32")

    @property
    def shuffled(self) -> bool:
        """Whether sequences are sampled without replacement."""
        return self.sampling == "shuffle" or (self.sampling == "auto" and self.source == "path")


@with_documented_names
@dataclass(frozen=True)
class InnerConfig:
    """Inner optimiser of a learner; its schedule follows the global step."""

    optimizer: str = setting(
        "adamw",
        "inner optimiser: adamw; sgd; muon for matrices with adamw for the rest; any of optax, as lion(b1=0.95); or "
        "FILE.py:NAME",
        aliases=("optimizer",),
        choices=("adamw", "sgd", "muon"),
        slot="optimizers",
    )
    rate: float = setting(3e-3, "peak learning rate", 0, 1e3, name="learning_rate", aliases=("lr",), **LEARNER)
    final_fraction: float = setting(
        0.1, "min LR ratio: final over peak learning rate", 0, 1, name="min_lr_ratio", acts_with=DECAYS
    )
    schedule: str = setting(
        "cosine",
        "learning rate schedule: cosine with warmup; constant; wsd (warmup-stable-decay); or FILE.py:NAME",
        name="lr_schedule",
        choices=("cosine", "constant", "wsd"),
        slot="schedules",
    )
    warmup: int = setting(30, "warmup [global steps]", 0, 10**9, name="warmup_steps", acts_with=DECAYS)
    horizon: int = setting(
        0,
        "length of the schedule [global steps]; 0: the run's own length",
        0,
        10**9,
        name="decay_steps",
        acts_with=DECAYS,
    )
    beta1: float = setting(0.9, "AdamW: decay of the mean gradient", 0, 0.9999999, acts_with=ADAMW)
    beta2: float = setting(0.95, "AdamW: decay of the mean square", 0, 0.9999999, acts_with=ADAMW)
    eps: float = setting(1e-8, "AdamW: epsilon", 0, 1, acts_with=ADAMW)
    decay: float = setting(0.1, "AdamW: weight decay of matrices", 0, 100, name="weight_decay", acts_with=ADAMW)
    clip: float = setting(
        1.0, "largest global norm of a gradient; 0: no clipping", 0, 1e9, name="max_grad_norm", aliases=("grad_clip",)
    )
    batch: int = setting(
        8, "sequences per micro-batch", 1, 10**6, name="batch_size", aliases=("micro_batch_size",), live="learner"
    )
    accumulation: int = setting(
        1, "micro-batches per step", 1, 10**6, name="gradient_accumulation_steps", live="learner"
    )
    mesh: str = setting(
        "",
        "devices of each learner by axis, as in data=4 or data=2,model=2: sequences are split over data, matrices over "
        "model; empty: one device",
    )
    decay_fraction: float = setting(
        0.2, "wsd: share of the horizon over which the learning rate decays", 0, 1, acts_with=("inner.schedule", "wsd")
    )
    donate: str = setting(
        "auto",
        "update opt_state in place (buffer donation); auto: on accelerators, and on a CPU from 4M parameters",
        choices=("auto", "always", "never"),
    )
    payload: str = setting(
        "params",
        "what a learner sends: params, after steps of its own optimiser; or its gradient, and the syncer runs the "
        "inner optimiser in place of the outer one",
        aliases=("payload",),
        choices=("params", "gradient"),
    )
    gradient_delay: int = setting(
        0,
        "local steps after which a gradient is applied, as in an asynchronous pipeline",
        0,
        64,
        acts_with=("inner.payload", "params"),
    )


@dataclass(frozen=True)
class UntilConfig:
    """Budgets that end a run before its number of merges; the first one reached counts."""

    tokens: int = setting(0, "end after this many tokens, processed by all learners; 0: no limit", 0, 10**18)
    seconds: float = setting(0.0, "end this long after the start of rounds [s]; 0: no limit", 0, 1e9)
    loss: float = setting(0.0, "end at this validation loss [nats]; 0: no limit", 0, 1e3, acts_with=EVALUATED)
    epochs: float = setting(0.0, "passes over the training set; a run stores them as until.tokens; 0: no limit", 0, 1e6)


@with_documented_names
@dataclass(frozen=True)
class VirtualConfig:
    """Model of time and network for runs in virtual time."""

    step_s: float = setting(
        0.1,
        "mean duration of an inner step [s]",
        1e-6,
        1e5,
        acts_with=("virtual.step_model", "fixed", "jitter", "heavy"),
    )
    step_model: str = setting(
        "jitter",
        "durations of steps: fixed, jitter (Gaussian), heavy (log-normal), trace (from a file)",
        choices=("fixed", "jitter", "heavy", "trace"),
    )
    jitter: float = setting(
        0.1, "coefficient of variation of a step's duration", 0, 10, acts_with=("virtual.step_model", "jitter", "heavy")
    )
    slow: tuple[float, ...] = setting((), "factor on the duration of each learner's steps, as in 1,1,1.22; the rest 1")
    trace: str = setting("", "file with a duration [s] or learner,duration a line; repeated when it ends")
    delay_s: float = setting(0.001, "one-way delay of a message [s]", 0, 1e4)
    delay_jitter: float = setting(0.0, "coefficient of variation of the delay", 0, 10, acts_with=("virtual.delay_s",))
    loss: float = setting(0.0, "share of messages that are lost", 0, 0.9, name="packet_loss")
    bandwidth: float = setting(0.0, "bytes per second of each link and direction; 0: unlimited", 0, 1e15)
    start_s: float = setting(0.5, "time from the start of a process to its first message [s]", 0, 1e5)
    merge_s: float = setting(0.002, "duration of a merge [s]", 0, 1e5)
    far_s: tuple[float, ...] = setting((), "added one-way delay of each learner's link [s], as in 0,0,0.3; the rest 0")


@dataclass(frozen=True)
class MachineConfig:
    """Threads, cores and GPUs of a learner, processes of the syncer, and how a learner leaves a machine."""

    threads: int | None = setting(
        None,
        "threads of each learner's CPU device (PJRT_NPROC); none: the cores shared out, in virtual time all",
        1,
        1024,
    )
    cores: str = setting(
        "none",
        "none: not pinned; spread: cores shared out; apart: cores for training alone; or a list for each learner, as "
        "in '0,1 2-3'",
        clock="real",
    )
    devices: str = setting(
        "auto",
        "GPUs or TPU chips: auto or share: each learner gets what inner.mesh needs, and GPUs are shared if there are "
        "too few; or a list for each learner, as in '0,1 2-3'",
        clock="real",
    )
    syncers: int = setting(
        1,
        "processes that check and merge contributions, each to its own fragments; 1: the syncer itself",
        1,
        256,
        clock="real",
    )
    call_limit_s: float = setting(
        60.0,
        "longest call of a function of your own, such as a merge rule; after it the merge is skipped [s]; 0: any",
        0,
        1e5,
        clock="real",
    )
    notice_s: float = setting(
        25.0,
        "time that a learner has from SIGTERM or SIGUSR1 until its machine is taken away [s]",
        0,
        1e5,
        clock="real",
    )
    autosave_s: float = setting(
        600.0,
        "time between two checkpoints if neither checkpoint_every nor checkpoint_every_s is set [s]; 0: none",
        0,
        1e7,
        clock="real",
    )
    accelerator: str = setting(
        "auto",
        "what learners train on; auto: the accelerator that is there, else the CPU; gpu, tpu: refuse a host without",
        choices=("auto", "cpu", "gpu", "tpu"),
    )
    deterministic: bool = setting(
        True, "deterministic GPU kernels, which replay needs for equal bits; false lets XLA choose the fastest"
    )


DEFAULT_METHOD = "decoupled"
"""Method whose settings are the defaults of `RunConfig`."""


class MergeCount(NamedTuple):
    """A number of merges, with the pace at which it was given: ``merges_in_period`` in ``period`` steps."""

    merges: float
    merges_in_period: float
    period: int


@dataclass(frozen=True)
class ChosenMethod:
    """Method of a configuration, and the user's values that a switch of the method puts back; keys are dotted."""

    name: str = DEFAULT_METHOD
    replaced: Mapping[str, Any] = field(default_factory=dict)  # the user's values where the method has others
    # By method, its settings that the user had overridden when switching away from it.
    overrides: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    counts: Mapping[str, MergeCount] = field(default_factory=dict)  # rounds and intervals, as the user gave them
    fixed_period: bool = False  # data_parallel: the user counts on the period, so a launch must not lengthen it


@with_documented_names
@dataclass(frozen=True)
class RunConfig:
    """Everything that defines a run; ``workbench train --keys`` lists the settings with their allowed values."""

    preset: str = setting("", "preset that the run began from", per_machine=True)
    learners: int = setting(4, "learners (M)", 1, 4096, aliases=("m", "workers", "replicas"), what_if="start")
    rounds: int = setting(200, "merges until the run is over", 1, 10**9, what_if="schedule")
    period: int = setting(
        12,
        "steps between two rounds of the same fragment (H)",
        1,
        10**6,
        name="sync_interval",
        aliases=("h", "sync_every"),
        why_not="the rounds of the tape would be due at other steps",
    )
    fragments: int = setting(
        12, "parts of the model that are merged in turn (P)", 1, 10**6, aliases=("p",), why_not=OTHER_FRAGMENTS
    )
    overlap: int = setting(
        2,
        "steps that an exchange may take without delaying anybody (tau)",
        0,
        10**6,
        aliases=("tau",),
        why_not="the rounds of the tape would be in flight differently",
    )
    quorum: int = setting(1, "learners that must be ready before a round closes (K)", 1, 4096, aliases=("k",), **POLICY)
    eligibility: str = setting(
        "fresh",
        "clean learners that a round admits: step (those at its step), fresh (also those heard of since the first was "
        "ready), paced (those heard of since the last merge of the fragment)",
        choices=("fresh", "step", "paced"),
        **POLICY,
    )
    grace: str = setting(
        "adaptive",
        "how long a round waits after its quorum: not at all, fixed, adaptive, or for all clean learners",
        choices=("none", "fixed", "adaptive", "all"),
        **POLICY,
    )
    grace_s: float = setting(0.0, "fixed grace [s]", 0, 3600, acts_with=("grace", "fixed"), **POLICY)
    grace_gamma: float = setting(
        0.8,
        "adaptive grace: share of the time left by the overlap that is used",
        0,
        1,
        aliases=("gamma",),
        acts_with=ADAPTIVE,
        **POLICY,
    )
    grace_cap_steps: float = setting(1.5, "adaptive grace: longest wait [steps]", 0, 1000, acts_with=ADAPTIVE, **POLICY)
    lead: int | None = setting(
        None,
        "steps that a learner may run ahead of the oldest open round; none: it never waits",
        0,
        10**9,
        live="learner",
        what_if="start",
    )
    anchor: str = setting(
        "current",
        "version that contributions are compared with: the current one, or the base of each",
        choices=("current", "base"),
        what_if="start",
    )
    anchors_kept: int = setting(
        2, "versions that the syncer keeps for anchor = base", 1, 64, what_if="start", acts_with=("anchor", "base")
    )
    merge: str = setting(
        "rda",
        "merge rule: mean, rda (norms and directions averaged apart), or one that bears false contributions",
        slot="aggregators",
        **MERGE,
    )
    weights: str = setting(
        "tokens2_per_step",
        "weight of a contribution: tokens squared over steps, tokens, uniform, or less the older it is (discounted)",
        aliases=("merge_weighting",),
        slot="weights",
        **MERGE,
    )
    outer: str = setting("nesterov", "outer optimiser", slot="outer", **MERGE)
    outer_rate: float = setting(
        0.5,
        "learning rate of the outer optimiser",
        0,
        100,
        name="outer_learning_rate",
        aliases=("outer_lr",),
        acts_with=("outer", *WITH_MOMENTUM, "sgd"),
        **MERGE,
    )
    outer_momentum: float = setting(
        0.5, "momentum of the outer optimiser", 0, 0.9999, acts_with=("outer", *WITH_MOMENTUM), **MERGE
    )
    fold: str = setting(
        "overwrite", "how a learner takes in an update", choices=("overwrite", "blend", "delay_corrected"), **LEARNER
    )
    fold_alpha: float = setting(
        0.5, "share of its own parameters that a learner keeps in a blend", 0, 1, acts_with=("fold", "blend"), **LEARNER
    )
    fold_at: str = setting(
        "receipt",
        "when a learner takes in an update: on receipt, or when due",
        choices=("receipt", "due"),
        what_if="start",
    )
    codec: str = setting(
        "f32",
        "how contributions travel: f32 whole, the others as differences to the base version, in 2 bytes a parameter "
        "(bf16), in 8 to 1 bits, or only the largest (topk)",
        aliases=("compression",),
        slot="codecs",
        live="merge",
        what_if="schedule",
    )
    fragmentation: str = setting(
        "balanced",
        "how the model is cut into fragments",
        choices=("balanced", "layer", "tensor", "strided"),
        why_not=OTHER_FRAGMENTS,
    )
    guard_nonfinite: bool = setting(True, "refuse contributions that hold NaN or infinity", **POLICY)
    guard_norm: float = setting(
        10.0, "refuse contributions whose norm is above this many times the usual; 0: never", 0, 10**9, **POLICY
    )
    guard_cosine: bool = setting(
        False, "refuse contributions of a learner that pointed against the others in 3 rounds running", **POLICY
    )
    quarantine_after: int = setting(
        3, "refused contributions in a row until a learner is quarantined; 0: never", 0, 10**9, **POLICY
    )
    global_batch: int = setting(
        0,
        "sequences of all learners in a step; the others keep it constant when one is gone; 0: each has its own",
        0,
        10**9,
        live="policy",
        what_if="start",
    )
    accumulation_max: int = setting(
        4,
        "micro-batches of inner.batch sequences that a learner takes of a global batch at most",
        1,
        10**6,
        live="policy",
        what_if="start",
        acts_with=("global_batch",),
    )
    heartbeat_s: float = setting(0.5, "time between heartbeats [s]", 0.01, 600, what_if="start")
    heartbeat_limit_s: float = setting(
        2.0, "silence after which a learner counts as lost [s]", 0.05, 3600, what_if="start"
    )
    pull_limit_min_s: float = setting(0.25, "least time that a learner has to answer a pull [s]", 0.001, 3600, **POLICY)
    start_limit_s: float = setting(
        30.0, "longest wait for all learners before the first round [s]", 0, 86400, what_if="start", per_machine=True
    )
    connect_limit_s: float = setting(
        60.0, "time that a learner has to reach its syncer [s]", 0.1, 86400, clock="real", per_machine=True
    )
    recovery: str = setting(
        "peer",
        "state of a restarted learner: from a peer (parameters and optimiser state), or fresh (the initial weights)",
        choices=("peer", "fresh"),
    )
    state_limit_s: float = setting(
        30.0, "time that a peer has to hand over its state, and learners theirs to a checkpoint [s]", 0.1, 86400
    )
    snapshot_every: int = setting(
        0, "merges between two checkpoints; 0: none by count", 0, 10**9, name="checkpoint_every"
    )
    snapshot_every_s: float = setting(
        0.0, "time between two checkpoints [s]; 0: none by time", 0, 10**7, name="checkpoint_every_s"
    )
    snapshots_kept: int = setting(3, "newest checkpoints that are kept; 0: all", 0, 10**9, name="checkpoints_kept")
    eval_every: int = setting(
        50, "merges between two evaluations, fewer where the loss falls fast; 0: never", 0, 10**9, per_machine=True
    )
    eval_batches: int = setting(
        96, "validation batches in an evaluation", 1, 10**6, acts_with=EVALUATED, per_machine=True
    )
    eval_batch: int = setting(
        8,
        "validation sequences in a batch; with eval_batches the size of the validation set",
        1,
        10**6,
        acts_with=EVALUATED,
        per_machine=True,
    )
    audit_every: int = setting(
        0,
        "local steps, on average, between two whose results each learner notes, for workbench audit; 0: none",
        0,
        10**9,
        why_not="the tape holds the notes of the run",
    )
    seed: int = setting(0, "seed of all randomness", 0, 2**63 - 1, why_not="weights and batches would be others")
    model: ModelConfig = field(default_factory=ModelConfig, metadata=shared(why_not="the weights would be others"))
    data: DataConfig = field(default_factory=DataConfig, metadata=shared(why_not="the batches would be others"))
    inner: InnerConfig = field(default_factory=InnerConfig, metadata=shared(why_not="the steps would be others"))
    until: UntilConfig = field(default_factory=UntilConfig, metadata=shared(what_if="start"))
    virtual: VirtualConfig = field(
        default_factory=VirtualConfig,
        metadata=shared(why_not="durations come from the tape", clock="virtual", per_machine=True),
    )
    machine: MachineConfig = field(
        default_factory=MachineConfig, metadata=shared(why_not="durations come from the tape", per_machine=True)
    )
    tensorboard: bool = setting(
        False,
        "write TensorBoard scalars to the run's folder tensorboard/ during training",
        why_not="it changes no result",
        per_machine=True,
    )
    max_staleness: int = setting(
        1,
        "largest age at which a late contribution is still merged [versions]; 0: it is dropped, as in the paper",
        0,
        1024,
        live="policy",
        what_if="start",
        acts_with=("lead", None),
    )
    early_pull: bool = setting(
        True,
        "pull far and slow learners ahead of the round, by their measured round trip",
        live="policy",
        what_if="start",
        acts_with=("lead", None),
    )
    correct: str = setting("none", "correction of each contribution before the merge", slot="corrections", **MERGE)
    pace: str = setting(
        "steps",
        "when a fragment is merged: at its global step, or after every K arrivals (asynchronous methods)",
        choices=("steps", "arrivals"),
        why_not="the rounds of the tape would be others",
    )
    dynamic_steps: bool = setting(
        False,
        "slower learners send after proportionally fewer steps (DyLU)",
        what_if="start",
        acts_with=("pace", "arrivals"),
    )
    first_round: int = setting(
        0, "with one fragment: global step of the first round; 0: after a whole period", 0, 10**6
    )
    topology: str = setting(
        "star",
        "who averages with whom; all but the star are emulated by the syncer",
        slot="topologies",
        what_if="start",
    )
    trigger: str = setting(
        "always", "whether a round that is due merges; rounds counts the others too", slot="triggers", what_if="start"
    )
    work: str = setting("fixed", "batch, deadline and step time of each learner", slot="work", what_if="start")
    # No setting: it changes no result, so configurations are equal without it. None: stored by an earlier release.
    chosen_method: ChosenMethod | None = field(default_factory=ChosenMethod, compare=False, repr=False)

    def __post_init__(self) -> None:
        from workbench.config.keys import SETTINGS, convert
        from workbench.config.validate import check

        for key in SETTINGS:  # whole numbers become floats, functions the texts that name them
            of, _, name = key.rpartition(".")
            owner = getattr(self, of) if of else self
            object.__setattr__(owner, name, convert(key, getattr(owner, name)))
        check(self)

    @property
    def method(self) -> str:
        """Name of the training method, also if some of its settings are overridden; change it with `set`."""
        from workbench.config.keys import flatten
        from workbench.config.methods import current_method

        return current_method(flatten(self), self.chosen_method).name

    def set(self, changes: Mapping[str, Any] | None = None, /, **values: Any) -> RunConfig:
        """Return a copy with other values, after the usual checks; nested keys are dotted.

        Parameters
        ----------
        changes : mapping, optional
            New values by key, such as ``{"model.width": 64}``.
        **values
            New values as keywords. ``method=NAME`` switches the method: its settings replace yours, which return when
            you switch back, and values given with it override its own. A learner makes as many steps as before.

        Raises
        ------
        ConfigError
            For an unknown key, a value of the wrong type, or a configuration that cannot work.

        Examples
        --------
        >>> RunConfig().set({"model.width": 64}, merge="mean").model.width
        64
        """
        from workbench.config.load import updated

        return updated(self, {**(changes or {}), **values})

    def ending_at(self, *, tokens: float = 0, seconds: float = 0, loss: float = 0, epochs: float = 0) -> RunConfig:
        """Return a copy that ends at the first of some budgets.

        The learning rate falls over the steps that ``tokens`` allow, or else over those of ``rounds``. With tokens or
        seconds, ``rounds`` is no longer a limit. With a loss it remains one, since that loss may never be reached.

        Parameters
        ----------
        tokens : float
            Number of tokens processed by all learners.
        seconds : float
            Time from the start of rounds.
        loss : float
            Validation loss [nats per byte or token].
        epochs : float
            Passes over the training set; converted to ``tokens`` when the run starts.

        Examples
        --------
        >>> RunConfig(learners=4).ending_at(tokens=1e6).until.tokens
        1000000
        """
        from workbench.config.budgets import changes_for

        budget = {"tokens": tokens, "seconds": seconds, "loss": loss, "epochs": epochs}
        return self.set(changes_for(self, {name: value for name, value in budget.items() if value}))
