"""Standalone learner: one foreground process without a supervisor and without a run folder.

The command is ``python -m workbench.engine.remote.standalone_learner FD``, where the file FD holds a `JoinSettings`.
``workbench learner`` execs this module, so that environment variables which are read only at process start take
effect. JAX is loaded once the syncer has agreed to the configuration. Initial weights and corpus are made here and
compared by digest.
"""

import logging
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Sequence
from contextlib import closing, nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from workbench.config import RunConfig, from_toml, registry
from workbench.config.capabilities import sets_length, steps_in_process
from workbench.config.custom_code.array_files import take_over
from workbench.config.footprint import Work
from workbench.config.layouts import get_mesh, make_all_like
from workbench.config.script_trust import trust_command
from workbench.config.sizes import ModelSizes
from workbench.datasets import Corpus, corpus_of
from workbench.datasets.prepare import resolve
from workbench.engine.processes import child, trees
from workbench.engine.processes.affinity import beside_steps, check_cores, place_of
from workbench.engine.processes.launchers import ROLES
from workbench.engine.remote.auth import ClientKeys, client_keys
from workbench.engine.remote.checkpoint_download import PartDownloader
from workbench.engine.remote.failover_client import MirrorFollower
from workbench.engine.remote.foreground_loop import DONE, LOST, SUPERSEDED, WRONG, ForegroundLoop
from workbench.engine.remote.handshake import (
    NamedTimeout,
    NoAnswer,
    SyncerHandshake,
    claims_of,
    data_claim,
    first_limit,
    script_claims,
    weights_claim,
)
from workbench.engine.remote.join_settings import JoinSettings
from workbench.engine.remote.loading_notices import announce_loading
from workbench.engine.remote.script_comparison import (
    LENGTH_CLAIMS,
    ScriptFacts,
    other_script_warning,
    require_same_start,
    script_differences,
)
from workbench.engine.transport.frames import WORD_MAX
from workbench.engine.transport.learner_end import LearnerWire
from workbench.engine.transport.state_server import check_peer_listen
from workbench.engine.watchdog.ending import HANG_SIGNAL
from workbench.engine.watchdog.scripts import leave_to_script_limits
from workbench.engine.watchdog.sidecar import start_sidecar
from workbench.errors import ConfigError
from workbench.protocol.learner.input_log import JournalledLearner
from workbench.protocol.learner.state import new_state
from workbench.protocol.learner.state_copy import restore
from workbench.protocol.records import label_of, process_of
from workbench.protocol.settings import LIMITS_MAX, fixed_settings_of, learner_settings_of
from workbench.protocol.syncer.membership import REMOVED
from workbench.protocol.syncer.unrecorded_steps import carry_over
from workbench.supervisor.events import EVICTIONS
from workbench.supervisor.hangs import Hang, describe_hang
from workbench.training.checkpoints.checkpoint_files import read_manifest
from workbench.training.checkpoints.disk_arrays import scratch_folder
from workbench.training.devices.environment import fingerprint
from workbench.training.devices.process_setup import LEARNER, prepare_process
from workbench.training.devices.room import Demand, check_room, refuse_oversized
from workbench.utils import work_marks
from workbench.utils.interrupts import Terminated, sigterm_as_interrupt
from workbench.utils.logs import NO_PREFIX, log_notes

if TYPE_CHECKING:
    from workbench.engine.learner.driver import LearnerDriver
    from workbench.engine.remote.multihost import LeaderHost
    from workbench.training.learner_arithmetic import LearnerArithmetic
    from workbench.training.trainer import Program

logger = logging.getLogger("workbench.engine.remote.standalone_learner")  # with python -m, __name__ is __main__

SHOWS_WITHIN_S = 2.0
"""Time after a failed collective within which the host that caused it is detected as gone [s]."""


@sigterm_as_interrupt()
@trees.reaping()
def main() -> int:
    """Train as the file on the command line says; return the exit code."""
    with open(int(sys.argv[1]), "rb") as file:
        joining = msgspec.json.decode(file.read(), type=JoinSettings)
    label = label_of(process_of(joining.learner))
    trees.begin_tree()
    child.name_process(f"wb-{label}")
    code = LOST
    left = ""
    step = 0
    try:
        registry.trust(joining.sources)
        take_over(joining.array_folder)
        config = from_toml(joining.config)
        start_sidecar(label, config.machine.hang_limit_s, report=partial(_report_hang, joining))
        work_marks.mark_loop(work_marks.Phase.IDLE)  # it waits for its syncer and its hosts, within limits of their own
        prepare_process(config, LEARNER, joining.learner, remote=True, hosts=joining.hosts)
        if joining.host:
            code, left = compute(joining)
        else:
            joiner = StandaloneLearner(joining)
            with leave_to_script_limits(config):
                code, left = joiner.run()
            step = joiner.step
    except ConfigError as error:
        code = WRONG
        left = str(error)
    except KeyboardInterrupt as interrupt:
        code = 128 + (signal.SIGTERM if isinstance(interrupt, Terminated) else signal.SIGINT)
        left = "interrupted before it took part"
    except OSError as error:
        code = LOST
        left = str(error)
    except Exception as error:
        if joining.debug:
            traceback.print_exc()
        left = f"unexpected {type(error).__name__}: {error} (--debug shows the traceback)"
    _report_outcome(joining, code, left, step)
    return code


