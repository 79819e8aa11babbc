"""A question or a sweep on a kernel without a write guard, where native code could write past the view.

The working directory and the paths in the command are observed instead, for files that the script's Python has not
written:

- If one last changed during the run, and is no source, notebook or log by its suffix, the question is refused.
- Of any other that has changed since the run began, the copy gets a private version, which native code finds by a
  relative path.
- A warning names one that changes during the question.

A sweep stops at the first change that it finds, and names the file; of a source, notebook or log it only warns. It
cannot undo that change, or tell who has made it. Deletions by a relative path in small folders stay private. At most
10,000 files are observed below each path, and no hidden ones.
"""

import logging
import os
import re
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path

from workbench.training.checkpoints.checkpoint_files import initial_path
from workbench.training.script import errors
from workbench.training.script.file_view.changed_files import file_names
from workbench.training.script.start import description_path, load_description
from workbench.training.script.startup.workbench_files import paths
from workbench.training.script.startup.workbench_files.overlay import FileOverlay

logger = logging.getLogger(__name__)

FIRST_OBSERVED_FORMAT = 3
FILES_MAX = 10_000
PRIVATE_ENTRIES_MAX = 1000
CHECK_SHARE = 0.02
"""Share of a copy's time that a sweep spends on looking for changes."""
RUN_OF_SWEEP = re.compile(r"seed-\d+_[0-9a-f]{16}$")
"""End of the name of a folder in which another worker may just be starting a run."""
NOT_THE_SCRIPTS = {"pyvenv.cfg", "conda-meta", "script-start", "journal", "tape", "sweep.toml", "latest-run"}
"""Entries that mark a folder as an environment, a run, a sweep, or that of W&B."""
WRITTEN_BY_OTHERS = (".py", ".ipynb", ".sh", ".md", ".toml", ".html", ".log", ".out", ".err")
"""Suffixes of files that an editor, a shell or a batch system usually writes while a run goes on."""


class FolderWatch:
    """The files in a script's working ``folder`` and in paths among its ``arguments``, with their times of change.

    The ``writable`` files and folders are left out.
    """

    def __init__(self, folder: str, arguments: Sequence[str], writable: Sequence[str]) -> None:
        named = (os.path.realpath(os.path.join(folder, word.rpartition("=")[2])) for word in arguments)
        roots = {folder, *(path for path in named if path != "/" and not paths.is_device(path))}
        files = {path for root in roots for path in islice(_files(root, writable), FILES_MAX)}
        self._folder = folder
        self._changed_s = {path: _changed_s(path) for path in files}
        self._stamps = {path: _stamp(path) for path in files}
        self._next_check_s = 0.0

    @property
    def is_due(self) -> bool:
        return time.monotonic() >= self._next_check_s

    def protect_entries(self, overlay: FileOverlay) -> None:
        """Make the smallest subfolders private, so that ``rm`` and ``mv`` act on their stand-ins."""
        counts = Counter(os.path.dirname(path) for path in self._stamps if paths.is_within(path, [self._folder]))
        entries = 0
        for folder, count in sorted(counts.items(), key=lambda pair: (pair[1], pair[0])):
            entries += count
            if entries > PRIVATE_ENTRIES_MAX:
                return
            overlay.locate(folder, paths.ENTER)

    def protect_outputs(self, overlay: FileOverlay, run: Path) -> None:
        """Make the files private that have changed since a run began, as the script may write them again.

        A private version is found only by a relative path. So this raises `ScriptError` if a file has changed during
        the run without the view's knowledge.
        """
        if not initial_path(run).exists():
            return
        began_s = initial_path(run).stat().st_mtime
        outputs = [
            path
            for path, changed_s in sorted(self._changed_s.items())
            if changed_s >= began_s and not path.endswith(".py") and overlay.locate(path, paths.READ) == path
        ]
        ended_s = _observed_until_s(run)
        unseen = [path for path in outputs if self._changed_s[path] <= ended_s and not path.endswith(WRITTEN_BY_OTHERS)]
        if unseen:
            raise errors.ScriptError(
                f"native code or another program wrote {file_names(unseen)} during the run, and this kernel cannot "
                "keep the script from doing so again; move that out of its folders while you ask, and let such code "
                "write to {folder}",
                code=errors.WRITES,
            )
        for path in outputs:
            overlay.locate(path, paths.UPDATE)

    def refuse_changes(self) -> None:
        """Raise `FilesAtRisk` if a file has changed that others do not usually write."""
        began_s = time.monotonic()
        changed = [path for path in self._changed_files() if not path.endswith(WRITTEN_BY_OTHERS)]
        self._next_check_s = began_s + (time.monotonic() - began_s) / CHECK_SHARE
        if changed:
            for path in changed:  # the warning at the copy's end names only what it changes until then
                del self._stamps[path]
            raise errors.FilesAtRisk(
                f"the sweep stops, since {file_names(changed)} changed while the script ran, and this kernel cannot "
                "keep native code from writing there; if the script did that, let it write to {folder}, and "
                "otherwise start the sweep again",
                code=errors.WRITES,
            )

    def warn_of_changes(self) -> None:
        if changed := self._changed_files():
            logger.warning(
                "%s changed while the script ran, and this kernel cannot keep native code from writing there; "
                "if the script did that, let it write to {folder}",
                file_names(changed),
            )

    def _changed_files(self) -> list[str]:
        changed = (path for path, stamp in self._stamps.items() if _stamp(path) != stamp)
        return sorted(path for path in changed if not _is_our_output(path))


def _stamp(path: str) -> tuple[int, ...]:
    with suppress(OSError):
        status = os.stat(path)
        return status.st_mtime_ns, status.st_size, status.st_mode, status.st_uid, status.st_gid
    return ()


def _is_our_output(path: str) -> bool:
    """Return whether a shell has redirected stdout or stderr to a file."""
    with suppress(OSError):
        return any(os.path.samestat(os.stat(path), os.fstat(descriptor)) for descriptor in (1, 2))
    return False


def _observed_until_s(run: Path) -> float:
    """Return when a run last trained [Unix time]; 0 for that of a release that recorded no changes of files."""
    is_observed = description_path(run).exists() and load_description(run).format >= FIRST_OBSERVED_FORMAT
    return _changed_s(str(run / "journal")) if is_observed else 0.0


def _changed_s(path: str) -> float:
    with suppress(OSError):
        return os.lstat(path).st_mtime
    return 0.0


def _files(root: str, writable: Sequence[str]) -> Iterator[str]:
    if paths.is_within(root, writable):
        return
    if os.path.isfile(root):
        yield root
    for folder, subfolders, names in os.walk(root):
        is_foreign = RUN_OF_SWEEP.search(folder) or not NOT_THE_SCRIPTS.isdisjoint([*subfolders, *names])
        if folder in writable or (folder != root and is_foreign):
            subfolders.clear()
            continue
        subfolders[:] = [name for name in subfolders if not name.startswith((".", "__pycache__"))]
        # Hidden files include those in which editors keep unsaved text.
        files = (os.path.join(folder, name) for name in names if not name.startswith("."))
        yield from (path for path in files if path not in writable)
