"""Learners on a Ray cluster: Ray finds a place for each, where it is started and watched as on this machine.

The command is ``python -m workbench.engine.remote.ray_learners FD PARENT [--elastic]``: a process that speaks with the
cluster on the supervisor's behalf. Each learner has an actor, which starts its process on the node; when a node dies,
the learner has died. What learner and supervisor say to each other travels through the actor; what it says to the
syncer does not. The syncer's shards are started and watched in the same way.
"""

import logging
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

from workbench.config import registry, to_toml
from workbench.config.capabilities import steps_in_process
from workbench.config.layouts import with_meshes
from workbench.config.placeholders import script_keys
from workbench.datasets import corpus_of
from workbench.datasets.prepare import stored_data_files
from workbench.engine.processes import child, trees
from workbench.engine.processes.arguments import ProcessArguments
from workbench.engine.processes.launchers import ProcessSpec, begin
from workbench.engine.remote.auth import KEYS, SYNCER_NAME, client_keys, learner_name
from workbench.engine.remote.handshake import SyncerHandshake, data_claim, first_limit
from workbench.engine.remote.ray_messages import FromCluster, ToCluster
from workbench.engine.remote.ray_nodes import (
    CORPUS,
    alive,
    connected,
    needs_of,
    options_of,
    path_of_copy,
    refuse_others,
    travelling_corpus,
)
from workbench.engine.remote.ray_shards import ShardNodes
from workbench.engine.resume_request import RESUME_FILE
from workbench.engine.run_files import PLAN_FILE, read_config, trust_run
from workbench.engine.runtime_folder import RuntimeFolder
from workbench.engine.transport.control_link import ProcessLink, pair
from workbench.engine.watchdog.observer import OVERDUE_SHARE, ProcessObserver
from workbench.errors import ConfigError
from workbench.protocol.records import label_of, label_of_shard, process_of
from workbench.supervisor.events import ManagedProcess
from workbench.supervisor.hangs import HungPart
from workbench.supervisor.messages import ToLearner
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_files import MANIFEST, initial_path
from workbench.training.checkpoints.frozen_file import frozen_path
from workbench.training.devices.environment import fingerprint
from workbench.training.devices.placement import check_accelerator
from workbench.training.devices.process_setup import LEARNER, process_variables
from workbench.training.script.process import CopyPlace
from workbench.training.script.start import description_path
from workbench.utils.files import private, write_private
from workbench.utils.work_marks import ProgressBoard

logger = logging.getLogger(__name__)

TURN_S = 0.1
"""Longest wait for something to pass on, here and on the node [s]."""
GONE = "SIGKILL"
"""End of a learner whose node or actor is gone."""


class RemoteHandle(NamedTuple):
    """One incarnation of a learner or a shard on the cluster, as the supervisor reaches it."""

    link: ProcessLink[ToCluster, FromCluster]
    label: str

    def send(self, message: ToLearner) -> bool:
        return self.link.send({"label": self.label, "told": message})


class RayLauncher:
    """Launcher for learners and shards on the cluster; their pids mean nothing here, so ``pid`` stays 0."""

    def __init__(self, logs: Path, elastic: bool) -> None:
        self._log = logs / "ray.log"
        self.link: ProcessLink[ToCluster, FromCluster]
        self.link, child_end = pair()
        with child_end:
            words = (str(child_end.fileno()), str(os.getpid()), *(["--elastic"] if elastic else []))
            options: Any = {"stdin": subprocess.DEVNULL, "pass_fds": [child_end.fileno()]}
            self._process = child.start("workbench.engine.remote.ray_learners", *words, log=self._log, **options)

    @property
    def gone(self) -> str:
        """Line for a run that has lost the cluster."""
        return f"the Ray cluster is gone; start it again, then workbench resume goes on with the run; see {self._log}"

    def start(self, managed: ManagedProcess, arguments: ProcessArguments) -> None:
        managed.link = RemoteHandle(self.link, managed.label)
        self.link.send({"label": managed.label, "start": arguments})

    def signal(self, managed: ManagedProcess, name: str) -> None:
        """Signal a learner; SIGKILL also cancels an actor that is still pending."""
        self.link.send({"label": managed.label, "signal": int(signal.Signals[name])})

    def stop(self) -> None:
        self.link.close()
        try:
            self._process.wait(timeout=2.0)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait(timeout=5.0)


