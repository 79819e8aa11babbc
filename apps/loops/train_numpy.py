"""A bigram model of bytes in numpy, trained by SGD with momentum. A run needs the lines that end in ``# joins``.

python train_numpy.py                                                           # alone
workbench train --set learners=2 --set fragments=3 -- python train_numpy.py     # as two learners
"""

import argparse
from pathlib import Path

import numpy as np

import workbench_loop as wl  # joins

BATCH = 64
WIDTH = 16
LEARNING_RATE = 0.3
MOMENTUM = 0.9

parser = argparse.ArgumentParser()
parser.add_argument("--text", default=argparse.__file__, help="any text file")
parser.add_argument("--steps", type=int, default=300, help="steps when it runs alone")
args = parser.parse_args()

pairs = np.lib.stride_tricks.sliding_window_view(np.frombuffer(Path(args.text).read_bytes(), np.uint8), 2)
train = pairs[:-4096]
validation = pairs[-4096::8]

generator = np.random.default_rng(0)
shapes = {"embed": (256, WIDTH), "head": (WIDTH, 256), "bias": (256,)}
params = {name: 0.1 * generator.standard_normal(shape, np.float32) for name, shape in shapes.items()}
opt_state = {name: np.zeros_like(values) for name, values in params.items()}


def loss_and_grads(params, batch):
    x = params["embed"][batch[:, 0]]
    targets = (np.arange(len(batch)), batch[:, 1])
    logits = x @ params["head"] + params["bias"]
    probabilities = np.exp(logits - logits.max(axis=1, keepdims=True))
    probabilities /= probabilities.sum(axis=1, keepdims=True)
    loss = -np.log(probabilities[targets]).mean()
    probabilities[targets] -= 1
    errors = probabilities / len(batch)
    grads = {"embed": np.zeros_like(params["embed"]), "head": x.T @ errors, "bias": errors.sum(axis=0)}
    np.add.at(grads["embed"], batch[:, 0], errors @ params["head"].T)
    return loss, grads


learner = wl.join(params, opt_state, evaluate=lambda params: loss_and_grads(params, validation)[0])  # joins
for _ in learner.steps(args.steps):  # joins; it was range(args.steps)
    batch = train[np.random.randint(len(train), size=BATCH)]
    loss, grads = loss_and_grads(params, batch)
    for name in params:
        opt_state[name] = MOMENTUM * opt_state[name] + grads[name]
        params[name] -= LEARNING_RATE * opt_state[name]
    learner.step(loss, tokens=BATCH, batch=batch)  # joins

print(f"validation loss {loss_and_grads(params, validation)[0]:.4f}")
