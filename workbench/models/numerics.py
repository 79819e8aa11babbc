"""Revisions of the inner step (``model.numerics``) as flags: a stored run keeps its revision, and so its bits."""

import functools
from typing import Final

from workbench.config import ModelConfig
from workbench.config.groups import (
    NUMERICS_WITH_METRICS,
    NUMERICS_WITH_RETURNED_STATE,
    NUMERICS_WITH_SOUND_STATISTICS,
    NUMERICS_WITH_STATE,
)


class NumericsFlags:
    """Arithmetic and data handling under one revision. All flags that apply to its model are true in a new run."""

    def __init__(self, revision: int) -> None:  # noqa: PLR0915 - one statement for each flag
        is_second = revision >= 2

        self.flattens_matmuls: Final = is_second
        """A linear layer multiplies by `layers.flat_matmul`."""
        self.uses_attention_kernel: Final = is_second
        """Attention is `jax.nn.dot_product_attention`, with the kernel of ``model.attention``."""
        self.chunks_head_loss: Final = is_second
        """The loss is `head_loss`, for which only a chunk of the logits exists at a time."""
        self.scans_deep_models: Final = is_second
        """``model.scan = auto`` scans the layers of a deep model."""
        self.splits_large_tables: Final = is_second
        """``fragmentation = balanced`` splits an embedding or head that is larger than an equal fragment."""

        self.clips_in_step: Final = is_second
        """The step measures and clips the norm of the grads itself, and the optimiser does not."""
        self.passes_tensor_kinds: Final = is_second
        """The inner optimiser knows the kind of each tensor."""
        self.donates_opt_state: Final = is_second
        """``inner.donate = auto`` may reuse the buffers of the opt_state."""
        self.records_learning_rate: Final = is_second
        """The metrics of a step have its learning rate."""

        self.recognises_tensor_kinds: Final = is_second
        """Kinds and layers of a custom model's tensors are recognised where it declares none."""
        self.passes_train_flag: Final = is_second
        """A plain loss function gets the arguments ``key`` and ``train`` if it has them."""
        self.passes_dropout_keys: Final = is_second
        """Batches of custom models and custom data come with random keys."""
        self.counts_custom_tokens: Final = is_second
        """Tokens of custom data and custom models are counted, not taken as batch size x sequence length."""
        self.draws_micro_batches: Final = is_second
        """A custom data function is called once for each micro-batch, not once for each step."""
        self.copies_validation_batches: Final = is_second
        """Validation batches of a custom data function are copied, as its training batches are."""
        self.checks_token_ids: Final = is_second
        """Custom data for a built-in model is refused if its token ids are outside the vocabulary."""

        self.records_loss_metrics: Final = revision >= NUMERICS_WITH_METRICS
        """The metrics that a custom loss returns are outputs of the step, which may change how XLA fuses it."""

        is_fourth = revision >= NUMERICS_WITH_STATE
        self.keeps_written_variables: Final = is_fourth
        """The writes of a forward pass are kept, from micro-batch to micro-batch too, and constants are stored."""
        self.weighs_batches: Final = is_fourth
        """Micro-batches and validation batches of a custom model are weighted by the count that divides their loss."""
        self.passes_model_tree: Final = is_fourth
        """A custom inner optimiser may get the model's own tree instead of a flat dict, and gets ``value``."""
        self.schedules_follow_run: Final = is_fourth
        """A schedule inside an inner optimiser follows the global step, and no unused learning rate is recorded."""
        self.evaluates_averages: Final = is_fourth  # only the reference of revisions reads it
        """The evaluation params of an averaging inner optimiser travel with the fragments, and are evaluated."""

        is_fifth = revision >= NUMERICS_WITH_RETURNED_STATE
        self.accepts_healthy_opt_state: Final = is_fifth
        """An opt_state is not corrupt for an infinity with which it begins, nor for a negative field called ``nu``."""
        self.keeps_fixed_modes: Final = is_fifth
        """A layer whose author fixed its mode, such as a BatchNorm on its running average, keeps it in training."""
        self.seeds_global_generators: Final = is_fifth
        """The global random generators of Python, numpy and PyTorch are seeded while a custom model is made."""
        self.varies_validation_keys: Final = is_fifth
        """Each validation batch of a custom model has a random key of its own, the same in every evaluation."""
        self.keeps_returned_state: Final = is_fifth
        """State that a custom loss returns is kept in any pytree, with or without the name of its collection."""
        self.groups_coupled_statistics: Final = is_fifth
        """Statistics that a custom model's step combines, such as a sum and its count, lie in one fragment."""
        self.checks_frozen_dicts: Final = is_fifth
        """A dict as ``frozen`` is refused unless all its values are True; before, all its keys were frozen."""
        self.skips_random_divisors: Final = is_fifth
        """A random number by which a loss divides, such as a noise level, is not the weight of its micro-batch."""
        self.measures_validation_weights: Final = is_fifth
        """Validation batches are weighted by another count in the loss, if only that gives the loss of the whole."""

        self.protects_statistics: Final = revision >= NUMERICS_WITH_SOUND_STATISTICS
        """Statistics bypass lossy codecs and ``delay_corrected``, and a robust rule takes their median."""


_flags_of = functools.cache(NumericsFlags)


def numerics_of(model: ModelConfig) -> NumericsFlags:
    """Return the flags of a model's revision."""
    return _flags_of(model.numerics)
