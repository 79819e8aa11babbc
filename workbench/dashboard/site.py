"""Resources that one server shares among its sessions: runs, tokens, and threads that wait for runs."""

import os
import re
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

import panel as pn

from workbench.analysis.run_sets.sweep_files import SWEEP
from workbench.config import RunConfig
from workbench.dashboard import panel_serve
from workbench.dashboard.alerts import EndWatch, notify
from workbench.dashboard.auth import Access
from workbench.dashboard.effect_queue import EffectQueue
from workbench.dashboard.folders import RunDirectories, changed_s, check_name, demo_folder
from workbench.dashboard.jobs import Job, WhatIfJob
from workbench.dashboard.new.questions import QUESTIONS
from workbench.effects.proposals import ProposedChange
from workbench.errors import ConfigError
from workbench.faults.kinds import NO_FAULTS, FaultPlan
from workbench.tape import being_written
from workbench.tape.run_folder import reserved_folder
from workbench.utils.ownership import is_own, vacate

if TYPE_CHECKING:
    from workbench.cluster_sim.hardware import Cluster
    from workbench.dashboard.live.watcher import RunWatcher
    from workbench.dashboard.replay.recording import Recording
    from workbench.engine.run import Run
    from workbench.views.status import Alert

RECORDINGS_MAX = 4
"""Most tapes that are kept open."""
GUARD_EVERY_S = 10.0
"""Interval between checks for new runs whose alerts are sent [s]."""
FORKS_MAX = 2
"""Most what-ifs that are computed at once."""
TEXT_MAX = 256 << 20
"""Largest uploaded text [bytes]."""
FIRST_RUN_S = 1800
"""Length of the run that the start page starts [s]; a forgotten one must not fill the disk."""
UNDER_S = 60
"""Length of a run under the outages of a cluster [s]."""
UNDER_MERGES = 100
"""Merges of the cluster that are compressed into that run."""


