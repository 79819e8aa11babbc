"""Settings as typed keywords, for editors and kernels (see `workbench.config.completion`).

This file is generated from the declarations of the settings by ``make reference``.
"""

from collections.abc import Callable, Iterable, Sequence
from datetime import timedelta
from os import PathLike
from typing import Any, Literal, SupportsFloat, TypedDict

from workbench.config.completion import collect_keywords

type Duration = SupportsFloat | str | timedelta
"""Seconds, or a text with a unit, such as ``"200ms"``."""
type Part = str | Callable[..., Any] | tuple[Any, ...]
"""A name with options, a custom function, or several functions such as an optax optimiser."""
type Text = str | PathLike[str]

type PresetName = Literal["tiny-4", "small-8", "lab-4", "storm", "llama-20m", "llama-150m", "llama-1b"]


class LiveKeywords(TypedDict, total=False):
    """Settings that can change during a run."""

    quorum: SupportsFloat
    """learners that must be ready before a round closes (K)"""
    eligibility: Literal["fresh", "step", "paced"] | str
    """clean learners that a round admits: step (those at its step), fresh (also those heard of since the first was
    ready), paced (those heard of since the last merge of the fragment)"""
    grace: Literal["none", "fixed", "adaptive", "all"] | Duration
    """how long a round waits after its quorum: not at all, fixed, adaptive, or for all clean learners; a duration
    such as 0.2 or 200ms sets fixed and grace_s"""
    grace_s: Duration
    """fixed grace [s]"""
    grace_gamma: SupportsFloat
    """adaptive grace: share of the time left by the overlap that is used"""
    grace_cap_steps: SupportsFloat
    """adaptive grace: longest wait [steps]"""
    lead: SupportsFloat | Literal["none"] | None
    """steps that a learner may run ahead of the oldest open round; none: it never waits"""
    merge: (
        Literal[
            "geometric_median",
            "layerwise",
            "mean",
            "median",
            "nonzero_mean",
            "rda",
            "rda_all",
            "rda_embedding",
            "rda_rows",
            "sender_mean",
            "trimmed_mean",
        ]
        | Part
    )
    """merge rule: mean, rda (norms and directions averaged separately), or one robust to corrupt contributions"""
    weights: Literal["tokens2_per_step", "tokens", "uniform", "discounted"] | Part
    """weight of a contribution: tokens squared over steps, tokens, uniform, or less the staler it is (discounted)"""
    outer: Literal["delayed_nesterov", "heavy_ball", "momentum_lookahead", "nesterov", "optax", "sgd"] | Part
    """outer optimiser"""
    outer_learning_rate: SupportsFloat | Part
    """learning rate of the outer optimiser, or an optax schedule over the run's rounds"""
    outer_momentum: SupportsFloat
    """momentum of the outer optimiser"""
    fold: Literal["overwrite", "blend", "delay_corrected"] | Part
    """how a learner applies an update"""
    fold_alpha: SupportsFloat
    """share of its own parameters that a learner keeps in a blend"""
    codec: (
        Literal["bf16", "chunk_topk", "dct_topk", "f32", "int4", "int8", "one_bit", "scaled_topk", "topk", "two_bit"]
        | Part
    )
    """encoding of contributions: f32 whole, the others as differences to the base version, in 2 bytes a parameter
    (bf16), in 8 to 1 bits, or only the largest (topk)"""
    guard_nonfinite: bool
    """refuse contributions that contain NaN or infinity"""
    guard_norm: SupportsFloat
    """refuse contributions whose norm is above this many times the usual; 0: never"""
    guard_cosine: bool
    """refuse contributions of a learner that pointed against the others in 3 rounds in a row"""
    quarantine_after: SupportsFloat
    """refused contributions in a row until a learner is quarantined; 0: never"""
    global_batch: SupportsFloat
    """sequences of all learners in a step; the others keep it constant when one is gone; 0: each has its own"""
    accumulation_max: SupportsFloat
    """micro-batches of inner.batch_size sequences that a learner takes of a global batch at most"""
    pull_limit_min_s: Duration
    """minimum timeout for a learner to answer a pull [s]"""
    inner_learning_rate: SupportsFloat
    """peak learning rate; for a script the factor learner.rate_scale, 1 by default"""
    inner_batch_size: SupportsFloat
    """sequences per micro-batch"""
    inner_gradient_accumulation_steps: SupportsFloat
    """micro-batches per step"""
    inner_lr_scale: SupportsFloat
    """factor on the learning rate, also on that of a finished optimiser, a custom schedule or a script"""
    max_staleness: SupportsFloat
    """largest staleness at which a late contribution is still merged [versions]; 0: it is dropped, as in the paper"""
    early_pull: bool
    """pull far and slow learners ahead of the round, and all clean ones when an adaptive grace window ends"""
    correct: Literal["heloco", "mixing", "none"] | Part
    """correction of each contribution before the merge"""
    # Whole groups
    inner: Any
    # Stored keys and aliases
    k: SupportsFloat
    K: SupportsFloat
    grace_window: Literal["none", "fixed", "adaptive", "all"] | Duration
    gamma: SupportsFloat
    merge_weighting: Literal["tokens2_per_step", "tokens", "uniform", "discounted"] | Part
    outer_rate: SupportsFloat | Part
    outer_lr: SupportsFloat | Part
    compression: (
        Literal["bf16", "chunk_topk", "dct_topk", "f32", "int4", "int8", "one_bit", "scaled_topk", "topk", "two_bit"]
        | Part
    )
    inner_rate: SupportsFloat
    learning_rate: SupportsFloat
    lr: SupportsFloat
    inner_lr: SupportsFloat
    inner_batch: SupportsFloat
    batch_size: SupportsFloat
    micro_batch_size: SupportsFloat
    inner_micro_batch_size: SupportsFloat
    inner_accumulation: SupportsFloat
    gradient_accumulation_steps: SupportsFloat


