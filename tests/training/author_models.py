"""Models, batches and optimisers of the kinds that Flax and optax users write. Nothing here knows the workbench."""

from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import optax
from flax import linen, nnx

ROWS = 4
LENGTH = 6
WIDTH = 4
PAD = -100.0


def dense(seed, learner, n):
    x = np.random.default_rng([learner + 1, n]).standard_normal((ROWS, LENGTH, WIDTH), np.float32)
    return {"x": x, "y": np.sin(x) * (1 + n % 3)}


def mask_of(learner, n):
    lengths = np.random.default_rng([learner + 1, n, 1]).integers(1, 2 if n % 2 else LENGTH + 1, (ROWS, 1))
    return np.arange(LENGTH) < lengths


def masked(seed, learner, n):
    return dense(seed, learner, n) | {"loss_mask": mask_of(learner, n).astype(np.float32)}


def ignored_labels(seed, learner, n):
    """Only the loss knows what is padding."""
    batch = dense(seed, learner, n)
    return {"x": batch["x"], "labels": np.where(mask_of(learner, n)[..., None], batch["y"], np.float32(PAD))}


def declared(seed, learner, n):
    return dense(seed, learner, n) | {"keep": mask_of(learner, n)}


def classified(seed, learner, n):
    """The inputs are padded, but each example counts once."""
    return dense(seed, learner, n) | {"attention_mask": mask_of(learner, n).astype(np.int32)}


BATCHES = [dense, masked, ignored_labels, declared, classified]


def count_of(batch):
    """Return what `mean_error` divides by."""
    if "labels" in batch:
        return (batch["labels"][..., 0] != PAD).sum()
    return batch.get("loss_mask", batch.get("keep", np.ones(ROWS))).sum()


def mean_error(outputs, batch):
    if "labels" in batch:
        is_token = batch["labels"][..., 0] != PAD
        errors = jnp.square(outputs - batch["labels"]).mean(-1)
        return jnp.where(is_token, errors, 0).sum() / jnp.maximum(is_token.sum(), 1), {}
    errors = jnp.square(outputs - batch["y"]).mean(-1)
    if "loss_mask" in batch:
        return (errors * batch["loss_mask"]).sum() / batch["loss_mask"].sum(), {}
    if "keep" in batch:
        return jnp.mean(errors, where=batch["keep"]), {"tokens": batch["keep"].sum()}
    if "attention_mask" in batch:
        return jnp.average(errors, axis=1, weights=batch["attention_mask"]).mean(), {}
    return errors.mean(), {}


def init_layers(key):
    first, second = jax.random.split(key)
    return {
        "trunk": {"kernel": jax.random.normal(first, (WIDTH, 8)) / 2, "bias": jnp.ones(8)},
        "top": {"kernel": jax.random.normal(second, (8, WIDTH)) / 3},
    }


@jax.jit
def layers_on_row(params, row):
    return jnp.tanh(row @ params["trunk"]["kernel"] + params["trunk"]["bias"]) @ params["top"]["kernel"]


layers_on_batch = jax.vmap(layers_on_row, (None, 0))


def layers_loss(params, batch):
    return mean_error(layers_on_batch(params, batch["x"]), batch)


class Partitioned(linen.Module):
    @linen.compact
    def __call__(self, x, train):
        kernel_init = linen.with_partitioning(linen.initializers.lecun_normal(), (None, "model"))
        x = linen.LayerNorm(name="norm")(linen.Dense(8, kernel_init=kernel_init, name="trunk")(x))
        return linen.Dense(WIDTH, name="top")(x)


class LinenExperts(linen.Module):
    """It sows a balance loss, and keeps a router's bias, a count and a random projection in collections."""

    @linen.compact
    def __call__(self, x, train):
        projection = self.variable(
            "constants", "projection", lambda: jax.random.normal(self.make_rng(), (WIDTH, WIDTH))
        )
        bias = self.variable("router", "bias", jnp.zeros, 3)
        calls = self.variable("router", "calls", jnp.zeros, (), jnp.int32)
        shares = linen.softmax(linen.Dense(3, name="trunk")(x @ projection.value) + bias.value)
        load = shares.mean((0, 1))
        self.sow("losses", "balance", 3 * jnp.sum(load**2), reduce_fn=jnp.add, init_fn=lambda: 0.0)
        if self.is_mutable_collection("router") and not self.is_initializing():
            calls.value += 1
            bias.value += (1 / 3 - load) / calls.value
        outputs = linen.DenseGeneral((3, WIDTH), name="top")(x) + bias.value[:, None]
        return jnp.einsum("...e,...eo->...o", shares, outputs)


class LinenNorms(linen.Module):
    @linen.compact
    def __call__(self, x, train):
        x = linen.SpectralNorm(linen.Dense(8, name="trunk"))(x, update_stats=train)
        x = linen.BatchNorm(use_running_average=not train, momentum=0.5, name="norm")(jnp.tanh(x))
        self.sow("intermediates", "balance", jnp.mean(jnp.abs(x)))
        return linen.Dense(WIDTH, name="top")(x)


def with_sown(result, collections):
    loss, metrics = result
    sown = [collections.get(name, {}) for name in ("losses", "intermediates")]
    return loss + 0.1 * sum(jax.tree.leaves(sown)), metrics


def bound_loss(model, batch, train):
    return with_sown(mean_error(model(batch["x"], train), batch), model.variables)


def inner_apply_loss(model, batch, train):
    variables = {"params": model.variables["params"], "batch_stats": model.variables.get("batch_stats", {})}
    outputs, updated = model.apply(variables, batch["x"], train, mutable=["batch_stats", "intermediates"])
    return with_sown(mean_error(outputs, batch), {"intermediates": updated["intermediates"]})


