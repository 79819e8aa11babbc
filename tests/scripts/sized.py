"""A script of nanoGPT's form: flags give its batch size and its length, and its validation batch has that size too."""

import argparse
import json

import numpy as np

import workbench_loop as wl

parser = argparse.ArgumentParser()
parser.add_argument("--batch_size", type=int, default=2)
parser.add_argument("--accumulation", type=int, default=1)
parser.add_argument("--max_steps", type=int, default=12)
parser.add_argument("--decay_steps", type=int)
parser.add_argument("--validation_size", type=int)
parser.add_argument("--fixed_rate", action="store_true")
parser.add_argument("--name", default="")
args = parser.parse_args()

generator = np.random.default_rng(0)
INPUTS = generator.standard_normal((512, 8), np.float32)
TARGETS = INPUTS @ np.linspace(-1, 1, 8, dtype=np.float32) + generator.standard_normal(512, np.float32)


def errors_of(params, rows):
    return INPUTS[rows] @ params["weight"] + params["bias"] - TARGETS[rows]


def evaluate(params):
    return (errors_of(params, np.arange(16 * (args.validation_size or args.batch_size))) ** 2).mean()


params = {"weight": np.zeros(8, np.float32), "bias": np.zeros(1, np.float32)}
learner = wl.join(params, evaluate=evaluate)
for step in learner.steps(args.max_steps):
    rows = learner.indices(len(INPUTS), args.batch_size * args.accumulation)
    errors = errors_of(params, rows)
    decay = min(1, 2 * (1 - step / (args.decay_steps or args.max_steps)))
    learning_rate = 0.05 * decay * (1 if args.fixed_rate else learner.rate_scale)
    params["weight"] -= learning_rate * errors @ INPUTS[rows] / len(rows)
    params["bias"] -= learning_rate * errors.mean()
    learner.step((errors**2).mean(), tokens=len(rows))

final = {"weight": params["weight"].tolist(), "loss": float(evaluate(params)), **vars(args)}
(learner.folder / "final.json").write_text(json.dumps(final), encoding="utf-8")