class NodeSlot:
    """Ray actor that runs one learner or shard as a subprocess, with the files that it needs of the run's folder."""

    def begin(
        self,
        files: dict[str, bytes],
        shared: dict[str, bytes],
        arguments: ProcessArguments,
        versions: dict[str, str],
        command_keys: dict[str, str],
    ) -> None:
        """Start the learner with its own files and those of all learners, each by its path in the run's folder.

        `ConfigError` if this node has other versions or another corpus than the run, or its syncer cannot be reached.
        """
        learner = arguments["learner"]
        run = self._make_folder({**shared, **files}, versions)
        os.environ.update(command_keys)
        trust_run(run)
        config = read_config(run)
        if (run / CORPUS).exists():
            config = config.set({"data.path": path_of_copy(config.data, run)})
            self._write({"config.toml": to_toml(config).encode()})
        claim = data_claim(corpus_of(config, run))  # first: tokenizing may outlast the limit
        limit = first_limit(config.connect_limit_s, config.connect_limit_s)
        finding = SyncerHandshake(arguments["listen"], client_keys(run / KEYS, learner), learner, limit)
        finding.agree(claim)
        arguments |= {
            "run": str(run),
            "address": arguments["listen"],
            "keys": str(run / KEYS),
            "run_id": finding.facts.run_id,
            "origin_ns": finding.origin_ns,
            "beside": [],
        }
        config = with_meshes(config, {learner: arguments["mesh"]})
        config = config.set({"machine.devices": "auto"})  # Ray has chosen them, and shows this actor no others
        check_accelerator(config)
        variables = process_variables(config, LEARNER, learner, remote=True)
        label = label_of(process_of(learner))
        if not steps_in_process(config):  # what the script prints travels with the learner's log
            script_log = CopyPlace(label, learner, run).log
            script_log.parent.mkdir(exist_ok=True)
            script_log.symlink_to(self.log)
        order = ProcessSpec("learner", label, str(self.log), (), variables, arguments)
        self._start_process(order, config.machine.hang_limit_s, "frozen", finding.facts.step_ns / 1e9)

    def begin_shard(self, files: dict[str, bytes], arguments: ProcessArguments, versions: dict[str, str]) -> None:
        """Start a shard with the run's configuration and its keys. `ConfigError` if this node has other versions."""
        run = self._make_folder(files, versions)
        config = read_config(run)
        arguments |= {"run": str(run), "address": arguments["listen"], "keys": str(run / KEYS)}
        variables = process_variables(config, "shard", remote=True)
        order = ProcessSpec("shard", label_of_shard(arguments["shard"]), str(self.log), (), variables, arguments)
        self._start_process(order, config.machine.hang_limit_s, "merger")

    def _make_folder(self, files: dict[str, bytes], versions: dict[str, str]) -> Path:
        refuse_others(fingerprint(device=False), versions, socket.gethostname())
        RuntimeFolder.sweep()
        self.runtime = RuntimeFolder.create()
        self.run = self.runtime.path / "run"
        self._write(files)
        self.log = self.run / "process.log"
        self.logged = 0
        return self.run

    def _start_process(self, order: ProcessSpec, floor_s: float, part: HungPart, earlier_step_s: float = 0.0) -> None:
        """Start a process, and watch it for hangs unless ``floor_s`` is 0."""
        board_path = self.runtime.path / "progress"
        board = ProgressBoard(path=board_path)
        board.note_earlier_step(earlier_step_s)
        if floor_s:
            order.arguments["board"] = str(board_path)
        self.process, (self.link,) = begin([order], self.log)
        self.observer: ProcessObserver | None = None
        if floor_s:
            self.observer = ProcessObserver(board, self.process.pid, name=order.label, part=part, floor_s=floor_s)
        self.is_stalled = False  # by an injected fault
        self.is_overdue = False
        self.news: list[FromCluster] = [{"started": {"host": socket.gethostname(), "pid": self.process.pid}}]

    def _write(self, files: dict[str, bytes]) -> None:
        for name, content in files.items():
            (self.run / name).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_private(self.run / name, content)

    def turn(
        self, messages: list[ToLearner], signals: list[int], files: dict[str, bytes]
    ) -> tuple[list[FromCluster], bytes]:
        """Pass on messages, signals and new files; return what has become of the learner, what it says and has
        printed since.
        """
        self._write(files)
        for message in messages:
            self.link.send(message)
        self.link.flush()
        for number in signals:
            self.process.send_signal(number)
            trees.pass_on_signal(self.process.pid, number)
            if number in (signal.SIGSTOP, signal.SIGCONT):
                self.is_stalled = number == signal.SIGSTOP
        if not self.link.closed:
            select.select([self.link], [], [], TURN_S)
        # Polled before the link is read, so that the last messages of a process are passed on before its end.
        code = self.process.poll()
        news = self.news
        self.news = []
        news.extend({"said": message} for message in self.link.read())
        news.extend(self._look_for_hang())
        output = self._new_output()
        if code is not None:
            news.append({"ended": child.how_ended(code)})
            self.runtime.remove()
        return news, output

    def _look_for_hang(self) -> list[FromCluster]:
        """Return what the supervisor has to know of the learner's progress; it is the supervisor that ends it."""
        if self.observer is None or self.is_stalled or not self.observer.is_due:
            return []
        self.observer.look()
        if (verdict := self.observer.find_hang()) is not None:
            return [{"hung": list(verdict.hang)}]
        was_overdue = self.is_overdue
        overdue = self.observer.find_hang(OVERDUE_SHARE)
        self.is_overdue = overdue is not None
        if overdue is not None:
            return [{"overdue": list(overdue.hang)}]
        return [{"overdue": None}] if was_overdue else []

    def _new_output(self) -> bytes:
        with open(self.log, "rb") as file:
            file.seek(self.logged)
            output = file.read()
        self.logged += len(output)
        return output


