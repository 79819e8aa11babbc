"""Runs of real processes from Python, for scripts, notebooks and the command line: `launch`, `attach`."""

import logging
import subprocess
from pathlib import Path
from typing import Unpack

from workbench.config import DataConfig, RunConfig
from workbench.config.arguments import ConfigLike
from workbench.config.changes import change_config
from workbench.config.completion import offer_keywords_of
from workbench.config.continuation import continuation_warnings
from workbench.config.footprint import Work
from workbench.config.keywords import RunKeywords, collect_run_settings
from workbench.datasets.prepare import data_warnings, prepare_data
from workbench.engine import control
from workbench.engine.mirror.supervision import check_apart, new_mirror, store_mirror
from workbench.engine.processes import child
from workbench.engine.processes.affinity import check_cores, crowding_here
from workbench.engine.remote.auth import KEYS, LISTENING_FILE, Listening, make_key_folder, new_listening
from workbench.engine.run import WARNINGS_LOG, Run
from workbench.engine.run_files import PLAN_FILE, save
from workbench.errors import ConfigError
from workbench.faults.kinds import NO_FAULTS
from workbench.faults.plan import REAL, number_faults
from workbench.faults.scenario import FaultPlanLike
from workbench.faults.tables import check_for_standalone
from workbench.run_plan import RunPlan, build_run_config, plan_run, predict_folder, resolve_script_length
from workbench.supervisor.remedies import LEASE_S
from workbench.tape.checkpoints.warm_start import resolve_pretrained
from workbench.tape.outages import read_cluster
from workbench.tape.run_folder import FileLock, RunFolder, check_free
from workbench.training.batches.token_counts import resolve_epochs
from workbench.training.devices.room import Demand, refuse_oversized
from workbench.training.devices.scheduler import preview_run
from workbench.training.tensors.default_fragments import fit_fragments
from workbench.utils.interrupts import sigterm_as_interrupt
from workbench.utils.logs import log_notes
from workbench.utils.paths import PathArgument, local_path

logger = logging.getLogger(__name__)


