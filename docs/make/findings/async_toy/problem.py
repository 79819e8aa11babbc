"""Data, model and inner optimiser of the experiment. The sizes are those of google-deepmind/asyncdiloco e783a30."""

import jax
import jax.numpy as jnp
import numpy as np
import optax

CLASSES = 4
FEATURES = 512
HIDDEN = 128
EXAMPLES = 4096
NOISE = 0.5
BATCH_SIZE = 32
STEP_S = (0.58, 0.75, 1.51, 3.33)
"""Step time of each learner [s]."""
LEARNERS = len(STEP_S)
SYNC_INTERVAL = 20
TOTAL_STEPS = 4000
"""Local steps of all learners together."""
EVAL_STEPS = 800
"""Merged local steps between two evaluations."""
PEAK_LR = 2e-4
FINAL_LR = 1e-6
OUTER_MOMENTUM = 0.9
ASYNC_OUTER_LR = LEARNERS**-0.5
"""The outer learning rate of 1, times the weight of one arrival."""

Params = dict[str, jax.Array]
Examples = tuple[np.ndarray, np.ndarray]
Curve = dict[str, list[float]]
"""The ``loss`` and the ``time_s`` after every `EVAL_STEPS`."""


def draw_examples(seed: int) -> Examples:
    """Draw points (example, feature) around a unit vector for each class, and return them with their labels."""
    rng = np.random.default_rng(seed)
    means = rng.normal(size=(CLASSES, FEATURES))
    means /= np.linalg.norm(means, axis=1, keepdims=True)
    labels = rng.permutation(EXAMPLES) % CLASSES
    return rng.normal(means[labels], NOISE).astype(np.float32), labels.astype(np.int32)


def draw_params(seed: int) -> Params:
    """Draw weights and biases uniformly within 1 / sqrt(fan-in), as PyTorch does for a linear layer."""
    rng = np.random.default_rng([seed, 1])
    params = {}
    for layer, fan_in, fan_out in (("hidden", FEATURES, HIDDEN), ("out", HIDDEN, CLASSES)):
        bound = fan_in**-0.5
        params[f"{layer}_kernel"] = jnp.float32(rng.uniform(-bound, bound, (fan_in, fan_out)))
        params[f"{layer}_bias"] = jnp.float32(rng.uniform(-bound, bound, fan_out))
    return params


def draw_tasks(seed: int) -> np.ndarray:
    """Draw the indices of the examples (task, step, example) of all tasks, in the order in which they begin.

    A task is the work of one learner between two syncs. Tasks take the shards in turn, and each goes on where the last
    one stopped reading its shard. There are twice as many as a run merges.
    """
    rng = np.random.default_rng([seed, 2])
    steps_per_shard = 2 * TOTAL_STEPS // LEARNERS
    reads = steps_per_shard * BATCH_SIZE
    streams = []
    for shard in np.split(np.arange(EXAMPLES), LEARNERS):
        epochs = [rng.permutation(shard) for _ in range(reads // len(shard) + 1)]
        streams.append(np.concatenate(epochs)[:reads].reshape(-1, SYNC_INTERVAL, BATCH_SIZE))
    return np.stack(streams, axis=1).reshape(-1, SYNC_INTERVAL, BATCH_SIZE)


def cross_entropy(params: Params, batch: Examples) -> jax.Array:
    points, labels = batch
    hidden = jax.nn.relu(points @ params["hidden_kernel"] + params["hidden_bias"])
    logits = hidden @ params["out_kernel"] + params["out_bias"]
    return jnp.mean(optax.softmax_cross_entropy_with_integer_labels(logits, labels))


def adamw(learning_rate: optax.ScalarOrSchedule) -> optax.GradientTransformation:
    return optax.adamw(learning_rate, weight_decay=1e-3)
