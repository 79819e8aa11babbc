"""Processes of one run: carries out the actions of the supervisor's machine, and handles the processes' messages."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from workbench.config import RunConfig
from workbench.config.capabilities import steps_in_process
from workbench.engine.mirror.supervision import MIRROR_FILE, MirrorCoordinator, MirrorSettings
from workbench.engine.processes.device_slots import DeviceSlots, claim_for_model
from workbench.engine.processes.launchers import LocalLauncher
from workbench.engine.remote.auth import read_listening
from workbench.engine.remote.ray_messages import FromCluster
from workbench.engine.run_files import stored
from workbench.engine.supervisor.clock import RunClock
from workbench.engine.supervisor.coordinators import (
    EVALUATION_ANSWERS,
    CheckpointCoordinator,
    EvaluationCoordinator,
    ResumeInfo,
    StartBarrier,
)
from workbench.engine.supervisor.evaluator_devices import EvaluatorDevices
from workbench.engine.supervisor.outbox import RecordOutbox
from workbench.engine.supervisor.preparation import Preparation, explain_crash
from workbench.engine.supervisor.run_setup import RunSetup
from workbench.engine.supervisor.scripts import SCRIPT_MESSAGES, ScriptCoordinator
from workbench.engine.supervisor.start_arguments import ArgumentBuilder
from workbench.engine.supervisor.starter import ProcessStarter
from workbench.engine.supervisor.status_follower import StatusFollower
from workbench.engine.supervisor.storage import StorageWatch
from workbench.engine.supervisor.syncer_client import SyncerClient
from workbench.engine.supervisor.syncer_reports import SyncerReports
from workbench.engine.supervisor.watchdog import Watchdog
from workbench.engine.transport.control_link import ProcessLink
from workbench.engine.transport.link_faults import fault_table
from workbench.faults.chaos import continue_chaos
from workbench.faults.joint_process import measure_member_start_ns
from workbench.faults.kinds import SCENARIO, FaultPlan
from workbench.host.claims import Claim
from workbench.protocol.records import FOREVER, SUPERVISOR
from workbench.supervisor import events as ev
from workbench.supervisor.events import EVICTIONS, ManagedProcess
from workbench.supervisor.hangs import Hang
from workbench.supervisor.machine import LOST, Supervisor
from workbench.supervisor.messages import FromLearner, FromMirror, FromProcess, FromSyncer, PreparedMessage
from workbench.tape.run_folder import RunFolder

if TYPE_CHECKING:
    from workbench.engine.remote.ray_learners import RayLauncher

STEADY_AFTER_S = 10.0
"""Lifetime after which a syncer counts as healthy, even without a merge [s]."""


class SupervisorDriver:
    """Driver of the supervisor's machine with real processes.

    It routes actions, messages and exits to its collaborators, and orders the steps that concern several of them. Each
    collaborator owns its state, and none knows the driver.

    Parameters
    ----------
    folder, config, plan
        The run's folder, settings and planned faults.
    runtime
        Folder for sockets and blocks.
    watch
        ``watch(link, owner)`` makes `on_message` receive the messages of a link. The Ray cluster's has no owner.
    """

    def __init__(
        self,
        folder: RunFolder,
        runtime: Path,
        config: RunConfig,
        plan: FaultPlan,
        watch: Callable[[ProcessLink, ManagedProcess | None], None],
    ) -> None:
        self.clock = RunClock()
        self.setup = RunSetup(folder=folder, runtime=runtime, config=config, listening=read_listening(folder.path))
        self.machine = Supervisor(
            config.learners,
            config.seed,
            standalone=self.setup.is_standalone,
            member_start_ns=measure_member_start_ns(config),
            num_shards=config.shards,
        )
        self.preparation = Preparation()
        self._memory_claim: Claim | None = None

        self.syncer_client = SyncerClient(self.machine.syncer)
        self.syncer_reports = SyncerReports()
        self._outbox = RecordOutbox(self.clock, self.syncer_client.send)
        self.storage = StorageWatch(
            folder, ending=self.machine.ending, clock=self.clock, outbox=self._outbox, dispatch=self.dispatch
        )
        self._checkpoints = CheckpointCoordinator(
            self.machine.checkpoint_writer, start=self.start, send_to_syncer=self.syncer_client.send
        )
        self.evaluations = EvaluationCoordinator(
            self.machine.evaluator,
            self.machine.learners,
            outbox=self._outbox,
            send_to_syncer=self.syncer_client.send,
            dispatch=self.dispatch,
        )
        self._start_barrier = StartBarrier(self.machine, self.clock, config.start_limit_s)

        self.local = LocalLauncher(folder.logs)
        self.device_slots = DeviceSlots(config, self.machine.learners)
        self._evaluator_devices = EvaluatorDevices(
            self.setup,
            machine=self.machine,
            clock=self.clock,
            syncer_reports=self.syncer_reports,
            device_slots=self.device_slots,
            signal_process=self.local.signal,
        )
        # Read before the Ray launcher starts its process, which a damaged file would leave unstopped.
        mirror_settings = stored(folder.path / MIRROR_FILE, MirrorSettings)
        self._ray_launcher = _start_ray_launcher(self.setup)
        if self._ray_launcher is not None:
            watch(self._ray_launcher.link, None)
        self.watchdog = Watchdog(
            self.setup,
            lease_s=None if mirror_settings is None else mirror_settings.lease_s,
            clock=self.clock,
            signal_process=self._signal_process,
            dispatch=self.dispatch,
        )
        self.starter = self._build_starter(watch)

        self.scripts = ScriptCoordinator(
            self.machine,
            has_script=not steps_in_process(config),
            syncer_client=self.syncer_client,
            start_finisher=self.starter.start_finisher,
            hand_over=self._hand_over,
            dispatch=self.dispatch,
        )
        self.mirror: MirrorCoordinator | None = None
        if mirror_settings is not None:
            self.mirror = MirrorCoordinator(
                mirror_settings,
                self.setup,
                machine=self.machine,
                clock=self.clock,
                syncer_reports=self.syncer_reports,
                storage=self.storage,
                start_process=self.starter.start_process,
                signal_process=self._signal_process,
                dispatch=self.dispatch,
            )
        self._status_follower = StatusFollower(
            self.setup,
            machine=self.machine,
            syncer_reports=self.syncer_reports,
            storage=self.storage,
            evaluations=self.evaluations,
            mirror=self.mirror,
            dispatch=self.dispatch,
        )
        self.dispatch(ev.FaultsPlanned(plan.faults, continue_chaos(plan, config)))

    def _build_starter(self, watch: Callable[[ProcessLink, ManagedProcess], None]) -> ProcessStarter:
        argument_builder = ArgumentBuilder(
            self.setup,
            machine=self.machine,
            clock=self.clock,
            preparation=self.preparation,
            syncer_reports=self.syncer_reports,
            start_barrier=self._start_barrier,
            evaluations=self.evaluations,
            evaluator_devices=self._evaluator_devices,
            is_standby=lambda: self.mirror is not None and self.mirror.standby,
        )
        return ProcessStarter(
            self.setup,
            machine=self.machine,
            clock=self.clock,
            preparation=self.preparation,
            local=self.local,
            ray_launcher=self._ray_launcher,
            device_slots=self.device_slots,
            evaluator_devices=self._evaluator_devices,
            evaluations=self.evaluations,
            watchdog=self.watchdog,
            build_arguments=argument_builder.build_arguments,
            watch=watch,
            dispatch=self.dispatch,
        )

    def _signal_process(self, managed: ManagedProcess, signal_name: str) -> None:
        self.starter.signal_process(managed, signal_name)

    # the machine

    def dispatch(self, event: Any) -> None:
        """Pass an event to the machine, and carry out its actions."""
        for action in self.machine.handle(self.clock.now(), event):
            self._carry_out(action)

    def start(self, managed: ManagedProcess) -> None:
        """Ask the machine to start a process, which it does unless that is running or no longer wanted."""
        self.dispatch(ev.StartDue(managed, managed.number))

    def _carry_out(self, action: Any) -> None:
        match action:
            case ev.WakeAt(at_ns=at_ns, event=event):
                if at_ns is None:
                    self.dispatch(event)
                else:
                    self.clock.after((at_ns - self.clock.now()) / 1e9, self.dispatch, event)
            case ev.RecordEvent(kind=kind, columns=columns):
                self._outbox.record(SUPERVISOR, kind, **columns)
            case ev.StartProcess(managed=managed):
                self.starter.start_process(managed)
            case ev.SignalProcess(managed=managed, name=name):
                self.starter.signal_process(managed, name)
            case ev.EndHungProcess(managed=managed, pid=helper_pid):
                self.watchdog.end_process(managed, helper_pid)
            case ev.InjectFault(managed=managed, acting=acting):
                managed.send({"exit": acting.number})
            case ev.SetLinkFaults(learner=learner, acting=acting):
                self.syncer_client.send({"acting": fault_table(learner, acting)})
                if learner < len(self.machine.learners):
                    self.machine.learners[learner].send({"acting": fault_table(learner, acting)})
            case ev.ChangeRoster(fault=fault):
                if fault.kind == "add":
                    self.syncer_client.ask({"add": True, "who": SCENARIO}, lambda answer: None)
                else:
                    self.syncer_client.ask({"remove": fault.learner, "who": SCENARIO}, lambda answer: None)
            case ev.StopSyncer():
                self._stop_syncer()
            case ev.CloseJournal():
                self._close_journal()

    def _stop_syncer(self) -> None:
        """Tell the syncer to end the run, and how long learners may take for its last checkpoint."""
        ending = self.machine.ending
        save_within_ns = FOREVER
        if ending.hurry:
            save_within_ns = 0
        # With everything on this machine's disk, a checkpoint without its learners would add nothing to the slots.
        is_on_one_machine = not self.setup.is_remote and self.mirror is None
        if ending.stopping in EVICTIONS and not is_on_one_machine:
            # The other half of the notice is for writing, and for the mirror.
            save_within_ns = int(self.setup.config.machine.notice_s / 2 * 1e9)
        self.syncer_client.send({"stop": ending.stopping, "save_within_ns": save_within_ns})

    def _close_journal(self) -> None:
        """Send the syncer the last records, and tell the processes that outlast the learners to end."""
        self._outbox.resend_records()
        machine = self.machine
        for managed in (machine.syncer, machine.evaluator, machine.recorder, machine.checkpoint_writer):
            managed.send({"close": True})

    # starts and ends

    def begin(self) -> None:
        """Prepare the run; meanwhile load the kernels and trace the train step, which all later forks inherit."""
        self.start(self.machine.preparer)
        if self.mirror is not None and self.mirror.standby:
            self.mirror.start()
        self.starter.begin_loading()

    def _on_prepared(self, answer: PreparedMessage) -> None:
        """Start the processes of a run whose folder is ready."""
        self.preparation.note_answer(answer)
        if self.preparation.resumed is not None:
            self._continue_from(self.preparation.resumed)
        self.storage.begin()
        self._memory_claim = claim_for_model(self.setup.folder)
        self.evaluations.is_wanted = bool(self.setup.config.eval_every) and answer.get("evaluates", True)
        self.start(self.machine.syncer)
        if self._ray_launcher is None:
            self._start_learners()
        if self.evaluations.is_wanted:
            self.start(self.machine.evaluator)
        self.start(self.machine.recorder)
        if self.mirror is not None:
            self.mirror.start()

    def _start_learners(self) -> None:
        """Start the learners, and the shards, which come from the same place."""
        for shard in self.machine.shards:
            self.start(shard)
        for learner in self.machine.learners:
            self.dispatch(ev.FirstStartDue(learner))

    def _continue_from(self, resumed: ResumeInfo) -> None:
        """Continue the run's time, its process numbers and its records after a resume."""
        # The run's clock goes on from its last record, so the downtime counts neither for faults nor for a budget.
        self.clock.continue_from(resumed.time_ns)
        off_clock_ns = max(0, time.time_ns() - self.setup.folder.journal.stat().st_mtime_ns)
        self.preparation.note_downtime(off_clock_ns, is_failover=self.mirror is not None and self.mirror.was_standby)
        self.machine.numbers = {int(process): number for process, number in resumed.numbers.items()}
        for managed in (self.machine.syncer, *self.machine.learners):
            managed.number = resumed.number(managed)
        self._outbox.continue_from(resumed)
        self.dispatch(ev.RunResumed(resumed.rest, resumed.merges, resumed.round))

    def ended(self, managed: ManagedProcess, how: str) -> None:
        """Handle the end of a process; ``how`` is its exit code or signal, as in ``exit 0`` and ``SIGKILL``."""
        if self.mirror is not None and managed is self.mirror.process:
            self.mirror.ended(how)
            return
        if managed is self.scripts.finisher:
            self.scripts.finisher_ended(how)
            return
        if managed is self.machine.syncer:
            self.syncer_client.refuse_open_requests()
        if managed is self.machine.evaluator:
            self._evaluator_devices.release(how)
        if managed is self.machine.preparer and not managed.line:
            managed.line = explain_crash(self.setup.folder.logs / f"{managed.label}.log", how)
        self.dispatch(ev.ProcessEnded(managed, managed.number, how, managed.has_answered))
        self.scripts.ended(managed)
        if managed is self.machine.checkpoint_writer:
            self._checkpoints.ended()

    def _hand_over(self, learner: ManagedProcess, finisher: ManagedProcess) -> None:
        """Let a learner's process go on as a script's finisher; for the run, the learner has ended."""
        self.local.hand_over(learner, finisher)
        self.ended(learner, "exit 0")

    def check_cluster(self) -> None:
        """End the run if the cluster of its learners is gone: their ends will not be reported."""
        ending = self.machine.ending
        if self._ray_launcher is None or not self._ray_launcher.link.closed or ending.over:
            return
        if not ending.line:
            self.dispatch(ev.RunAborted(LOST, self._ray_launcher.gone))
        for managed in (*self.machine.learners, *self.machine.shards):
            self.dispatch(ev.ProcessEnded(managed, managed.number, ""))

    def stop(self) -> None:
        """End all processes at once."""
        self.local.stop()
        if self._ray_launcher is not None:
            self._ray_launcher.stop()

    # messages of the processes

    def on_message(self, managed: ManagedProcess | None, message: FromProcess, link: Any) -> None:
        """Handle a message of a process, or of the cluster. The sender's role decides which messages it can be."""
        if managed is None:
            self._on_cluster_message(cast("FromCluster", message))
        elif managed.link is not link:  # from an earlier incarnation of this process
            return
        elif self.mirror is not None and managed is self.mirror.process:
            self.mirror.on_message(cast("FromMirror", message))
        elif "failed" in message or "refused" in message:
            managed.line = str(message.get("failed") or message.get("refused"))
            managed.line_of = managed.number
            managed.has_answered = True
            self.scripts.on_message(managed, message)
        elif not SCRIPT_MESSAGES.isdisjoint(message):
            self.scripts.on_message(managed, message)
        elif "fault_used" in message:
            self.dispatch(ev.FaultUsed(message["fault_used"], message["used"]))
        elif "stepped" in message:
            self.dispatch(ev.ProcessHealthy(managed))
        elif "merged" in message:
            self.dispatch(ev.WorkFinished(managed))
        elif "left" in message:
            managed.has_answered = True
        elif "prepared" in message:
            managed.has_answered = True
            self._on_prepared(message)
        elif "ready" in message:
            self._start_barrier.ready(managed)
        elif managed is self.machine.syncer:
            self._on_syncer_message(cast("FromSyncer", message))
        elif managed is self.machine.evaluator:
            self.evaluations.on_message(message)
        elif not EVALUATION_ANSWERS.isdisjoint(message):
            self.evaluations.on_learner_message(managed, cast("FromLearner", message))
        elif managed is self.machine.checkpoint_writer and "snapshot_written" in message:
            self.dispatch(ev.WorkFinished(managed))
            self._checkpoints.written(message)
        elif managed is self.machine.recorder and "caught_up" in message and not self.machine.ending.closing:
            self.dispatch(ev.WorkFinished(managed))
        elif managed is self.machine.recorder and "recorded" in message:
            managed.state = "done"
        elif managed is self.machine.recorder and "up" in message and self.machine.ending.closing:
            managed.send({"close": True})  # the run is ending, and its predecessor died meanwhile

    def _on_cluster_message(self, message: FromCluster) -> None:
        """Handle what a process on Ray has said or what became of it, or that a node has joined the cluster."""
        if "joined" in message:
            self.syncer_client.ask({"add": True, "who": "ray"}, lambda answer: None)
            return
        on_cluster = (*self.machine.learners, *self.machine.shards)
        managed = next(managed for managed in on_cluster if managed.label == message["label"])
        if "said" in message:
            self.on_message(managed, message["said"], managed.link)
        elif "started" in message:
            self.starter.report_start(managed, message["started"])
        elif "overdue" in message:
            self.watchdog.note_overdue(managed, None if message["overdue"] is None else Hang(*message["overdue"]))
        elif "hung" in message:
            self.dispatch(ev.ProcessHung(managed, Hang(*message["hung"])))
        else:
            self.ended(managed, message["ended"])

    def _on_syncer_message(self, message: FromSyncer) -> None:
        if "status" in message:
            self._status_follower.follow_status(message["status"])
        elif "progress" in message:
            merges, round_ = message["progress"]
            self.dispatch(ev.SyncerProgressed(merges, round_))
        elif "known" in message:
            self._outbox.drop_acknowledged(process=message["known"], seq=message["seq"])
        elif "up" in message:
            self._on_syncer_up(message["up"])
        elif "evaluate" in message:
            self.evaluations.asked(message)
        elif "write_snapshot" in message:
            self._checkpoints.write(message)
        elif "answer" in message:
            self._status_follower.follow_roster(message)
            self.syncer_client.deliver_answer(message)
        elif "finished" in message:
            self.dispatch(ev.SyncerFinished(message["finished"]))
        elif "restarts" in message:
            self.dispatch(ev.RestartAnnounced())
        elif "closed" in message:
            self.machine.syncer.state = "done"

    def _on_syncer_up(self, address: str) -> None:
        """Bring a new or restarted syncer up to date."""
        is_first_address = not self.syncer_reports.address
        self.syncer_reports.note_address(address)
        if is_first_address and self._ray_launcher is not None:  # on other machines they need its address
            self._start_learners()
        self.preparation.finish_resume()
        self.machine.syncer.state = "running"
        self.clock.after(STEADY_AFTER_S, self._check_syncer_steady, self.machine.syncer.number)
        # A restarted syncer has lost what its predecessor was sent but had not journalled, so it is sent again.
        self._outbox.resend_records()
        self.evaluations.again()
        if self.machine.injector.waiting:
            self.syncer_client.send({"tell_progress": True})
        if self.machine.ending.stopping:
            self._stop_syncer()

    def _check_syncer_steady(self, number: int) -> None:
        """Count the syncer as healthy if the process of this start is still alive."""
        if self.machine.syncer.number == number and self.machine.syncer.alive:
            self.dispatch(ev.ProcessHealthy(self.machine.syncer))


def _start_ray_launcher(setup: RunSetup) -> RayLauncher | None:
    """Start the process that speaks with the Ray cluster; return None if the learners are not on one."""
    if setup.listening is None or not setup.is_on_ray:
        return None
    from workbench.engine.remote.ray_learners import RayLauncher

    return RayLauncher(setup.folder.logs, setup.listening.elastic)