class RayIncarnation:
    """One incarnation of a learner, from its pending actor to its exit; ``parts`` are its custom parts."""

    def __init__(self, actor: Any, answer: Any, log: Path, parts: set[Path]) -> None:
        self.actor = actor
        self.answer = answer
        self.log = log
        self.parts = parts
        self.messages: list[ToLearner] = []
        self.signals: list[int] = []
        self.placed = False


class RayLearners:
    """Learners of a run on the cluster; if ``elastic``, one more is asked for when a node joins, unless one waits
    for a place.
    """

    def __init__(self, ray: Any, link: ProcessLink[FromCluster, ToCluster], elastic: bool) -> None:
        self.ray = ray
        self.link = link
        self.elastic = elastic
        self.incarnations: dict[str, RayIncarnation] = {}  # by label
        self._shard_nodes = ShardNodes(ray)
        self.nodes = alive(ray)
        self.run = Path()
        self._parts: set[Path] = set()

    def serve(self) -> int:
        while not self.link.closed:
            select.select([self.link], [], [], TURN_S / 2)
            for message in self.link.read():
                self._take(message["label"], message)
            for label, incarnation in list(self.incarnations.items()):
                self._turn(label, incarnation)
            if self.elastic:
                self._look_for_nodes()
            self.link.flush()
        return 0

    def _take(self, label: str, message: ToCluster) -> None:
        if "start" in message:
            self._start(label, message["start"])
        elif label in self.incarnations and "signal" in message:
            self.incarnations[label].signals.append(message["signal"])
        elif label in self.incarnations:
            self.incarnations[label].messages.append(message["told"])

    @cached_property
    def _shared(self) -> Any:
        """Reference in Ray's object store to initial weights, frozen tensors, tokenizer, arrays and a small corpus."""
        files = {str(initial_path(Path())): initial_path(self.run), **travelling_corpus(read_config(self.run))}
        files |= stored_data_files(self.run)
        files |= {str(path.relative_to(self.run)): path for path in (self.run / registry.ARRAYS).glob("*.npy")}
        if description_path(self.run).exists():  # a script makes its frozen tensors itself
            files[str(description_path(Path()))] = description_path(self.run)
        elif frozen_path(self.run).exists():
            files[str(frozen_path(Path()))] = frozen_path(self.run)
        return self.ray.put({name: path.read_bytes() for name, path in files.items()})

    def _custom_parts(self) -> set[Path]:
        """Return the sources of custom parts, and the arrays of those that were set while the run goes on."""
        sources = {path.relative_to(self.run) for path in (self.run / registry.FOLDER).glob("*.py")}
        if sources - self._parts:
            self._parts = sources | set(map(Path, registry.later_arrays(self.run)))
        return set(self._parts)

    def _start(self, label: str, arguments: ProcessArguments) -> None:
        self.run = Path(arguments["run"])
        parts = self._custom_parts()
        versions = fingerprint(device=False)  # of the workbench here, which may be newer than that which began the run
        if "shard" in arguments:
            actor, answer = self._start_shard(label, arguments, versions)
        else:
            actor, answer = self._start_learner(arguments, parts, versions)
        self.incarnations[label] = RayIncarnation(actor, answer, RunFolder(self.run).logs / f"{label}.log", parts)

    def _read_start_files(self, key_name: str) -> dict[str, bytes]:
        keys = [Path(KEYS, f"{key_name}.key"), Path(KEYS, f"{SYNCER_NAME}.public")]
        return self._contents([Path("config.toml"), *keys])

    def _start_shard(self, label: str, arguments: ProcessArguments, versions: dict[str, str]) -> tuple[Any, Any]:
        """Return a new actor and its first answer. It takes no learner's place, without which the run would stand."""
        is_resume = (self.run / RESUME_FILE).exists()
        strategy = self._shard_nodes.choose_strategy(self.run, arguments["shard"], is_resume)
        actor = self.ray.remote(num_cpus=0, scheduling_strategy=strategy)(NodeSlot).remote()
        return actor, actor.begin_shard.remote(self._read_start_files(label), arguments, versions)

    def _start_learner(
        self, arguments: ProcessArguments, parts: set[Path], versions: dict[str, str]
    ) -> tuple[Any, Any]:
        learner = arguments["learner"]
        files = self._read_start_files(learner_name(learner)) | self._contents([Path(PLAN_FILE), *parts])
        if arguments["restore"] is not None:  # the learner downloads the arrays from the syncer
            with suppress(FileNotFoundError):  # a newer checkpoint has replaced this one; peers have the state too
                files |= self._contents([Path("snapshots", str(arguments["restore"]), MANIFEST)])
        config = read_config(self.run)
        needs = needs_of(with_meshes(config, {learner: arguments["mesh"]}), self.ray, learner)
        actor = self.ray.remote(**options_of(needs), scheduling_strategy="SPREAD")(NodeSlot).remote()
        return actor, actor.begin.remote(files, self._shared, arguments, versions, script_keys(config.script))

    def _contents(self, paths: Iterable[Path]) -> dict[str, bytes]:
        return {str(path): (self.run / path).read_bytes() for path in paths}

    def _turn(self, label: str, incarnation: RayIncarnation) -> None:
        """Pass on what has come from the node, and what is to go there."""
        # Signals travel with `NodeSlot.turn`, which a pending actor never runs.
        if not incarnation.placed and signal.SIGKILL in incarnation.signals:
            self.ray.kill(incarnation.actor)
        if not self.ray.wait([incarnation.answer], timeout=0)[0]:
            return
        messages: list[FromCluster]
        try:
            messages, output = self.ray.get(incarnation.answer) or ([], b"")
        except self.ray.exceptions.RayError as error:
            cause = getattr(error, "cause", None)
            waited = not incarnation.placed and signal.SIGKILL in incarnation.signals
            line = str(cause or ("no place on the Ray cluster" if waited else "its node of the Ray cluster is gone"))
            messages = [{"said": {"failed": line}}, {"ended": "exit 2" if cause else GONE}]
            output = b""
        incarnation.placed = True
        with open(incarnation.log, "ab", opener=private) as log:
            log.write(output)
        for message in messages:
            self.link.send({"label": label, **message})
        if messages and "ended" in messages[-1]:
            self.ray.kill(incarnation.actor)
            del self.incarnations[label]
            return
        new = self._custom_parts() - incarnation.parts
        incarnation.parts |= new
        incarnation.answer = incarnation.actor.turn.remote(
            incarnation.messages, incarnation.signals, self._contents(new)
        )
        incarnation.messages = []
        incarnation.signals = []

    def _look_for_nodes(self) -> None:
        nodes = alive(self.ray)
        new = nodes.keys() - self.nodes
        self.nodes = {**self.nodes, **nodes}
        waiting = sum(not incarnation.placed for incarnation in self.incarnations.values())
        for _ in range(len(new) - waiting):
            self.link.send({"joined": True})


def main() -> int:
    """Serve the supervisor ``PARENT`` on the socket ``FD``."""
    link: ProcessLink[FromCluster, ToCluster] = ProcessLink(socket.socket(fileno=int(sys.argv[1])))
    child.die_with_parent(int(sys.argv[2]))
    child.name_process("wb-ray")
    try:
        return RayLearners(connected(), link, "--elastic" in sys.argv).serve()
    except ConfigError as error:
        logger.error("%s", error)
        return 2


if __name__ == "__main__":
    from workbench.engine.remote import ray_learners  # the nodes find the actor's class by the name of its module

    child.run_and_leave(ray_learners.main)
