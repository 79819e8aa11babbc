"""Tokens a second of a PyTorch script with 20M parameters under the workbench, over those under torchft's DiLoCo.

Run as ``python -m tests.benchmarks loop``, on two idle cores; ``python -m tests.benchmarks.bench_loop calm`` makes only
the first comparison. ``TORCHFT_PYTHON`` is an interpreter with torch and torchft.
Two learners train with H = 12, and both sides have the same settings of the allocator.

In the calm comparison the workbench has ``method=diloco``, which does torchft's work. Both sides stay alive and take
turns of one period, because a machine's speed drifts by more than they differ. In the other comparison it has its
default method, and one learner runs at half speed. A pause would change what that method does, so whole runs alternate.
"""

import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import workbench as wb
from tests.benchmarks.rows import Row, print_rows
from tests.benchmarks.windows import spread_of
from workbench.training.script.environment import ALLOCATOR_SETTINGS

SCRIPT = Path(__file__).with_name("loop_script.py")
ON_LOOPBACK = Path(__file__).parents[2] / ".ci/on-loopback"
"""Torchft's servers listen on all interfaces, so they get a network namespace."""
LEARNERS = 2
PERIOD = 12
PERIODS_MAX = 100
FLAGS = ("--width", "528", "--layers", "6", "--period", str(PERIOD), "--steps", str(PERIODS_MAX * PERIOD))
WARM_TURNS = 3
"""Turns that do not count. The first merges touch new memory."""
CALM_TURNS = 24
STRAGGLER_RUNS = 3
STRAGGLER_PERIODS = 2
POLL_S = 0.2
LIMIT_S = 900.0
CLIENT_SHARE_MAX = 0.05
CALM_RATIO_MIN = 0.97

Launcher = Callable[[list[str], Path], AbstractContextManager[Callable[[], bool]]]
"""Starts a script's command in a folder, and gives a function that says whether it still runs."""


class LoggedStep(NamedTuple):
    """A line of the script's log."""

    began_s: float
    ended_s: float
    tokens: float
    step_cpu_s: float
    client_cpu_s: float


Stretch = list[list[LoggedStep]]
"""Successive steps of each learner."""


class RunningSide(NamedTuple):
    """The learners under the workbench or under torchft."""

    logs: list[Path]
    turns: Path
    is_running: Callable[[], bool]

    def steps(self, count: int) -> Stretch:
        """Wait until each learner has made so many steps, and return all."""
        limit_s = time.monotonic() + LIMIT_S
        while True:
            steps = list(map(_read_log, self.logs))
            if min(map(len, steps)) >= count:
                return steps
            assert self.is_running() and time.monotonic() < limit_s, f"only {list(map(len, steps))} steps"
            time.sleep(POLL_S)

    def take_turn(self, number: int) -> Stretch:
        """Return the steps from the middle of a period to that of the next."""
        os.truncate(self.turns, number + 1)
        first = number * PERIOD + PERIOD // 2
        return [steps[first:] for steps in self.steps(first + PERIOD)]


def _read_log(log: Path) -> list[LoggedStep]:
    whole_lines = log.read_text().split("\n")[:-1] if log.exists() else []
    return [LoggedStep(*map(float, line.split())) for line in whole_lines]


def run() -> Iterator[Row]:
    yield from calm()
    yield from with_straggler()


def calm(turns: int = CALM_TURNS) -> list[Row]:
    with (
        _started(partial(_under_workbench, method="diloco"), ["workbench"], takes_turns=True) as ours,
        _started(_under_torchft, ["torchft"], takes_turns=True) as theirs,
    ):
        pairs = [(ours.take_turn(number), theirs.take_turn(number)) for number in range(WARM_TURNS + turns)]
    return _comparison("calm, method=diloco", pairs[WARM_TURNS:], CALM_RATIO_MIN, "95 % interval")


def with_straggler(runs: int = STRAGGLER_RUNS) -> list[Row]:
    def measure(launcher: Launcher, mode: str) -> Stretch:
        with _started(launcher, [mode, "--straggler"], takes_turns=False) as side:
            learners = side.steps((1 + STRAGGLER_PERIODS) * PERIOD)
        return [steps[PERIOD : len(steps) // PERIOD * PERIOD] for steps in learners]

    ours = partial(_under_workbench, fragments=PERIOD)
    pairs = [(measure(ours, "workbench"), measure(_under_torchft, "torchft")) for _ in range(runs)]
    return _comparison("one learner at half speed, default method", pairs, 1.0, "range")


def _comparison(name: str, pairs: list[tuple[Stretch, Stretch]], ratio_min: float, interval: str) -> list[Row]:
    ours, theirs = zip(*pairs, strict=True)
    ratio = spread_of([_tokens_per_s(own) / _tokens_per_s(other) for own, other in pairs])
    steps = [step for stretch in ours for learner_steps in stretch for step in learner_steps]
    share = sum(step.client_cpu_s for step in steps) / sum(step.step_cpu_s for step in steps)
    return [
        Row(f"{name}: workbench", statistics.median(map(_tokens_per_s, ours)), "tokens/s", None, True),
        Row("  torchft", statistics.median(map(_tokens_per_s, theirs)), "tokens/s", None, True),
        Row("  workbench over torchft, median, at least", ratio.middle, "ratio", ratio_min, ratio.middle >= ratio_min),
        Row(f"    {interval} of {len(pairs)} pairs, from", ratio.low, "ratio", None, True),
        Row("    to", ratio.high, "ratio", None, True),
        Row(
            "  CPU time of the client over the step's, at most",
            share,
            "ratio",
            CLIENT_SHARE_MAX,
            share <= CLIENT_SHARE_MAX,
        ),
    ]


def _tokens_per_s(stretch: Stretch) -> float:
    return sum(sum(step.tokens for step in steps) / (steps[-1].ended_s - steps[0].began_s) for steps in stretch)


@contextmanager
def _started(launcher: Launcher, arguments: list[str], takes_turns: bool) -> Iterator[RunningSide]:
    python = os.environ.get("TORCHFT_PYTHON")
    if not python:
        raise SystemExit("set TORCHFT_PYTHON to an interpreter with torch and torchft")
    with tempfile.TemporaryDirectory() as folder:
        logs = [Path(folder, f"steps-{learner}") for learner in range(LEARNERS)]
        turns = Path(folder, "turns")
        turns.touch()
        command = [python, str(SCRIPT), *arguments, *FLAGS, "--log", folder]
        if takes_turns:
            command += ["--turns", str(turns)]
        with launcher(command, Path(folder)) as is_running:
            try:
                yield RunningSide(logs, turns, is_running)
            finally:
                os.truncate(turns, PERIODS_MAX)  # a run stops only between two steps


@contextmanager
def _under_workbench(command: list[str], folder: Path, **settings: object) -> Iterator[Callable[[], bool]]:
    with wb.launch(script=command, out=folder / "run", learners=LEARNERS, sync_interval=PERIOD, **settings) as launched:
        yield lambda: launched.running


@contextmanager
def _under_torchft(command: list[str], folder: Path) -> Iterator[Callable[[], bool]]:
    environment = ALLOCATOR_SETTINGS | dict(os.environ)
    with subprocess.Popen(
        [ON_LOOPBACK, *command], env=environment, stderr=subprocess.DEVNULL, start_new_session=True
    ) as group:
        try:
            yield lambda: group.poll() is None
        finally:
            with suppress(ProcessLookupError):
                os.killpg(group.pid, signal.SIGKILL)


if __name__ == "__main__":
    print_rows(calm() if sys.argv[1:] == ["calm"] else run())
