"""Nested groups of a run's settings, whose keys are written ``group.key``: model, data, inner optimiser and others."""

import functools
from copy import replace
from dataclasses import dataclass
from typing import Any

from workbench.config.clipping import BUILT_IN_MAX_GRAD_NORM, default_max_grad_norm
from workbench.config.clipping import BUILT_IN_OPTIMIZERS as BUILT_IN_OPTIMIZERS
from workbench.config.constructors import GivenKeysRecord, recording_arguments
from workbench.config.declaration import LEARNER, Earlier, setting
from workbench.config.stored_keys import accept_stored_names

DECODER = ("model.kind", "decoder", "moe")
EXPERTS = ("model.kind", "moe")
VISION = ("model.kind", "vit")
LLAMA_BLOCKS = ("model.kind", "decoder", "moe", "vit")
SCALED_ROPE = ("model.rope_scaling", "llama3")
CUSTOM_DATA = ("data.source", "path")
CORPUS_REVISION = 3
"""The ``data.revision`` that comes with a corpus. Other data keeps the default, which its run ids are digests of."""
BUILT_IN = ("model.custom", "")
DECAYS = ("inner.lr_schedule", "cosine", "wsd")
ADAMW = ("inner.optimizer", "adamw", "muon")
SCRIPTED = ("script.command",)
EVALUATED = ("eval_every",)
"""Settings with which others have an effect (`Setting.acts_with`)."""
NUMERICS_WITH_METRICS = 3
"""The first ``model.numerics`` that records the metrics of a custom loss."""
NUMERICS_WITH_STATE = 4
"""The first ``model.numerics`` that keeps what the forward pass of a custom model writes."""
NUMERICS_WITH_RETURNED_STATE = 5
"""The first ``model.numerics`` that keeps the state which a custom loss returns in any pytree."""
NUMERICS_WITH_SOUND_STATISTICS = 6
"""The first ``model.numerics`` under which no codec, merge rule or fold extrapolates a statistic."""
CUSTOM_NUMERICS = NUMERICS_WITH_SOUND_STATISTICS
"""The ``model.numerics`` that comes with a custom model, a script, or an inner optimiser that is not built in."""


@accept_stored_names("model")
@dataclass(frozen=True)
class ModelConfig:
    """Kind of model, and its sizes."""

    layers: int = setting(2, "transformer blocks", 1, 1024)
    width: int = setting(128, "model dimension", 2, 65536)
    heads: int = setting(4, "query heads", 1, 1024)
    kv_heads: int = setting(2, "key and value heads", 1, 1024)
    mlp: int = setting(352, "hidden size of the gated MLP", 1, 10**6)
    seq_len: int = setting(64, "tokens per sequence", 2, 10**6, aliases=("seq_len",))
    vocab: int = setting(256, "tokens in the vocabulary; 256 for bytes", 2, 2**24)
    kind: str = setting(
        "decoder",
        "decoder: predicts the next byte; moe: the same with a mixture of experts in place of each MLP; vit: a vision "
        "transformer, classifies images; gpt2: starts from published weights",
        choices=("decoder", "moe", "vit", "gpt2"),
    )
    experts: int = setting(8, "mixture of experts: experts in each layer", 1, 65536, acts_with=EXPERTS)
    moe_top_k: int = setting(
        2, "mixture of experts: experts that see a token", 1, 65536, aliases=("moe_top_k",), acts_with=EXPERTS
    )
    capacity: float = setting(
        1.25,
        "mixture of experts: tokens that an expert takes, as a multiple of an equal share; the rest skip it",
        0.01,
        65536,
        acts_with=EXPERTS,
    )
    aux_loss_weight: float = setting(
        0.01,
        "mixture of experts: weight of the balance loss in the gradient",
        0,
        100,
        aliases=("aux_loss_weight",),
        acts_with=EXPERTS,
    )
    patch: int = setting(2, "vision transformer: side of a patch [pixels]", 1, 4096, acts_with=VISION)
    classes: int = setting(10, "vision transformer: classes of images", 2, 65536, acts_with=VISION)
    pretrained: str = setting(
        "",
        "checkpoint whose weights, architecture and tokenizer are taken: a Llama, Mistral, Qwen or GPT-2 as "
        "hf:OWNER/NAME or a folder, a run, or a run's safetensors export",
    )
    custom: str = setting("", "a custom model, as FILE.py:NAME; the sizes above have no effect then", slot="models")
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
        "scan over layers, which compiles one of them; auto: with more than 12, or more than 24 under a "
        "model.remat_policy other than full",
        choices=("auto", "always", "never"),
        acts_with=BUILT_IN,
    )
    attention: str = setting(
        "auto",
        "attention kernel; auto: splash on TPUs, cudnn for bf16 on NVIDIA GPUs, xla elsewhere and for shapes that "
        "those cannot take",
        choices=("auto", "xla", "splash", "cudnn"),
        acts_with=BUILT_IN,
    )
    numerics: int = setting(
        2,
        "revision of the inner step, which a stored run keeps; a custom model, inner optimiser or script brings 6",
        1,
        CUSTOM_NUMERICS,
        earlier=Earlier(value=1, beside="model.vocab"),
    )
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
        "attention window of a Mistral [tokens], which limits model.seq_len and is kept in an export; 0: none",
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
    origin: str = setting(
        "",
        "GPT-2 from a run: the published model that gives the sizes; it is filled in",
        acts_with=("model.pretrained",),
        per_machine=True,
    )
    remat_policy: str = setting(
        "full",
        "what rematerialisation computes again; full: the whole layer; keep_attention: the MLP; keep_matmuls: no "
        "product, which is fastest and needs most memory",
        choices=("full", "keep_attention", "keep_matmuls"),
        acts_with=("model.remat",),
        unclaimed="full",
    )

    @property
    def head_size(self) -> int:
        """Features of an attention head."""
        return self.head_dim or self.width // self.heads