class Site:
    """Shared state of the pages of one server.

    tiny: the run that the start page starts
    trust: whether pages may execute the commands and custom parts that runs have stored
    command_pool: starts runs, and renames, resumes or deletes them
    what_if_pool: computes the what-ifs that are saved as runs
    effects: answers "What if not?"
    tape_pool, figure_pool, ledger_pool: read tapes, draw their figures, and count their tokens: one at a time each
    estimate_pool, simulation_pool: simulate clusters, roughly and exactly
    live_pages: pages of running runs, of all tabs
    preloads: the imports that `get_ready` has started
    sweeps, resumes: sweeps, and resumed runs in virtual time, that this server started, by folder
    """

    def __init__(
        self, folders: RunDirectories, access: Access, tiny: RunConfig | None = None, trust: bool = False
    ) -> None:
        self.folders = folders
        self.access = access
        self.trust = trust
        self._trust_flag = ["--trust"] if trust else []
        if tiny is None:
            tiny = QUESTIONS["run"].config.ending_at(seconds=FIRST_RUN_S)
        self.tiny = tiny
        self.command_pool = ThreadPoolExecutor(2, "command")
        self.tape_pool = ThreadPoolExecutor(1, "tape")
        self.figure_pool = ThreadPoolExecutor(1, "figure")
        self.ledger_pool = ThreadPoolExecutor(1, "ledger")
        self.what_if_pool = ThreadPoolExecutor(FORKS_MAX, "what-if")
        self.effects = EffectQueue(trust, self._has_live_run)
        self.estimate_pool = ThreadPoolExecutor(1, "estimate")
        self.simulation_pool = ThreadPoolExecutor(1, "simulation")
        self.live_pages: WeakSet[object] = WeakSet()
        self._recordings: dict[tuple[Path, float], Recording] = {}
        self._watchers: dict[Path, RunWatcher] = {}
        self._forks: list[WhatIfJob] = []
        self._uploads: dict[Path, Path] = {}  # where the newest upload of each name goes
        self.preloads: list[Future[Any]] = []
        self.sweeps: dict[Path, Job] = {}
        self.resumes: dict[Path, Job] = {}
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._alert_target: str | None = None

    def _has_live_run(self) -> bool:
        with self._lock:
            return any(watcher.is_running for watcher in self._watchers.values())

    def watcher(self, path: Path) -> RunWatcher:
        """Return the watcher of a run, attaching to it if need be. Raises ConfigError: it is not running."""
        from workbench.engine.launch import attach

        with self._lock:
            known = self._watchers.get(path)
        if known is not None and known.is_running:
            return known
        return self.watch(attach(path))

    def launch(
        self,
        config: RunConfig,
        stem: str = "",
        faults: FaultPlan = NO_FAULTS,
        under: Path | None = None,
        name: str = "",
    ) -> Path:
        """Start a run that does not depend on any page, and return its folder.

        Parameters
        ----------
        config : RunConfig
        stem : str
            Start of the numbered name of its folder; "" for the name of the preset.
        faults : FaultPlan
        under : Path or None
            Simulated tape whose outages the run gets.
        name : str
            Name of the folder as the user typed it, in place of a numbered one.

        Raises
        ------
        ConfigError
            There is no folder for it, or a setting is invalid.
        """
        from workbench.engine.launch import launch

        parent = self._new_runs()
        stem = stem or config.preset or "run"
        # As the form shows it: data_parallel would else merge more rarely.
        config = config.set(sync_interval=config.sync_interval)
        with self._lock:
            named_folder = None
            if name:
                named_folder = check_name(parent, name)
            with reserved_folder(named_folder, stem, parent) as folder:
                run = launch(config, folder, detach=True, faults=faults, under=under, trust=self.trust)
        self.watch(run)
        return run.path.resolve()

    def launch_under(self, cluster: Cluster, method: str) -> Path:
        """Start a short run with the learners of a cluster under its outages; return the run's folder.

        Raises ConfigError: there is no folder for it, or the cluster hardly trains.
        """
        from workbench.cluster_sim.protocol_rounds import simulate_tape
        from workbench.config.changes import change_config
        from workbench.tape.outages import read_simulated, settings_under

        with reserved_folder(None, f"cluster-{cluster.learners}", self._new_runs()) as folder:
            tape = simulate_tape(cluster, folder, method=method, rounds=UNDER_MERGES)
        config = change_config(self.tiny, derived=settings_under(read_simulated(tape), "real"))
        return self.launch(config.ending_at(seconds=UNDER_S), f"under-{tape.name}", under=tape)

    def sweep(self, toml: str, name: str = "", extends: bool = False) -> Path:
        """Start a sweep and return its folder, which holds its file.

        Parameters
        ----------
        toml : str
            Text of the file. A sweep with the same file continues, unless it is running already.
        name : str
            Name of the folder; "" for a numbered one.
        extends : bool
            Whether the sweep ``name`` continues with this file in place of its own.

        Raises
        ------
        ConfigError
            There is no folder for it, or another sweep is running.
        """
        parent = self._new_runs()
        with self._lock:
            folder = self.swept(name) if extends else _find_same_sweep(parent, toml, name)
            running = [path for path, job in self.sweeps.items() if not job.over]
            if folder is not None and folder.resolve() in running and _has_text(folder / SWEEP, toml):
                return folder.resolve()
            if running:
                raise ConfigError("another sweep is running; wait until it is done, or stop it")
            if folder is None and name:
                folder = check_name(parent, name)
            with reserved_folder(folder, "sweep", parent) as folder:
                folder.mkdir(exist_ok=True)
                _store_sweep(folder / SWEEP, toml)
            job = Job(["sweep", str(folder / SWEEP), "--out", str(folder), *self._choose_sweep_flags(folder)])
            self.sweeps[folder.resolve()] = job
            threading.Thread(target=job.run, name="sweep", daemon=True).start()
        return folder.resolve()

    def _choose_sweep_flags(self, folder: Path) -> list[str]:
        """Trust the code that was typed into the form, but not if that would trust a cloned run's command too."""
        with suppress(ConfigError):  # the job reports it
            spec = import_in_turn("workbench.sweeps.spec").spec_of(folder / SWEEP)
            if spec.code and not spec.has_command:
                return ["--trust"]
        return self._trust_flag

    def resume_virtual(self, path: Path) -> None:
        job = self.resumes[path] = Job(["resume", str(path), *self._trust_flag])
        threading.Thread(target=job.run, name="resume", daemon=True).start()

    def is_using(self, path: Path) -> bool:
        """Return whether a job of this server reads or writes a run."""
        if self.effects.open_questions(path):
            return True
        with self._lock:
            jobs = [*self.sweeps.items(), *self.resumes.items()]
            for fork in self._forks:
                jobs += [(fork.parent, fork), (fork.out, fork)]
        return any(not job.over and path.is_relative_to(folder) for folder, job in jobs)

    def trusts_sweep(self, folder: Path) -> bool:
        """Return whether pages may execute the code in a sweep's file: with ``trust``, or if a page has started it."""
        return self.trust or folder in self.sweeps

    def swept(self, name: str) -> Path:
        """Return the folder of a sweep. Raises ConfigError: there is none of that name."""
        folder = (self._new_runs() / Path(name).name).resolve()
        if not (folder / SWEEP).is_file() or folder.parent != self._new_runs().resolve():
            raise ConfigError(f"there is no sweep {name[:80]!r}; choose one on the start page")
        return folder

    def all_swept(self) -> list[str]:
        """Return the names of the sweeps in the folder for new runs, the newest first."""
        parent = self.folders.new_runs
        if parent is None:
            return []
        files = sorted(parent.glob(f"*/{SWEEP}"), key=lambda file: -file.stat().st_mtime)
        return [file.parent.name for file in files]

    def take_corpus(self, name: str, at: int, data: bytes) -> Path:
        """Write a part of an uploaded text, and return the path of the text.

        Parameters
        ----------
        name : str
            Name of the file on the user's machine.
        at : int
            Offset of the part [bytes]; 0 begins a new text.
        data : bytes

        Raises
        ------
        ConfigError
            There is no folder for it, or it is too large.
        """
        folder = self._new_runs() / ".texts"
        folder.mkdir(exist_ok=True)
        safe_name = re.sub(r"[^\w.-]+", "-", Path(name).name).lstrip(".")
        path = folder / (safe_name[-80:] or "text")
        if at + len(data) > TEXT_MAX:
            raise ConfigError(f"{path.name} is larger than {TEXT_MAX >> 20} MB; give the path of a file instead")
        if not at:  # runs still need an earlier text of this name
            self._uploads[path] = _find_free_path(path)
        if path not in self._uploads:
            raise ConfigError(f"the beginning of {path.name} is missing; upload it again")
        path = self._uploads[path]
        with path.open("r+b" if at else "xb") as file:
            file.seek(at)
            file.write(data)
        return path.resolve()

    def _new_runs(self) -> Path:
        parent = self.folders.new_runs
        if parent is None:
            raise ConfigError("only single runs were given to this server; start it with a folder of runs")
        parent.mkdir(parents=True, exist_ok=True)
        return parent

    def fork(self, parent: Path, question: ProposedChange, describe: Callable[[WhatIfJob], str]) -> WhatIfJob:
        """Compute a what-if in a separate process, at most `FORKS_MAX` at once.

        A question that is being computed, or whose run is still there, gets that job again.

        Parameters
        ----------
        parent : Path
            Folder of the recorded run.
        question : ProposedChange
        describe : callable
            Puts the answer into words once the job is over.

        Raises
        ------
        ConfigError
            There is no folder for it.
        """
        target = self._new_runs()
        reservation = ExitStack()
        with self._lock:
            for earlier in self._forks:
                if (earlier.parent, earlier.question) == (parent, question) and earlier.is_usable:
                    return earlier
            taken = {fork.out for fork in self._forks}
            out = reservation.enter_context(reserved_folder(None, f"{parent.name}-fork", target, taken))
            fork = WhatIfJob(parent, out, question, describe, self._trust_flag)
            self._forks.append(fork)
        self.what_if_pool.submit(fork.run).add_done_callback(lambda _: reservation.close())
        return fork

    def watch(self, run: Run) -> RunWatcher:
        """Return the watcher of a run, and start it if it is new."""
        from workbench.dashboard.live.watcher import RunWatcher

        path = run.path.resolve()
        with self._lock:
            known = self._watchers.get(path)
            if known is None or not known.is_running:
                known = self._watchers[path] = RunWatcher(run, self._on_alert)
                known.start()
            return known

    def guard(self, target: str) -> None:
        """Watch all running runs, and send their alerts to a command or a webhook; "": do not."""
        self._alert_target = target or None
        if target:
            threading.Thread(target=self._guard, name="guarding", daemon=True).start()

    def _guard(self) -> None:
        ends = EndWatch()
        while not self._closed.wait(GUARD_EVERY_S):
            for name in self.folders.names():
                with suppress(ConfigError, OSError):  # it has ended, or its folder has gone, meanwhile
                    path = self.folders.path(name)
                    if alert := ends.check(path):
                        self._on_alert(path, alert)
                    elif being_written(path):
                        self.watcher(path)

    def _on_alert(self, path: Path, alert: Alert) -> None:
        if self._alert_target is not None:
            arguments = (self._alert_target, self.folders.name(path), alert)
            threading.Thread(target=notify, args=arguments, daemon=True).start()

    def recording(self, path: Path) -> Recording:
        """Return a tape as it is now; reopen it only if something was written since. This waits for the disk.

        Raises TapeError: it cannot be read.
        """
        from workbench.dashboard.replay.recording import Recording

        key = path, changed_s(path)
        if key not in self._recordings:
            while len(self._recordings) >= RECORDINGS_MAX:
                del self._recordings[next(iter(self._recordings))]
            self._recordings[key] = Recording(path)
        return self._recordings[key]

    def get_ready(self) -> None:
        """Load the drawing libraries, and what the form of experiments needs, in the background."""
        if self.preloads:
            return
        self.effects.may_warm_up = True
        modules = ("workbench.dashboard.replay.figures", "workbench.dashboard.new.page")
        self.preloads = [self.figure_pool.submit(import_in_turn, module) for module in modules]

    def close(self) -> None:
        """Detach from all runs; they continue."""
        self._closed.set()
        self.effects.stop()
        with self._lock:
            busy: list[Any] = [*self._watchers.values(), *self._forks, *self.sweeps.values(), *self.resumes.values()]
        for job in busy:
            job.stop()
        for threads in vars(self).values():
            if isinstance(threads, ThreadPoolExecutor):
                threads.shutdown(wait=False, cancel_futures=True)


