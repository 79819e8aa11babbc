"""Syncer process: its machine in real time, and the supervisor's requests."""

import logging
import math
import os
import shutil
import threading
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from workbench.algorithms.buffer_size import check_buffer_fits
from workbench.algorithms.fragments import Fragmentation
from workbench.algorithms.part_loading import load_parts
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.algorithms.time_limit import limit_calls
from workbench.config import RunConfig, registry
from workbench.config.checkpoint_schedule import autosave_interval_s
from workbench.config.custom_limits import check_batch_change
from workbench.config.idle_settings import idle_notes
from workbench.config.script_limits import check_changes
from workbench.engine.part_warnings import note_changed_variables
from workbench.engine.processes.arguments import ProcessArguments
from workbench.engine.remote.auth import (
    read_listening,
)
from workbench.engine.remote.checkpoint_download import serve_chunk
from workbench.engine.remote.handshake import SHARD_CALL, STANDBY_CALL
from workbench.engine.run_files import read_config
from workbench.engine.syncer.driver import SyncerDriver, SyncerRestart
from workbench.engine.syncer.handshake_responder import HandshakeResponder
from workbench.engine.syncer.lease_gate import LeaseGate
from workbench.engine.syncer.mergers import MergeProcesses, Merger, MergeThread, mapped_arithmetic
from workbench.engine.syncer.remote_shards import RemoteShards, join_shard_parts
from workbench.engine.syncer.shard_setup import open_shards
from workbench.engine.syncer.slot_copier import write_back
from workbench.engine.syncer.update_sender import FatalSyncerError
from workbench.engine.syncer.write_behind import WriteBehind
from workbench.engine.telemetry import TelemetrySender
from workbench.engine.transport.control_link import ProcessLink
from workbench.engine.transport.frames import RunInfo, RunInfoRequest
from workbench.engine.transport.incoming_states import StateFolder
from workbench.engine.transport.link_faults import report_uses
from workbench.engine.transport.shard_messages import AdmitLearner, Farewell
from workbench.engine.transport.syncer_end import RefusalLog, SyncerWire
from workbench.errors import ConfigError
from workbench.faults.active import read_use
from workbench.health.monitor import HealthMonitor
from workbench.protocol import events as ev
from workbench.protocol.details import CheckpointCut
from workbench.protocol.records import Record, label_of_shard
from workbench.protocol.rules import NEWEST
from workbench.protocol.same_data import watches_same_data
from workbench.protocol.settings import (
    SECOND,
    check_live_rate,
    live_value,
    values_in_force,
)
from workbench.protocol.syncer import machine as syncer
from workbench.protocol.syncer.budget import is_evaluation_due
from workbench.protocol.syncer.guards import expected_learners
from workbench.protocol.syncer.loading_learners import is_awaitable
from workbench.protocol.syncer.membership import next_learner
from workbench.protocol.syncer.policy import takeover_notes
from workbench.protocol.syncer.revisions import refusal_of
from workbench.protocol.syncer.shards import count_shards, list_missing
from workbench.protocol.syncer.state import SyncerState
from workbench.protocol.syncer_status import SyncerStatus
from workbench.supervisor.events import EVICTIONS, RESTART_CODE
from workbench.supervisor.messages import EvaluateMessage, FromSyncer, SyncerAnswer, ToSyncer
from workbench.tape.checkpoints.history import RunHistory
from workbench.tape.checkpoints.history_file import catch_up, read_history, recorded_digests
from workbench.tape.checkpoints.journal_digests import committed_digests
from workbench.tape.errors import StorageFull, TapeError, is_full, no_room
from workbench.tape.journal.file import JournalWriter, read_header
from workbench.tape.local_slots import working_folder
from workbench.tape.run_files import describe_changed_parts, fragmentation_of_header
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_files import STATES, clear_states
from workbench.training.checkpoints.checkpoint_thinning import make_room_for_journal
from workbench.utils import work_marks
from workbench.utils.files import sync_to_disk, typed
from workbench.utils.logs import NO_PREFIX, log_notes

logger = logging.getLogger(__name__)

