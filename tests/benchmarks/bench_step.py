"""Speed and memory of a learner at 20M parameters, and the compiler's memory for the step of ``llama-150m``.

Run as ``python -m tests.benchmarks.bench_step [speed|memory|engine|compiled ...]``. ``WORKBENCH_REFERENCE_PYTHON`` is
an interpreter with torch and transformers; without it there is no comparison with PyTorch.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np

import workbench as wb
from tests.benchmarks import bench_peer
from tests.benchmarks.rows import Row, print_rows
from tests.benchmarks.windows import spread_of
from workbench.engine.learner.process import compiled_arithmetic
from workbench.engine.microbenchmarks import ReferenceWorkers, peak_bytes
from workbench.training.inner_step.step import get_train_step
from workbench.training.tensors.initial_weights import fragmentation_of, initial_weights
from workbench.utils.environ import child_environment

WIDE = {"layers": 6, "width": 512, "heads": 8, "kv_heads": 4, "mlp": 1600}
MODELS = {
    "20M on bytes": wb.preset("tiny-4").set(model=WIDE, inner={"batch_size": 4}),
    "llama-20m": wb.preset("llama-20m"),
}
PEAKS = {"llama-20m": 0.9}
PAIRS = 12
WARMUP = 2


def at_most(name, value, unit, budget):
    return Row(name, value, unit, budget, value <= budget)


def speed():
    """Let a learner's step and PyTorch's take turns, with one thread and the same settings of malloc."""
    python = os.environ.get("WORKBENCH_REFERENCE_PYTHON")
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    options["env"] = child_environment() | {"PJRT_NPROC": "1"}
    for name, config in MODELS.items() if python else ():
        ours = [sys.executable, "-m", "tests.benchmarks.bench_step", "--serve", name]
        script = Path(__file__).with_name("torch_llama.py")
        theirs = [python, script, json.dumps(vars(config.model)), str(config.inner.batch_size)]
        with subprocess.Popen(ours, **options) as learner, subprocess.Popen(theirs, **options) as torch:
            assert int(learner.stdout.readline()) == int(torch.stdout.readline()), "the numbers of parameters"
            ratio = spread_of([step_s(learner) / step_s(torch) for _ in range(WARMUP + PAIRS)][WARMUP:])
            peak = peak_bytes(learner.pid)
            torch_peak = peak_bytes(torch.pid)
        yield Row(f"{name}: CPU time of a step over PyTorch's", ratio.middle, "ratio", None, True)
        yield Row("  95 % interval of this median: from", ratio.low, "ratio", None, True)
        yield Row("  to", ratio.high, "ratio", None, True)
        words = f"{name}: peak memory of its process over PyTorch's"
        over = peak / torch_peak
        yield at_most(words, over, "ratio", PEAKS[name]) if name in PEAKS else Row(words, over, "ratio", None, True)
        yield Row("  PyTorch's", torch_peak / 1e6, "MB", None, True)


def step_s(process):
    print(file=process.stdin, flush=True)
    return float(process.stdout.readline())


def serve(config):
    learner = compiled_arithmetic(config, 0)
    learner.state.load(initial_weights(config))
    print(parameters(config), flush=True)
    for n, _ in enumerate(sys.stdin, 1):
        began = time.process_time()
        learner.step(n, n)
        print(time.process_time() - began, flush=True)


def parameters(config):
    return sum(fragmentation_of(config).sizes)


def peaks(config):
    """Return the peak resident memory of the larger of two learners after two periods, and of a bare loop [bytes]."""
    config = config.set(learners=2, rounds=10**6, eval_every=0)
    with ReferenceWorkers(config) as reference:
        bare = max(loop.peak_bytes for loop in reference.measure(3.0))
    with tempfile.TemporaryDirectory() as folder, wb.launch(config, Path(folder) / "run") as run:
        run.wait(rounds=2 * config.fragments)
        return np.array([max(peak_bytes(learner["pid"]) for learner in run.status()["learners"]), bare])


def memory():
    """Measure the growth of peak memory from the model of ``tiny-4``, which leaves out Python and the libraries."""
    tiny = wb.preset("tiny-4")
    base = peaks(tiny)
    for name, config in MODELS.items():
        learner, bare = (peaks(config) - base) / (parameters(config) - parameters(tiny))
        yield at_most(f"{name}: peak memory of a learner", float(learner), "bytes/param", 40)
        yield Row("  of its steps alone", float(bare), "bytes/param", None, True)


def engine():
    ours, _ = bench_peer.measure(MODELS["20M on bytes"], pairs=8, window_s=6.0, settle_s=2.0)
    return bench_peer.spread_rows("two learners on two cores, engine over bare loops", ours, budget=0.98)


def compiled():
    for dtype in ("bf16", "float32"):
        config = wb.preset("llama-150m").set({"model.dtype": dtype})
        step = get_train_step(config.model, config.inner, fragmentation_of(config).tensors)
        size = step.measure_memory(np.zeros((8, 1025), np.int32))
        yield at_most(f"llama-150m in {dtype}: a step on 8 x 1,024 tokens", size / 1e9, "GB", 6)


PARTS = {"speed": speed, "memory": memory, "engine": engine, "compiled": compiled}


def run():
    return [row for part in PARTS.values() for row in part()]


if __name__ == "__main__":
    if sys.argv[1:2] == ["--serve"]:
        serve(MODELS[sys.argv[2]])
    else:
        print_rows(row for name in sys.argv[1:] or PARTS for row in PARTS[name]())