_IMPORTING = threading.Lock()


def import_in_turn(module: str) -> ModuleType:
    """Import the module of a page while no other is being imported.

    If one thread imports a package and another one of its submodules, each can hold the lock that the other needs, and
    Python then raises in one of them.
    """
    with _IMPORTING:
        return import_module(module)


def _find_free_path(path: Path) -> Path:
    """Return a path if nothing is there, and else the first such one with a number before its name."""
    free_path = path
    number = 2
    while os.path.lexists(free_path):
        free_path = path.with_name(f"{number}-{path.name[-70:]}")
        number += 1
    return free_path


def _find_same_sweep(parent: Path, toml: str, name: str) -> Path | None:
    """Return the folder of a sweep whose file has this text, and that has the ``name`` if one is given."""
    for file in parent.glob(f"*/{SWEEP}"):
        if _has_text(file, toml) and name in ("", file.parent.name):
            return file.parent
    return None


def _has_text(path: Path, text: str) -> bool:
    """Return whether a file has this text; no more of another file is read than it takes to tell."""
    if not path.is_file():
        return False
    with path.open(encoding="utf-8", errors="replace") as file:
        return file.read(len(text) + 1) == text


def _store_sweep(path: Path, toml: str) -> None:
    """Write the file of a sweep; one with a user's comments is kept beside it."""
    from workbench.sweeps.spec import has_only_settings

    if _has_text(path, toml):
        return
    if not is_own(path, has_only_settings):
        vacate(path, None)
    path.write_text(toml, encoding="utf-8")


