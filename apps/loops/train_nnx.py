"""An MLP on bytes in Flax NNX, with batch statistics and dropout. A run needs the lines that end in ``# joins``.

python train_nnx.py                                                           # alone
workbench train --set learners=2 --set fragments=4 -- python train_nnx.py     # as two learners
"""

import argparse
from pathlib import Path

import numpy as np
import optax
from flax import nnx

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


class Mlp(nnx.Module):
    """Predicts a byte from those before it."""

    def __init__(self, rngs):
        self.embed = nnx.Embed(256, WIDTH, rngs=rngs)
        self.hidden = nnx.Linear(CONTEXT * WIDTH, HIDDEN, use_bias=False, rngs=rngs)
        self.norm = nnx.BatchNorm(HIDDEN, momentum=0.9, rngs=rngs)
        self.dropout = nnx.Dropout(0.1, rngs=rngs)
        self.head = nnx.Linear(HIDDEN, 256, rngs=rngs)

    def __call__(self, context):
        x = self.hidden(self.embed(context).reshape(len(context), -1))
        return self.head(self.dropout(nnx.gelu(self.norm(x))))


def loss_of(model, batch):
    return optax.softmax_cross_entropy_with_integer_labels(model(batch[:, :-1]), batch[:, -1]).mean()


@nnx.jit
def validation_loss(model):
    return loss_of(model, validation)


@nnx.jit
def train_step(model, optimizer, batch):
    loss, grads = nnx.value_and_grad(loss_of)(model, batch)
    optimizer.update(model, grads)
    return loss


model = nnx.jit(Mlp)(nnx.Rngs(0))
optimizer = nnx.Optimizer(model, optax.adamw(optax.cosine_decay_schedule(3e-3, args.steps, 0.1)), wrt=nnx.Param)

learner = wl.join(model, optimizer, evaluate=validation_loss)  # joins
for _ in learner.steps(args.steps):  # joins; it was range(args.steps)
    batch = train[learner.indices(len(train), BATCH)]  # epochs, which the learners share
    loss = train_step(model, optimizer, batch)
    learner.step(loss, tokens=BATCH, batch=batch)  # joins

model.eval()
print(f"validation loss {validation_loss(model):.4f}")