def _report_outcome(joining: JoinSettings, code: int, line: str, step: int) -> None:
    label = label_of(process_of(joining.learner))
    logger.log(logging.INFO if code == DONE else logging.ERROR, "%s: %s", label, line)
    if joining.as_json:
        outcome = {"learner": joining.learner, "code": code, "line": line, "step": step}
        print(msgspec.json.encode(outcome).decode(), flush=True)


def _report_hang(joining: JoinSettings, hang: Hang) -> None:
    last_step = 0 if hang.step is None else hang.step - 1
    _report_outcome(joining, 128 + HANG_SIGNAL, f"{describe_hang(hang)}; the stacks of its threads follow", last_step)


def compute(joining: JoinSettings) -> tuple[int, str]:
    """Run as a follower host of a multi-host learner; return exit code and last line."""
    from workbench.engine.remote.jax_service import start_jax
    from workbench.engine.remote.multihost import FollowerHost, host_claims

    config = from_toml(joining.config)
    where = (joining.host, joining.hosts, joining.coordinator)
    check_cores(config)
    limit = first_limit(config.connect_limit_s, joining.patience_s)
    with closing(FollowerHost(joining.learner, *where, _keys(joining))) as host:
        host.agree(host_claims(config, joining.learner, joining.hosts), limit)
        child.settle(ROLES["learner"].nice, place_of(config, joining.learner))
        start_jax(*where, get_mesh(config, joining.learner), limit)
        return host.run(make_all_like(config, joining.learner))


def _keys(joining: JoinSettings) -> ClientKeys | None:
    return client_keys(Path(joining.keys), joining.learner) if joining.keys else None


