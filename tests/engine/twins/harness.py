"""Runs of real processes with paced steps, to which a test can do from outside what a cluster does."""

from __future__ import annotations

import json
import math
import os
import shutil
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.engine.multihost_helpers import Command
from tests.engine.real_runs import GUARD_S, until
from tests.engine.remote.test_two_networks import FAR, NEAR, connected_hosts, ip
from workbench.config import ConfigError
from workbench.engine.launch import Run, attach, launch
from workbench.engine.run_files import CONTROL_FILE

LEARNERS = 3
VICTIM = 1
"""The learner that faults strike. Among standalone learners, it is alone on the far host."""
SLOW_LEARNER = 2
STEP_S = 0.1
START_GUARD_S = 5 * GUARD_S
"""Learners have a low priority, so on a busy machine they load for minutes."""
NOBODYS_MAC = "02:00:00:00:00:01"


def write_model(place: Path, model: str, has_slow_learner: bool) -> dict[str, Any]:
    """Copy the classifier to a folder, with switches of its own; return the settings that train it."""
    switches = place / "switches"
    switches.mkdir(parents=True)
    if has_slow_learner:
        (switches / f"slow-{SLOW_LEARNER}").touch()
    source = Path(__file__).with_name("classifier.py").read_text()
    copy = place / "classifier.py"
    copy.write_text(source.replace('"no-switches"', repr(str(switches))))
    return {
        "model.custom": f"{copy}:{model}",
        "data.custom": f"{copy}:batches",
        "learners": LEARNERS,
        "fragments": 2,
        "sync_interval": 6,
        "eval_every": 0,
        "start_limit_s": START_GUARD_S,
        "machine.threads": 1,
        "machine.min_step_s": STEP_S,
    }


def write_config(place: Path, settings: dict[str, Any]) -> Path:
    path = place / "config.toml"
    path.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
    return path


class WatchedRun:
    """A run that trains, with its clock. Times are in seconds on that clock, as those of its records are."""

    def __init__(self, run: Run, place: Path) -> None:
        self.run = run
        self.switches = place / "switches"
        self._origin_s = -math.inf
        until(lambda: self._read_status().get("began_s") is not None, "training begins", START_GUARD_S)
        self.began_s: float = self._read_status()["began_s"]

    def _read_status(self) -> Any:
        asked_at = time.monotonic()
        status = self.run.status()
        # The supervisor reads its clock after the request was sent, so the latest estimate is the best.
        self._origin_s = max(self._origin_s, asked_at - status["elapsed_s"])
        return status

    def now(self) -> float:
        return time.monotonic() - self._origin_s

    def sleep_until(self, time_s: float) -> None:
        time.sleep(max(0.0, time_s - self.now()))

    def find_pid(self, learner: int | None) -> int:
        """Return the pid of a learner, or with None that of the syncer."""
        status = self.run.status()
        return status["syncer"]["pid"] if learner is None else status["learners"][learner]["pid"]

    @contextmanager
    def suspended(self, *pids: int) -> Iterator[None]:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

    @contextmanager
    def switched_on(self, *names: str) -> Iterator[None]:
        for name in names:
            (self.switches / name).touch()
        try:
            yield
        finally:
            for name in names:
                (self.switches / name).unlink()


@contextmanager
def local_run(place: Path, settings: dict[str, Any]) -> Iterator[WatchedRun]:
    """Yield a run that starts its own learners, and then wait for its end."""
    with launch(write_config(place, settings), place / "run") as run:
        yield WatchedRun(run, place)
        run.wait(timeout_s=settings["until.seconds"] + GUARD_S)
    shutil.rmtree(place / "switches")  # replays need not be slow


class Cluster:
    """A syncer and standalone learners, on two hosts with networks of their own."""

    watched: WatchedRun

    def __init__(self, place: Path, settings: dict[str, Any], hosts: Sequence[str], cleanup: ExitStack) -> None:
        self.place = place
        self.near, self.far = hosts
        self._cleanup = cleanup
        self._flags = ["--config", str(write_config(place, settings)), "--keys", "keys"]
        self._commands = 0
        self.address = f"tcp://{NEAR}:5601"
        self.syncer = self.start(self.near, "syncer", "--listen", self.address, "--out", "run", *self._flags)
        until(self._is_listening, "the syncer listens")
        self.learners = [self.start_learner(learner) for learner in range(settings["learners"])]
        self.watched = WatchedRun(attach(place / "run"), place)

    def _is_listening(self) -> bool:
        assert self.syncer.process.poll() is None, self.syncer.output
        try:
            return (self.place / "run" / CONTROL_FILE).exists() and bool(attach(self.place / "run").status()["address"])
        except ConfigError:
            return False

    def start(self, host: str, *words: str) -> Command:
        self._commands += 1
        command = Command(self.place, f"{self._commands}-{words[0]}", *words, within=["ip", "netns", "exec", host])
        self._cleanup.callback(command.kill)
        return command

    def start_learner(self, learner: int) -> Command:
        host = self.far if learner == VICTIM else self.near
        return self.start(host, "learner", "--connect", self.address, "--learner", str(learner), *self._flags)

    def swallow_packets(self, *senders: str) -> None:
        """Let all that these hosts send vanish on the cable: no error, no FIN and no RST tells either end."""
        for host in senders:
            ip("-n", host, "neighbour", "replace", self._other_end(host), "lladdr", NOBODYS_MAC, "dev", "cable")

    def deliver_packets(self, *senders: str) -> None:
        for host in senders:
            ip("-n", host, "neighbour", "delete", self._other_end(host), "dev", "cable")

    def _other_end(self, host: str) -> str:
        return FAR if host == self.near else NEAR


@contextmanager
def cluster_run(place: Path, settings: dict[str, Any]) -> Iterator[Cluster]:
    """Yield a run with standalone learners, and then wait for its end."""
    with ExitStack() as cleanup:
        cluster = Cluster(place, settings, cleanup.enter_context(connected_hosts()), cleanup)
        yield cluster
        assert cluster.syncer.process.wait(settings["until.seconds"] + GUARD_S) == 0, cluster.syncer.output
    shutil.rmtree(place / "switches")
