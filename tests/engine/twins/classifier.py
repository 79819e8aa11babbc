"""A classifier with BatchNorm, whose data function and step obey the files in the folder `SWITCHES`.

The harness copies this file with a folder of its own in that line. No switch changes a value, only how long it takes.

- ``slow-M``: a batch of learner M takes longer to read than a paced step lasts.
- ``data-M``: its data function blocks while the file exists, as a read from a dead file server does.
- ``step-M-once``: in the model `blocking_net`, its step blocks for good; that of its next process does not.
"""

import threading
import time
from pathlib import Path

import jax
import numpy as np
import optax
from flax import nnx

SWITCHES = Path("no-switches")
SLOW_READ_S = 0.15


def block_step_on_request(learner):
    switch = SWITCHES / f"step-{int(learner)}-once"
    if switch.exists():
        switch.unlink()
        threading.Event().wait()


def batches(seed, learner, n):
    while (SWITCHES / f"data-{learner}").exists():
        time.sleep(0.02)
    if (SWITCHES / f"slow-{learner}").exists():
        time.sleep(SLOW_READ_S)
    inputs = np.random.default_rng([seed, learner + 1, n]).standard_normal((32, 8), np.float32)
    labels = (inputs[:, 0] * inputs[:, 1] > 0) + 2 * (inputs[:, 2] + inputs[:, 3] ** 2 > 1)
    return inputs, labels.astype(np.int32), np.full(32, learner, np.int32)


def loss_fn(model, batch):
    inputs, labels, _learners = batch
    return optax.softmax_cross_entropy_with_integer_labels(model(inputs), labels).mean()


def blocking_loss_fn(model, batch):
    _inputs, _labels, learners = batch
    jax.debug.callback(block_step_on_request, learners[0])
    return loss_fn(model, batch)


def build_layers(rngs):
    hidden = nnx.Linear(8, 16, rngs=rngs)
    head = nnx.Linear(16, 4, rngs=rngs)
    return nnx.Sequential(hidden, nnx.BatchNorm(16, rngs=rngs), nnx.gelu, head)


def net(rngs):
    return build_layers(rngs), loss_fn


def blocking_net(rngs):
    return build_layers(rngs), blocking_loss_fn
