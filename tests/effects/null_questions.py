"""Questions whose two sides are equal in distribution, and differ by one source of randomness alone.

All learners train a small regression on the same full batch, in steps of equal duration. Each source then adds its own
noise. With batches that differ, their noise would hide a draw that all pairs share. Two sides differ in the ``salt`` of
a part: either its draws are others, or it favours another one of the learners, which are exchangeable.
"""

from typing import NamedTuple

import jax
import jax.numpy as jnp
import numpy as np

import workbench as wb

LEARNERS = 4
SALTS = range(LEARNERS)


def regression(*, dropout=0.0):
    def init(key):
        first, second = jax.random.split(key)
        return {"in": jax.random.normal(first, (4, 16)) / 2, "out": jax.random.normal(second, (16,)) / 16}

    def loss(params, batch, key, train):
        x, y = batch
        hidden = jnp.tanh(x @ params["in"])
        if train and dropout:
            hidden = hidden * jax.random.bernoulli(key, 1 - dropout, hidden.shape) / (1 - dropout)
        return jnp.mean((hidden @ params["out"] - y) ** 2)

    return init, loss


def full_batch(seed, learner, n):
    x = np.random.default_rng(0).standard_normal((32, 4), np.float32)
    return x, np.tanh(x.sum(axis=1))


def random_mask(v, ctx, *, salt=0):
    is_kept = np.random.default_rng([*ctx.key, salt]).random(v.size) < 0.5
    return np.where(is_kept, 2 * v, 0)


def stochastic_rounding(*, salt=0):
    def encode(v, state, ctx):
        scale = np.float32(max(np.abs(v).max(), 1e-12))
        levels = np.floor(v / scale + np.random.default_rng([*ctx.key, salt]).random(v.size))
        return scale.tobytes() + levels.astype(np.int8).tobytes(), state

    def decode(data, n):
        return data[:4].view(np.float32) * data[4:].view(np.int8)

    return encode, decode


def favour_learner(v, ctx, *, salt=0):
    return v * (2.5 if ctx.learner == salt else 0.5)


class NoiseSource(NamedTuple):
    settings: dict
    salt_key: str = "correct.salt"
    faults: tuple = ()
    eval_every: tuple = (2, 2, 2, 2)  # by salt


RANDOM_UPDATES = tuple({"kind": "random", "learner": m, "at_merge": 3, "count": 2} for m in range(LEARNERS))
SOURCES = {
    "ctx.key": NoiseSource({"correct": random_mask}),
    "dropout": NoiseSource({"correct": favour_learner, "model.custom.dropout": 0.3}),
    "rounding": NoiseSource({"codec": stochastic_rounding}, salt_key="codec.salt"),
    "random faults": NoiseSource({"correct": favour_learner}, faults=RANDOM_UPDATES),
    "durations": NoiseSource({"correct": favour_learner, "virtual.step_model": "heavy", "virtual.jitter": 0.5}),
    "evaluation cadence": NoiseSource({"correct": random_mask, "rounds": 24}, eval_every=(1, 2, 3, 4)),
}


def base_config():
    return wb.RunConfig().set(
        {
            "model": regression,
            "data": full_batch,
            "data.shared": "all",
            "learners": LEARNERS,
            "fragments": 2,
            "sync_interval": 4,
            "overlap": 1,
            "rounds": 8,
            "merge": "mean",
            "outer_momentum": 0.0,
            "checkpoint_every": 0,
            "eval_batches": 1,
            "inner.optimizer": "sgd",
            "inner.learning_rate": 0.02,
            "inner.warmup_steps": 0,
            "inner.lr_schedule": "constant",
            "virtual.step_model": "fixed",
        }
    )


def train_side(source, folder, *, seed, salt):
    """Train one run of a side, and return its folder."""
    settings = {"seed": seed, source.salt_key: salt, "eval_every": source.eval_every[salt]}
    config = base_config().set(source.settings).set(settings)
    return wb.train_virtual(config, folder / f"seed-{seed}-salt-{salt}", faults=list(source.faults)).path
