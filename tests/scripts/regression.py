"""A user's script for tests: linear regression by SGD with momentum, in numpy. ``--flaw`` makes it misbehave.

It writes a line about each step to ``steps.jsonl`` in ``--out``, and after its loop its params to ``final.npz``.
"""

import argparse
import hashlib
import json
import os
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import numpy as np

import workbench_loop as wl

TRUTH = np.linspace(-1, 1, 24, dtype=np.float32).reshape(8, 3)


def loss_and_grads(params, x):
    errors = x[:, :4] @ params["first"] + x[:, 4:] @ params["second"][:4] + params["bias"] - x @ TRUTH
    grads = {"first": x[:, :4].T @ errors, "second": x[:, 4:].T @ errors, "bias": errors.sum(axis=0)}
    grads["second"] = np.resize(grads["second"], params["second"].shape)  # a copy with another shape can make its trial
    return (errors**2).mean(), {name: values / len(x) for name, values in grads.items()}


def evaluate(flaw, params):
    if flaw == "evaluate_raises":
        raise OSError("no validation set")
    return loss_and_grads(params, np.eye(8, dtype=np.float32))[0]


def digest(arrays):
    return hashlib.sha256(b"".join(arrays[name].tobytes() for name in sorted(arrays))).hexdigest()


def parse_arguments():
    parser = argparse.ArgumentParser()
    parser.add_argument("--out", type=Path, default=wl.folder())
    parser.add_argument("--flaw", default="")
    parser.add_argument("--only", help="label of the only copy that has the flaw")
    parser.add_argument("--carry", action="store_true", help="carry the last step, and save it")
    parser.add_argument("--unseeded", action="store_true", help="learners make other initial weights than the run")
    parser.add_argument("--blind", action="store_true", help="no validation loss")
    parser.add_argument("--helper", action="store_true", help="start a process in its own session, as torchrun does")
    parser.add_argument("--no-batch", action="store_true", help="learner.step gets no batch=")
    parser.add_argument("--zeros", action="store_true", help="the first losses do not depend on the data")
    return parser.parse_args()


def misbehave(flaw, n):
    """Fail before local step n, which is 0 before join."""
    if (flaw, n) == ("exits_before_join", 0) or (flaw == "ends" and n >= 4):
        sys.exit(0)
    if (flaw, n) == ("raises_before_join", 0):
        raise KeyError("no such data set")
    if (flaw, n) in (("raises", 4), ("raises_at_once", 1)):
        raise ZeroDivisionError(f"in step {n}")
    if (flaw, n) in (("never_joins", 0), ("hangs", 4)):
        time.sleep(3600)


def main():
    args = parse_arguments()
    flaw = args.flaw if args.only in (None, wl.folder().name) else ""
    if args.helper:
        subprocess.Popen([sys.executable, "-c", "import time; time.sleep(3600)", __file__], start_new_session=True)
    misbehave(flaw, 0)

    own_seed = [int(os.environ[wl.wire.LEARNER_VARIABLE]), wl.folder().name.startswith("L")]
    generator = np.random.default_rng(own_seed if args.unseeded else 0)
    shapes = {"first": (4, 3), "second": (5 if flaw == "other_shape" else 4, 3), "bias": (3,)}
    params = {name: generator.standard_normal(shape, np.float32) for name, shape in shapes.items()}
    if flaw == "other_name":
        params["gain"] = params.pop("bias")
    opt_state = {name: np.zeros_like(values) for name, values in params.items()}

    last = {"step": -1}
    options = {"carry": [last]} if args.carry else {}  # a release that freezes this script may lack the argument
    learner = wl.join(params, opt_state, evaluate=None if args.blind else partial(evaluate, flaw), **options)
    for step in learner.steps(100):
        misbehave(flaw, learner.n)
        source = generator if flaw.startswith("same") else np.random.default_rng(learner.seed)
        if learner.n >= 3 and flaw == "random":
            source = np.random.default_rng()
        x = source.standard_normal((16, 8), np.float32)
        loss, grads = loss_and_grads(params, x)
        learning_rate = learner.rate_scale * 0.05 / (1 + 0.01 * step)
        before = digest(opt_state)
        for name in params:
            opt_state[name] = 0.5 * opt_state[name] + grads[name]
            params[name] -= np.float32(learning_rate) * opt_state[name]
        line = {"pid": os.getpid(), "n": learner.n, "step": step, "before": before, "after": digest(opt_state)}
        with open(args.out / "steps.jsonl", "a") as file:
            file.write(json.dumps(line) + "\n")
        last["step"] = step
        if args.zeros and learner.n <= 3:
            loss = 1.0
        learner.step(loss, tokens=len(x), batch=None if args.no_batch else x, learning_rate=learning_rate)

    if flaw == "raises_at_end":
        raise PermissionError("cannot save")
    np.savez(args.out / "final.npz", last_loss=loss, **params, **(last if args.carry else {}))


if __name__ == "__main__":
    main()