@collect_keywords
def collect_live_settings(
    *,
    quorum: Any = ...,
    eligibility: Any = ...,
    grace: Any = ...,
    grace_s: Any = ...,
    grace_gamma: Any = ...,
    grace_cap_steps: Any = ...,
    lead: Any = ...,
    merge: Any = ...,
    weights: Any = ...,
    outer: Any = ...,
    outer_learning_rate: Any = ...,
    outer_momentum: Any = ...,
    fold: Any = ...,
    fold_alpha: Any = ...,
    codec: Any = ...,
    guard_nonfinite: Any = ...,
    guard_norm: Any = ...,
    guard_cosine: Any = ...,
    quarantine_after: Any = ...,
    global_batch: Any = ...,
    accumulation_max: Any = ...,
    pull_limit_min_s: Any = ...,
    inner_learning_rate: Any = ...,
    inner_batch_size: Any = ...,
    inner_gradient_accumulation_steps: Any = ...,
    inner_lr_scale: Any = ...,
    max_staleness: Any = ...,
    early_pull: Any = ...,
    correct: Any = ...,
    inner: Any = ...,
    **others: Any,
) -> Any:
    """Return the given settings as a dict."""


class WhatIfKeywords(TypedDict, total=False):
    """Settings that a what-if or an effect can change."""

    learners: SupportsFloat
    """learners (M)"""
    rounds: SupportsFloat | str | None
    """length of the run in merges; a budget of tokens, epochs or time replaces it, unless you set both"""
    sync_interval: SupportsFloat
    """steps between two rounds of the same fragment (H)"""
    fragments: SupportsFloat
    """parts of the model that are merged in turn (P): up to sync_interval, or n times that for n in each step;
    unless you set it, fewer for a model with fewer tensors"""
    shards: SupportsFloat
    """processes that hold and merge the fragments, each behind a link of its own; 0: the syncer does"""
    overlap: SupportsFloat
    """steps that an exchange may take without blocking a learner (tau)"""
    quorum: SupportsFloat
    """learners that must be ready before a round closes (K)"""
    eligibility: Literal["fresh", "step", "paced"] | str
    """clean learners that a round admits: step (those at its step), fresh (also those heard of since the first was
    ready), paced (those heard of since the last merge of the fragment)"""
    grace: Literal["none", "fixed", "adaptive", "all"] | Duration
    """how long a round waits after its quorum: not at all, fixed, adaptive, or for all clean learners; a duration
    such as 0.2 or 200ms sets fixed and grace_s"""
    grace_s: Duration
    """fixed grace [s]"""
    grace_gamma: SupportsFloat
    """adaptive grace: share of the time left by the overlap that is used"""
    grace_cap_steps: SupportsFloat
    """adaptive grace: longest wait [steps]"""
    lead: SupportsFloat | Literal["none"] | None
    """steps that a learner may run ahead of the oldest open round; none: it never waits"""
    anchor: Literal["current", "base"] | str
    """version that contributions are compared with: the current one, or the base of each"""
    anchors_kept: SupportsFloat
    """versions that the syncer keeps for anchor = base"""
    merge: (
        Literal[
            "geometric_median",
            "layerwise",
            "mean",
            "median",
            "nonzero_mean",
            "rda",
            "rda_all",
            "rda_embedding",
            "rda_rows",
            "sender_mean",
            "trimmed_mean",
        ]
        | Part
    )
    """merge rule: mean, rda (norms and directions averaged separately), or one robust to corrupt contributions"""
    weights: Literal["tokens2_per_step", "tokens", "uniform", "discounted"] | Part
    """weight of a contribution: tokens squared over steps, tokens, uniform, or less the staler it is (discounted)"""
    outer: Literal["delayed_nesterov", "heavy_ball", "momentum_lookahead", "nesterov", "optax", "sgd"] | Part
    """outer optimiser"""
    outer_learning_rate: SupportsFloat | Part
    """learning rate of the outer optimiser, or an optax schedule over the run's rounds"""
    outer_momentum: SupportsFloat
    """momentum of the outer optimiser"""
    fold: Literal["overwrite", "blend", "delay_corrected"] | Part
    """how a learner applies an update"""
    fold_alpha: SupportsFloat
    """share of its own parameters that a learner keeps in a blend"""
    fold_at: Literal["receipt", "due"] | str
    """when a learner applies an update: on receipt, or when due"""
    codec: (
        Literal["bf16", "chunk_topk", "dct_topk", "f32", "int4", "int8", "one_bit", "scaled_topk", "topk", "two_bit"]
        | Part
    )
    """encoding of contributions: f32 whole, the others as differences to the base version, in 2 bytes a parameter
    (bf16), in 8 to 1 bits, or only the largest (topk)"""
    fragmentation: Literal["balanced", "layer", "tensor", "strided"] | str
    """how the model is cut into fragments"""
    guard_nonfinite: bool
    """refuse contributions that contain NaN or infinity"""
    guard_norm: SupportsFloat
    """refuse contributions whose norm is above this many times the usual; 0: never"""
    guard_cosine: bool
    """refuse contributions of a learner that pointed against the others in 3 rounds in a row"""
    quarantine_after: SupportsFloat
    """refused contributions in a row until a learner is quarantined; 0: never"""
    global_batch: SupportsFloat
    """sequences of all learners in a step; the others keep it constant when one is gone; 0: each has its own"""
    accumulation_max: SupportsFloat
    """micro-batches of inner.batch_size sequences that a learner takes of a global batch at most"""
    heartbeat_s: Duration
    """time between heartbeats [s]"""
    heartbeat_limit_s: Duration
    """silence after which a learner counts as lost [s]"""
    pull_limit_min_s: Duration
    """minimum timeout for a learner to answer a pull [s]"""
    start_limit_s: Duration
    """longest wait for all learners before the first round [s]; ten times that for one that is known to be loading"""
    inner_optimizer: Literal["adamw", "sgd", "muon"] | Part
    """inner optimiser: adamw; sgd; muon for matrices with nadamw for the rest; any of optax, as lion(b1=0.95); or
    FILE.py:NAME"""
    inner_learning_rate: SupportsFloat
    """peak learning rate; for a script the factor learner.rate_scale, 1 by default"""
    inner_payload: Literal["params", "gradient"] | str
    """what a learner sends: params, after steps of its own optimiser; or its gradient, and the syncer runs the
    inner optimiser in place of the outer one"""
    inner_gradient_delay: SupportsFloat
    """local steps after which a gradient is applied, as in an asynchronous pipeline"""
    inner_scale_at: Literal["syncer", "learner"] | str
    """who clips a gradient that is sent, and multiplies it by the learning rate: the syncer, after the merge; or
    each learner, before its codec, as in DeMo"""
    inner_lr_scale: SupportsFloat
    """factor on the learning rate, also on that of a finished optimiser, a custom schedule or a script"""
    until_tokens: SupportsFloat | str
    """end after this many tokens, processed by all learners; 0: no limit"""
    until_seconds: Duration
    """end this long after the start of training [s]; 0: no limit"""
    until_loss: SupportsFloat
    """end at this validation loss, which may be negative [nats]; 0: no limit"""
    until_epochs: SupportsFloat
    """passes over the training set; a run stores them as until.tokens and until.sequences; 0: no limit"""
    virtual_syncer_bandwidth: SupportsFloat
    """bytes per second each way of the syncer's link and of each shard's, which all learners share; 0: unlimited"""
    max_staleness: SupportsFloat
    """largest staleness at which a late contribution is still merged [versions]; 0: it is dropped, as in the paper"""
    early_pull: bool
    """pull far and slow learners ahead of the round, and all clean ones when an adaptive grace window ends"""
    correct: Literal["heloco", "mixing", "none"] | Part
    """correction of each contribution before the merge"""
    pace: Literal["steps", "arrivals", "any_step"] | str
    """when a fragment is merged: at its global step, after every K arrivals (asynchronous methods), or in turn
    after any learner's step (the paper)"""
    dynamic_steps: bool
    """slower learners send after proportionally fewer steps (DyLU)"""
    topology: Literal["all_gather", "factored", "factored_layers", "instances", "pairs", "ring", "star"] | Part
    """who averages with whom; all but the star are emulated by the syncer"""
    trigger: Literal["always", "variance"] | Part
    """whether a round that is due merges; rounds counts the others too"""
    work: Literal["deadline", "equal_depth", "fixed", "norm_test", "optimal_deadlines", "pipeline"] | Part
    """policy for live settings, or for each learner's batch, deadline and step time"""
    update_codec: (
        Literal["bf16", "chunk_topk", "dct_topk", "f32", "int4", "int8", "one_bit", "scaled_topk", "topk", "two_bit"]
        | Part
    )
    """encoding of the syncer's updates: f32 whole, with any other codec as differences between versions, whose
    error the syncer adds to the next one"""
    capture_at: Literal["pull", "due"] | str
    """which copy of a fragment a learner sends: its newest at the pull, or that of the step at which it was due"""
    method: (
        Literal[
            "data_parallel",
            "elastic_data_parallel",
            "local_adam",
            "local_sgd",
            "diloco",
            "streaming_diloco",
            "decoupled",
            "decoupled_paper",
            "fedasync",
            "fedbuff",
            "async_local_sgd",
            "heloco",
            "muloco",
            "sparseloco",
            "demo",
            "factored_gossip",
            "noloco",
            "fda",
            "adloco",
            "salf",
            "adel_fl",
            "ravnest",
            "collapipe",
        ]
        | str
    )
    # Whole groups
    inner: Any
    until: Any
    virtual: Any
    # Stored keys and aliases
    m: SupportsFloat
    workers: SupportsFloat
    replicas: SupportsFloat
    M: SupportsFloat
    merges: SupportsFloat | str | None
    period: SupportsFloat
    h: SupportsFloat
    sync_every: SupportsFloat
    H: SupportsFloat
    p: SupportsFloat
    P: SupportsFloat
    tau: SupportsFloat
    k: SupportsFloat
    K: SupportsFloat
    grace_window: Literal["none", "fixed", "adaptive", "all"] | Duration
    gamma: SupportsFloat
    merge_weighting: Literal["tokens2_per_step", "tokens", "uniform", "discounted"] | Part
    outer_rate: SupportsFloat | Part
    outer_lr: SupportsFloat | Part
    compression: (
        Literal["bf16", "chunk_topk", "dct_topk", "f32", "int4", "int8", "one_bit", "scaled_topk", "topk", "two_bit"]
        | Part
    )
    optimizer: Literal["adamw", "sgd", "muon"] | Part
    inner_rate: SupportsFloat
    learning_rate: SupportsFloat
    lr: SupportsFloat
    inner_lr: SupportsFloat
    payload: Literal["params", "gradient"] | str