class StandaloneLearner:
    """One incarnation of a standalone learner; `ConfigError` if configuration, keys or cores are invalid."""

    def __init__(self, joining: JoinSettings) -> None:
        self.joining = joining
        self.config: RunConfig = from_toml(joining.config)
        trust_command(self.config.script)  # typed or admitted on this machine; no syncer can send a command
        self.keys = _keys(joining)
        check_cores(self.config)
        check_peer_listen(self.config.peer_listen)
        refuse_oversized(self._demand())
        self.limit = first_limit(self.config.connect_limit_s, joining.patience_s)
        self.finding = SyncerHandshake(joining.address, self.keys, joining.learner, self.limit)
        self.follower: MirrorFollower | None = None
        self.driver: LearnerDriver | None = None
        self.hosts: LeaderHost | None = None
        self._script_difference = ""

    @property
    def step(self) -> int:
        return self.driver.machine.state.n if self.driver is not None else 0

    def run(self) -> tuple[int, str]:
        """Gather the learner's hosts, take part; return exit code and last line."""
        if self.joining.hosts == 1:
            return self._take_part()
        from workbench.engine.remote.jax_service import start_jax
        from workbench.engine.remote.multihost import LeaderHost, host_claims

        count = self.joining.hosts
        address = self.joining.coordinator
        self.hosts = LeaderHost(count, address, self.keys, host_claims(self.config, self.joining.learner, count))
        code = LOST
        line = "it has failed"
        try:
            self.hosts.gather(self.limit)
            start_jax(0, count, address, get_mesh(self.config, self.joining.learner), self.limit)
            code, line = self._take_part()
        except (ConfigError, NoAnswer) as error:
            code = WRONG if isinstance(error, ConfigError) else LOST
            line = str(error)
        except Exception:
            line = self.hosts.poll(SHOWS_WITHIN_S)  # a collective fails when one of its hosts is gone
            if not line:
                raise
        finally:
            self.hosts.close(code, line)
        return code, line

    def _take_part(self) -> tuple[int, str]:
        """Find the syncer, agree, prepare, train until the learner leaves."""
        # Agreed in three stages, cheapest first, so that a wrong setting is refused before the corpus is read and the
        # step is compiled.
        claims = claims_of(self.config, self.joining.learner)
        if not sets_length(self.config):
            claims = {key: value for key, value in claims.items() if key not in LENGTH_CLAIMS}
        if self.joining.address.startswith("tcp://"):
            self.finding.agree(claims)
        else:
            self.follower = MirrorFollower(self.joining.address, self.joining.learner, self.keys)
            self.finding = self.follower.find(claims, self.limit)
        beside = beside_steps(self.config)
        child.settle(ROLES["learner"].nice, place_of(self.config, self.joining.learner))
        with announce_loading(self.finding):
            corpus = corpus_of(self.config)
            self.config = resolve(self.config, corpus)
            self._agree(claims := claims | data_claim(corpus))
            arithmetic, claim = (
                self._arithmetic(corpus) if steps_in_process(self.config) else self._script_arithmetic(corpus)
            )
        self._agree(claims := claims | claim)
        self.finding.compare_fingerprint(fingerprint())
        # After compiling, so that XLA's threads stay on the step's cores; before the wire starts its own threads.
        step_cores = child.move_aside(beside)
        with (
            tempfile.TemporaryDirectory(prefix="workbench-learner-", dir=scratch_folder()) as scratch,
            closing(arithmetic),
        ):
            return self._serve_syncers(arithmetic, claims, step_cores, Path(scratch))

    def _demand(self, sizes: ModelSizes | None = None) -> Demand:
        # Of a learner over several hosts, only the copies beside its devices are certainly on this one.
        config = make_all_like(self.config, self.joining.learner)
        return Demand(config, Work.LEARNER, sizes, on_accelerator=True if self.joining.hosts > 1 else None)

    def _checked(self, program: Program) -> Program:
        """Return a program for which this host has memory."""
        from workbench.training.programs import program_sizes

        log_notes(logger, [check_room(self._demand(program_sizes(program)))], logging.WARNING)
        return program

    def _agree(self, claims: dict[str, str]) -> None:
        """Have the syncer compare claims; one that is followed through its mirror may have changed meanwhile."""
        if self.follower is None:
            self.finding.agree(claims)
        else:
            self.finding = self.follower.find(claims, self.limit)

    def _arithmetic(self, corpus: Corpus) -> tuple[LearnerArithmetic, dict[str, str]]:
        """Return the learner with the run's initial weights, made here, and the claim of their digest."""
        from workbench.engine.learner.process import compiled_arithmetic
        from workbench.training.checkpoints.frozen_file import initial_digest
        from workbench.training.devices.multihost import MultiHostProgram
        from workbench.training.program import TrainingProgram
        from workbench.training.tensors.initial_weights import initial_weights

        config = self.config
        learner = self.joining.learner
        hosts = self.hosts
        if hosts is None:
            program = self._checked(TrainingProgram(config, corpus, mesh=get_mesh(config, learner)))
        else:
            program = MultiHostProgram(config, corpus, hosts=hosts.count, send=hosts.send, learner=learner)
        # The first step of several hosts waits until all of them have loaded their data.
        with work_marks.working("step", kind=None) if hosts is None else nullcontext():
            arithmetic = compiled_arithmetic(config, learner, corpus, program_of=lambda config, corpus: program)
        weights = initial_weights(config)
        arithmetic.state.load(weights)
        return arithmetic, weights_claim(initial_digest(weights, arithmetic.program.frozen))

    def _script_arithmetic(self, corpus: Corpus) -> tuple[LearnerArithmetic, dict[str, str]]:
        """Return the learner of a script whose tensors the syncer has compared, and the claims of its length.

        Its weights are the script's own; the syncer sends the run's before the first step.
        """
        from workbench.engine.learner.process import compiled_arithmetic
        from workbench.training.script.program import ScriptProgram

        config = self.config
        learner = self.joining.learner
        folder = Path(self.joining.orphans, self.finding.facts.run_id.partition(".")[0])
        program = ScriptProgram.first_copy(
            config, corpus, config.machine.threads, learner, begins_run=True, source=folder
        )
        self._checked(program)
        for claims in script_claims(program.fragmentation, program.description.frozen_digest):
            self._agree(claims)
        program.train_in(folder)
        self.config = config = program.config
        self._compare_script(program)
        length = {key: claims_of(config)[key] for key in LENGTH_CLAIMS}
        self._agree(length)
        logger.info("the script's log and files are in %s", folder, extra=NO_PREFIX)
        arithmetic = compiled_arithmetic(config, learner, corpus, program_of=lambda config, corpus: program)
        arithmetic.state.load(program.initial_weights(config))
        return arithmetic, length

    def _compare_script(self, program: Program) -> None:
        """Say how this learner's script differs from the syncer's; `ConfigError` if it begins elsewhere."""
        if not self.finding.facts.script:  # the syncer is of an earlier release
            return
        syncer = msgspec.json.decode(self.finding.facts.script, type=ScriptFacts)
        own = msgspec.convert(program.header(self.config)["script"], ScriptFacts)
        require_same_start(syncer, own)
        self._script_difference = "; ".join(script_differences(syncer, own).values())
        if self._script_difference:
            logger.warning("%s", other_script_warning(self.joining.learner, self._script_difference))

    def _serve_syncers(
        self, arithmetic: LearnerArithmetic, claims: dict[str, str], step_cores: Sequence[int], scratch: Path
    ) -> tuple[int, str]:
        """Train for the syncer, and for each that takes over from it; save the state if none is left."""
        follower = self.follower
        poll_hosts = self.hosts.poll if self.hosts is not None else str
        patience = NamedTimeout("--patience", self.joining.patience_s)
        if follower is not None:
            patience = follower.extend_patience(patience)
        limit = self.limit
        while True:
            self.driver = driver = self._driver(arithmetic, step_cores, scratch)
            moved = bool if follower is None else follower.has_moved
            staying = ForegroundLoop(driver, self.finding.address, limit, patience.seconds, poll_hosts, moved)
            if follower is not None:
                follower.watched = driver.machine.state
            code, line = staying.run()
            if follower is None or not self._expects_successor(staying, follower):
                break
            driver.halt()
            logger.info("%s looks for the next syncer through %s", staying.label, follower.url, extra=NO_PREFIX)
            staying.orphaned = True
            follower.watched = None
            try:
                self.finding = follower.find(claims, patience, staying.is_interrupted, successor=True)
            except (NoAnswer, ConfigError) as error:
                code = 128 + staying.signal if staying.signal else LOST
                line = str(error)
                break
            # The successor resumes from its own weights, and this learner joins it as a new process would.
            arithmetic.state.load(arithmetic.program.initial_weights(self.config))
            limit = patience
        return code, f"{line}; {self._save(arithmetic)}" if staying.orphaned else line

    def _expects_successor(self, staying: ForegroundLoop, follower: MirrorFollower) -> bool:
        if staying.signal or staying.driver.left in (REMOVED, SUPERSEDED):
            return False
        if staying.driver.left:
            follower.refresh()  # a syncer that was fenced may have ended its own copy of the run
            return staying.driver.left in EVICTIONS or follower.has_successor
        return staying.has_moved

    def _driver(self, arithmetic: LearnerArithmetic, step_cores: Sequence[int], scratch: Path) -> LearnerDriver:
        """Return a new incarnation of this learner, which is a new process to the protocol.

        After a rollback it starts from its part of the checkpoint, as the processes of any resumed run do.
        """
        from workbench.engine.learner.driver import LearnerDriver
        from workbench.engine.learner.process import identity, script_identity

        config = self.config
        learner = self.joining.learner
        finding = self.finding
        hosts = self.hosts
        number = max(finding.facts.number, time.time_ns() // 1000)  # rises, whatever the clocks of the machines say
        state = new_state(learner, number, fixed_settings_of(config), learner_settings_of(config))
        state.identity = identity(config, learner) | ({} if hosts is None else {"host": hosts.names})
        state.identity |= script_identity(arithmetic.program)
        if self._script_difference:
            state.identity["other_script"] = self._script_difference[:WORD_MAX]
        if self.driver is not None:
            state.identity["previous_step"] = self.step
            state.identity["clock_shift_ns"] = max(0, finding.origin_ns - self.driver.origin_ns)
            carry_over(self.driver.machine.state, state)
        checkpoint_dir = scratch / "snapshots"
        shutil.rmtree(checkpoint_dir, ignore_errors=True)
        facts = finding.facts
        work_marks.note_earlier_step(facts.step_ns / 1e9)
        downloader = None
        if facts.serves_parts:
            limit_s = LIMITS_MAX * config.state_limit_s
            downloader = PartDownloader(finding.address, self.keys, facts.run_id, learner, limit_s)
        if self.follower is not None and (part := self.follower.download_part(scratch)):
            restore(state, part[1], part[0])
        elif downloader is not None and facts.restore >= 0 and downloader.download(checkpoint_dir, facts.restore):
            manifest = read_manifest(checkpoint_dir, facts.restore)
            restore(state, manifest["learners"][str(learner)]["facts"], facts.restore)
        sizes = list(arithmetic.fragmentation.sizes)
        wire = LearnerWire(finding.facts.run_id, sizes, learner, number, finding.address, keys=self.keys)
        machine = JournalledLearner(state)
        return LearnerDriver(machine, wire, arithmetic, finding.origin_ns, checkpoint_dir, step_cores, downloader)

    def _save(self, arithmetic: LearnerArithmetic) -> str:
        from workbench.engine.remote.orphaned_state import save_orphan

        assert self.driver is not None
        self.driver.halt()
        run_id = self.finding.facts.run_id.partition(".")[0]
        try:
            return f"its state is saved: {save_orphan(arithmetic, run_id, self.step, Path(self.joining.orphans))}"
        except OSError as error:
            return f"its state could not be saved: {error}"


if __name__ == "__main__":
    child.run_and_leave(main)
