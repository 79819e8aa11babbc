"""Time for which a device waits for the host in virtual time: ``python -m tests.benchmarks virtual``.

A thread stands in for the device: it takes steps in their order and sleeps for each. Everything else is real, with
fragments and steps as in ``llama-150m`` on one GPU. Transfers to and from a device are not in the figures.
"""

import time
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import pairwise
from typing import Any

import numpy as np

from tests.benchmarks.rows import Row, print_rows
from workbench.config import RunConfig, preset
from workbench.datasets import open_text
from workbench.protocol.records import Kind
from workbench.training.optim.optimizer_context import NO_POSITION
from workbench.training.program import TrainingProgram
from workbench.virtual.jax_backend import JaxBackend
from workbench.virtual.world import World

WAIT_MAX_NS = 1.5
"""Most that the device may wait in a merge, for each parameter of the fragment and each learner [ns]."""
STEP_S = 0.143
"""Assumed step of ``llama-150m`` on a GPU."""
MODEL = {"layers": 4, "width": 768, "heads": 12, "kv_heads": 12, "mlp": 2048, "seq_len": 16}
"""Four fragments of 7.2M parameters."""
FRAGMENTS = 4
WARM_MERGES = 8
MERGES = 12


class PendingLoss:
    """A loss whose reader waits for its step."""

    def __init__(self, step: Future[None]) -> None:
        self._step = step

    def __float__(self) -> float:
        self._step.result()
        return 1.0


class SleepingProgram(TrainingProgram):
    """A program whose steps return at once, and then keep ``device`` for `STEP_S`."""

    def __init__(self, config: RunConfig, device: ThreadPoolExecutor) -> None:
        super().__init__(config, open_text(config.data))
        self._device = device
        self.spans: list[tuple[float, float]] = []  # start and end of each step on the device [s]
        generator = np.random.default_rng(0)
        self._results = {spec.name: generator.random(spec.shape, np.float32) for spec in self.fragmentation.tensors}
        self.step = self._dispatch

    def fresh_state(self, params: Any, position: np.ndarray = NO_POSITION) -> Any:
        return ()

    def _dispatch(self, *_: Any) -> Any:
        return dict(self._results), (), PendingLoss(self._device.submit(self._sleep)), {}

    def _sleep(self) -> None:
        began = time.perf_counter()
        time.sleep(STEP_S)
        self.spans.append((began, time.perf_counter()))


def wait_ns(config: RunConfig, concurrent_steps: int) -> float:
    """Return the device's idle time in a merge of a warm run, for each parameter of the fragment and each learner."""
    with ThreadPoolExecutor(1) as device:
        program = SleepingProgram(config, device)
        program.concurrent_steps = concurrent_steps
        world = World(config, JaxBackend(config, program))
        world.run(until=lambda world: world.syncer.machine.state.merges == WARM_MERGES)
        first = len(program.spans)
        world.run(until=lambda world: world.syncer.machine.state.merges == WARM_MERGES + MERGES)
        spans = program.spans[first - 1 :]
    merges = [record for record in world.records if record.kind == Kind.MERGED][WARM_MERGES:]
    assert len(merges) == MERGES, "the run ended early"
    merged = sum(program.fragmentation.sizes[merge.fragment] * len(merge.detail["learners"]) for merge in merges)
    return 1e9 * sum(began - ended for (_, ended), (began, _) in pairwise(spans)) / merged


def run() -> list[Row]:
    """Return the wait if steps and the host's work take turns, if they overlap, and if learners wait for each merge."""
    settings = {"sync_interval": FRAGMENTS, "fragments": FRAGMENTS, "rounds": 100, "eval_every": 0, "guard_norm": 0.0}
    config = preset("tiny-4").set(model=MODEL, **settings)
    in_turns = wait_ns(config, 0)
    overlapped = wait_ns(config, config.learners)
    lock_step = wait_ns(config.set(lead=0, overlap=0, quorum=config.learners), config.learners)
    return [
        Row(
            "device waits, a parameter and learner (at most)",
            overlapped,
            "ns",
            WAIT_MAX_NS,
            overlapped <= WAIT_MAX_NS,
        ),
        Row("  without room for a step of each learner", in_turns, "ns", None, True),
        Row("  with learners that wait for each merge", lock_step, "ns", None, True),
    ]


if __name__ == "__main__":
    print_rows(run())
