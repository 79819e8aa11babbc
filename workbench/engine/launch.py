"""Runs of real processes from Python, for scripts, notebooks and the command line: `launch`, `attach`."""

from __future__ import annotations

import logging
import subprocess
from pathlib import Path
from typing import Any

from workbench.config import DataConfig, RunConfig
from workbench.config.continuation import continuation_warnings
from workbench.config.footprint import Work
from workbench.config.sync_interval import allows_rare_hand_overs
from workbench.datasets.prepare import data_warnings, prepare_data
from workbench.engine import control
from workbench.engine.mirror.supervision import LEASE_S, check_apart, new_mirror, store_mirror
from workbench.engine.processes import child
from workbench.engine.processes.affinity import check_cores, crowding_here
from workbench.engine.remote.auth import KEYS, LISTENING_FILE, Listening, make_key_folder, new_listening
from workbench.engine.run import WARNINGS_LOG, Run
from workbench.engine.run_files import PLAN_FILE, save
from workbench.errors import ConfigError
from workbench.faults.kinds import NO_FAULTS
from workbench.faults.plan import REAL, numbered
from workbench.faults.scenario import FaultPlanLike
from workbench.run_plan import plan_run, requested_config, with_script_length
from workbench.tape.checkpoints.warm_start import resolve_pretrained
from workbench.tape.outages import read_simulated
from workbench.tape.run_folder import RunFolder, check_free, folder_for
from workbench.training.devices.room import Demand, refuse_oversized
from workbench.training.devices.scheduler import preview_run
from workbench.utils.interrupts import sigterm_as_interrupt
from workbench.utils.logs import log_notes
from workbench.utils.paths import local_path

logger = logging.getLogger(__name__)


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
    trust: bool = False,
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
        Tables of a scenario (`docs/faults/faults.md`), or its file; times count from the start of training.
    listening : Listening, optional
        Start no learners: standalone ones connect to this address.
    under : path, optional
        Tape of a simulated cluster (`workbench.simulate_tape`): its outages are injected into this run, scaled to
        ``until.seconds``. Without ``config``, the run also takes its number of learners and its rules for rounds.
    keep_batch : bool
        With ``under``: a learner that has lost slices keeps its batch size, so its steps take longer.
    on : str
        With ``ray``, the learners run on the Ray cluster that this machine belongs to.
    elastic : bool
        A node that joins the cluster becomes one more learner.
    mirror : str or path, optional
        URL or folder to which journal, checkpoints and tape are copied in the background (`docs/deploy/mirror.md`).
    lease_s : float
        Time for which a mirrored run must be silent before another host may take over [s].
    trust : bool
        Whether a script's command that ``config`` has from a run or a file may be executed.
    **settings
        Settings that override ``config``, such as ``learners=8``, ``preset="storm"``, ``merge=my_rule``;
        dotted ones as ``**{"model.width": 64}``. ``script=["python", "train.py"]`` trains with a loop of your own.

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
    config = requested_config(config, settings, REAL, cluster, trust)
    work = Work.REAL if listening is None and not on else Work.SYNCER
    refuse_oversized(Demand(config, work, folder=folder_for(config) if out is None else Path(out)))
    if out is not None:
        check_free(Path(out))  # before hours of tokenization
    if mirror is not None:
        check_apart(mirror, folder_for(config) if out is None else Path(out))
    mirrored = None if mirror is None else new_mirror(mirror, lease_s)

    config, data_note = prepare_data(resolve_pretrained(config))
    config = with_script_length(config, on_this_host=listening is None and not on)
    # Standalone learners compare their config with the syncer's, so that one must stay as it was typed.
    given_keys = () if allows_rare_hand_overs(config) and listening is None else None
    plan = plan_run(config, REAL, faults, cluster=cluster, keep_batch=keep_batch, given_keys=given_keys)
    config = plan.config
    if on not in ("", "ray") or (elastic and not on):
        raise ConfigError(f"on = {on!r}, elastic = {elastic}; allowed: on='ray', with or without elastic=True")
    check_cores(config)
    if on:
        config, host, waiting = _fit_to_ray_nodes(config)
        placement_notes = [waiting]
    else:
        placement_notes = [preview_run(config), crowding_here(config)] if listening is None else []

    data_lines = data_note.splitlines()  # a description of the corpus, then warnings about it
    log_notes(logger, data_lines[:1])
    warnings = [*data_lines[1:], *continuation_warnings(config)]
    log_notes(logger, warnings, logging.WARNING)
    log_notes(logger, plan.faults.warnings, logging.WARNING)
    log_notes(logger, [*plan.notes, *placement_notes])

    folder = plan._replace(config=config).create_folder(out)
    save(folder.path / PLAN_FILE, numbered(plan.faults))
    if on:
        make_key_folder(folder.path / KEYS, config.learners)
        listening = new_listening(f"tcp://{host}:0", folder.path / KEYS, on=on, elastic=elastic)
    if listening is not None:
        save(folder.path / LISTENING_FILE, listening)
    store_mirror(folder, mirrored)
    _store_warnings(folder, warnings)

    run = Run(folder, start_supervisor(folder, detach))
    if not data_note:  # very many files: they are searched while the supervisor imports JAX
        _warn_of_data(run, folder, config.data)
    return run


def _fit_to_ray_nodes(config: RunConfig) -> tuple[RunConfig, str, str]:
    """Return the config for the Ray cluster's nodes, this host's address there, and a note if learners must wait."""
    from workbench.engine.remote.ray_nodes import check_nodes

    # bits depend on the number of threads, and the nodes' cores are not ours to count
    config = config.set({"machine.threads": config.machine.threads or 1})
    host, accelerator, waiting = check_nodes(config)
    return config.set({"machine.accelerator": accelerator}), host, waiting


def _warn_of_data(run: Run, folder: RunFolder, data: DataConfig) -> None:
    """Log and store the warnings about the corpus of a run that has started; an error or Ctrl-C stops the run."""
    try:
        with sigterm_as_interrupt():
            warnings = data_warnings(data)
            log_notes(logger, warnings, logging.WARNING)
            _store_warnings(folder, warnings)
    except BaseException:
        with run:  # leaving the block stops the run as this exception requires
            raise


def _store_warnings(folder: RunFolder, warnings: list[str]) -> None:
    """Keep warnings with the run, for users who do not see the stderr of the process that started it."""
    if warnings:
        folder.logs.mkdir(exist_ok=True)
        with (folder.logs / WARNINGS_LOG).open("a", encoding="utf-8", errors="replace") as log:
            log.write("\n".join(warnings) + "\n")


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


def start_supervisor(folder: RunFolder, detach: bool) -> subprocess.Popen[bytes]:
    """Start the supervisor in a session of its own, which a Ctrl-C or a closed terminal does not reach."""
    words = [str(folder.path.resolve()), *([] if detach else ["--owned"])]
    # Nothing is written to the pipe: its end tells the supervisor that this process is gone.
    stdin = subprocess.DEVNULL if detach else subprocess.PIPE
    log = folder.logs / "supervisor.log"
    return child.start("workbench.engine.supervisor.process", *words, log=log, stdin=stdin, start_new_session=True)
