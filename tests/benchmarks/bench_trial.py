"""Cost of the trial of a custom model: its processor time over that of compiling the step.

Run as ``python -m tests.benchmarks.bench_trial``. Nothing comes from a compile cache. Compiling is tracing, lowering
and XLA's work. Each model has dropout, and the run accumulates, validates and has a custom optimiser, so the trial
makes all its checks. Before it, the validation loss is compiled, as every run does. The last model is the worst case:
its first call has other operations than its second, with the same result, so the trial must compile both steps of both
sides.
"""

import time
from collections.abc import Callable

import jax
import jax.numpy as jnp
import numpy as np
import optax
from flax import linen, nnx

import workbench as wb
from tests.benchmarks.rows import Row, print_rows
from workbench.config import load
from workbench.datasets import open_text
from workbench.training.program import TrainingProgram
from workbench.training.tensors.initial_weights import initial_weights
from workbench.training.trial.verdict import make_trial

BUDGET = 2.0
WIDTH = 64
LAYERS = 4


def tokens(seed, learner, n):
    return np.random.default_rng([learner + 1, n]).integers(0, 256, (8, 33), np.int32)


def images(seed, learner, n):
    rng = np.random.default_rng([learner + 1, n])
    return rng.standard_normal((8, 16, 16, 3), np.float32), rng.integers(0, 10, 8, np.int32)


class Block(nnx.Module):
    def __init__(self, rngs):
        self.norm = nnx.LayerNorm(WIDTH, rngs=rngs)
        self.attention = nnx.MultiHeadAttention(4, WIDTH, decode=False, rngs=rngs)
        self.up = nnx.Linear(WIDTH, 4 * WIDTH, rngs=rngs)
        self.down = nnx.Linear(4 * WIDTH, WIDTH, rngs=rngs)
        self.dropout = nnx.Dropout(0.1, rngs=rngs)

    def __call__(self, x):
        x += self.attention(self.norm(x), mask=nnx.make_causal_mask(x[..., 0]))
        return x + self.dropout(self.down(nnx.gelu(self.up(x))))


def transformer(rngs):
    blocks = [Block(rngs) for _ in range(LAYERS)]
    return nnx.Sequential(nnx.Embed(256, WIDTH, rngs=rngs), *blocks, nnx.Linear(WIDTH, 256, rngs=rngs))


class FirstCall(nnx.Module):
    def __init__(self):
        self.was_called = False

    def __call__(self, x):
        was_called = self.was_called
        self.was_called = True
        return x if was_called else (x + x) / 2


def with_first_call(rngs):
    return nnx.Sequential(nnx.Embed(256, WIDTH, rngs=rngs), FirstCall(), Block(rngs), nnx.Linear(WIDTH, 256, rngs=rngs))


class ConvNet(linen.Module):
    @linen.compact
    def __call__(self, x, train):
        for _ in range(LAYERS):
            x = linen.relu(linen.BatchNorm(not train)(linen.Conv(16, (3, 3))(x)))
        return linen.Dense(10)(linen.Dropout(0.1, deterministic=not train)(x.mean((1, 2))))


def conv_net():
    def loss(model, batch, train):
        return optax.softmax_cross_entropy_with_integer_labels(model(batch[0], train), batch[1]).mean()

    return wb.Model(ConvNet(), loss, example=images(0, 0, 1))


def perceptron():
    def init(key):
        return {"in": jax.random.normal(key, (768, WIDTH)) / 28, "out": jnp.zeros((WIDTH, 10))}

    def loss(params, batch, key, train):
        hidden = jnp.tanh(batch[0].reshape(-1, 768) @ params["in"])
        if train:
            hidden *= jax.random.bernoulli(key, 0.9, hidden.shape) / 0.9
        return optax.softmax_cross_entropy_with_integer_labels(hidden @ params["out"], batch[1]).mean()

    return init, loss


def decay_matrices():
    schedule = optax.warmup_cosine_decay_schedule(0.0, 1e-3, 10, 100)
    return optax.adamw(schedule, mask=lambda params: jax.tree.map(lambda param: param.ndim > 1, params))


def cpu_s(function: Callable[[], object]) -> float:
    began = time.process_time()
    function()
    return time.process_time() - began


def measure(name: str, model: Callable[..., object], data: Callable[..., object]) -> list[Row]:
    config = load(
        model=model, data=data, fragments=1, inner={"gradient_accumulation_steps": 2, "optimizer": decay_matrices}
    )
    program = TrainingProgram(config, open_text(config.data))
    weights = initial_weights(config)
    batch = program.batch(0, 1)
    step_s = cpu_s(lambda: program.train_step.measure_memory(batch))
    program.warm_up_evaluation(weights)
    trial_s = cpu_s(lambda: make_trial(program, weights, batch))
    ratio = trial_s / step_s
    return [
        Row(f"{name}, trial over compiling the step", ratio, "ratio", BUDGET, ratio <= BUDGET),
        Row("  trial", trial_s, "s", None, True),
        Row("  compiling the step", step_s, "s", None, True),
    ]


def run() -> list[Row]:
    """Measure a model of each form."""
    was_enabled = jax.config.jax_enable_compilation_cache
    jax.config.update("jax_enable_compilation_cache", False)
    try:
        return [
            *measure("NNX transformer", transformer, tokens),
            *measure("Linen CNN with BatchNorm", conv_net, images),
            *measure("perceptron of pure functions", perceptron, images),
            *measure("one block, compared by numbers", with_first_call, tokens),
        ]
    finally:
        jax.config.update("jax_enable_compilation_cache", was_enabled)


if __name__ == "__main__":
    print_rows(run())