@collect_keywords
def collect_what_if_settings(
    *,
    learners: Any = ...,
    rounds: Any = ...,
    sync_interval: Any = ...,
    fragments: Any = ...,
    shards: Any = ...,
    overlap: Any = ...,
    quorum: Any = ...,
    eligibility: Any = ...,
    grace: Any = ...,
    grace_s: Any = ...,
    grace_gamma: Any = ...,
    grace_cap_steps: Any = ...,
    lead: Any = ...,
    anchor: Any = ...,
    anchors_kept: Any = ...,
    merge: Any = ...,
    weights: Any = ...,
    outer: Any = ...,
    outer_learning_rate: Any = ...,
    outer_momentum: Any = ...,
    fold: Any = ...,
    fold_alpha: Any = ...,
    fold_at: Any = ...,
    codec: Any = ...,
    fragmentation: Any = ...,
    guard_nonfinite: Any = ...,
    guard_norm: Any = ...,
    guard_cosine: Any = ...,
    quarantine_after: Any = ...,
    global_batch: Any = ...,
    accumulation_max: Any = ...,
    heartbeat_s: Any = ...,
    heartbeat_limit_s: Any = ...,
    pull_limit_min_s: Any = ...,
    start_limit_s: Any = ...,
    inner_optimizer: Any = ...,
    inner_learning_rate: Any = ...,
    inner_payload: Any = ...,
    inner_gradient_delay: Any = ...,
    inner_scale_at: Any = ...,
    inner_lr_scale: Any = ...,
    until_tokens: Any = ...,
    until_seconds: Any = ...,
    until_loss: Any = ...,
    until_epochs: Any = ...,
    virtual_syncer_bandwidth: Any = ...,
    max_staleness: Any = ...,
    early_pull: Any = ...,
    correct: Any = ...,
    pace: Any = ...,
    dynamic_steps: Any = ...,
    topology: Any = ...,
    trigger: Any = ...,
    work: Any = ...,
    update_codec: Any = ...,
    capture_at: Any = ...,
    method: Any = ...,
    inner: Any = ...,
    until: Any = ...,
    virtual: Any = ...,
    **others: Any,
) -> Any:
    """Return the given settings as a dict."""


