"""The files of one start of a copy, from the workbench's side: it sets the view up, and clears it away.

The view itself is `workbench.training.script.startup.workbench_files`, which runs in the script's processes.
"""

import json
import os
import re
import shutil
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from workbench.config.script_folder import present_path, working_folder
from workbench.training.script.file_view import write_guard
from workbench.training.script.file_view.caches import LibraryCaches
from workbench.training.script.file_view.changed_files import denied_paths, originals_folder
from workbench.training.script.file_view.protection import FileProtection
from workbench.training.script.file_view.unguarded import FolderWatch
from workbench.training.script.startup.workbench_files import paths, views
from workbench.training.script.startup.workbench_files.originals import TRACKED, OriginalFiles
from workbench_loop.file_reads import LOG_VARIABLE

STARTUP_PATH = Path(__file__).resolve().parents[1] / "startup"
TEMPORARY_PREFIX = "wl-"
"""Not that of runtime folders: any run that starts removes those that are a minute old and have no owner."""
SCRATCH_ROOT_MAX = 50
"""Longest folder for the scratch folder, in which multiprocessing makes sockets of at most 103 bytes [bytes]."""
ANONYMOUS = re.compile(r"tmp\w{8}|w[bl]-|workbench-|pymp-|torchelastic_")
"""Start of the names of temporary files that no script asks for."""
_DENIED = re.compile(r"^.*(?:Permission denied|Operation not permitted|cannot be opened|cross-device).*$", re.MULTILINE)
_ABSOLUTE_PATH = re.compile(r"""(?<![\w.])/[^\s'"`\u2019:,)]+|(?<=['"\u2018])/[^'"\u2019]+""")
_MISSING = re.compile(
    r"(?im)^(?!FileNotFoundError).*(?:no such file|nonexistent|not exist|not found|(?:not|n't|to) (?:open|create)).*$"
)
"""A complaint about a path, but not that of Python, which has the view."""
_NOT_FOUND = re.compile(r"(?m)^FileNotFoundError.*$")


def scratch_folder() -> str:
    """Make a temporary folder with a short path without links."""
    root = os.path.realpath(tempfile.gettempdir())
    is_short = len(os.fsencode(root)) <= SCRATCH_ROOT_MAX
    return os.path.realpath(tempfile.mkdtemp(prefix=TEMPORARY_PREFIX, dir=root if is_short else "/tmp"))


