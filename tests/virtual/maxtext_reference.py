"""Print the weights that MaxText's Streaming DiLoCo step gives, for ``published_code.json``.

MaxText schedules the fragments, merges and blends. The model and the inner step are given to it::

    pip install --no-deps --target build/maxtext maxtext==0.2.5 drjax==0.2.1 jaxtyping wadler_lindig
    PYTHONPATH=build/maxtext python -m tests.virtual.maxtext_reference
"""

import json
import sys
from functools import partial
from types import SimpleNamespace

import jax
import jax.numpy as jnp
import numpy as np
import optax
from flax import nnx

from tests.virtual.test_published_code import MAXTEXT, SETTINGS, layered_network, points

LAYERS = ("layer0", "layer1", "layer2")
init_params, loss_fn = layered_network()


class ScannedNetwork(nnx.Module):
    """The layered network with its layers in one tensor, which MaxText finds by its name."""

    def __init__(self, params):
        self.embedding = nnx.Param(jnp.asarray(params["embedding"]))
        self.layers = nnx.Param(jnp.stack([params[name] for name in LAYERS]))


def unstack_params(embedding, layers):
    return {"embedding": embedding, **dict(zip(LAYERS, layers, strict=True))}


def inner_step(graph, state, batch, key):
    def model_loss(model):
        return loss_fn(unstack_params(model.embedding[...], model.layers[...]), batch)

    state = nnx.merge(graph, state, copy=True)
    state.apply_gradients(nnx.grad(model_loss)(state.model))
    return nnx.state(state), {}


def train_with_maxtext(overlap):
    """Return the global params after the last merge."""
    from maxtext.common.train_state_nnx import TrainStateNNX
    from maxtext.trainers.diloco import diloco

    config = SimpleNamespace(
        enable_streaming_diloco=True,
        num_diloco_replicas=SETTINGS["learners"],
        num_diloco_fragments=MAXTEXT["fragments"],
        diloco_sync_period=MAXTEXT["sync_interval"],
        diloco_outer_lr=MAXTEXT["outer_learning_rate"],
        diloco_outer_momentum=MAXTEXT["outer_momentum"],
        num_communication_overlapping_steps=overlap,
        communication_overlapping_alpha=MAXTEXT["fold_alpha"] if overlap else 0.0,  # without overlap we overwrite
        num_decoder_layers=len(LAYERS),
        use_sequential_layers=False,
    )
    optimizer = optax.chain(
        optax.clip_by_global_norm(SETTINGS["inner.max_grad_norm"]),
        optax.adamw(SETTINGS["inner.learning_rate"], b2=0.95, weight_decay=0.1),
    )
    model = ScannedNetwork(init_params(None))
    graph, initial = nnx.split(TrainStateNNX(model, nnx.Optimizer(model, optimizer, wrt=nnx.Param)))
    state, _ = diloco.build_diloco_state(config, lambda: initial)
    train_step = jax.jit(diloco.build_diloco_train_step(config, partial(inner_step, graph)))
    for step in range(MAXTEXT["rounds"] * MAXTEXT["sync_interval"] // MAXTEXT["fragments"]):
        batches = [points(0, learner, step + 1) for learner in range(SETTINGS["learners"])]
        state, _ = train_step(state, jax.tree.map(lambda *arrays: np.stack(arrays), *batches), None)
    return unstack_params(**state.params)


def main():
    # The trainer imports the parser of configs only for annotations, and it would load the libraries of Google's cloud.
    sys.modules["maxtext.configs.pyconfig"] = SimpleNamespace(HyperParameters=SimpleNamespace)
    for overlap in (0, 2):
        params = train_with_maxtext(overlap)
        print(json.dumps({name: [float(str(value)) for value in np.asarray(params[name]).flat] for name in params}))


if __name__ == "__main__":
    main()
