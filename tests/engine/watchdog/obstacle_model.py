"""A model, its data and a merge rule that meet obstacles: files in the folder that the variable OBSTACLES names.

The file ``PLACE-PROCESS`` acts once on that process, and says how: ``block``, ``spin``, ``hold_gil``, ``sleep`` and
``compute``, the last two with seconds. ``PLACE-PROCESS-always`` stays.
"""

import ctypes
import os
import time
from pathlib import Path

import jax
import jax.numpy as jnp
import numpy as np

FOR_EVER_S = 10**6


def find_obstacle(place):
    process = Path("/proc/self/comm").read_text().strip().removeprefix("wb-")
    return Path(os.environ.get("OBSTACLES", "/nonexistent"), f"{place}-{process}")


def meet_obstacle(place):
    once = find_obstacle(place)
    always = once.with_name(f"{once.name}-always")
    if once.exists():
        how, *seconds = once.read_text().split()
        once.unlink()
    elif always.exists():
        how, *seconds = always.read_text().split()
    else:
        return
    duration_s = float(seconds[0]) if seconds else FOR_EVER_S
    if how == "hold_gil":
        ctypes.PyDLL(None).sleep(int(duration_s))
    elif how in ("spin", "compute"):
        end_s = time.thread_time() + duration_s
        while time.thread_time() < end_s:
            pass
    else:
        time.sleep(duration_s)


def net():
    def on_device(value, place):
        meet_obstacle(place)
        return value

    def loss(params, batch, train):
        meet_obstacle("trace")
        place = "step" if train else "evaluation"
        mean = batch.mean()
        mean = jax.pure_callback(lambda value: on_device(value, place), jax.ShapeDtypeStruct((), mean.dtype), mean)
        links = find_obstacle("links")
        if links.exists():  # XLA takes long to compile a chain of so many distinct operations
            chain = batch
            for link in range(int(links.read_text())):
                chain = jnp.sort(jnp.sin(chain + link), axis=link % 2)
            mean = jnp.where(jnp.isnan(chain.sum()), 0.0, mean)
        return sum(jnp.mean((tensor - mean) ** 2) for tensor in params)

    return lambda key: [jnp.zeros(8) for _ in range(3)], loss


def batches(seed, learner, n):
    meet_obstacle("data")
    meet_obstacle(f"data{n}")
    rows = 3 if find_obstacle("rows").exists() else 2  # another shape is compiled anew
    return np.random.default_rng([max(learner, 0), n]).standard_normal((rows, 4), np.float32)


def tokens(seed, learner, n):
    meet_obstacle("data")
    return np.random.default_rng([max(learner, 0), n]).integers(0, 256, (2, 17), np.int32)


def mean(v, w, state):
    meet_obstacle("merge")
    return (v * w[:, None]).sum(0) / w.sum()
