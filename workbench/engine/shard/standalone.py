"""Standalone shard: one foreground process without a supervisor, which learns all about its run from the syncer."""

import logging
import signal
from functools import partial
from pathlib import Path
from typing import NamedTuple

from workbench.algorithms.warm_up import warm_up
from workbench.engine.processes import child
from workbench.engine.remote.auth import ServerKeys, check_listening, shard_keys
from workbench.engine.remote.failover_client import MirrorFollower
from workbench.engine.remote.handshake import SHARD_CALL, NamedTimeout, SyncerHandshake
from workbench.engine.shard.server import ShardPlace, ShardServer
from workbench.engine.transport.shard_messages import ShardSetup
from workbench.engine.watchdog.sidecar import start_sidecar
from workbench.protocol.records import label_of_shard
from workbench.supervisor.events import EVICTIONS
from workbench.supervisor.hangs import Hang, describe_hang
from workbench.tape.shard_folders import choose_scratch_folder
from workbench.utils import work_marks
from workbench.utils.interrupts import Terminated

logger = logging.getLogger(__name__)

PREEMPTED = "preempted; the run waits until this shard's command is typed again on this machine"


class ShardRequest(NamedTuple):
    """Instructions for a standalone shard."""

    shard: int
    address: str  # the syncer's ``tcp://HOST:PORT``, or the URL of its mirror
    listen: str  # where learners connect; empty for a free port on the route to the syncer
    keys: Path | None
    folder: Path | None  # for its fragments; None for one on this machine's disk
    patience_s: float  # longest time without a syncer
    trusts: bool  # whether it may execute the run's custom parts


class StandaloneShard:
    """One process of a standalone shard. `ConfigError` if its keys or its address cannot be used."""

    def __init__(self, request: ShardRequest) -> None:
        self._request = request
        self._label = label_of_shard(request.shard)
        self._keys = None if request.keys is None else shard_keys(request.keys, request.shard)
        if request.listen:
            check_listening(request.listen, None if self._keys is None else ServerKeys(self._keys.own, frozenset()))
        place = ShardPlace(
            request.shard, self._choose_folder, request.listen, self._keys, request.trusts, is_standalone=True
        )
        self.server = ShardServer(place, on_setup=self._begin_watch)
        self._is_watched = False
        self._has_notice = False

    def run(self) -> str:
        """Serve the syncer, and each that takes over from it; return why the run is over.

        `ConfigError` if a syncer refuses this shard, `NoAnswer` if there has been none for too long, and
        `Terminated` after a notice of preemption.
        """
        for number in child.NOTICES:
            signal.signal(number, self._take_notice)
        child.name_process(f"wb-{self._label}")
        warm_up()
        follower = None
        if not self._request.address.startswith("tcp://"):
            follower = MirrorFollower(self._request.address, 0, self._keys, self._label)
            follower.watched = self.server

        awaits_successor = False
        while True:
            work_marks.mark_loop(work_marks.Phase.IDLE)  # the wait for a syncer has its own limit
            address = self._find_syncer(follower, awaits_successor)
            farewell = self.server.serve(address, goes_on=partial(_is_newest, follower))
            awaits_successor = False
            if farewell is None and self._has_notice:
                raise Terminated(PREEMPTED)
            if farewell is None:
                continue
            if follower is not None and not self._has_notice:
                follower.refresh()  # a syncer that was fenced may have ended its own copy of the run
                awaits_successor = farewell.reason in EVICTIONS or follower.has_successor
            if not awaits_successor:
                self.server.leave(farewell)
                return farewell.reason

    def _take_notice(self, number: int, frame: object) -> None:
        if not self.server.welcomed:
            raise Terminated(PREEMPTED)
        self._has_notice = True
        self.server.take_notice()

    def _find_syncer(self, follower: MirrorFollower | None, awaits_successor: bool) -> str:
        """Wait until a syncer answers, and return its address."""
        patience = NamedTimeout("--patience", self._request.patience_s)
        if follower is not None:
            return follower.find(SHARD_CALL.claims, follower.extend_patience(patience), bool, awaits_successor).address
        SyncerHandshake(self._request.address, self._keys, 0, patience, self._label).agree(SHARD_CALL.claims)
        return self._request.address

    def _choose_folder(self, run_name: str) -> Path:
        return self._request.folder or choose_scratch_folder(run_name, self._request.shard)

    def _begin_watch(self, setup: ShardSetup) -> None:
        if not self._is_watched:
            self._is_watched = True
            start_sidecar(self._label, setup.hang_limit_s, report=_report_hang, part="merger")


def _is_newest(follower: MirrorFollower | None) -> bool:
    """Return whether no standby has taken over from the syncer that this shard serves."""
    return follower is None or not follower.has_moved()


def _report_hang(hang: Hang) -> None:
    logger.error("%s; the stacks of its threads follow", describe_hang(hang))