STATUS_EVERY_S = 0.25
SENDING_TURN_MS = 5
"""Longest wait while a message to the supervisor is sent in pieces: a socket of macOS takes 8 KiB at a time."""
FIRST_CHECKPOINT_RETRY_S = 30.0
PAUSED_TURN_S = 0.1
ORPHAN_LIMIT_S = 4.0
"""Time for a syncer without a supervisor to end the run [s]."""


def main(link: ProcessLink[FromSyncer, ToSyncer], arguments: ProcessArguments) -> int:
    """Serve the run ``arguments["run"]`` until it is over."""
    try:
        process = SyncerProcess(link, RunFolder(Path(arguments["run"])), Path(arguments["runtime"]), arguments)
        code = process.run()
        note_changed_variables(process.folder.path)
        return code
    except SyncerRestart:
        link.send({"restarts": True})
        return RESTART_CODE
    except (ConfigError, FatalSyncerError, TapeError, OSError) as error:
        line = str(error)
        if is_full(error):
            line = str(no_room(getattr(error, "filename", None) or arguments["run"]))
        link.send({"failed": line})
        logger.error("syncer: %s", line, extra=NO_PREFIX)
        return 2 if isinstance(error, ConfigError | TapeError) and not isinstance(error, StorageFull) else 3


class SyncerProcess:
    """One incarnation of the syncer.

    ``link`` leads to the supervisor, ``runtime`` holds sockets and blocks. The arguments are ``origin_ns`` (monotonic
    time of the run's begin), ``listen`` (where, if learners are standalone), ``acting`` (faults that act on links),
    ``resume`` (the run goes on after it had ended or was lost), ``cut`` (the checkpoint that it goes back to then),
    ``settings`` (what that resume replaces), and ``shards`` (their number, if that resume changes it).
    """

    def __init__(
        self, link: ProcessLink[FromSyncer, ToSyncer], folder: RunFolder, runtime: Path, arguments: ProcessArguments
    ) -> None:
        self.link = link
        self.folder = folder
        self.runtime = runtime
        self.config: RunConfig = read_config(folder.path)
        limit_calls(self.config.machine.call_limit_s)
        self.cut: CheckpointCut | None = arguments["cut"]
        listening = read_listening(folder.path)
        header = read_header(folder.journal, with_data_manifest=listening is not None)  # only the handshake reads it
        history = self._open_journal()
        fragmentation = fragmentation_of_header(header, self.config.fragments)
        self.sizes = fragmentation.sizes
        self.recovered = history.recovered(self.cut)
        state = self.recovered.state
        self.book = history.status
        self.book.restart_token_counts(self.recovered.fragments)
        clear_states(folder.checkpoints)  # left by a syncer that was killed
        self.states = StateFolder(folder.checkpoints / STATES)
        self.states.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.working = working_folder(folder)
        self.reception = HandshakeResponder(listening, self.config, header) if listening is not None else None
        num_shards = arguments.get("shards", count_shards(state) if history.events else self.config.shards)
        # This may fork, so it comes before the wire and the driver start their threads.
        arithmetic, mergers = self._open_mergers(num_shards, header, history, state)
        self.write_behind: WriteBehind | None = None
        if self.working != folder:
            self.write_behind = WriteBehind(folder, self.working, self.sizes, state.versions)
        self.wire = self._open_wire(header, arguments["listen"], state)
        self.driver = SyncerDriver(
            syncer.SyncerMachine(state, fragmentation.layouts()),
            self.wire,
            arithmetic,
            mergers,
            self.journal,
            self.book,
            arguments["origin_ns"],
            self._no_room,
            self.states,
            watches_data=watches_same_data(self.config),
        )
        self.telemetry = TelemetrySender(runtime, history.events)
        self.health = HealthMonitor(self.config, self.sizes, "real")
        self.health.note(history.faults.lasting)
        self.driver.on_journalled = self._note_journalled
        for table in arguments["acting"]:
            self.driver.links.take(table)
        again = "resume" if arguments["resume"] else "restart"
        self.reason = again if history.events else "new"
        self.evaluated_at = history.last_evaluation(state.merges)
        self.declined_before = 0  # rounds that were declined before the last evaluation
        self.replacements: dict[str, Any] = arguments["settings"]
        self.gate = LeaseGate(folder.path)
        self.evaluate_soon = False
        self._is_evaluation_postponed = False
        self.close_asked = False
        self.orphaned = False
        self._orphan_guard = threading.Timer(ORPHAN_LIMIT_S, self._abandon)
        self._has_secured = False
        self.reported: tuple[int, int] | None = None
        self.status_at = 0.0
        self.known: dict[int, int] = {}
        self.asked_late: list[ToSyncer] = []
        self.refusal_log = RefusalLog()

    def _note_journalled(self, records: list[Record]) -> None:
        self.telemetry.note(records)
        self.health.note(records)
        self.driver.links.faults.uses.extend(filter(None, map(read_use, records)))  # reported with the lost messages

    def _open_wire(self, header: dict[str, Any], address: str, state: SyncerState) -> SyncerWire:
        """Open the wire for learners of this machine, or at an address for standalone ones."""
        if self.reception is None:
            return SyncerWire(
                header["run_id"],
                list(self.sizes),
                folder=self.runtime,
                committed=self.working.slots,
                states=self.states,
            )
        wire = self.reception.open(list(self.sizes), address, state, self.states)
        wire.answer(self._facts)
        wire.serve_parts(partial(serve_chunk, self.folder.checkpoints))
        return wire

    def _facts(self, ask: RunInfoRequest) -> RunInfo | str:
        assert self.reception is not None
        state = self.driver.machine.state
        if ask == SHARD_CALL:  # all else is agreed when it greets
            if self.driver.shards is None:
                return "this run has no shards; start its syncer with --shards N"
            return RunInfo(run_id="", number=0, now_ns=self.driver.now(), fingerprint={}, present="", rules=NEWEST)
        if ask != STANDBY_CALL:
            return self.reception.facts(ask, state, self.book, self.driver.now())
        answer = self.reception.answer_standby(state, self.driver.now())
        if answer.run_id:
            self.gate.note_answer()
        return answer

    def _open_journal(self) -> RunHistory:
        """Lock the journal for writing, and return its history."""
        history, _, notes = read_history(self.folder, self.cut["snapshot"] if self.cut else None)
        log_notes(logger, notes, logging.WARNING)
        self.journal = JournalWriter(self.folder.journal, sound_bytes=history.offset)
        catch_up(history, self.folder.journal)  # another syncer may have appended before the lock was ours
        return history

    def _arithmetic(self, fragmentation: Fragmentation, state: SyncerState) -> SyncerArithmetic:
        shared = self.runtime / "gathered" if self.config.machine.syncers > 1 else None
        arithmetic = mapped_arithmetic(self.folder, self.config, fragmentation, shared)
        for p, version in enumerate(state.versions):
            if not arithmetic.restore(p, version):
                raise FatalSyncerError(
                    f"no slot in {self.working.slots} holds version {version} of fragment {p}, which the journal "
                    "names; the file is damaged or of another run"
                )
        return arithmetic

    def _mergers(self, arithmetic: SyncerArithmetic) -> MergeThread | MergeProcesses:
        count = self.config.machine.syncers
        if count == 1:
            return MergeThread(arithmetic)
        merger = Merger(arithmetic)
        return MergeProcesses(merger, count, 4 * max(self.sizes), self.folder.path, self.runtime)

    def _open_mergers(
        self, num_shards: int, header: dict[str, Any], history: RunHistory, state: SyncerState
    ) -> tuple[SyncerArithmetic, MergeThread | MergeProcesses | RemoteShards]:
        """Return the syncer's slots, and what merges into them or, with shards, fills them on demand."""
        fragmentation = fragmentation_of_header(header, self.config.fragments)
        if not num_shards:
            arithmetic = self._arithmetic(fragmentation, state)
            return arithmetic, self._mergers(arithmetic)

        arithmetic = mapped_arithmetic(self.folder, self.config, fragmentation)
        if self.cut is None:
            digests = committed_digests(self.folder, history)
        else:
            digests = recorded_digests(self.folder, self.cut["snapshot"])
        read_keys = self.reception.read_keys if self.reception is not None else lambda: None
        shards = open_shards(num_shards, self.folder, self.config, header, state, arithmetic, digests, read_keys)
        return arithmetic, shards

    def run(self) -> int:
        """Run until the run is over and the supervisor has sent its last message."""
        self.driver.begin(self.reason, self.recovered.uncommitted, self.cut, self.recovered.aborted)
        if self.replacements:
            # Open rounds keep the merge rule that they opened with, which may be the one that crashed the syncer.
            self.driver.give(ev.SettingsRequested(self.replacements, "resume", abort_rounds=True))
        self.wire.watch(self.link.fileno())
        # A closed descriptor in the poller would end every wait at once.
        self.link.on_close = partial(self.wire.unwatch, self.link.fileno())
        self.link.send({"up": self.wire.address if self.wire.across else ""})
        while not (self.driver.finished or self.close_asked):
            self._turn()
        self._report(last=True)
        self._dismiss_shards()
        is_evaluated = self.evaluated_at == self.driver.machine.state.merges and not self._is_evaluation_postponed
        if self.config.eval_every and not is_evaluated:
            self._ask_evaluation()
        if self.driver.finished:
            self.link.send({"finished": self.driver.finished})
        self._await_parting()
        # The last evaluation and the ends of the processes are still to be recorded, and only the syncer can journal
        # them.
        while not (self.close_asked or self.link.closed):
            self._turn()
        if self.orphaned:
            self._write_back()
        self.driver.close()
        self.telemetry.close()
        self.wire.close()
        clear_states(self.folder.checkpoints)
        self.link.send({"closed": True})
        if self.orphaned:
            # The supervisor would have removed it; on tmpfs it would go on taking memory.
            shutil.rmtree(self.runtime, ignore_errors=True)
        return 0

    def _dismiss_shards(self) -> None:
        """Tell the shards of the run's end; `FatalSyncerError` if one that is missing has the last merges."""
        shards = self.driver.shards
        if shards is None or not self.driver.finished:
            return
        missing = shards.collected.list_missing(self.driver.machine.state.versions, is_whole=True)
        # Only standalone shards outlive an earlier syncer unsupervised. A host that is evicted has no time for them.
        awaits_absent = self.reception is not None and self.reason != "new" and self.driver.finished not in EVICTIONS
        shards.roster.dismiss(Farewell(self.driver.finished, has_all=not missing), awaits_absent)
        if missing:
            self._await_parting()
            self.wire.close()
            absent = list_missing(self.driver.machine.state)
            raise FatalSyncerError(
                f"the run has ended without {', '.join(map(label_of_shard, absent))}, so its last merges stay on the "
                f"shards; workbench resume {typed(self.folder.path)} goes on from them"
            )

    def _await_parting(self) -> None:
        """Serve on until the dismissed shards have left. Without a supervisor there is no time for that."""
        shards = self.driver.shards
        while shards is not None and shards.roster.is_parting and not self.link.closed:
            self._turn()

    def _turn(self) -> None:
        work_marks.beat(step=self.driver.machine.state.merges)
        if self.gate.check_open() or self.driver.machine.state.ending:  # a stop is carried out in any case
            self.driver.turn(SENDING_TURN_MS if self.link.waiting else self.telemetry.left_ms)
        elif (message := self.link.receive(PAUSED_TURN_S)) is not None:
            self.asked_late.append(message)
        self._serve()

    def _serve(self) -> None:
        """Exchange messages with the supervisor."""
        self.link.flush()
        asked = [*self.asked_late, *self.link.read(self.wire.ready())]
        self.asked_late = []
        for message in asked:
            if "lease_renewed_at" in message:
                self.gate.note_renewal(message["lease_renewed_at"])
            else:
                self._answer(message)
        if self.link.closed:
            self._orphan()
        for use in report_uses(self.driver.links.faults):
            self.link.send(use)
        for order in self.driver.checkpoints.orders():
            self.link.send(order)
        for answer in self.book.settled():
            self.link.send({"answer": answer["answer"], "snapshot": answer["snapshot"], "why_not": answer["why_not"]})
        if self.reception is not None:
            self._report_loading(self.reception.take_answered())
        self._report_progress()
        self._autosave()
        self._pass_on_commits()
        self._secure_last_merge()
        if self._is_evaluation_postponed:
            self._ask_evaluation()
        if self.driver.committed or self.evaluated_at < 0:
            self._evaluate_when_due()
            self.driver.committed.clear()
        self.telemetry.turn(self._status)
        now = time.monotonic()
        if now - self.status_at >= STATUS_EVERY_S:
            self.status_at = now
            self._report()

    def _answer(self, message: ToSyncer) -> None:
        give = self.driver.give
        state = self.driver.machine.state
        if "records" in message:
            give(ev.RecordsReceived(message["process"], msgspec.convert(message["records"], list[Record])))
            self.link.send({"known": message["process"], "seq": state.known_seq.get(message["process"], 0)})
        elif "settings" in message:
            obstacle = self._obstacle_to(message["settings"])
            self.book.refused = None if obstacle is None else str(obstacle)
            if obstacle is None:
                give(ev.SettingsRequested(message["settings"], message["who"]))
            notes = idle_notes(values_in_force(self.config, state.book), message["settings"], "real")
            notes += takeover_notes(state, message["settings"])
            if self.book.refused is None:
                notes += describe_changed_parts(read_header(self.folder.journal), self.config, message["settings"])
            answer: SyncerAnswer = {
                "revision": state.book.revision,
                "round": state.next_t,
                "why_not": self.book.refused,
            }
            if self.book.refused is not None and (error := refusal_of(state, message["settings"]) or obstacle):
                answer |= {"why_not": str(error), "code": error.code, "key": error.key}
            self.link.send({"answer": message["ticket"], **answer, "notes": notes})
        elif "release" in message:
            self.book.refused = None
            give(ev.QuarantineRequested(message["release"], False, message["who"]))
            self.link.send({"answer": message["ticket"], "why_not": self.book.refused})
        elif "snapshot" in message:
            self.book.tickets.append((state.checkpoint_serial, message["ticket"]))
            give(ev.CheckpointRequested(message["snapshot"]))
        elif "snapshot_written" in message:
            give(ev.CheckpointWritten(message["snapshot_written"], message["digest"], message["reason"]))
            self.driver.checkpoints.drop(message["snapshot_written"])
        elif "add" in message or "remove" in message:
            self.book.refused = self._make_room() if "add" in message else None
            who = message["who"]
            if self.book.refused is None:
                give(ev.AddRequested(who) if "add" in message else ev.RemoveRequested(message["remove"], who))
            answer = {"why_not": self.book.refused, "added": list(state.added), "removed": list(state.removed)}
            self.link.send({"answer": message["ticket"], **answer})
        elif "stop" in message:
            give(ev.StopRequested(message["stop"], message["save_within_ns"]))
        elif "acting" in message:
            self.driver.links.take(message["acting"])
        elif "joining" in message:
            self._report_loading(message["joining"])
        elif "tell_progress" in message:
            self.reported = (0, 0)
        elif "evaluate_soon" in message:
            self.evaluate_soon = True
        elif "evaluate_now" in message:
            self._ask_evaluation()
        elif "close" in message:
            self.close_asked = True

    def _obstacle_to(self, values: dict[str, Any]) -> ConfigError | None:
        """Return why settings cannot be applied (a custom part or a script, too little memory)."""
        state = self.driver.machine.state
        try:
            header = read_header(self.folder.journal)
            check_changes(header, values)
            check_batch_change(self.config, values)
            registry.trust(registry.stored(self.folder.path))
            load_parts(values)
            self._check_shards_trust(values)
            check_live_rate(state.fixed, state.book.merge.outer, values, header)
            if "max_staleness" in values:
                bound = live_value("max_staleness", values["max_staleness"])
                check_buffer_fits(bound, len(expected_learners(state)), sum(self.sizes))
        except ConfigError as error:
            return error
        return None

    def _check_shards_trust(self, values: dict[str, Any]) -> None:
        """Refuse a custom part that a shard would not execute."""
        names = registry.list_custom_names(join_shard_parts(values))
        if names and self.driver.shards is not None and (untrusting := self.driver.shards.roster.list_untrusting()):
            line = f"{label_of_shard(untrusting[0])} was started without --trust, so it does not execute {names[0]}"
            raise ConfigError(line, code="untrusted")

    def _make_room(self) -> str | None:
        """Return why there is no room for one more learner, None if there is: a standalone one needs a key."""
        learner = next_learner(self.driver.machine.state)
        key = b""
        if self.reception is not None:
            if obstacle := self.reception.make_room(self.wire, self.driver.machine.state):
                return obstacle
            key = self.reception.key_of(learner)
        if self.driver.shards is not None:
            self.driver.shards.roster.send_to_all(AdmitLearner(learner, key))
        return None

    def _report_loading(self, learners: list[int]) -> None:
        """Tell the machine that learners are on their way, if it still waits for them."""
        for learner in learners:
            if is_awaitable(self.driver.machine.state, learner):
                self.driver.give(ev.LearnerLoading(learner))

    def _report_progress(self) -> None:
        """Report the merge count and the latest opened round, which trigger ``at_merge`` and ``at_round`` faults."""
        state = self.driver.machine.state
        now = (state.merges, state.opened_t)
        if self.reported is not None and now != self.reported:
            self.reported = now
            self.link.send({"progress": now})

    def _autosave(self) -> None:
        """Request timed checkpoints for a run that has no schedule of its own.

        The request is an input like a user's, so runs in virtual time and those of earlier releases replay without it.
        """
        config = self.config
        state = self.driver.machine.state
        if not state.began or state.ending or state.finished or state.checkpoint_wanted or state.checkpoint is not None:
            return
        wait_s = autosave_interval_s(config) or math.inf
        is_protected = bool(config.machine.autosave_s or config.checkpoint_every or config.checkpoint_every_s)
        is_on_other_disks = self.write_behind is not None or (self.driver.shards is not None and is_protected)
        wants_first = self.gate.is_mirrored or is_on_other_disks
        if wants_first and state.checkpoint_done < 0 and state.merges:
            # Without a checkpoint the run would not outlive one disk. One that failed is tried again after a pause.
            wait_s = min(wait_s, FIRST_CHECKPOINT_RETRY_S) if state.checkpoint_serial else 0.0
        if self.driver.now() - state.checkpoint_at >= wait_s * SECOND:
            self.driver.give(ev.CheckpointRequested("autosave"))

    def _pass_on_commits(self) -> None:
        if self.write_behind is None:
            return
        if self.driver.machine.state.ending or self.driver.finished:
            self.write_behind.hurry()
        for fragment, version in self.driver.committed:
            self.write_behind.note_commit(fragment, version)

    def _write_back(self) -> None:
        """Empty the local folder in the supervisor's place, while the journal's lock still keeps a resume away."""
        if self.write_behind is None:
            return
        self._orphan_guard.cancel()
        self.driver.mergers.close()
        self.write_behind.close()
        with suppress(OSError):  # the log has it, and the local folder stays for a resume
            write_back(self.folder)

    def _abandon(self) -> None:
        """End this process, once the run's folder has all merges."""
        if self.write_behind is not None:
            self.write_behind.close()
        os._exit(3)

    def _secure_last_merge(self) -> None:
        """Put the merged weights on disk when the last checkpoint begins, since the machine may go before its end."""
        state = self.driver.machine.state
        if self._has_secured or not state.ending or state.rounds or state.checkpoint is None:
            return
        self._has_secured = True

        def sync() -> None:
            with suppress(OSError):  # the checkpoint reports a disk that fails
                weights = [] if self.write_behind else [self.folder.slots, *self.folder.memory.glob("[0-9]*")]
                for path in (*weights, self.folder.journal):
                    sync_to_disk(path)

        threading.Thread(target=sync, name="sync", daemon=True).start()

    def _orphan(self) -> None:
        """Shut the run down gracefully after the supervisor has gone, within the limit."""
        if self.orphaned:
            return
        self.orphaned = True
        # Without a supervisor, nobody else would kill a syncer that hangs while it ends.
        self._orphan_guard.daemon = True
        self._orphan_guard.start()
        if self.gate.is_mirrored and self.reception is not None:
            self.close_asked = True  # a graceful shutdown would send away the learners that a standby needs
        else:
            self.driver.give(ev.StopRequested("supervisor_gone"))

    def _evaluate_when_due(self) -> None:
        """Request an evaluation at the start, as often as `spacing` says, and while the loss falls fast.

        Several merges may lie between two checks.
        """
        every = self.config.eval_every
        state = self.driver.machine.state
        evaluated_round = self.evaluated_at + self.declined_before
        is_due = state.merges != self.evaluated_at and is_evaluation_due(state.rounds_done, evaluated_round, every)
        if is_due or (every and self.evaluate_soon and self.driver.committed):
            self._ask_evaluation()
        self.evaluated_at = max(self.evaluated_at, 0)

    def _ask_evaluation(self) -> None:
        """Request an evaluation of the current versions. Shards must send them first, one collection at a time."""
        state = self.driver.machine.state
        shards = self.driver.shards
        if shards is not None:
            is_busy = shards.collected.is_collecting or self.driver.checkpoints.is_copying
            is_here = not shards.collected.list_missing(state.versions, is_whole=False)
            self._is_evaluation_postponed = is_busy and not is_here
            if self._is_evaluation_postponed:
                return
        self.evaluated_at = state.merges
        self.declined_before = state.declined
        self.evaluate_soon = False
        request: EvaluateMessage = {
            "evaluate": state.merges,
            "versions": list(state.versions),
            "tokens": self.book.tokens_listed(),
        }
        if shards is None:
            self.link.send(request)
        else:
            shards.collect(state.versions, is_whole=False).add_done_callback(lambda _: self.link.send(request))

    def _report(self, last: bool = False) -> None:
        if self.write_behind is None or not self.write_behind.has_journal_room:
            # The recorder needs that room too.
            make_room_for_journal(self.folder.checkpoints, self.driver.machine.state)
        line = self.refusal_log.line(self.wire.refused, self.wire.last_refusal, math.inf if last else None)
        if line:
            logger.warning("syncer: %s", line, extra=NO_PREFIX)
        self.link.send({"status": self._status()})

    def _status(self) -> SyncerStatus:
        status = self.book.status(self.driver.machine.state, self.driver.now())
        self.health.add_to(status, self.driver.machine.state)
        for learner, link_stats in self.wire.measured().items():
            if str(learner) in status["learners"]:
                status["learners"][str(learner)]["link"] |= link_stats
        autosave_s = autosave_interval_s(self.config)
        checkpoint = self.book.checkpoint_status(self.driver.machine.state, self.driver.now(), autosave_s)
        if self.driver.shards is not None and not self.driver.finished:
            status["missing_shards"] = sorted({*status["missing_shards"], *self.driver.shards.roster.list_silent()})
        status["part_errors"] = self.driver.failures.part_errors
        status["skipped_merges"] = dict(self.driver.failures.skipped_merges)
        return {**status, "checkpoint": checkpoint, "refused": dict(self.wire.refused)}

    def _no_room(self, line: str) -> None:
        """Make room for the journal, or report that it cannot be written, and end the run if that was requested."""
        work_marks.beat(step=self.driver.machine.state.merges)  # waiting for room is no hang
        if make_room_for_journal(self.folder.checkpoints, self.driver.machine.state):
            return
        self._report()
        for message in self.link.read():
            if "stop" in message or "close" in message:
                raise FatalSyncerError(line)
            # Deferred: the driver is in the middle of a journal write, and must not get another input now.
            self.asked_late.append(message)
        if self.link.closed:
            raise FatalSyncerError(line)