class CopyFiles:
    """The view of the copy ``label``, whose own files go to ``folder`` and whose output goes to ``log``.

    ``cwd`` is the script's recorded working folder, and ``scratch`` a `scratch_folder`. A copy without a ``run``
    answers a question about the run in ``source``, or makes the trial, which may have less ``protection``.
    The script's ``arguments`` may name further files. `environment` adds to the given variables.
    """

    def __init__(
        self,
        label: str,
        cwd: str,
        environment: Mapping[str, str],
        *,
        scratch: str,
        folder: Path,
        log: Path,
        run: Path | None = None,
        source: Path | None = None,
        arguments: Sequence[str] = (),
        protection: FileProtection = FileProtection.FULL,
    ) -> None:
        self.cwd = os.path.realpath(working_folder(cwd))
        # Only sweeps and effects record their inputs. Only a sweep's copies have a run, or have no source.
        self.is_in_sweep = LOG_VARIABLE in environment and (run is not None or source is None)
        kind_of_run = views.SWEEP if self.is_in_sweep else views.RUN
        kind = views.QUESTION if run is None else kind_of_run
        caches = LibraryCaches(environment, self.cwd)
        self._credentials = caches.credentials()
        logs = map(os.path.realpath, filter(None, [str(log), environment.get(LOG_VARIABLE)]))
        originals = "" if run is None else str(originals_folder(run))
        if protection is FileProtection.NONE:
            kind = views.RUN
            originals = f"{scratch}/originals"
        self._is_protected = kind != views.RUN and protection is FileProtection.FULL
        shared = [scratch, *logs, *caches.folders()]
        if kind == views.RUN:
            shared += self._credentials
        self._plan = views.ViewPlan(
            kind=kind,
            label=label,
            scratch=scratch,
            folder=str(folder.resolve()),
            originals=originals,
            shared=shared,
            code=str(STARTUP_PATH),
            redirects_opens=self.is_in_sweep or source is not None,  # the trial of a new run is repeated instead
        )
        self._overlay = self._plan.overlay()
        self.environment = {
            **environment,
            views.VARIABLE: json.dumps(self._plan._asdict()),
            "PYTHONPATH": os.pathsep.join(filter(None, [str(STARTUP_PATH), environment.get("PYTHONPATH")])),
        }
        self._is_starting = True
        Path(self._plan.start_marker).touch()
        if self.is_in_sweep:  # a question follows a run, which has made them
            caches.make_lasting()
        if kind != views.RUN:
            self._overlay.create()
            self.environment["TMPDIR"] = self._make_temporary_folder()
            self.environment |= caches.provide_missing(scratch)
        if kind == views.SWEEP:
            os.makedirs(originals, mode=0o700, exist_ok=True)  # the guard admits only folders that exist
            self.environment |= {"WANDB_DATA_DIR": self._plan.folder, "PYTHONDONTWRITEBYTECODE": "1"}
        if run is None:
            self.environment |= {"WANDB_MODE": "disabled", "PYTHONDONTWRITEBYTECODE": "1"}
        if kind == views.QUESTION and source is not None:
            self._show_start(source, cwd)
        self._watch: FolderWatch | None = None
        if self._is_protected and not self.is_guarded:
            self._watch = FolderWatch(self.cwd, arguments, self._plan.writable)
            if self.is_in_sweep:
                self._watch.protect_entries(self._overlay)
            elif source is not None:
                self._watch.protect_outputs(self._overlay, source)

    @property
    def keeps_outputs(self) -> bool:
        """Whether `close` needs the scratch folder."""
        return self._plan.kind == views.SWEEP

    @property
    def is_guarded(self) -> bool:
        return self._is_protected and write_guard.is_available()

    @property
    def guarded_view(self) -> dict[str, Any]:
        """The view for the copy's reaper; empty unless that shall make the writes of native code private."""
        return self._plan._asdict() if self.is_guarded and sys.platform == "linux" else {}

    def guarded(self, command: list[str]) -> list[str]:
        """Return a command that, in a question or a sweep, cannot write past the view."""
        if not self.is_guarded:
            return command
        return write_guard.guarded(command, self._plan.writable)

    def first_folder(self, command: Sequence[str]) -> str:
        """Return the folder to start in. Python enters the overlay by itself, and so keeps its usual ``__file__``."""
        if self._plan.kind == views.RUN or Path(command[0]).name.startswith("python"):
            return self.cwd
        return self._overlay.locate(self.cwd, paths.ENTER)

    def end_start(self) -> None:
        """Note that the copy has made a step."""
        if self._is_starting:
            self._is_starting = False
            Path(self._plan.start_marker).unlink(missing_ok=True)

    def end_loop(self) -> None:
        """Note that nothing which the copy does from now on can change the run's results."""
        Path(self._plan.end_marker).touch()

    def check_unchanged(self, is_last: bool = False) -> None:
        """Raise `FilesAtRisk` if a user's file has changed during a sweep that the kernel does not guard."""
        if self._watch is not None and self.is_in_sweep and (is_last or self._watch.is_due):
            self._watch.refuse_changes()

    def denied_paths(self) -> list[str]:
        return denied_paths(Path(self._plan.denial_log))

    def obstacle(self, output: str) -> tuple[str, FileProtection] | None:
        """Return the line of a failed copy's output that points at the protection, and one that is not in its way."""
        if self._plan.kind == views.RUN:
            return None
        for line in reversed(_MISSING.findall(output)):
            if any(map(self._is_hidden, _ABSOLUTE_PATH.findall(line))):
                return line.strip(), FileProtection.NONE
        for line in reversed(_NOT_FOUND.findall(output)):  # native code raises it too
            if any(map(self._is_private, _ABSOLUTE_PATH.findall(line))):
                return line.strip(), FileProtection.NONE
        if self.is_guarded and (lines := _DENIED.findall(output)):
            return lines[-1].replace(self._overlay.root, "").strip(), FileProtection.PYTHON_ONLY
        if named := [path for path in self.denied_paths() if path in output]:
            return named[-1], FileProtection.PYTHON_ONLY
        return None

    def _is_hidden(self, path: str) -> bool:
        """Return whether only the copy's Python can have found an absolute path, or the folder of it."""
        return self._is_private(path) or self._is_private(os.path.dirname(path))

    def _is_private(self, path: str) -> bool:
        return not os.path.lexists(path) and os.path.lexists(self._overlay.find(path, paths.READ)[1])

    def keep_prepared_data(self) -> None:
        """Give the new files of a copy that waits in ``join`` their real places, if it has read any of them again.

        That is a download or a tokenised corpus, which all learners would otherwise write at once. Nothing is replaced.
        """
        log = Path(self._plan.access_log)
        accesses = list(map(json.loads, log.read_bytes().splitlines())) if log.exists() else []
        if not any(access == paths.LOAD and not os.path.lexists(path) for path, access in accesses):
            return
        of_trackers = {path for path, access in accesses if access == TRACKED}
        for place in self._overlay.new_entries():
            if (path := self._overlay.outer_name(place)) in of_trackers:
                continue
            os.makedirs(path if paths.is_folder(place) else os.path.dirname(path), exist_ok=True)
            if os.path.isfile(place) or os.path.islink(place):
                os.rename(shutil.copy2(place, f"{path}.{os.getpid()}.part", follow_symlinks=False), path)

    def close(self) -> None:
        """Move what a sweep's copy has written to its own folder; its processes have ended."""
        if self._watch is not None:
            self._watch.warn_of_changes()
        if not self.keeps_outputs or not os.path.isdir(self._plan.folder):
            return
        for place in self._overlay.own_files():
            if (path := self._overlay.outer_name(place)) in self._credentials:
                continue
            kept = Path(self._plan.kept_place(path, self.cwd))
            kept.parent.mkdir(parents=True, exist_ok=True)
            shutil.move(place, kept)

    def _make_temporary_folder(self) -> str:
        """Return a folder for native code's temporary files. It links to the real one's, where a job may stage data."""
        folder = Path(self._plan.scratch, "t")
        folder.mkdir()
        with suppress(PermissionError):
            for entry in Path(tempfile.gettempdir()).iterdir():
                if not ANONYMOUS.match(entry.name):
                    (folder / entry.name).symlink_to(entry)
        return str(folder)

    def _show_start(self, source: Path, recorded_cwd: str) -> None:
        originals = OriginalFiles(str(originals_folder(source)))
        own_folders = [str(source.resolve() / "script")]
        for path in originals.outermost_paths():
            if not paths.is_within(path, own_folders):
                self._overlay.show(present_path(path, recorded_cwd), originals.original(path))