def access_of_environment() -> Access:
    """Return the access of ``panel serve``, and print its links once."""
    return panel_serve.access()


def site_of_environment() -> Site:
    """Return the site of ``panel serve``, whose runs WORKBENCH_RUNS names: one for each of the server's processes."""
    with _FIRST_SESSION:
        site = _site_of(os.getpid())
    # No thread may be importing when the app returns. Panel then looks up each new name of `sys.modules`, and raises
    # if a failed import has removed one meanwhile. A server that forks would copy the import's locks, too.
    if pn.state.headers:
        pn.state.onload(site.get_ready)
    else:  # ``--warm`` runs the app without a visitor
        site.get_ready()
        wait(site.preloads)
    return site


_FIRST_SESSION = threading.Lock()
"""Bokeh opens sessions in threads, and two first visitors must not make two sites."""


@cache
def _site_of(process: int) -> Site:
    """Return the site of one server process: a site has threads, which do not survive a fork."""
    site = Site(RunDirectories([*panel_serve.run_folders(), *demo_folder()]), access_of_environment())
    site.guard(os.environ.get("WORKBENCH_ALERT", ""))
    return site


def refuse_code(names: tuple[str, ...]) -> None:
    """Raise `ConfigError` if the file of an untrusted sweep names any ``FILE.py:NAME``."""
    if names:
        raise ConfigError(
            f"this sweep names Python code, {names[0]!r:.200}, which is executed only if you trust it: start the "
            "server with workbench serve --trust",
            code="untrusted",
        )
