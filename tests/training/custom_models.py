"""Custom models as users write them in a file of their own."""

from dataclasses import dataclass

import jax.numpy as jnp
import numpy as np
from flax import linen, nnx

import workbench as wb

MEAN = 3.0
DEVIATION = 0.5


@dataclass
class Sizes:
    hidden: int = 16


class NnxRegressor(nnx.Module):
    def __init__(self, sizes: Sizes, rngs: nnx.Rngs):
        self.norm = nnx.BatchNorm(4, momentum=0.5, rngs=rngs)
        self.layers = nnx.List([nnx.Linear(4, sizes.hidden, rngs=rngs)])
        self.dropout = nnx.Dropout(0.1, rngs=rngs)
        self.head = nnx.Linear(sizes.hidden, 1, rngs=rngs)

    def __call__(self, x):
        return self.head(self.dropout(nnx.tanh(self.layers[0](self.norm(x)))))[:, 0]


class LinenRegressor(linen.Module):
    hidden: int = 16

    @linen.compact
    def __call__(self, x, train):
        x = linen.BatchNorm(not train, momentum=0.5, name="norm")(x)
        x = linen.Dropout(0.1, deterministic=not train)(linen.tanh(linen.Dense(self.hidden, name="layer_0")(x)))
        return linen.Dense(1, name="head")(x)[:, 0]


class Bigram(linen.Module):
    @linen.compact
    def __call__(self, tokens, deterministic):
        return linen.Dense(256)(linen.Dropout(0.5, deterministic=deterministic)(linen.Embed(256, 8)(tokens)))


def points(seed, learner, n):
    noise = np.random.default_rng([seed, learner + 1, n]).standard_normal((64, 4), np.float32)
    return {"x": MEAN + DEVIATION * noise, "y": noise[:, 0] - noise[:, 1]}


def squared_error(model, batch):
    return jnp.mean((model(batch["x"]) - batch["y"]) ** 2)


def with_nnx(rngs, *, hidden=16):
    return NnxRegressor(Sizes(hidden), rngs), squared_error


def with_linen():
    def loss(model, batch, train):
        return jnp.mean((model(batch["x"], train) - batch["y"]) ** 2)

    return wb.Model(LinenRegressor(), loss, example=points(0, 0, 1))


def bigram(*, head="Dense_0.kernel"):
    return wb.Model(Bigram(), kinds={head: "head"}, layers=r"Dense_(\d+)\.bias")
