"""Runs of real processes with paced steps, to which a test can do from outside what a cluster does."""

import json
import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.engine.real_runs import GUARD_S, until
from workbench.engine.launch import Run, launch

VICTIM = 1
"""The learner that gets the faults."""
STEP_S = 0.1
START_GUARD_S = 5 * GUARD_S
"""Learners have a low priority, so on a busy machine they load for minutes."""

_launching = threading.Lock()  # a launch loads the custom model into this process


def write_config(place: Path, settings: dict[str, Any]) -> Path:
    """Copy the classifier to a folder, with switches of its own; return the file with the settings that train it.

    Learner 0 is slower than the others.
    """
    switches = place / "switches"
    switches.mkdir(parents=True)
    (switches / "slow-0").touch()
    source = Path(__file__).with_name("classifier.py").read_text()
    copy = place / "classifier.py"
    copy.write_text(source.replace('"no-switches"', repr(str(switches))))

    values = {
        "model.custom": f"{copy}:net",
        "data.custom": f"{copy}:batches",
        "fragments": 2,
        "sync_interval": 6,
        "quorum": 1,
        "eval_every": 0,
        "start_limit_s": START_GUARD_S,
        "machine.threads": 1,
        "machine.min_step_s": STEP_S,
        **settings,
    }
    path = place / "config.toml"
    path.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in values.items()))
    return path


class WatchedRun:
    """A run that has begun to train. Times are seconds from that moment, on the run's own clock."""

    def __init__(self, run: Run) -> None:
        self.run = run
        self.switches = run.path.parent / "switches"
        self._origin_s = -math.inf
        until(lambda: self._read_status().get("began_s") is not None, "training begins", START_GUARD_S)
        self._began_s: float = self._read_status()["began_s"]

    def _read_status(self) -> Any:
        asked_at = time.monotonic()
        status = self.run.status()
        # The supervisor reads its clock after the request was sent, so the latest estimate is the best.
        self._origin_s = max(self._origin_s, asked_at - status["elapsed_s"])
        return status

    def now(self) -> float:
        return time.monotonic() - self._origin_s - self._began_s

    def sleep_until(self, time_s: float) -> None:
        time.sleep(max(0.0, time_s - self.now()))


@contextmanager
def local_run(config: Path) -> Iterator[WatchedRun]:
    """Yield a run that starts its own learners, and then wait for its end."""
    with _launching:
        run = launch(config, config.with_name("run"), trust=True)
    with run:
        yield WatchedRun(run)
        run.wait(timeout_s=START_GUARD_S)