def revision_for(source: str, files: str) -> int:
    """Return the ``data.revision`` of a new run with this ``data.source`` and these ``data.files``."""
    return CORPUS_REVISION if source == "path" and files != "pictures" else DataConfig.revision


def _bringing_revision[ConfigT](cls: type[ConfigT]) -> type[ConfigT]:
    """Let a corpus bring its revision in a call of the constructor too, as it does in a change of settings."""
    init = cls.__init__

    @functools.wraps(init)
    def init_with_revision(self: Any, /, *args: Any, **values: Any) -> None:
        init(self, *args, **values)
        if "revision" not in values and "revision" not in self.__match_args__[: len(args)]:
            object.__setattr__(self, "revision", revision_for(self.source, self.files))

    cls.__init__ = init_with_revision  # type: ignore[method-assign, assignment]
    return cls


@accept_stored_names("data")
@_bringing_revision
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
        "the validation set of a custom corpus: tails, the last part of each file; files, whole ones by hash of "
        "their names",
        choices=("tails", "files"),
        acts_with=CUSTOM_DATA,
        earlier=Earlier(value="files", beside="data.holdout_every"),
    )
    files: str = setting(
        "text",
        "files of a custom corpus that are trained on: text; all, whatever they hold; or images, with a folder "
        "for each class",
        choices=("text", "all", "pictures"),
        acts_with=CUSTOM_DATA,
        earlier=Earlier(value="all", beside="data.holdout_every", added_with="data.holdout"),
    )
    image_size: int = setting(
        8,
        "side to which images are scaled [pixels]",
        1,
        4096,
        aliases=("image_size",),
        acts_with=("data.files", "pictures"),
    )
    streams: int = setting(
        1, "learners whose sequences make up one batch; above 1 for a data-parallel baseline", 1, 4096
    )
    custom: str = setting("", "custom batches, as FILE.py:NAME: a function (seed, learner, n)", slot="data")
    shared: str = setting(
        "none",
        "who gets the same data on purpose: learners, from a data function or a script; validation, with training; "
        "or all",
        choices=("none", "learners", "validation", "all"),
        written_if_set=True,
        unclaimed="none",
    )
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
    loss_on: str = setting(
        "answers",
        "answers: where a corpus has labels, prompts with completions, or chats, only the answers are scored; all: "
        "every token is",
        choices=("answers", "all"),
        acts_with=CUSTOM_DATA,
        per_machine=True,
        written_if_set=True,
        earlier=Earlier(value="all", beside="data.holdout_every", only_with=CUSTOM_DATA),
    )
    validation: str = setting(
        "",
        "the validation split of examples in memory, also as FILE.py:NAME; or a glob for the validation files among "
        "those of data.path; empty: by names such as val; none: no such files",
        aliases=("validation", "validation_data"),
    )
    format: str = setting(
        "auto",
        "auto: detected for each file; text: JSON and CSV count as plain text; tokens: token shards; uint16, uint32: "
        "shards without a header; raw: nothing is detected or decoded",
        choices=("auto", "text", "tokens", "uint16", "uint32", "raw"),
        acts_with=CUSTOM_DATA,
        per_machine=True,
        earlier=Earlier(value="raw", beside="data.holdout_every", only_with=CUSTOM_DATA, added_with="data.sampling"),
    )
    sampling: str = setting(
        "auto",
        "shuffle: without replacement, disjoint between learners; random: with replacement; auto: shuffle for "
        "data.path or until.epochs, else random",
        choices=("auto", "shuffle", "random"),
        earlier=Earlier(value="random", beside="data.holdout_every", only_with=CUSTOM_DATA),
    )
    revision: int = setting(
        2,
        "revision of the rules that find, split and read a corpus, which a stored run keeps; a corpus brings 3",
        1,
        CORPUS_REVISION,
        acts_with=CUSTOM_DATA,
        per_machine=True,
        earlier=Earlier(value=1, beside="data.holdout_every", only_with=CUSTOM_DATA),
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


@accept_stored_names("inner")
@recording_arguments
@dataclass(frozen=True)
class InnerConfig(GivenKeysRecord):
    """Inner optimiser of a learner; its schedule follows the global step, or a budget of tokens."""

    _KEY_PREFIX = "inner."

    optimizer: str = setting(
        "adamw",
        "inner optimiser: adamw; sgd; muon for matrices with nadamw for the rest; any of optax, as lion(b1=0.95); or "
        "FILE.py:NAME",
        aliases=("optimizer",),
        choices=BUILT_IN_OPTIMIZERS,
        slot="optimizers",
    )
    learning_rate: float = setting(
        3e-3,
        "peak learning rate; for a script the factor learner.rate_scale, 1 by default",
        0,
        1e3,
        aliases=("learning_rate", "lr"),
        **LEARNER,
    )
    min_lr_ratio: float = setting(
        0.1, "min LR ratio: final over peak learning rate", 0, 1, aliases=("min_lr_ratio",), acts_with=DECAYS
    )
    lr_schedule: str = setting(
        "cosine",
        "learning rate schedule: cosine with warmup; constant; wsd (warmup-stable-decay); or FILE.py:NAME",
        aliases=("lr_schedule",),
        choices=("cosine", "constant", "wsd"),
        slot="schedules",
    )
    warmup_steps: int = setting(30, "warmup [global steps]", 0, 10**9, aliases=("warmup_steps",), acts_with=DECAYS)
    decay_steps: int = setting(
        0,
        "length of the schedule [global steps]; 0: the run's own length",
        0,
        10**9,
        aliases=("decay_steps",),
        acts_with=DECAYS,
    )
    beta1: float = setting(0.9, "AdamW: decay of the first moment", 0, 0.9999999, acts_with=ADAMW)
    beta2: float = setting(0.95, "AdamW: decay of the second moment", 0, 0.9999999, acts_with=ADAMW)
    eps: float = setting(1e-8, "AdamW: epsilon", 0, 1, acts_with=ADAMW)
    weight_decay: float = setting(
        0.1, "AdamW: weight decay of matrices", 0, 100, aliases=("weight_decay",), acts_with=ADAMW
    )
    max_grad_norm: float = setting(
        BUILT_IN_MAX_GRAD_NORM,
        "largest global norm of a gradient; 0: no clipping, the default for a custom optimiser or one of optax",
        0,
        1e9,
        aliases=("max_grad_norm", "grad_clip"),
    )
    batch_size: int = setting(
        8, "sequences per micro-batch", 1, 10**6, aliases=("batch_size", "micro_batch_size"), live="learner"
    )
    gradient_accumulation_steps: int = setting(
        1, "micro-batches per step", 1, 10**6, aliases=("gradient_accumulation_steps",), live="learner"
    )
    mesh: str = setting(
        "",
        "devices of each learner by axis, as in data=4 or data=2,model=2: sequences are split over data, matrices over "
        "model; empty: one device",
    )
    decay_fraction: float = setting(
        0.2,
        "wsd: share of the horizon over which the learning rate decays",
        0,
        1,
        acts_with=("inner.lr_schedule", "wsd"),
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
    scale_at: str = setting(
        "syncer",
        "who clips a gradient that is sent, and multiplies it by the learning rate: the syncer, after the merge; or "
        "each learner, before its codec, as in DeMo",
        choices=("syncer", "learner"),
        acts_with=("inner.payload", "gradient"),
        in_baseline=False,
        unclaimed="syncer",
    )
    grad_reduction: str = setting(
        "step",
        "how often grads are summed over the mesh axis data: once a step, or in each micro-batch, as they always are "
        "for experts, custom models and custom data",
        choices=("step", "micro_batch"),
        acts_with=("inner.mesh",),
        unclaimed="micro_batch",
        earlier=Earlier(value="micro_batch", beside="model.vocab", only_with=("inner.mesh",)),
    )
    delay_per: str = setting(
        "model",
        "what has a gradient delay: the whole model; or each stage, down to none for the last, in a pipeline that is "
        "drained before each merge, as in Ravnest",
        choices=("model", "stage"),
        acts_with=("inner.gradient_delay",),
        in_baseline=False,
        written_if_set=True,
        unclaimed="model",
    )
    stage_split: str = setting(
        "own",
        "layers of each stage; own: as work=pipeline gives them to each learner's devices; partition: those of the "
        "slowest learner for all; even, and under any other work policy: gradient_delay + 1 equal stages",
        choices=("own", "partition", "even"),
        acts_with=("inner.delay_per", "stage"),
        in_baseline=False,
        written_if_set=True,
        unclaimed="own",
        earlier=Earlier(value="even", beside="model.vocab", only_with=("inner.delay_per", "stage")),
    )
    schedule_by: str = setting(
        "steps",
        "what advances a schedule whose inner.decay_steps you set, under a budget of tokens: global steps; or the "
        "work of all learners, in steps of the configured batch. Without inner.decay_steps it follows the budget",
        choices=("steps", "tokens"),
        in_baseline=False,
        written_if_set=True,
        unclaimed="steps",
    )
    optimizer_tree: str = setting(
        "auto",
        "the params that a custom inner optimiser gets for a custom model: the model's own tree, or a flat dict of "
        "dotted names; auto: the one in which it finds its tensors",
        choices=("auto", "model", "flat"),
        acts_with=("model.custom",),
        written_if_set=True,
        unclaimed="auto",
    )
    lr_scale: float = setting(
        1.0,
        "factor on the learning rate, also on that of a finished optimiser, a custom schedule or a script",
        0,
        1e3,
        written_if_set=True,
        unclaimed="1.0",
        **LEARNER,
    )
    meshes: str = setting(
        "",
        "a mesh for each learner, as in 'data=1 data=2 data=2,model=2'; inner.mesh for learners not listed",
        in_baseline=False,
        per_machine=True,
        written_if_set=True,
    )
    batch_sizes: tuple[int, ...] = setting(
        (),
        "sequences per micro-batch for each learner, as in 8,16,32; inner.batch_size for learners not listed",
        1,
        10**6,
        in_baseline=False,
        written_if_set=True,
        unclaimed="()",
    )

    @property
    def has_stages(self) -> bool:
        """Whether a learner is a pipeline of stages with delays of their own."""
        return self.delay_per == "stage" and self.gradient_delay > 0 and self.payload == "params"

    def with_default_clipping(self, optimizer: str) -> InnerConfig:
        """Return these settings with the default norm of ``optimizer``, if they were constructed without a norm."""
        if self._given_keys is None or "max_grad_norm" in self._given_keys:
            return self
        return replace(self, max_grad_norm=default_max_grad_norm(optimizer))


@dataclass(frozen=True)
class UntilConfig:
    """Budgets that end a run; the first one reached counts."""

    tokens: int = setting(
        0,
        "end after this many tokens, processed by all learners; 0: no limit",
        0,
        10**18,
        what_if="start",
        in_baseline=False,
    )
    seconds: float = setting(
        0.0, "end this long after the start of training [s]; 0: no limit", 0, 1e9, what_if="start", in_baseline=False
    )
    loss: float = setting(
        0.0,
        "end at this validation loss, which may be negative [nats]; 0: no limit",
        -1e3,
        1e3,
        what_if="start",
        acts_with=EVALUATED,
        in_baseline=False,
    )
    epochs: float = setting(
        0.0,
        "passes over the training set; a run stores them as until.tokens and until.sequences; 0: no limit",
        0,
        1e6,
        what_if="start",
    )
    sequences: int = setting(
        0,
        "sequences or examples in the epochs for which until.tokens stands; it is filled in",
        0,
        10**15,
        why_not="it follows from until.epochs",
        acts_with=("until.tokens",),
        in_baseline=False,
        written_if_set=True,
        unclaimed="0",
    )


@accept_stored_names("virtual")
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
    slow: tuple[float, ...] = setting(
        (),
        "step time multiplier per learner, as in 1,1,1.22; 1 for learners not listed",
        aliases=("slow",),
        in_baseline=False,
    )
    trace: str = setting(
        "",
        "file with a duration [s] or learner,duration a line; repeated when it ends",
        acts_with=("virtual.step_model", "trace"),
    )
    delay_s: float = setting(0.001, "one-way delay of a message [s]", 0, 1e4)
    delay_jitter: float = setting(0.0, "coefficient of variation of the delay", 0, 10, acts_with=("virtual.delay_s",))
    packet_loss: float = setting(0.0, "share of messages that are lost", 0, 0.9, aliases=("packet_loss",))
    bandwidth: float = setting(0.0, "bytes per second of each link and direction; 0: unlimited", 0, 1e15)
    start_s: float = setting(0.5, "time from the start of a process to its first message [s]", 0, 1e5)
    merge_s: float = setting(0.002, "duration of a merge [s]", 0, 1e5)
    far_s: tuple[float, ...] = setting(
        (), "added one-way delay of each learner's link [s], as in 0,0,0.3; 0 if not listed", in_baseline=False
    )
    syncer_bandwidth: float = setting(
        0.0,
        "bytes per second each way of the syncer's link and of each shard's, which all learners share; 0: unlimited",
        0,
        1e15,
        what_if="start",
        acts_with=("topology", "star"),
        written_if_set=True,
    )
    sites: tuple[int, ...] = setting(
        (),
        "site of each learner, as in 0,0,1,1; the syncer and learners that are not listed are in site 0",
        acts_with=("virtual.site_bandwidth",),
        written_if_set=True,
    )
    site_bandwidth: float = setting(
        0.0,
        "bytes per second in each direction of the link from each other site to site 0; 0: unlimited",
        0,
        1e15,
        acts_with=("virtual.sites",),
        written_if_set=True,
    )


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
        in_baseline=False,
    )
    call_limit_s: float = setting(
        60.0,
        "longest call of a custom function, such as a merge rule; after it the merge is skipped [s]; 0: any",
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
        "wall time between two saves; on real processes checkpoint_every or checkpoint_every_s replaces it [s]; "
        "0: none",
        0,
        1e7,
    )
    checkpoint_budget_gb: float = setting(
        20.0,
        "disk space for checkpoints beyond checkpoints_kept, spread over the whole run [GB]; 0: none stay",
        0,
        1e6,
    )
    accelerator: str = setting(
        "auto",
        "what learners train on; auto: the accelerator that is there, else the CPU; gpu, tpu: refuse a host without",
        choices=("auto", "cpu", "gpu", "tpu"),
    )
    deterministic: bool = setting(
        True,
        "deterministic GPU kernels in XLA, which replay needs for equal bits; false lets XLA choose the fastest. A "
        "PyTorch script must choose its own",
    )
    min_step_s: float = setting(
        0.0,
        "shortest inner step; a faster learner sleeps, so that a person can follow a tiny model live [s]",
        0,
        10,
        clock="real",
    )
    hang_limit_s: float = setting(
        30.0,
        "shortest time without progress after which a process counts as hung, and is restarted; slow work gets more "
        "[s]; 0: never, as a debugger needs",
        0,
        1e7,
        written_if_set=True,
    )


@dataclass(frozen=True)
class ScriptConfig:
    """A training script of your own, which takes the place of the built-in model, data and inner optimiser."""

    command: tuple[str, ...] = setting((), "command of the script, typed after --; empty: the built-in trainer")
    cwd: str = setting(
        "", "working folder of the command; empty: the folder in which the run is started", acts_with=SCRIPTED
    )
    step_limit_s: float = setting(
        300.0, "longest step of the script; after it the script counts as hung [s]; 0: any", 0, 1e7, acts_with=SCRIPTED
    )
    startup_limit_s: float = setting(
        600.0,
        "longest time until the script joins, and of its first step, which may compile [s]; 0: any",
        0,
        1e7,
        acts_with=SCRIPTED,
    )
    checkpoints: int = setting(
        0,
        "checkpoints for late effects, after 1/2, 3/4, ... of the merges; with a script 4, but not in a sweep",
        0,
        16,
        acts_with=SCRIPTED,
        written_if_set=True,
    )
    batch_scale: float = setting(
        1.0,
        "factor on the N of {batch:N} in the command, which data_parallel and keep_global_batch set; 0: it stays text",
        0,
        1e6,
        acts_with=SCRIPTED,
        unclaimed="1.0",
    )
    steps: int | None = setting(
        None,
        "value of {steps} in the command [global steps]; none: the run's length; 0: it stays text",
        0,
        10**9,
        acts_with=SCRIPTED,
        unclaimed="none",
    )
