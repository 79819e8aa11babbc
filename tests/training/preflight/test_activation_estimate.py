"""The estimate that decides whether a step is compiled to measure its memory."""

from workbench.config import preset
from workbench.training.preflight.memory import _activations_at_most


def estimate(head_dim):
    sizes = {"model.width": 32, "model.heads": 2, "model.kv_heads": 2, "model.layers": 3, "model.seq_len": 16}
    return _activations_at_most(preset("tiny-4").set({**sizes, "inner.batch_size": 4, "model.head_dim": head_dim}))


def test_head_dim_of_width_over_heads_changes_nothing():
    assert estimate(16) == estimate(0)


def test_wide_heads_add_at_least_queries_keys_values_and_outputs():
    added_floats = 4 * 16 * 3 * 2 * (1024 - 16)  # batch, context, layers, heads, added features
    assert estimate(1024) - estimate(0) >= 4 * added_floats * 4