def init_collections(key):
    return LinenNorms().init(key, jnp.zeros((1, 1, WIDTH)), False)


def collections_loss(variables, batch, train):
    outputs, updated = LinenNorms().apply(variables, batch["x"], train, mutable=["batch_stats", "intermediates"])
    loss, metrics = with_sown(mean_error(outputs, batch), updated)
    return loss, metrics | {"batch_stats": updated["batch_stats"]}


class Router(nnx.Module):
    """Its forward pass writes a Param, and so does Flax's SpectralNorm."""

    def __init__(self, rngs):
        self.trunk = nnx.Linear(WIDTH, 8, rngs=rngs)
        self.top = nnx.SpectralNorm(nnx.Linear(8, WIDTH, rngs=rngs), rngs=rngs)
        self.bias = nnx.Param(jnp.zeros(8))

    def __call__(self, x, train):
        shares = nnx.softmax(self.trunk(x) + self.bias[...])
        if train:
            self.bias[...] += 0.5 * (1 / 8 - shares.mean((0, 1)))
        return self.top(shares, update_stats=train)


class Count(nnx.Variable):
    pass


class Fourier(nnx.Module):
    """It has random constants, a table of numpy, a running mean and a count."""

    def __init__(self, rngs):
        self.frequencies = jax.random.normal(rngs.params(), (WIDTH, 8))
        self.order = nnx.Variable(jax.random.permutation(rngs.params(), 8))
        self.table = np.arange(8, dtype=np.float32)
        self.mean = nnx.Variable(jnp.zeros(8))
        self.count = Count(0)
        self.trunk = nnx.Linear(8, 8, rngs=rngs)
        self.top = nnx.Linear(8, WIDTH, rngs=rngs)

    def __call__(self, x, train):
        features = jnp.sin(x @ self.frequencies + self.table)[..., self.order[...]]
        if train:
            self.count.set_value(self.count.get_value() + 1)
            self.mean[...] += (features.mean((0, 1)) - self.mean[...]) / self.count.get_value()
        return self.top(jnp.tanh(self.trunk(features - self.mean[...])))


class Scanned(nnx.Module):
    """Its layers are a stack under scan and remat."""

    def __init__(self, rngs):
        self.trunk = nnx.vmap(lambda key: nnx.Linear(WIDTH, WIDTH, rngs=nnx.Rngs(key)))(jax.random.split(rngs(), 2))
        self.norm = nnx.BatchNorm(WIDTH, momentum=0.5, rngs=rngs)
        self.top = nnx.Linear(WIDTH, WIDTH, rngs=rngs)

    def __call__(self, x, train):
        block = nnx.remat(lambda x, layer: jnp.tanh(layer(x)))
        x = nnx.scan(block, in_axes=(nnx.Carry, 0), out_axes=nnx.Carry)(x, self.trunk)
        return self.top(self.norm(x, use_running_average=not train))


def module_loss(model, batch, train):
    return mean_error(model(batch["x"], train), batch)


def keys_of(path):
    return [getattr(entry, "key", None) for entry in path]


def adam(learning_rate):
    """With the default epsilon, Adam makes a full step of the rounding error in a gradient that should be 0."""
    return optax.adam(learning_rate, eps=1e-2)


def frozen_trunk(learning_rate):
    def labels(params):
        return jax.tree.map_with_path(lambda path, _: "fixed" if "trunk" in keys_of(path) else "free", params)

    return optax.multi_transform({"fixed": optax.set_to_zero(), "free": adam(learning_rate)}, labels)


def decayed_kernels(learning_rate):
    def mask(params):
        return jax.tree.map_with_path(lambda path, _: not {"bias", "scale"} & set(keys_of(path)), params)

    return optax.chain(
        optax.clip_by_global_norm(0.5), optax.adamw(learning_rate, eps=1e-2, weight_decay=1.0, mask=mask)
    )


def rates_by_module(learning_rate):
    def labels(params):
        return type(params)({name: "fast" if name == "top" else "slow" for name in params})

    return optax.multi_transform({"fast": optax.sgd(3 * learning_rate), "slow": optax.sgd(learning_rate)}, labels)


def on_plateau(learning_rate):
    return optax.chain(optax.sgd(learning_rate), optax.contrib.reduce_on_plateau(factor=0.5, patience=1))


def proximal(learning_rate, ctx):
    def pull(grads, params):
        return jax.tree.map(lambda grad, param, anchor: grad + 3 * (param - anchor), grads, params, ctx.fold_params)

    return optax.chain(optax.stateless(pull), optax.sgd(learning_rate / (1 + ctx.step + ctx.learner)))


class PolyakState(NamedTuple):
    eval_params: Any


def polyak(learning_rate):
    def update(updates, state, params):
        return updates, PolyakState(
            optax.incremental_update(optax.apply_updates(params, updates), state.eval_params, 0.3)
        )

    return optax.chain(optax.sgd(learning_rate), optax.GradientTransformation(PolyakState, update))


SCHEDULE = optax.warmup_cosine_decay_schedule(0.0, 0.05, 2, 12)
FINISHED = {
    "multi_steps": optax.MultiSteps(adam(SCHEDULE), 2),
    "injected": optax.apply_if_finite(optax.inject_hyperparams(optax.sgd)(SCHEDULE, momentum=0.5), 3),
    "schedule_free": optax.contrib.schedule_free_sgd(0.05, warmup_steps=3),
}
FACTORIES = [frozen_trunk, decayed_kernels, rates_by_module, on_plateau, proximal, polyak]
