"""Runs of real processes from Python, for scripts, notebooks and the command line: `launch`, `attach`."""

from __future__ import annotations

import logging
import re
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any

from workbench import display
from workbench.config import RunConfig, registry
from workbench.config.keys import flatten, resolve_options
from workbench.config.load import asked, from_toml
from workbench.config.sync_interval import allows_rare_hand_overs
from workbench.config.validate import idle_in
from workbench.datasets.prepare import data_warnings, prepare_data
from workbench.engine import control
from workbench.engine.mirror.supervision import LEASE_S, MIRROR_FILE, check_apart, new_mirror
from workbench.engine.processes import child
from workbench.engine.processes.affinity import check_cores, crowding_here
from workbench.engine.remote.auth import KEYS, LISTENING_FILE, Listening, make_key_folder, new_listening
from workbench.engine.run_files import CONTROL_FILE, PLAN_FILE, save
from workbench.errors import ConfigError
from workbench.faults.kinds import CONTRIBUTION, NO_FAULTS, NUMBER_KINDS
from workbench.faults.plan import REAL, numbered
from workbench.faults.scenario import FaultPlanLike
from workbench.protocol.settings import live_value
from workbench.run_plan import plan_run, requested_config
from workbench.tape.checkpoints.warm_start import resolve_pretrained
from workbench.tape.outages import read_simulated
from workbench.tape.run_folder import RunFolder, check_free, folder_for, held, read_outcome
from workbench.training.placement import placement_line
from workbench.utils.logs import log_notes
from workbench.utils.paths import local_path

if TYPE_CHECKING:
    from workbench.engine.telemetry import Telemetry

logger = logging.getLogger(__name__)

LOOK_EVERY_S = 0.1
END_LIMIT_S = 120.0
OWNER_LIMIT_S = 10.0
CHECKPOINT_LIMIT_S = 600.0
START_LIMIT_S = 60.0
"""Time for a living supervisor to start listening, on any machine [s]."""
ADDED_MAX = 64
WARNINGS_LOG = "data_warnings.log"
"""File among the logs of a run with the warnings about its corpus, one on each line."""
CUTS = {"both": "cut", "up": "cut_up", "down": "cut_down"}
"""Kind of a cut by its direction: both, to the syncer, to the learner."""

ProcessTarget = int | str
"""A learner, 2 or ``"L2"``; for some actions also ``"syncer"``."""


def number_of(target: ProcessTarget) -> ProcessTarget:
    """Return the number of a learner's label; other values unchanged.

    Examples
    --------
    >>> number_of("L2"), number_of(2), number_of("syncer")
    (2, 2, 'syncer')
    """
    named = re.fullmatch(r"L(\d+)", target, re.ASCII) if isinstance(target, str) else None
    return int(named[1]) if named else target


class RunEnded(RuntimeError):
    """The run ended with an error, or before the awaited merge; ``code`` is its exit code."""

    def __init__(self, line: str, code: int) -> None:
        super().__init__(line)
        self.code = code


