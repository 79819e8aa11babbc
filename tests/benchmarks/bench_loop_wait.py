"""Time that a script with 124M parameters waits between two steps, over one copy of the bytes that go out and in.

Run as ``python -m tests.benchmarks loop_wait``, on idle cores; it takes about a minute and a half. The step sleeps, as
one on a GPU leaves the host idle. The method is the default, with H = P, so one fragment comes in at each step.
A single learner sends one. With two, a round may pull a learner that has not reached it, so each sends ``overlap`` more
in case. On an accelerator the copies that go out would overlap the step, which these do not.
"""

import sys
import tempfile
import timeit
from pathlib import Path

import numpy as np

import workbench as wb
from tests.benchmarks.rows import Row, print_rows

PARAMETERS = 124_000_000
FRAGMENTS = 12
OVERLAP = 2
STEP_S = 0.5
RATIO_MAX = 1.5
SCRIPT = """
import time, numpy as np, workbench_loop as wl
params = dict((f"layers.{{index}}.weight", np.ones({size}, "f4")) for index in range({fragments}))
learner, waits_s = wl.join(params), []
for step in learner.steps(3 * {fragments}):
    time.sleep({step_s})
    for values in params.values():
        values[step] += 0.01
    began = time.perf_counter()
    learner.step(np.random.rand(), 1)
    waits_s.append(time.perf_counter() - began)
np.save(learner.folder / "waits_s.npy", waits_s)
"""


def run(parameters: int = PARAMETERS) -> list[Row]:
    size = parameters // FRAGMENTS
    source, target = np.ones((2, 2 * size), np.float32)
    copy_s = min(timeit.repeat(lambda: np.copyto(target, source), number=1, repeat=9)) / 2
    rows = [Row("one copy of a fragment", 1e3 * copy_s, "ms", None, True)]
    for learners, fragments_out in ((1, 1), (2, 1 + OVERLAP)):
        wait_s = _median_wait_s(size, learners)
        ratio = wait_s / ((fragments_out + 1) * copy_s)
        rows += [
            Row(f"median wait between two steps, learners={learners}", 1e3 * wait_s, "ms", None, True),
            Row(f"  over copying {fragments_out} out and 1 in, at most", ratio, "ratio", RATIO_MAX, ratio <= RATIO_MAX),
        ]
    return rows


def _median_wait_s(size: int, learners: int) -> float:
    """Return the wait of the copy that leaves its loop, after its first period; a fragment has ``size`` parameters."""
    command = [sys.executable, "-c", SCRIPT.format(size=size, fragments=FRAGMENTS, step_s=STEP_S)]
    settings = {"learners": learners, "fragments": FRAGMENTS, "sync_interval": FRAGMENTS, "overlap": OVERLAP}
    with tempfile.TemporaryDirectory() as folder:
        with wb.launch(script=command, out=Path(folder, "run"), **settings) as launched:
            launched.wait()
        return float(np.median(np.load(launched.path / "script/final/waits_s.npy")[FRAGMENTS:-1]))


if __name__ == "__main__":
    print_rows(run())
