"""Runs of real processes with paced steps, to which a test can do from outside what a cluster does."""

import json
import math
import threading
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

VICTIM = 1
"""The learner that gets the faults. Among standalone learners, it is alone on the far host."""
STEP_S = 0.1
START_GUARD_S = 5 * GUARD_S
"""Learners have a low priority, so on a busy machine they load for minutes."""
NOBODYS_MAC = "02:00:00:00:00:01"

_launching = threading.Lock()  # a launch loads the custom model into this process


def write_config(place: Path, model: str, settings: dict[str, Any]) -> Path:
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
        "model.custom": f"{copy}:{model}",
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
        run = launch(config, config.with_name("run"))
    with run:
        yield WatchedRun(run)
        run.wait(timeout_s=START_GUARD_S)


class ClusterRun(WatchedRun):
    """A run whose syncer and standalone learners are on two hosts with networks of their own."""

    def __init__(self, run: Run, hosts: Sequence[str], learners: Sequence[Command]) -> None:
        super().__init__(run)
        self.learners = learners
        self._addresses = {hosts[0]: FAR, hosts[1]: NEAR}  # to which each host sends

    @contextmanager
    def swallowing_packets(self) -> Iterator[None]:
        """Let all packets vanish on the cable: no error, no FIN and no RST tells either end."""
        for host, address in self._addresses.items():
            ip("-n", host, "neighbour", "replace", address, "lladdr", NOBODYS_MAC, "dev", "cable")
        yield
        for host, address in self._addresses.items():
            ip("-n", host, "neighbour", "delete", address, "dev", "cable")


@contextmanager
def cluster_run(config: Path, learners: int) -> Iterator[ClusterRun]:
    """Yield a run with standalone learners, and then wait for its end."""
    address = f"tcp://{NEAR}:5601"
    folder = config.with_name("run")
    with connected_hosts() as (near, far), ExitStack() as cleanup:

        def start(host: str, name: str, *words: str) -> Command:
            common = ("--config", str(config), "--keys", "keys")
            command = Command(config.parent, name, *words, *common, within=["ip", "netns", "exec", host])
            cleanup.callback(command.kill)
            return command

        def start_learner(learner: int) -> Command:
            host = far if learner == VICTIM else near
            return start(host, f"L{learner}", "learner", "--connect", address, "--learner", str(learner))

        syncer = start(near, "syncer", "syncer", "--listen", address, "--out", str(folder))
        until(lambda: _is_listening(folder) or syncer.process.poll() is not None, "the syncer listens", START_GUARD_S)
        assert syncer.process.poll() is None, syncer.output
        started = [start_learner(learner) for learner in range(learners)]
        yield ClusterRun(attach(folder), (near, far), started)
        assert syncer.process.wait(START_GUARD_S) == 0, syncer.output


def _is_listening(folder: Path) -> bool:
    try:
        return bool(attach(folder).status()["address"])
    except ConfigError:
        return False