def launch(
    config: RunConfig | None = None,
    out: str | Path | None = None,
    detach: bool = False,
    faults: FaultPlanLike = NO_FAULTS,
    listening: Listening | None = None,
    under: str | Path | None = None,
    keep_batch: bool = False,
    on: str = "",
    elastic: bool = False,
    mirror: str | Path | None = None,
    lease_s: float = LEASE_S,
    **settings: Any,
) -> Run:
    """Train by Decoupled DiLoCo (arXiv 2604.21428) with real processes.

    The calling process forks nothing and needs no ``__main__`` guard: a supervisor starts everything else.

    Parameters
    ----------
    config : RunConfig, optional
        Settings of the run; by default those of `RunConfig`, or of a ``preset`` among ``settings``.
    out : path, optional
        Folder of the run; by default a new one under ``runs``.
    detach : bool
        Whether the run continues when this process ends; otherwise it ends within seconds, its tape closed.
    faults : list of dict, path or FaultPlan, optional
        Tables of a scenario (`docs/faults/faults.md`), or its file; times count from the start of rounds.
    listening : Listening, optional
        Start no learners: standalone ones connect to this address.
    under : path, optional
        Tape of a simulated cluster (`workbench.simulate_tape`): its outages are injected into this run, squeezed to
        ``until.seconds``.  Without ``config`` its learners and its way to close rounds are taken over.
    keep_batch : bool
        Without some of its slices a learner makes longer steps, instead of smaller batches.
    on : str
        ``ray``: learners live on the Ray cluster that this machine belongs to.
    elastic : bool
        A node that joins the cluster becomes one more learner.
    mirror : str or path, optional
        URL or folder to which journal, checkpoints and tape are copied in the background (`docs/deploy/mirror.md`).
    lease_s : float
        Silence of a mirrored run after which another host may take over [s].
    **settings
        Settings by name, over those of ``config``: ``learners=8``, ``preset="storm"``, ``merge=my_rule``;
        dotted ones as ``**{"model.width": 64}``.

    Returns
    -------
    Run
        A context manager: leaving it stops the run.

    Raises
    ------
    ConfigError
        The folder is not empty, a core is not available, or a setting is invalid.

    Examples
    --------
    >>> import workbench as wb
    >>> with wb.launch(wb.preset("tiny-4")) as run:  # doctest: +SKIP
    ...     run.kill(2)
    ...     run.wait()
    """
    cluster = None if under is None else read_simulated(under)
    config = requested_config(config, settings, REAL, cluster)
    if out is not None:
        check_free(Path(out))  # before hours of tokenization
    if mirror is not None:
        check_apart(mirror, folder_for(config) if out is None else Path(out))
    mirrored = None if mirror is None else new_mirror(mirror, lease_s)
    config, data_note = prepare_data(resolve_pretrained(config))
    # Standalone learners compare their config with the syncer's, so that one must stay as it was typed.
    given_keys = () if allows_rare_hand_overs(config) and listening is None else None
    plan = plan_run(config, REAL, faults, cluster=cluster, keep_batch=keep_batch, given_keys=given_keys)
    config = plan.config
    if on not in ("", "ray") or (elastic and not on):
        raise ConfigError(f"on = {on!r}, elastic = {elastic}; allowed: on='ray', with or without elastic=True")
    check_cores(config)
    host = waiting = ""
    if on:
        from workbench.engine.remote.ray_nodes import check_nodes

        # bits depend on the number of threads, and the nodes' cores are not ours to count
        config = config.set({"machine.threads": config.machine.threads or 1})
        host, accelerator, waiting = check_nodes(config)
        config = config.set({"machine.accelerator": accelerator})
    here = [placement_line(config), crowding_here(config)] if listening is None and not on else [waiting]
    data_lines = data_note.splitlines()  # a description of the corpus, then warnings about it
    log_notes(logger, data_lines[:1])
    log_notes(logger, data_lines[1:], logging.WARNING)
    log_notes(logger, [*plan.notes, *idle_in(config, REAL), *here])
    folder = plan._replace(config=config).create_folder(out)
    save(folder.path / PLAN_FILE, numbered(plan.faults))
    if on:
        make_key_folder(folder.path / KEYS, config.learners)
        listening = new_listening(f"tcp://{host}:0", folder.path / KEYS, on=on, elastic=elastic)
    if listening is not None:
        save(folder.path / LISTENING_FILE, listening)
    if mirrored is not None:
        save(folder.path / MIRROR_FILE, mirrored)
    _store_warnings(folder, data_lines[1:])
    run = Run(folder, start_supervisor(folder, detach))
    if not data_note:  # very many files: they are searched while the supervisor imports JAX
        with ExitStack() as on_interrupt:
            on_interrupt.enter_context(run)
            warnings = data_warnings(config.data)
            log_notes(logger, warnings, logging.WARNING)
            _store_warnings(folder, warnings)
            on_interrupt.pop_all()
    return run


def _store_warnings(folder: RunFolder, warnings: list[str]) -> None:
    """Keep warnings with the run, for users who do not see the stderr of the process that started it."""
    if warnings:
        folder.logs.mkdir(exist_ok=True)
        (folder.logs / WARNINGS_LOG).write_text("\n".join(warnings) + "\n", encoding="utf-8", errors="replace")


def attach(run: str | Path) -> Run:
    """Return a running run that another process started; leaving the context does not stop it.

    Parameters
    ----------
    run : path
        Folder of the run.

    Raises
    ------
    ConfigError
        It is not running.
    """
    folder = RunFolder(local_path(run).resolve())
    control.address_of(folder.path)
    return Run(folder, None)


