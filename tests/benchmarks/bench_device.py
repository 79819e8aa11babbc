"""Cost of a learner beside the jitted step, on its device: ``python -m tests.benchmarks device``.

Three ways take turns: the step alone, the step as a learner makes it (batch, learning rate, publication), and the same
while a fragment is copied to the host in each step. A learner may add 1 % at most. That counts on GPUs and TPUs, where
the host only feeds the device. On a CPU both share the cores: the figures are there, without a mark.
"""

import multiprocessing
import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from statistics import median
from typing import Any, NamedTuple

import numpy as np

from tests.benchmarks.rows import Row, print_rows
from tests.benchmarks.windows import spread_of
from workbench.config import preset
from workbench.training.devices.process_setup import process_variables
from workbench.training.optim.optimizer_context import OptimizerInputs

ADDED_MAX = 1.0
"""Most that a learner may add to a step [%]."""
TURNS = 9
STEPS = 10
LARGE = {
    "model.layers": 12,
    "model.width": 768,
    "model.heads": 12,
    "model.kv_heads": 12,
    "model.mlp": 2048,
    "model.seq_len": 1024,
    "inner.batch_size": 8,
}
"""Model for a GPU or TPU; a CPU gets that of ``tiny-4``."""


class Measured(NamedTuple):
    """Device, time of a step in each turn by way [s], and speed of a fragment's host copy [bytes/s]."""

    platform: str
    kind: str
    step_s: dict[str, list[float]]
    copied_per_s: float


def _measure(results: Any) -> None:
    """Measure in a process of its own: variables for the device count before JAX starts."""
    config = preset("tiny-4").set(learners=1)
    os.environ.update(process_variables(config, "learner"))
    import jax

    from workbench.datasets import open_text
    from workbench.engine.learner.process import compiled_arithmetic
    from workbench.training.program import TrainingProgram
    from workbench.training.tensors.initial_weights import all_tensors, initial_weights

    device = jax.devices()[0]
    config = config if device.platform == "cpu" else config.set(LARGE)
    arithmetic = compiled_arithmetic(config, 0)
    weights = initial_weights(config)
    arithmetic.state.load(weights)
    program = TrainingProgram(config, open_text(config.data))
    parameters = all_tensors(weights, program.fragmentation)
    state = program.fresh_state(parameters)
    drawn = program.batch(0, 1)
    rate = np.float32(config.inner.learning_rate)
    numbers = count(1)

    def alone() -> None:
        nonlocal parameters, state
        parameters, state, loss, _ = program.step(parameters, state, drawn, OptimizerInputs(rate))
        float(loss)

    def learner() -> int:
        n = next(numbers)
        arithmetic.step(n, n)
        arithmetic.publisher.publish()
        return n

    def copy(n: int) -> int:
        p = n % config.fragments
        made = arithmetic.contributions.capture(p, n, "f32")
        arithmetic.contributions.forget(p, n)
        return made.nbytes

    with ThreadPoolExecutor(1) as network:

        def copied() -> None:
            copying = network.submit(copy, last[0])
            last[0] = learner()
            copying.result()

        last = [learner()]
        ways: dict[str, Callable[[], Any]] = {"alone": alone, "learner": learner, "copied": copied}
        step_s: dict[str, list[float]] = {name: [] for name in ways}
        for _ in range(TURNS):
            for name, way in ways.items():
                last[0] = learner()
                begin = time.perf_counter()
                for _ in range(STEPS):
                    way()
                step_s[name].append((time.perf_counter() - begin) / STEPS)
    rates = []
    for _ in range(config.fragments):
        n = learner()
        begin = time.perf_counter()
        rates.append(copy(n) / (time.perf_counter() - begin))
    results.put(Measured(device.platform, device.device_kind, step_s, median(rates)))


def run() -> list[Row]:
    """Measure by turns; return a step's time, what a learner and its host copies add to it, and their speed."""
    context = multiprocessing.get_context("spawn")
    results = context.SimpleQueue()
    process = context.Process(target=_measure, args=(results,))
    process.start()
    process.join()
    assert process.exitcode == 0, "the measuring process failed"
    measured: Measured = results.get()
    cpu = measured.platform == "cpu"
    where = "this is a CPU: no mark" if cpu else measured.kind
    rows = [Row(f"step alone ({where})", 1e3 * median(measured.step_s["alone"]), "ms", None, True)]
    for name, words in (("learner", "a learner adds"), ("copied", "with a host copy in each step")):
        pairs = zip(measured.step_s[name], measured.step_s["alone"], strict=True)
        added = spread_of([100 * (own / alone - 1) for own, alone in pairs])
        limit = None if cpu else ADDED_MAX
        rows += [
            Row(f"  {words} (at most)", added.middle, "%", limit, limit is None or added.middle <= limit),
            Row("    95 % interval of this median: from", added.low, "%", None, True),
            Row("    to", added.high, "%", None, True),
        ]
    return [*rows, Row("host copy of a fragment, digest included", measured.copied_per_s / 1e9, "GB/s", None, True)]


if __name__ == "__main__":
    print_rows(run())
