"""Speed of two learners that fill two cores, beside that of two bare training loops; torchft's DiLoCo for comparison.

Run as ``python -m tests.benchmarks.bench_peer [PAIRS [WINDOW_S]]``. Engine and bare loops take turns, two at once each.
With ``TORCHFT_PYTHON=PATH`` in the environment, the interpreter of an environment that has torch and torchft, torchft's
DiLoCo and its own bare loops take turns with them in the same run.

Both sides send the whole model once in 12 steps, and are compared at equal merges: with a fragment after every step,
which is our default and costs an engine most, and with one merge of the whole model.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import mean
from typing import Any

from tests.benchmarks.rows import Row, at_least, at_most, figure, print_rows
from tests.benchmarks.windows import Spread, spread_of, steps_s, stopped, watched
from workbench.config import RunConfig, preset
from workbench.engine.launch import launch
from workbench.engine.microbenchmarks import ReferenceWorkers
from workbench.tape.journal.file import read_journal

LEARNERS = 2
PERIOD = 12
PAIRS = 10
WINDOW_S = 2.0
SETTLE_S = 0.5
START_S = 120.0
DEFAULT_SHARE_MIN = 0.88
"""Share of the bare loops' throughput that the engine must keep with a fragment after every step."""
LOSS_RATIO_MAX = 0.5
"""The engine's loss of throughput over torchft's, at equal merges."""


def run(pairs: int = PAIRS, window_s: float = WINDOW_S) -> list[Row]:
    """Measure by turns; return the ratios of both sides for both numbers of merges, each with its interval."""
    rows = []
    for fragments, budget in ((PERIOD, DEFAULT_SHARE_MIN), (1, None)):
        with _torchft(fragments) as peer:
            ours, theirs = measure(preset("tiny-4").set(fragments=fragments), pairs, window_s, peer=peer)
        merges = f"{fragments} of {PERIOD} steps with a merge"
        rows += spread_rows(f"{merges}: engine over bare loops", ours, budget)
        if theirs is not None:
            rows += spread_rows("  torchft's DiLoCo over its bare loops", theirs)
            rows.append(at_most("  our loss over its loss", (1 - ours.middle) / (1 - theirs.middle), LOSS_RATIO_MAX))
    return rows


def measure(
    model: RunConfig, pairs: int, window_s: float, settle_s: float = SETTLE_S, peer: _Peer | None = None
) -> tuple[Spread, Spread | None]:
    """Return the throughput of two learners over that of bare loops, for the engine and for the peer, if any."""
    config = model.set(
        learners=LEARNERS, quorum=LEARNERS, rounds=10**6, eval_every=0, checkpoint_every=0, sync_interval=PERIOD
    )
    alone = []
    windows = []
    theirs = []
    with tempfile.TemporaryDirectory() as name, ReferenceWorkers(config) as reference:
        folder = Path(name) / "run"
        with launch(config, folder) as engine:
            engine.wait(rounds=2 * config.fragments, timeout_s=START_S)
            pids = engine.status()["processes"]
            for _ in range(pairs):
                with stopped(pids):
                    alone.append([measured.steps_s for measured in reference.measure(window_s)])
                    if peer is not None:
                        theirs.append(peer.ratio(window_s))
                time.sleep(settle_s)
                windows.append(watched(engine, window_s))
        records = read_journal(folder / "journal").records
    ratios = []
    for window, others in zip(windows, alone, strict=True):
        together = [mean(steps_s(records, window, learner)) for learner in range(LEARNERS)]
        ratios.append(mean(map(mean, others)) / mean(together))
    return spread_of(ratios), spread_of(theirs) if theirs else None


def spread_rows(name: str, spread: Spread, budget: float | None = None) -> list[Row]:
    middle = figure(name, spread.middle, "ratio") if budget is None else at_least(name, spread.middle, budget, "ratio")
    return [middle, figure("    95 % interval: from", spread.low, "ratio"), figure("    to", spread.high, "ratio")]


class _Peer:
    """Two learners of torchft."""

    def __init__(self, workers: list[subprocess.Popen[str]]) -> None:
        self._workers = workers
        self._step_s = 0.02

    def ratio(self, seconds: float) -> float:
        """Return steps a second together over those alone, in windows of about so long."""
        steps = PERIOD * max(1, round(seconds / self._step_s / PERIOD))
        alone = self.ask({"steps": steps, "together": False})
        together = self.ask({"steps": steps, "together": True})
        self._step_s = alone
        return alone / together

    def ask(self, order: dict[str, Any]) -> float:
        """Let both make steps; return the mean time of one [s]."""
        for worker in self._workers:
            assert worker.stdin is not None
            worker.stdin.write(json.dumps(order) + "\n")
            worker.stdin.flush()
        return mean(json.loads(_line(worker))["step_s"] for worker in self._workers)


@contextmanager
def _torchft(fragments: int) -> Iterator[_Peer | None]:
    python = os.environ.get("TORCHFT_PYTHON")
    if not python:
        yield None
        return
    script = Path(__file__).with_name("torchft_diloco.py")
    serve = (
        "import sys; from torchft._torchft import LighthouseServer; "
        "server = LighthouseServer(bind='127.0.0.1:0', min_replicas=2, join_timeout_ms=100); "
        "print(server.address(), flush=True); sys.stdin.read()"
    )
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    quiet: dict[str, Any] = {"stderr": subprocess.DEVNULL}
    lighthouse = subprocess.Popen([python, "-c", serve], **pipes, **quiet)
    started = [lighthouse]
    try:
        address = _line(lighthouse).strip()
        workers = [
            subprocess.Popen([python, str(script), str(n), address, str(PERIOD), str(fragments)], **pipes, **quiet)
            for n in range(LEARNERS)
        ]
        started += workers
        for worker in workers:
            _line(worker)
        peer = _Peer(workers)
        peer.ratio(0.5)  # the first steps form the group
        yield peer
    finally:
        for process in started:
            process.kill()
            process.communicate()


def _line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    line = process.stdout.readline()
    if not line:
        raise RuntimeError("torchft's process ended; run it by hand to see why")
    return line


if __name__ == "__main__":
    print_rows(run(*(int(word) for word in sys.argv[1:2]), *(float(word) for word in sys.argv[2:3])))