class Run:
    """A run of real processes.

    Times of its actions are in seconds, learners as in `ProcessTarget`.
    The supervisor records every fault and its end.
    All actions raise `ConfigError` if the request cannot work, or if the target is gone (which is recorded too).

    Attributes
    ----------
    path : Path
        Its folder.
    """

    def __init__(self, folder: RunFolder, supervisor: subprocess.Popen[bytes] | None) -> None:
        self.folder = folder
        self.path = folder.path
        self._supervisor = supervisor
        self._printed_model_note = ""

    # looking

    def _data_warnings(self) -> list[str]:
        """Return the warnings about the corpus that `launch` printed."""
        try:
            return (self.folder.logs / WARNINGS_LOG).read_text(encoding="utf-8", errors="replace").splitlines()
        except FileNotFoundError:
            return []

    @property
    def running(self) -> bool:
        """Whether the supervisor is there."""
        if self._supervisor is not None:
            return self._supervisor.poll() is None
        try:
            control.address_of(self.path)
        except ConfigError:
            return False
        return True

    def status(self) -> dict[str, Any]:
        """Return the present state: phase, merges, last merge, and state, step, loss and versions behind of each
        learner.
        """
        status: dict[str, Any] = self._ask({"verb": "status"})["status"]
        return status

    def telemetry(self) -> Telemetry:
        """Subscribe to events from now on: records as they are journalled, status four times a second.

        Raises
        ------
        ConfigError
            The run is not running.

        Examples
        --------
        >>> with run.telemetry() as telemetry:  # doctest: +SKIP
        ...     for batch in telemetry:
        ...         print(len(batch.records), "records, not shown:", batch.missed)
        """
        from workbench.engine.telemetry import Telemetry

        self.await_control()
        return Telemetry(Path(control.address_of(self.path).runtime), lambda: self.running)

    @property
    def tape(self) -> Any:
        """The tape, an `xarray.DataTree`, during the run and after it."""
        from workbench.tape import open_tape

        return open_tape(self.path)

    def outcome(self) -> tuple[int, str]:
        """Return exit code and last line of a run that is over, after waiting for a supervisor that is about to end."""
        child.wait_for(lambda: read_outcome(self.path) or not held(self.folder.supervisor_lock), OWNER_LIMIT_S)
        no_message = f"the supervisor of {self.path} ended without a message; see {self.folder.logs}"
        return read_outcome(self.path) or (3, no_message)

    # acting

    def set(self, changes: dict[str, Any] | None = None, /, who: str = "python", **values: Any) -> int:
        """Change live settings; return their revision.

        Parameters
        ----------
        changes : dict, optional
            Settings by key, also dotted ones.
        who : str
            Name under which the tape records the request.
        **values
            Settings by name: ``quorum=3``, ``merge=my_rule``.

        Raises
        ------
        ConfigError
            A key that cannot change live, or an impossible value.
        """
        given = resolve_options(asked({**(changes or {}), **values}), self._part)
        wanted = {key: live_value(key, value) for key, value in given.items()}
        registry.store(self.path, map(str, wanted.values()))
        answer = self._ask({"verb": "set", "values": wanted, "who": who})
        log_notes(logger, answer.get("notes", []))
        return int(answer["revision"])

    def _part(self, slot: str) -> str:
        """Return the part that is in force in a slot, such as ``outer``."""
        settings = self.status().get("settings") or flatten(from_toml(self.folder.config.read_text(encoding="utf-8")))
        return str(settings[slot])

    def inject(self, kind: str, learner: ProcessTarget = -1, **values: Any) -> int:
        """Inject a fault now; return its number in the run.

        Parameters
        ----------
        kind : str
            One of `workbench.faults.kinds.FAULT_KINDS`.
        learner : int or str
            Its target; -1 where that is the syncer.
        **values
            The kind's own keys, as in a scenario: for_s or down_s [s], factor, count, delay_s and jitter_s [s],
            share, bytes_per_s, persistent, seed.
        """
        table = {"kind": kind, "learner": number_of(learner), **values}
        return int(self._ask({"verb": "fault", "fault": table})["fault"])

    def kill(self, target: ProcessTarget, down_s: float | None = None) -> None:
        """Kill a learner or the syncer with SIGKILL.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``, or ``"syncer"``.
        down_s : float, optional
            Time until another process starts [s]; 0.5 by default, 0: never.
        """
        self._inject("kill", target, down_s=0.5 if down_s is None else down_s)

    def stall(self, target: ProcessTarget, for_s: float = 3.0) -> None:
        """Suspend a learner or the syncer with SIGSTOP.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``, or ``"syncer"``.
        for_s : float
            Duration [s].
        """
        self._inject("stall", target, for_s=for_s)

    def _inject(self, kind: str, target: ProcessTarget, **values: Any) -> None:
        if target == "syncer":
            self.inject(f"{kind}_syncer", **values)
        else:
            self.inject(kind, target, **values)

    def exit(self, target: ProcessTarget, down_s: float = 0.5) -> None:
        """End a learner from inside with exit code 1.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``.
        down_s : float
            Time until another process starts [s]; 0: never.
        """
        self.inject("exit", target, down_s=down_s)

    def slow(self, target: ProcessTarget, factor: float = 3.0, for_s: float = 0.0) -> None:
        """Slow a learner's steps down.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``.
        factor : float
            A step takes this many times as long.
        for_s : float
            Duration [s]; 0: until `heal`.
        """
        self.inject("slow", target, factor=factor, for_s=for_s)

    def cut(self, target: ProcessTarget, for_s: float = 0.0, direction: str = "both") -> None:
        """Cut a learner's link: it loses all messages.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``.
        for_s : float
            Duration [s]; 0: until `heal`.
        direction : str
            ``both``, ``up`` (to the syncer) or ``down`` (to the learner).
        """
        if direction not in CUTS:
            raise ConfigError(f"direction = {direction!r}; allowed: {', '.join(CUTS)}")
        self.inject(CUTS[direction], target, for_s=for_s)

    def lose(self, target: ProcessTarget, count: int = 1, direction: str = "up") -> None:
        """Lose the next messages on a learner's link.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``.
        count : int
            Number of messages.
        direction : str
            ``up`` (to the syncer) or ``down`` (to the learner).
        """
        if direction not in ("up", "down"):
            raise ConfigError(f"direction = {direction!r}; allowed: up, down")
        self.inject(f"lose_{direction}", target, count=count)

    def delay(self, target: ProcessTarget, delay_s: float = 0.2, jitter_s: float = 0.0, for_s: float = 0.0) -> None:
        """Delay a learner's messages in both directions.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``.
        delay_s : float
            Delay of each message [s].
        jitter_s : float
            Largest random deviation from it [s].
        for_s : float
            Duration [s]; 0: until `heal`.
        """
        self.inject("delay", target, delay_s=delay_s, jitter_s=jitter_s, for_s=for_s)

    def packet_loss(self, target: ProcessTarget, share: float = 0.3, for_s: float = 0.0) -> None:
        """Lose a learner's messages at random.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``.
        share : float
            Probability that a message is lost, 0 to 1.
        for_s : float
            Duration [s]; 0: until `heal`.
        """
        self.inject("loss", target, share=share, for_s=for_s)

    def loss(self, target: ProcessTarget, share: float = 0.3, for_s: float = 0.0) -> None:
        """Inject packet loss: another name for `packet_loss`. The validation loss is in `status`.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``.
        share : float
            Probability that a message is lost, 0 to 1.
        for_s : float
            Duration [s]; 0: until `heal`.
        """
        self.packet_loss(target, share, for_s)

    def bandwidth(self, target: ProcessTarget, bytes_per_s: float = 1e6, for_s: float = 0.0) -> None:
        """Limit the bandwidth for a learner's fragments.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``.
        bytes_per_s : float
            Limit in each direction [B/s].
        for_s : float
            Duration [s]; 0: until `heal`.
        """
        self.inject("bandwidth", target, bytes_per_s=bytes_per_s, for_s=for_s)

    def poison(
        self,
        target: ProcessTarget,
        kind: str = "nan",
        count: int = 1,
        factor: float = 10.0,
        persistent: bool = False,
        part: str = CONTRIBUTION,
    ) -> None:
        """Put bad numbers into the next ``count`` contributions of a learner, or into a part of its own state.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``.
        kind : str
            ``nan``, ``inf``, ``bits`` (some flip), ``scale`` (the update times ``factor``), ``flip`` (its sign),
            ``random`` (another update of the same norm), ``corrupt`` (bytes after the codec), ``shape`` (one
            element is missing).
        count : int
            Number of contributions, or of steps.
        factor : float
            Of ``scale``.
        persistent : bool
            The learner's own weights too; of a kind that acts before the codec.
        part : str
            ``weights``, ``moments`` or ``gradient``: ``nan``, ``inf`` and ``bits`` corrupt these before each of the
            next ``count`` steps, and no contribution.
        """
        if kind not in NUMBER_KINDS:
            raise ConfigError(f"kind = {kind!r}; allowed: {', '.join(NUMBER_KINDS)}")
        values: dict[str, Any] = {"count": count}
        if kind == "scale":
            values["factor"] = factor
        if persistent:
            values["persistent"] = True
        if part != CONTRIBUTION:
            values["part"] = part
        self.inject(kind, target, **values)

    def heal(self, target: ProcessTarget) -> int:
        """End all faults of a learner's link, and its slow-downs; return their number.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``.
        """
        return int(self._ask({"verb": "heal", "target": number_of(target)})["healed"])

    def add(self, count: int = 1, who: str = "python") -> list[int]:
        """Add learners with data of their own; return their numbers.

        Parameters
        ----------
        count : int
            Number of learners, 1 to 64.
        who : str
            Name under which the tape records the request.
        """
        if isinstance(count, bool) or not isinstance(count, int) or not 1 <= count <= ADDED_MAX:
            raise ConfigError(f"count = {count!r}; allowed: 1 to {ADDED_MAX} learners at a time")
        return [int(self._ask({"verb": "add", "who": who})["learner"]) for _ in range(count)]

    def remove(self, target: ProcessTarget, who: str = "python") -> None:
        """Remove a learner permanently: its unmerged tokens are lost, and its number is not used again.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``.
        who : str
            Name under which the tape records the request.
        """
        self._ask({"verb": "remove", "target": number_of(target), "who": who})

    def release(self, target: ProcessTarget, who: str = "python") -> None:
        """Release a quarantined learner.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``.
        who : str
            Name under which the tape records the request.
        """
        self._ask({"verb": "release", "target": number_of(target), "who": who})

    def revive(self, target: ProcessTarget) -> None:
        """Start a learner now that has failed or was killed permanently, or is down for a time.

        Parameters
        ----------
        target : int or str
            A learner, as 2 or ``"L2"``.
        """
        self._ask({"verb": "revive", "target": number_of(target)})

    def checkpoint(self, who: str = "api", timeout_s: float = CHECKPOINT_LIMIT_S) -> int:
        """Save a checkpoint and wait until it is on disk; return its number.

        Parameters
        ----------
        who : str
            Name under which the tape records the request.
        timeout_s : float
            Longest wait for the checkpoint [s].

        Raises
        ------
        ConfigError
            The checkpoint failed; the message says why.
        """
        return int(self._ask({"verb": "snapshot", "who": who}, timeout_s)["snapshot"])

    def snapshot(self, who: str = "api", timeout_s: float = CHECKPOINT_LIMIT_S) -> int:
        """Save a checkpoint: another name for `checkpoint`.

        Parameters
        ----------
        who : str
            Name under which the tape records the request.
        timeout_s : float
            Longest wait for the checkpoint [s].
        """
        return self.checkpoint(who, timeout_s)

    def wait(self, rounds: int | None = None, timeout_s: float | None = None) -> int:
        """Wait for a number of merges, or without a number for the end of the run.

        It says so when a function of yours fails. The run goes on with the last merged weights.
        It also names, once, the variables of a custom model that are not stored.

        Parameters
        ----------
        rounds : int, optional
            Number of merges since the start of the run.
        timeout_s : float, optional
            Longest wait [s]; unlimited by default.

        Returns
        -------
        int
            Merges done, or the run's exit code.

        Raises
        ------
        RunEnded
            The run ended earlier, or with an error.
        TimeoutError
            After ``timeout_s`` seconds.
        """
        until = None if timeout_s is None else time.monotonic() + timeout_s
        reported = {""}
        while self.running:
            merges, failed, model_note = self._progress()
            if model_note and model_note != self._printed_model_note:  # known only once the run has built the model
                self._printed_model_note = model_note
                logger.info("%s", model_note)
            if rounds is not None and merges >= rounds:
                return merges
            if (place := failed.partition(": ")[0]) not in reported:
                reported.add(place)
                logger.warning("%s; the run goes on with the last merged weights", failed)
            if until is not None and time.monotonic() > until:
                raise TimeoutError(f"{self.path} did not get there within {timeout_s:g} s; see {self.folder.logs}")
            time.sleep(LOOK_EVERY_S)
        self._reap()
        code, line = self.outcome()
        if code != 0 or rounds is not None:
            raise RunEnded(line or f"the run was over before {rounds} merges", code)
        return code

    def _progress(self) -> tuple[int, str, str]:
        """Return merges done (-1 while the supervisor does not answer), a function's error, and the model's note."""
        try:
            status = self.status()
        except ConfigError:
            return -1, "", ""
        return int(status["merges"]), status.get("rule_failed", ""), status.get("model_note", "")

    def stop(self, timeout_s: float = END_LIMIT_S) -> None:
        """End the run in order and wait for that; a run that is over stays over.

        Parameters
        ----------
        timeout_s : float
            Longest wait [s]; then `TimeoutError` is raised.
        """
        until = time.monotonic() + timeout_s
        asked = False
        while self.running and time.monotonic() < until:
            if not asked:
                try:
                    asked = bool(control.ask(self.path, {"verb": "stop", "reason": "stopped"}))
                except ConfigError:
                    asked = False
            time.sleep(LOOK_EVERY_S / 2)
        if self.running:
            raise TimeoutError(f"{self.path} did not end within {timeout_s:g} s; see {self.folder.logs}")
        self._reap()

    def _reap(self) -> None:
        """Release the ended supervisor, and wait until its remaining processes have closed the tape."""
        if self._supervisor is not None:
            self._supervisor.wait(timeout=OWNER_LIMIT_S)
            if self._supervisor.stdin is not None:
                self._supervisor.stdin.close()
        child.wait_for(lambda: not (held(self.folder.journal_lock) or held(self.folder.tape_lock)), END_LIMIT_S)

    def _ask(self, request: dict[str, Any], timeout_s: float = control.ANSWER_LIMIT_S) -> dict[str, Any]:
        self.await_control()
        return control.ask(self.path, request, timeout_s)

    def give_up(self) -> None:
        """Cancel a run that does not listen yet: it ends in order."""
        if self._supervisor is not None:
            self._supervisor.terminate()

    def await_control(self) -> None:
        """Wait until a new supervisor listens."""
        child.wait_for(lambda: (self.path / CONTROL_FILE).exists() or not self.running, START_LIMIT_S)
        if not self.running:
            raise ConfigError(f"{self.path} is over: {self.outcome()[1] or 'it ended as it should'}")

    def _repr_html_(self) -> str:
        return display.html(self)

    def live(self, every_s: float = 0.5) -> Any:
        """Return a card of the run that refreshes itself until the run is over.

        Parameters
        ----------
        every_s : float
            Interval between two refreshes [s].

        Returns
        -------
        panel.pane.HTML
            For a notebook, where it refreshes while no other cell runs, or a Panel app. Without an event loop
            it is static.
        """
        return display.live_card(self, every_s)

    def dashboard(self) -> Any:
        """Return live curves with the controls for faults, grace window and merge rule, for a notebook cell.

        Returns
        -------
        panel.viewable.Viewer
            With the parameters ``learner`` and ``status``, to `panel.bind` to.
        """
        return display.dashboard(self)

    def __enter__(self) -> Run:
        return self

    def __exit__(self, *raised: object) -> None:
        if self._supervisor is not None:
            self.stop()

    def __repr__(self) -> str:
        state = "running" if self.running else f"over: {self.outcome()[1] or 'it ended as it should'}"
        return f"<Run {self.path}, {state}>"


def start_supervisor(folder: RunFolder, detach: bool) -> subprocess.Popen[bytes]:
    """Start the supervisor in a session of its own, which a Ctrl-C or a closed terminal does not reach."""
    words = [str(folder.path.resolve()), *([] if detach else ["--owned"])]
    # Nothing is written to the pipe: its end tells the supervisor that this process is gone.
    stdin = subprocess.DEVNULL if detach else subprocess.PIPE
    log = folder.logs / "supervisor.log"
    return child.start("workbench.engine.supervisor.process", *words, log=log, stdin=stdin, start_new_session=True)
