"""Each fault twice: as a cluster causes it, and as the workbench injects it."""

import os
import signal
from collections.abc import Callable
from typing import Any, NamedTuple

from tests.engine.twins.harness import VICTIM, ClusterRun, WatchedRun

LASTS_S = 5.0
"""Length of the faults that end by themselves: well over the heartbeat limit, and well below the limit of a hang."""
RESTART_S = 0.5
"""Time after which the supervisor restarts a process that has crashed."""


class Twin(NamedTuple):
    """A fault from outside, and its injected twin.

    Attributes
    ----------
    kind, process : str
        The outage that both have to show.
    cause : callable
        Causes the fault from outside now, and ends it in time.
    fault : dict
        Arguments of `Run.inject`.
    """

    kind: str
    process: str
    cause: Callable[[Any], None]
    fault: dict[str, Any]

    def inject(self, watched: WatchedRun) -> None:
        watched.run.inject(**self.fault)


def suspend_learner(watched: WatchedRun) -> None:
    pid = watched.run.status()["learners"][VICTIM]["pid"]
    os.kill(pid, signal.SIGSTOP)
    watched.sleep_until(watched.now() + LASTS_S)
    os.kill(pid, signal.SIGCONT)


def block_data(watched: WatchedRun) -> None:
    switch = watched.switches / f"data-{VICTIM}"
    switch.touch()
    watched.sleep_until(watched.now() + LASTS_S)
    switch.unlink()


def block_step_for_good(watched: WatchedRun) -> None:
    (watched.switches / f"step-{VICTIM}-once").touch()


def kill_local_learner(watched: WatchedRun) -> None:
    os.kill(watched.run.status()["learners"][VICTIM]["pid"], signal.SIGKILL)


def kill_syncer(watched: WatchedRun) -> None:
    os.kill(watched.run.status()["syncer"]["pid"], signal.SIGKILL)


def kill_standalone_learner(cluster: ClusterRun) -> None:
    cluster.learners[VICTIM].kill()


def preempt_standalone_learner(cluster: ClusterRun) -> None:
    cluster.learners[VICTIM].process.terminate()


def partition_hosts(cluster: ClusterRun) -> None:
    with cluster.swallowing_packets():
        cluster.sleep_until(cluster.now() + LASTS_S)


STALL = Twin("suspension", "L1", suspend_learner, {"kind": "stall", "learner": VICTIM, "for_s": LASTS_S})
HANG = Twin("hang", "L1", block_data, {"kind": "hang", "learner": VICTIM, "for_s": LASTS_S})
ENDLESS_HANG = Twin("hang", "L1", block_step_for_good, {"kind": "hang", "learner": VICTIM, "for_s": 0})
CUT = Twin("partition", "L1", partition_hosts, {"kind": "cut", "learner": VICTIM, "for_s": LASTS_S})
KILL = Twin("death", "L1", kill_standalone_learner, {"kind": "kill", "learner": VICTIM, "down_s": 0})
CRASH = Twin("death", "L1", kill_local_learner, {"kind": "kill", "learner": VICTIM, "down_s": RESTART_S})
PREEMPTION = Twin("preemption", "L1", preempt_standalone_learner, {"kind": "preempt", "learner": VICTIM, "down_s": 0})
KILLED_SYNCER = Twin("death", "syncer", kill_syncer, {"kind": "kill_syncer", "down_s": RESTART_S})