@offer_keywords_of(collect_run_settings)
def launch(
    config: ConfigLike | None = None,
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
    **settings: Unpack[RunKeywords],
) -> Run:
    """Train by Decoupled DiLoCo (arXiv 2604.21428) with real processes.

    The calling process forks nothing and needs no ``__main__`` guard: a supervisor starts everything else.

    Parameters
    ----------
    config : RunConfig, str, path or mapping, optional
        Settings of the run, the name of a preset, or a TOML file. By default those of `RunConfig`, or of a ``preset``
        among ``settings``.
    out : path, optional
        Folder of the run; by default a new one under ``runs``.
    detach : bool
        Whether the run continues when this process ends; otherwise it ends within seconds, its tape closed.
    faults : list of dict, path or FaultPlan, optional
        Tables of a scenario (`docs/faults/faults.md`), its file, or the name of a built-in one, such as ``"storm"``;
        times count from the start of training [s]. For a cluster's failure log, which ``--faults`` takes too, pass
        ``wb.read_failures(path).faults(config)``. By default no fault is planned.
    listening : Listening, optional
        Address to which standalone learners connect. By default the run starts its own learners.
    under : path, optional
        Tape of a simulated cluster (`workbench.simulate_tape`), or a training run: its outages are injected into this
        run, scaled to ``until.seconds``. Without ``config``, the run also takes its number of learners and its rules
        for rounds.
    keep_batch : bool
        With ``under``: a learner that has lost slices keeps its batch size, so its steps take longer.
    on : str
        With ``ray``, the learners run on the Ray cluster that this machine belongs to; by default on this machine.
    elastic : bool
        With ``on="ray"``: each node that joins the cluster becomes one more learner.
    mirror : str or path, optional
        URL or folder to which journal, checkpoints and tape are copied in the background (`docs/deploy/mirror.md`).
    lease_s : float
        Time for which a mirrored run must be silent before another host may take over [s]; at least 6.
    trust : bool
        Whether to execute a script's command that ``config`` took from a run or a file, and a file's ``FILE.py:NAME``.
    **settings
        Settings that override ``config``, such as ``learners=8``, ``grace="200ms"``, ``merge=my_rule`` or
        ``model_width=64``. ``script=["python", "train.py"]`` trains with a loop of your own.

    Returns
    -------
    Run
        A context manager: leaving it stops the run.

    Raises
    ------
    ConfigError
        The folder is not empty, a core is not available, or a setting is invalid.

    Notes
    -----
    If ``workbench syncer`` listens for other machines, it chooses the codec ``bf16``, unless you, the method or a
    stored config have set one. This function keeps the config's codec, whatever the address of ``listening``. Pass
    ``codec="bf16"`` to train as the command does.

    For the random faults of ``workbench train --chaos SPEC``, pass the result of
    ``workbench.faults.chaos.parse_chaos(SPEC, config, None)`` as ``faults``.

    Examples
    --------
    Two learners train a tiny model for eight merges:

    >>> import tempfile
    >>> import workbench as wb
    >>> with tempfile.TemporaryDirectory() as out, wb.launch("lab-4", out, learners=2, rounds=8) as run:
    ...     exit_code = run.wait()
    ...     print(exit_code, run.tape.wb.summary()["merges"])
    0 8
    """
    cluster = None
    if under is not None:
        cluster = read_cluster(under)
    config = build_run_config(config, collect_run_settings(**settings), REAL, cluster=cluster, trust=trust)
    has_local_learners = listening is None and not on

    # The folder and the mirror are checked first, because tokenizing the corpus can take hours.
    _check_room_and_folder(config, out, has_local_learners)
    if has_local_learners and config.peer_listen:
        from workbench.engine.transport.state_server import check_peer_listen

        check_peer_listen(config.peer_listen, config.learners)
    mirroring = None
    if mirror is not None:
        check_apart(mirror, predict_folder(config, out))
        mirroring = new_mirror(mirror, lease_s)

    config = fit_fragments(config)
    config = resolve_pretrained(config)
    config, corpus_report = prepare_data(config)
    config = resolve_epochs(config)
    config = resolve_script_length(config, on_this_host=has_local_learners)

    # Standalone learners compare their config with the syncer's, so it must stay as it was typed.
    is_compared = listening is not None
    plan = plan_run(config, REAL, faults, cluster=cluster, keep_batch=keep_batch, keeps_sync_interval=is_compared)
    _check_ray_arguments(on, elastic)
    if listening is not None and not on:
        check_for_standalone(plan.faults)
    check_cores(plan.config)
    if on:
        plan, syncer_host = _fit_to_ray_nodes(plan)
    elif has_local_learners:
        plan = _add_placement_notes(plan)
    warnings = _log_plan(plan, corpus_report)

    # The supervisor reads all that it needs from the run's folder.
    folder = plan.create_folder(out)
    save(folder.path / PLAN_FILE, number_faults(plan.faults))
    if on:
        listening = _create_ray_endpoint(folder, syncer_host, plan.config, elastic)
    if listening is not None:
        save(folder.path / LISTENING_FILE, listening)
    store_mirror(folder, mirroring)
    _store_warnings(folder, warnings)

    supervisor = start_supervisor(folder, detach)
    run = Run(folder, supervisor)
    if not corpus_report:  # a corpus of very many files is checked only now, while the supervisor imports JAX
        _report_corpus_warnings(run, folder, plan.config.data)
    return run


def _check_room_and_folder(config: RunConfig, out: str | Path | None, has_local_learners: bool) -> None:
    """Raise `ConfigError` if this machine is too small for its part of the run, or if the folder ``out`` is taken."""
    work = Work.REAL if has_local_learners else Work.SYNCER
    demand = Demand(config=config, work=work, folder=predict_folder(config, out))
    refuse_oversized(demand)

    if out is not None:
        check_free(Path(out))


def _check_ray_arguments(on: str, elastic: bool) -> None:
    if on not in ("", "ray"):
        raise ConfigError(f"on = {on!r} is unknown; allowed: on='ray', or leave it out to train locally")
    if elastic and not on:
        raise ConfigError(f"elastic = {elastic} needs a Ray cluster; add on='ray'")


