"""The training loops that the authors of `tests.training.author_models` would write, in plain Flax and optax."""

import inspect
from functools import partial
from types import SimpleNamespace

import jax
import jax.numpy as jnp
import numpy as np
import optax
from flax import linen, nnx

from tests.training.author_models import count_of, mean_error, module_loss, with_sown

LEARNING_RATE = 0.03
SYNC_INTERVAL = 4
SOWN = ["losses", "intermediates"]


def by_name(tree):
    leaves = jax.tree.leaves_with_path(linen.meta.unbox(tree))
    return {jax.tree_util.keystr(path, simple=True, separator="."): leaf for path, leaf in leaves}


def filled(tree, tensors, prefix=""):
    """Return a tree with the values of tensors by name."""
    leaves = [jnp.asarray(tensors[prefix + name], leaf.dtype) for name, leaf in by_name(tree).items()]
    return jax.tree.unflatten(jax.tree.structure(tree), leaves)


class Functional:
    """``forward(params, state, batch, train)`` returns the loss and the next state."""

    def __init__(self, params, state, forward, prefix=""):
        self.params = params
        self.state = state
        self.prefix = prefix
        self.forward = forward
        self.gradient = jax.jit(jax.value_and_grad(partial(forward, train=True), has_aux=True))

    def loss_and_grads(self, batch):
        (loss, self.state), grads = self.gradient(self.params, self.state, batch)
        return loss, grads

    def validate(self, batch):
        return jax.jit(self.forward, static_argnums=3)(self.params, self.state, batch, False)[0]

    def tensors(self):
        return {self.prefix + name: leaf for name, leaf in by_name(self.params).items()} | by_name(self.state)

    def load(self, tensors):
        self.params = filled(self.params, tensors, self.prefix)
        self.state = filled(self.state, tensors)


def pure_author(init, loss, key):
    return Functional(init(key), {}, lambda params, state, batch, train: (loss(params, batch)[0], state))


def linen_author(module, key, prefix=""):
    def forward(params, state, batch, train):
        mutable = [*SOWN, *state] if train else SOWN
        outputs, updated = module.apply({"params": params, **state}, batch["x"], train, mutable=mutable)
        loss, _ = with_sown(mean_error(outputs, batch), updated)
        return loss, {name: updated.get(name, values) for name, values in state.items()}

    variables = module.init(key, jnp.zeros((1, 1, 4)), False)
    state = {name: values for name, values in variables.items() if name not in ("params", *SOWN)}
    return Functional(variables["params"], state, forward, prefix)


class NnxAuthor:
    def __init__(self, kind, key):
        self.model = kind(nnx.Rngs(key))
        self.gradient = nnx.jit(nnx.value_and_grad(lambda model, batch: module_loss(model, batch, True)[0]))

    @property
    def params(self):
        """The tree that nnx.Optimizer passes to optax."""
        return nnx.map_state(lambda path, param: param[...], nnx.state(self.model, nnx.Param))

    @params.setter
    def params(self, params):
        nnx.update(self.model, params)

    def loss_and_grads(self, batch):
        loss, grads = self.gradient(self.model, batch)
        return loss, nnx.map_state(lambda path, grad: grad[...], grads)

    def validate(self, batch):
        return nnx.jit(module_loss, static_argnums=2)(nnx.clone(self.model), batch, False)[0]

    def tensors(self):
        return by_name(nnx.to_pure_dict(nnx.state(self.model)))

    def load(self, tensors):
        before = self.tensors()
        typed = {name: jnp.asarray(tensor, jnp.result_type(before[name])) for name, tensor in tensors.items()}
        paths = {".".join(map(str, path)): path for path, _ in nnx.to_flat_state(nnx.state(self.model))}
        nnx.update(self.model, nnx.from_flat_state({paths[name]: tensor for name, tensor in typed.items()}))


def train(author, optimizer, data, accumulation, steps):
    """Return the loss of each step, and leave the author's model at its evaluation params."""

    def transformation(step, fold_params):
        if hasattr(optimizer, "update"):
            return optimizer
        ctx = SimpleNamespace(learner=0, step=step, fold_params=fold_params)
        return optimizer(LEARNING_RATE, *[ctx][: "ctx" in inspect.signature(optimizer).parameters])

    @jax.jit
    def update(params, opt_state, results, counts, step, fold_params):
        loss, grads = jax.tree.map(lambda *values: jnp.average(jnp.stack(values), 0, counts), *results)
        updates, opt_state = transformation(step, fold_params).update(grads, opt_state, params, value=loss)
        return optax.apply_updates(params, updates), opt_state, loss

    opt_state = jax.jit(transformation(0, author.params).init)(author.params)
    losses = []
    for step in range(steps):
        if step % SYNC_INTERVAL == 0:
            fold_params = author.params
        batches = [data(0, 0, step * accumulation + index + 1) for index in range(accumulation)]
        results = [author.loss_and_grads(batch) for batch in batches]
        counts = np.array([count_of(batch) for batch in batches], np.float32)
        author.params, opt_state, loss = update(author.params, opt_state, results, counts, step, fold_params)
        losses.append(float(loss))
    if isinstance(opt_state, optax.contrib.ScheduleFreeState):
        author.params = optax.contrib.schedule_free_eval_params(opt_state, author.params)
    elif hasattr(opt_state[-1], "eval_params"):
        author.params = opt_state[-1].eval_params
    return losses


def validation_loss(author, data, batches):
    """Return the mean over all tokens of the validation set."""
    validation_set = [data(0, -1, n) for n in range(1, batches + 1)]
    return np.average(list(map(author.validate, validation_set)), weights=list(map(count_of, validation_set)))