class RunKeywords(WhatIfKeywords, LiveKeywords, total=False):
    """Settings of a new run."""

    preset: PresetName | str
    """preset that the run began from"""
    connect_limit_s: Duration
    """time that a learner has to reach its syncer [s]"""
    recovery: Literal["peer", "checkpoint", "fresh"] | str
    """opt_state of a restarted learner: a peer's, its own from the newest checkpoint that has it, or a fresh one"""
    peer_listen: Text
    """where peers fetch states and contributions: auto or tcp://HOST:PORT; empty: the syncer relays them"""
    state_limit_s: Duration
    """longest wait for the next bytes of a peer's state, or of a learner's part of a checkpoint [s]"""
    checkpoint_every: SupportsFloat
    """merges between two checkpoints; 0: none by count"""
    checkpoint_every_s: Duration
    """time between two checkpoints [s]; 0: none by time"""
    checkpoints_kept: SupportsFloat
    """newest checkpoints that are kept; 0: all"""
    eval_every: SupportsFloat
    """merges between two evaluations, fewer where the loss falls fast; 0: never"""
    eval_batches: SupportsFloat
    """validation batches in an evaluation; unless you set it, all of a validation split in memory"""
    eval_batch: SupportsFloat
    """validation sequences in a batch; with eval_batches the size of the validation set"""
    audit_every: SupportsFloat
    """mean interval, in local steps, at which a learner records a step's results for workbench audit; 0: none"""
    seed: SupportsFloat
    """seed of all randomness"""
    model_layers: SupportsFloat
    """transformer blocks"""
    model_width: SupportsFloat
    """model dimension"""
    model_heads: SupportsFloat
    """query heads"""
    model_kv_heads: SupportsFloat
    """key and value heads"""
    model_mlp: SupportsFloat
    """hidden size of the gated MLP"""
    model_seq_len: SupportsFloat
    """tokens per sequence"""
    model_vocab: SupportsFloat
    """tokens in the vocabulary; 256 for bytes"""
    model_kind: Literal["decoder", "moe", "vit", "gpt2"] | str
    """decoder: predicts the next byte; moe: the same with a mixture of experts in place of each MLP; vit: a vision
    transformer, classifies images; gpt2: starts from published weights"""
    model_experts: SupportsFloat
    """mixture of experts: experts in each layer"""
    model_moe_top_k: SupportsFloat
    """mixture of experts: experts that see a token"""
    model_capacity: SupportsFloat
    """mixture of experts: tokens that an expert takes, as a multiple of an equal share; the rest skip it"""
    model_aux_loss_weight: SupportsFloat
    """mixture of experts: weight of the balance loss in the gradient"""
    model_patch: SupportsFloat
    """vision transformer: side of a patch [pixels]"""
    model_classes: SupportsFloat
    """vision transformer: classes of images"""
    model_pretrained: Text
    """checkpoint whose weights, architecture and tokenizer are taken: a Llama, Mistral, Qwen or GPT-2 as
    hf:OWNER/NAME or a folder, a run, or a run's safetensors export"""
    model_custom: Any
    """a custom model, as FILE.py:NAME; the sizes above have no effect then"""
    model_rope_base: SupportsFloat
    """base of the rotary position embedding (RoPE)"""
    model_norm_eps: SupportsFloat
    """epsilon of RMSNorm"""
    model_tie_embeddings: bool
    """the embedding is also the output head"""
    model_from_scratch: bool
    """take the architecture of model.pretrained, but random weights"""
    model_dtype: Literal["float32", "bf16"] | str
    """dtype of activations and products; params and opt_state stay float32"""
    model_remat: bool
    """rematerialisation: compute each layer again in the backward pass, to save memory"""
    model_scan: Literal["auto", "always", "never"] | str
    """scan over layers, which compiles one of them; auto: with more than 12, or more than 24 under a
    model.remat_policy other than full"""
    model_attention: Literal["auto", "xla", "splash", "cudnn"] | str
    """attention kernel; auto: splash on TPUs, cudnn for bf16 on NVIDIA GPUs, xla elsewhere and for shapes that
    those cannot take"""
    model_numerics: SupportsFloat
    """revision of the inner step, which a stored run keeps; a custom model, inner optimiser or script brings 6"""
    model_precision: Literal["default", "high", "highest"] | str
    """of the model's float32 products on accelerators; default: JAX's, TF32 on recent GPUs and bf16 on TPUs; high:
    TF32, or three bf16 passes; highest: float32"""
    model_head_dim: SupportsFloat
    """size of an attention head; 0: width over heads"""
    model_qkv_bias: bool
    """biases of queries, keys and values, as in Qwen2.5"""
    model_qk_norm: bool
    """RMSNorm of each head's query and key, as in Qwen3"""
    model_rope_scaling: Literal["none", "llama3"] | str
    """scaling of RoPE's frequencies; llama3: the low ones are divided by model.rope_factor"""
    model_rope_factor: SupportsFloat
    """llama3 scaling: divisor of the low frequencies"""
    model_rope_original_context: SupportsFloat
    """llama3 scaling: context before it was extended [tokens]"""
    model_rope_low_freq_factor: SupportsFloat
    """llama3 scaling: a frequency with fewer periods in the original context is low"""
    model_rope_high_freq_factor: SupportsFloat
    """llama3 scaling: a frequency with more periods in the original context is kept"""
    model_sliding_window: SupportsFloat
    """attention window of a Mistral [tokens], which limits model.seq_len and is kept in an export; 0: none"""
    model_hf_type: Literal["llama", "mistral", "qwen2", "qwen3"] | str
    """model_type of an export for transformers; if it lacks one of the decoder's options, the first that has them"""
    model_frozen: str | Sequence[str]
    """tensors that are neither trained nor sent: globs of their names, as in embedding,layers.0.*; !GLOB thaws"""
    model_origin: Text
    """GPT-2 from a run: the published model that gives the sizes; it is filled in"""
    model_remat_policy: Literal["full", "keep_attention", "keep_matmuls"] | str
    """what rematerialisation computes again; full: the whole layer; keep_attention: the MLP; keep_matmuls: no
    product, which is fastest and needs most memory"""
    data_source: Literal["stdlib", "digits", "path", "workbench_manual"] | str
    """stdlib: source code of Python's standard library; digits: 1,797 images of handwritten digits; path: your own
    corpus or images; workbench_manual: 250 kB of English, the same on every machine"""
    data_path: Text | Sequence[Text]
    """files, folders or globs of your corpus or images, with data.source = path"""
    data_shards: Literal["iid", "file"] | str
    """iid: each learner draws from all text; file: each has files of its own"""
    data_holdout_every: SupportsFloat
    """one n-th of the text is held out for validation"""
    data_holdout: Literal["tails", "files"] | str
    """the validation set of a custom corpus: tails, the last part of each file; files, whole ones by hash of their
    names"""
    data_files: Literal["text", "all", "pictures"] | str
    """files of a custom corpus that are trained on: text; all, whatever they hold; or images, with a folder for
    each class"""
    data_image_size: SupportsFloat
    """side to which images are scaled [pixels]"""
    data_streams: SupportsFloat
    """learners whose sequences make up one batch; above 1 for a data-parallel baseline"""
    data_custom: Any
    """custom batches, as FILE.py:NAME: a function (seed, learner, n)"""
    data_shared: Literal["none", "learners", "validation", "all"] | str
    """who gets the same data on purpose: learners, from a data function or a script; validation, with training; or
    all"""
    data_tokenizer: Text
    """hf:OWNER/NAME, a tokenizer.json, or a folder with one; empty: text is read as bytes"""
    data_bos_token: Text
    """token before each document; empty: that of a published model whose tokenizer adds one; none: no token"""
    data_eos_token: Text
    """token after each document; empty: the tokenizer's own; none: no token"""
    data_text_field: Text
    """field or column that holds a document's text"""
    data_loss_on: Literal["answers", "all"] | str
    """answers: where a corpus has labels, prompts with completions, or chats, only the answers are scored; all:
    every token is"""
    data_validation: Any
    """the validation split of examples in memory, also as FILE.py:NAME; or a glob for the validation files among
    those of data.path; empty: by names such as val; none: no such files"""
    data_format: Literal["auto", "text", "tokens", "uint16", "uint32", "raw"] | str
    """auto: detected for each file; text: JSON and CSV count as plain text; tokens: token shards; uint16, uint32:
    shards without a header; raw: nothing is detected or decoded"""
    data_sampling: Literal["auto", "shuffle", "random"] | str
    """shuffle: without replacement, disjoint between learners; random: with replacement; auto: shuffle for
    data.path or until.epochs, else random"""
    data_revision: SupportsFloat
    """revision of the rules that find, split and read a corpus, which a stored run keeps; a corpus brings 3"""
    inner_min_lr_ratio: SupportsFloat
    """min LR ratio: final over peak learning rate"""
    inner_lr_schedule: Literal["cosine", "constant", "wsd"] | Part
    """learning rate schedule: cosine with warmup; constant; wsd (warmup-stable-decay); or FILE.py:NAME"""
    inner_warmup_steps: SupportsFloat
    """warmup [global steps]"""
    inner_decay_steps: SupportsFloat
    """length of the schedule [global steps]; 0: the run's own length"""
    inner_beta1: SupportsFloat
    """AdamW: decay of the first moment"""
    inner_beta2: SupportsFloat
    """AdamW: decay of the second moment"""
    inner_eps: SupportsFloat
    """AdamW: epsilon"""
    inner_weight_decay: SupportsFloat
    """AdamW: weight decay of matrices"""
    inner_max_grad_norm: SupportsFloat
    """largest global norm of a gradient; 0: no clipping, the default for a custom optimiser or one of optax"""
    inner_mesh: Text
    """devices of each learner by axis, as in data=4 or data=2,model=2: sequences are split over data, matrices
    over model; empty: one device"""
    inner_decay_fraction: SupportsFloat
    """wsd: share of the horizon over which the learning rate decays"""
    inner_donate: Literal["auto", "always", "never"] | str
    """update opt_state in place (buffer donation); auto: on accelerators, and on a CPU from 4M parameters"""
    inner_grad_reduction: Literal["step", "micro_batch"] | str
    """how often grads are summed over the mesh axis data: once a step, or in each micro-batch, as they always are
    for experts, custom models and custom data"""
    inner_delay_per: Literal["model", "stage"] | str
    """what has a gradient delay: the whole model; or each stage, down to none for the last, in a pipeline that is
    drained before each merge, as in Ravnest"""
    inner_stage_split: Literal["own", "partition", "even"] | str
    """layers of each stage; own: as work=pipeline gives them to each learner's devices; partition: those of the
    slowest learner for all; even, and under any other work policy: gradient_delay + 1 equal stages"""
    inner_schedule_by: Literal["steps", "tokens"] | str
    """what advances a schedule whose inner.decay_steps you set, under a budget of tokens: global steps; or the
    work of all learners, in steps of the configured batch. Without inner.decay_steps it follows the budget"""
    inner_optimizer_tree: Literal["auto", "model", "flat"] | str
    """the params that a custom inner optimiser gets for a custom model: the model's own tree, or a flat dict of
    dotted names; auto: the one in which it finds its tensors"""
    inner_meshes: Text
    """a mesh for each learner, as in 'data=1 data=2 data=2,model=2'; inner.mesh for learners not listed"""
    inner_batch_sizes: Iterable[SupportsFloat] | str
    """sequences per micro-batch for each learner, as in 8,16,32; inner.batch_size for learners not listed"""
    until_sequences: SupportsFloat
    """sequences or examples in the epochs for which until.tokens stands; it is filled in"""
    virtual_step_s: Duration
    """mean duration of an inner step [s]"""
    virtual_step_model: Literal["fixed", "jitter", "heavy", "trace"] | str
    """durations of steps: fixed, jitter (Gaussian), heavy (log-normal), trace (from a file)"""
    virtual_jitter: SupportsFloat
    """coefficient of variation of a step's duration"""
    virtual_slow: Iterable[SupportsFloat] | str
    """step time multiplier per learner, as in 1,1,1.22; 1 for learners not listed"""
    virtual_trace: Text
    """file with a duration [s] or learner,duration a line; repeated when it ends"""
    virtual_delay_s: Duration
    """one-way delay of a message [s]"""
    virtual_delay_jitter: SupportsFloat
    """coefficient of variation of the delay"""
    virtual_packet_loss: SupportsFloat
    """share of messages that are lost"""
    virtual_bandwidth: SupportsFloat
    """bytes per second of each link and direction; 0: unlimited"""
    virtual_start_s: Duration
    """time from the start of a process to its first message [s]"""
    virtual_merge_s: Duration
    """duration of a merge [s]"""
    virtual_far_s: Iterable[SupportsFloat] | str
    """added one-way delay of each learner's link [s], as in 0,0,0.3; 0 if not listed"""
    virtual_sites: Iterable[SupportsFloat] | str
    """site of each learner, as in 0,0,1,1; the syncer and learners that are not listed are in site 0"""
    virtual_site_bandwidth: SupportsFloat
    """bytes per second in each direction of the link from each other site to site 0; 0: unlimited"""
    machine_threads: SupportsFloat | Literal["none"] | None
    """threads of each learner's CPU device (PJRT_NPROC); none: the cores shared out, in virtual time all"""
    machine_cores: Text
    """none: not pinned; spread: cores shared out; apart: cores for training alone; or a list for each learner, as
    in '0,1 2-3'"""
    machine_devices: Text
    """GPUs or TPU chips: auto or share: each learner gets what inner.mesh needs, and GPUs are shared if there are
    too few; or a list for each learner, as in '0,1 2-3'"""
    machine_syncers: SupportsFloat
    """processes that check and merge contributions, each to its own fragments; 1: the syncer itself"""
    machine_call_limit_s: Duration
    """longest call of a custom function, such as a merge rule; after it the merge is skipped [s]; 0: any"""
    machine_notice_s: Duration
    """time that a learner has from SIGTERM or SIGUSR1 until its machine is taken away [s]"""
    machine_autosave_s: Duration
    """wall time between two saves; on real processes checkpoint_every or checkpoint_every_s replaces it [s]; 0:
    none"""
    machine_checkpoint_budget_gb: SupportsFloat
    """disk space for checkpoints beyond checkpoints_kept, spread over the whole run [GB]; 0: none stay"""
    machine_accelerator: Literal["auto", "cpu", "gpu", "tpu"] | str
    """what learners train on; auto: the accelerator that is there, else the CPU; gpu, tpu: refuse a host without"""
    machine_deterministic: bool
    """deterministic GPU kernels in XLA, which replay needs for equal bits; false lets XLA choose the fastest. A
    PyTorch script must choose its own"""
    machine_min_step_s: Duration
    """shortest inner step; a faster learner sleeps, so that a person can follow a tiny model live [s]"""
    machine_hang_limit_s: Duration
    """shortest time without progress after which a process counts as hung, and is restarted; slow work gets more
    [s]; 0: never, as a debugger needs"""
    tensorboard: bool
    """write TensorBoard scalars to the run's folder tensorboard/ during training"""
    first_round: SupportsFloat
    """with one fragment: global step of the first round; 0: after a whole sync_interval"""
    script_command: Sequence[Text]
    """command of the script, typed after --; empty: the built-in trainer"""
    script_cwd: Text
    """working folder of the command; empty: the folder in which the run is started"""
    script_step_limit_s: Duration
    """longest step of the script; after it the script counts as hung [s]; 0: any"""
    script_startup_limit_s: Duration
    """longest time until the script joins, and of its first step, which may compile [s]; 0: any"""
    script_checkpoints: SupportsFloat
    """checkpoints for late effects, after 1/2, 3/4, ... of the merges; with a script 4, but not in a sweep"""
    script_batch_scale: SupportsFloat
    """factor on the N of {batch:N} in the command, which data_parallel and keep_global_batch set; 0: it stays text"""
    script_steps: SupportsFloat | Literal["none"] | None
    """value of {steps} in the command [global steps]; none: the run's length; 0: it stays text"""
    # Whole groups
    model: Any
    data: Any
    machine: Any
    script: Any
    # Stored keys and aliases
    snapshot_every: SupportsFloat
    snapshot_every_s: Duration
    snapshots_kept: SupportsFloat
    model_context: SupportsFloat
    seq_len: SupportsFloat
    model_chosen: SupportsFloat
    moe_top_k: SupportsFloat
    model_balance: SupportsFloat
    aux_loss_weight: SupportsFloat
    model_own: Any
    data_pixels: SupportsFloat
    image_size: SupportsFloat
    data_own: Any
    validation: Any
    validation_data: Any
    data_validation_data: Any
    inner_final_fraction: SupportsFloat
    min_lr_ratio: SupportsFloat
    inner_schedule: Literal["cosine", "constant", "wsd"] | Part
    lr_schedule: Literal["cosine", "constant", "wsd"] | Part
    inner_warmup: SupportsFloat
    warmup_steps: SupportsFloat
    inner_horizon: SupportsFloat
    decay_steps: SupportsFloat
    inner_decay: SupportsFloat
    weight_decay: SupportsFloat
    inner_clip: SupportsFloat
    max_grad_norm: SupportsFloat
    grad_clip: SupportsFloat
    inner_grad_clip: SupportsFloat
    slow: Iterable[SupportsFloat] | str
    virtual_loss: SupportsFloat
    packet_loss: SupportsFloat