def _fit_to_ray_nodes(plan: RunPlan) -> tuple[RunPlan, str]:
    """Return the plan with the threads and the accelerator of the Ray nodes, and this host's address in the cluster.

    The plan gains a note if learners must wait for nodes.
    """
    from workbench.engine.remote.ray_nodes import check_nodes

    # The bits of a result depend on the number of threads, and the default would need the nodes' cores to be counted.
    threads = plan.config.machine.threads
    if not threads:
        threads = 1
    config = change_config(plan.config, derived={"machine.threads": threads})

    host, accelerator, waiting_note = check_nodes(config)
    config = change_config(config, derived={"machine.accelerator": accelerator})
    return plan._replace(config=config, notes=(*plan.notes, waiting_note)), host


def _add_placement_notes(plan: RunPlan) -> RunPlan:
    """Return the plan with any notes on how its learners will share the devices and cores of this machine."""
    device_note = preview_run(plan.config)
    crowding_note = crowding_here(plan.config)
    return plan._replace(notes=(*plan.notes, device_note, crowding_note))


def _log_plan(plan: RunPlan, corpus_report: str) -> list[str]:
    """Log all notes and warnings before the start, and return the warnings that are to be stored with the run.

    ``corpus_report`` is empty, or has a line that describes the corpus and then a line for each warning about it.
    """
    report_lines = corpus_report.splitlines()
    corpus_description = report_lines[:1]
    corpus_warnings = report_lines[1:]
    log_notes(logger, corpus_description)

    warnings = [*corpus_warnings, *continuation_warnings(plan.config)]
    log_notes(logger, warnings, logging.WARNING)
    log_notes(logger, plan.notes)
    return warnings


def _create_ray_endpoint(folder: RunFolder, syncer_host: str, config: RunConfig, elastic: bool) -> Listening:
    """Write the keys with which learners and shards on Ray authenticate, and return where the syncer will listen."""
    key_folder = folder.path / KEYS
    make_key_folder(key_folder, config.learners, config.shards)
    address = f"tcp://{syncer_host}:0"  # any free port
    return new_listening(address, key_folder, on="ray", elastic=elastic)


def _report_corpus_warnings(run: Run, folder: RunFolder, data: DataConfig) -> None:
    """Log and store the warnings about the corpus of a run that has started; an error or Ctrl-C stops the run."""
    try:
        with sigterm_as_interrupt():
            warnings = data_warnings(data)
            log_notes(logger, warnings, logging.WARNING)
            _store_warnings(folder, warnings)
    except BaseException:
        # The caller never receives the run, so stop it as the caller's own ``with`` block would on this exception.
        with run:
            raise


def _store_warnings(folder: RunFolder, warnings: list[str]) -> None:
    """Append warnings to the run's log, for users who do not see the stderr of the process that started it."""
    if not warnings:
        return

    folder.logs.mkdir(exist_ok=True)
    path = folder.logs / WARNINGS_LOG
    with path.open("a", encoding="utf-8", errors="replace") as log:
        log.write("\n".join(warnings) + "\n")


def attach(run: PathArgument) -> Run:
    """Return a running run that another process started; leaving the context does not stop it.

    Parameters
    ----------
    run : path
        Folder of the run. It may still be starting.

    Returns
    -------
    Run
        The run, with the same actions as one from `launch`.

    Raises
    ------
    ConfigError
        It is not running.
    """
    folder = RunFolder(local_path(run).resolve())
    control.check_running(folder.path)
    return Run(folder, supervisor=None)


def start_supervisor(folder: RunFolder, detach: bool) -> subprocess.Popen[bytes]:
    """Start a run's supervisor in a POSIX session of its own, which a Ctrl-C or a closed terminal does not reach.

    With ``detach`` the run outlives this process. Otherwise it ends when this process does.
    """
    arguments = [str(folder.path.resolve())]
    if detach:
        stdin = subprocess.DEVNULL
    else:
        arguments.append("--owned")
        stdin = subprocess.PIPE  # never written to: its end of file tells the supervisor that this process is gone

    # Locked here, since the supervisor imports for seconds, in which others must see that the run is starting.
    with FileLock(folder.supervisor_lock, f"the run {folder.path}") as lock:
        supervisor = child.start(
            "workbench.engine.supervisor.process",
            *arguments,
            "--lock",
            str(lock.fileno()),
            log=folder.logs / "supervisor.log",
            stdin=stdin,
            start_new_session=True,
            pass_fds=[lock.fileno()],
        )
        lock.name_owner(supervisor.pid)
    return supervisor
