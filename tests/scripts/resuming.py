"""A script that goes on from its checkpoint if there is one: ``resuming.py steps|count|rest|epochs TOTAL``."""

import os
import sys

import numpy as np

import workbench_loop as wl


def main(form, total, file="last.npz"):
    params = {"w": np.random.normal(size=4).astype(np.float32)}
    opt_state = {"momentum": np.zeros(4, np.float32)}
    done = 0
    if os.path.exists(file):
        with np.load(file) as checkpoint:
            params["w"] = checkpoint["w"]
            opt_state["momentum"] = checkpoint["momentum"]
            done = int(checkpoint["done"])

    def update(number):
        grads = params["w"] - np.arange(4) - learner.index
        opt_state["momentum"][:] = 0.5 * opt_state["momentum"] + grads
        params["w"] -= 0.2 / (1 + number) * opt_state["momentum"]
        learner.step((grads**2).mean(), 1, number=number, shown=learner.global_step)

    learner = wl.join(params, opt_state, lambda params: (params["w"] ** 2).mean())
    if form == "epochs":
        for epoch in learner.epochs(range(done, total)):
            for _ in learner.batches(range(4)):
                update(epoch)
            np.savez(file, done=epoch + 1, **params, **opt_state)
    else:
        for step in learner.steps({"steps": range(done, total), "count": total, "rest": total - done}[form]):
            update(step)
            np.savez(file, done=step + 1, **params, **opt_state)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