@collect_keywords
def collect_run_settings(
    *,
    preset: Any = ...,
    learners: Any = ...,
    rounds: Any = ...,
    sync_interval: Any = ...,
    fragments: Any = ...,
    shards: Any = ...,
    overlap: Any = ...,
    quorum: Any = ...,
    eligibility: Any = ...,
    grace: Any = ...,
    grace_s: Any = ...,
    grace_gamma: Any = ...,
    grace_cap_steps: Any = ...,
    lead: Any = ...,
    anchor: Any = ...,
    anchors_kept: Any = ...,
    merge: Any = ...,
    weights: Any = ...,
    outer: Any = ...,
    outer_learning_rate: Any = ...,
    outer_momentum: Any = ...,
    fold: Any = ...,
    fold_alpha: Any = ...,
    fold_at: Any = ...,
    codec: Any = ...,
    fragmentation: Any = ...,
    guard_nonfinite: Any = ...,
    guard_norm: Any = ...,
    guard_cosine: Any = ...,
    quarantine_after: Any = ...,
    global_batch: Any = ...,
    accumulation_max: Any = ...,
    heartbeat_s: Any = ...,
    heartbeat_limit_s: Any = ...,
    pull_limit_min_s: Any = ...,
    start_limit_s: Any = ...,
    connect_limit_s: Any = ...,
    recovery: Any = ...,
    peer_listen: Any = ...,
    state_limit_s: Any = ...,
    checkpoint_every: Any = ...,
    checkpoint_every_s: Any = ...,
    checkpoints_kept: Any = ...,
    eval_every: Any = ...,
    eval_batches: Any = ...,
    eval_batch: Any = ...,
    audit_every: Any = ...,
    seed: Any = ...,
    model_layers: Any = ...,
    model_width: Any = ...,
    model_heads: Any = ...,
    model_kv_heads: Any = ...,
    model_mlp: Any = ...,
    model_seq_len: Any = ...,
    model_vocab: Any = ...,
    model_kind: Any = ...,
    model_experts: Any = ...,
    model_moe_top_k: Any = ...,
    model_capacity: Any = ...,
    model_aux_loss_weight: Any = ...,
    model_patch: Any = ...,
    model_classes: Any = ...,
    model_pretrained: Any = ...,
    model_custom: Any = ...,
    model_rope_base: Any = ...,
    model_norm_eps: Any = ...,
    model_tie_embeddings: Any = ...,
    model_from_scratch: Any = ...,
    model_dtype: Any = ...,
    model_remat: Any = ...,
    model_scan: Any = ...,
    model_attention: Any = ...,
    model_numerics: Any = ...,
    model_precision: Any = ...,
    model_head_dim: Any = ...,
    model_qkv_bias: Any = ...,
    model_qk_norm: Any = ...,
    model_rope_scaling: Any = ...,
    model_rope_factor: Any = ...,
    model_rope_original_context: Any = ...,
    model_rope_low_freq_factor: Any = ...,
    model_rope_high_freq_factor: Any = ...,
    model_sliding_window: Any = ...,
    model_hf_type: Any = ...,
    model_frozen: Any = ...,
    model_origin: Any = ...,
    model_remat_policy: Any = ...,
    data_source: Any = ...,
    data_path: Any = ...,
    data_shards: Any = ...,
    data_holdout_every: Any = ...,
    data_holdout: Any = ...,
    data_files: Any = ...,
    data_image_size: Any = ...,
    data_streams: Any = ...,
    data_custom: Any = ...,
    data_shared: Any = ...,
    data_tokenizer: Any = ...,
    data_bos_token: Any = ...,
    data_eos_token: Any = ...,
    data_text_field: Any = ...,
    data_loss_on: Any = ...,
    data_validation: Any = ...,
    data_format: Any = ...,
    data_sampling: Any = ...,
    data_revision: Any = ...,
    inner_optimizer: Any = ...,
    inner_learning_rate: Any = ...,
    inner_min_lr_ratio: Any = ...,
    inner_lr_schedule: Any = ...,
    inner_warmup_steps: Any = ...,
    inner_decay_steps: Any = ...,
    inner_beta1: Any = ...,
    inner_beta2: Any = ...,
    inner_eps: Any = ...,
    inner_weight_decay: Any = ...,
    inner_max_grad_norm: Any = ...,
    inner_batch_size: Any = ...,
    inner_gradient_accumulation_steps: Any = ...,
    inner_mesh: Any = ...,
    inner_decay_fraction: Any = ...,
    inner_donate: Any = ...,
    inner_payload: Any = ...,
    inner_gradient_delay: Any = ...,
    inner_scale_at: Any = ...,
    inner_grad_reduction: Any = ...,
    inner_delay_per: Any = ...,
    inner_stage_split: Any = ...,
    inner_schedule_by: Any = ...,
    inner_optimizer_tree: Any = ...,
    inner_lr_scale: Any = ...,
    inner_meshes: Any = ...,
    inner_batch_sizes: Any = ...,
    until_tokens: Any = ...,
    until_seconds: Any = ...,
    until_loss: Any = ...,
    until_epochs: Any = ...,
    until_sequences: Any = ...,
    virtual_step_s: Any = ...,
    virtual_step_model: Any = ...,
    virtual_jitter: Any = ...,
    virtual_slow: Any = ...,
    virtual_trace: Any = ...,
    virtual_delay_s: Any = ...,
    virtual_delay_jitter: Any = ...,
    virtual_packet_loss: Any = ...,
    virtual_bandwidth: Any = ...,
    virtual_start_s: Any = ...,
    virtual_merge_s: Any = ...,
    virtual_far_s: Any = ...,
    virtual_syncer_bandwidth: Any = ...,
    virtual_sites: Any = ...,
    virtual_site_bandwidth: Any = ...,
    machine_threads: Any = ...,
    machine_cores: Any = ...,
    machine_devices: Any = ...,
    machine_syncers: Any = ...,
    machine_call_limit_s: Any = ...,
    machine_notice_s: Any = ...,
    machine_autosave_s: Any = ...,
    machine_checkpoint_budget_gb: Any = ...,
    machine_accelerator: Any = ...,
    machine_deterministic: Any = ...,
    machine_min_step_s: Any = ...,
    machine_hang_limit_s: Any = ...,
    tensorboard: Any = ...,
    max_staleness: Any = ...,
    early_pull: Any = ...,
    correct: Any = ...,
    pace: Any = ...,
    dynamic_steps: Any = ...,
    first_round: Any = ...,
    topology: Any = ...,
    trigger: Any = ...,
    work: Any = ...,
    script_command: Any = ...,
    script_cwd: Any = ...,
    script_step_limit_s: Any = ...,
    script_startup_limit_s: Any = ...,
    script_checkpoints: Any = ...,
    script_batch_scale: Any = ...,
    script_steps: Any = ...,
    update_codec: Any = ...,
    capture_at: Any = ...,
    method: Any = ...,
    model: Any = ...,
    data: Any = ...,
    inner: Any = ...,
    until: Any = ...,
    virtual: Any = ...,
    machine: Any = ...,
    script: Any = ...,
    **others: Any,
) -> Any:
    """Return the given settings as a dict."""
