"""An MLP on bytes in JAX and optax, whose step donates its arguments. A run needs the lines that end in ``# joins``.

python train_jax.py                                                           # alone
workbench train --set learners=2 --set fragments=4 -- python train_jax.py     # as two learners
"""

import argparse
from functools import partial
from pathlib import Path

import jax
import numpy as np
import optax

import workbench_loop as wl  # joins

BATCH = 64
CONTEXT = 8
WIDTH = 16
HIDDEN = 64

parser = argparse.ArgumentParser()
parser.add_argument("--text", default=argparse.__file__, help="any text file")
parser.add_argument("--steps", type=int, default=300, help="length of the schedule")
args = parser.parse_args()

text = np.frombuffer(Path(args.text).read_bytes(), np.uint8).astype(np.int32)
windows = np.lib.stride_tricks.sliding_window_view(text, CONTEXT + 1)
train = windows[:-4096]
validation = windows[-4096::8]

shapes = {"embed": (256, WIDTH), "hidden": (CONTEXT * WIDTH, HIDDEN), "bias": (HIDDEN,), "head": (HIDDEN, 256)}
generator = np.random.default_rng(0)
params = jax.device_put({name: 0.05 * generator.standard_normal(shape, np.float32) for name, shape in shapes.items()})
optimizer = optax.adamw(optax.cosine_decay_schedule(3e-3, args.steps, 0.1))
opt_state = jax.jit(optimizer.init)(params)


@jax.jit
def loss_of(params, batch):
    x = params["embed"][batch[:, :-1]].reshape(len(batch), -1)
    logits = jax.nn.gelu(x @ params["hidden"] + params["bias"]) @ params["head"]
    return optax.softmax_cross_entropy_with_integer_labels(logits, batch[:, -1]).mean()


@partial(jax.jit, donate_argnums=(0, 1))
def train_step(params, opt_state, batch):
    loss, grads = jax.value_and_grad(loss_of)(params, batch)
    updates, opt_state = optimizer.update(grads, opt_state, params)
    return optax.apply_updates(params, updates), opt_state, loss


learner = wl.join(params, opt_state, evaluate=lambda params: loss_of(params, validation))  # joins
params, opt_state = learner.state  # joins
for _ in learner.steps(args.steps):  # joins; it was range(args.steps)
    batch = train[np.random.randint(len(train), size=BATCH)]
    params, opt_state, loss = train_step(params, opt_state, batch)
    params, opt_state = learner.step(loss, tokens=BATCH, state=(params, opt_state), batch=batch)  # joins

print(f"validation loss {loss_of(params, validation):.4f}")
