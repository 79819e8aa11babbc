"""A question on a kernel without a write guard, where native code could write past the view.

The working directory and the paths in the command are observed instead, for files that the script's Python has not
written:

- If one last changed during the run, and is no source, notebook or log by its suffix, the question is refused.
- Of any other that has changed since the run began, the copy gets a private version, which native code finds by a
  relative path.
- A warning names one that changes during the question.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path

from workbench.training.checkpoint_files import initial_path
from workbench.training.script import errors
from workbench.training.script.changed_files import file_names
from workbench.training.script.start import description_path, load_description
from workbench.training.script.startup.workbench_files import paths
from workbench.training.script.startup.workbench_files.overlay import FileOverlay

logger = logging.getLogger(__name__)

FIRST_OBSERVED_FORMAT = 3
FILES_MAX = 10_000
NOT_THE_SCRIPTS = {"pyvenv.cfg", "conda-meta", "script-start", "journal", "tape", "sweep.toml", "latest-run"}
"""Entries that mark a folder as an environment, a run, a sweep, or that of W&B."""
WRITTEN_BY_OTHERS = (".py", ".ipynb", ".sh", ".md", ".toml", ".html", ".log", ".out", ".err")
"""Suffixes of files that an editor, a shell or a batch system usually writes while a run goes on."""


class FolderWatch:
    """The files in a script's working ``folder`` and in paths among its ``arguments``, with their times of change."""

    def __init__(self, folder: str, arguments: Sequence[str] = ()) -> None:
        named = (os.path.realpath(os.path.join(folder, word.rpartition("=")[2])) for word in arguments)
        roots = {folder, *(path for path in named if path != "/" and not paths.is_device(path))}
        self._changed_s = {path: _changed_s(path) for root in roots for path in islice(_files(root), FILES_MAX)}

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

    def warn_of_changes(self) -> None:
        if changed := [path for path, changed_s in self._changed_s.items() if _changed_s(path) != changed_s]:
            logger.warning(
                "%s changed while the script ran again, and this kernel cannot keep native code from writing there; "
                "if the script did that, let it write to {folder}",
                file_names(changed),
            )


def _observed_until_s(run: Path) -> float:
    """Return when a run last trained [Unix time]; 0 for that of a release that recorded no changes of files."""
    is_observed = description_path(run).exists() and load_description(run).format >= FIRST_OBSERVED_FORMAT
    return _changed_s(str(run / "journal")) if is_observed else 0.0


def _changed_s(path: str) -> float:
    with suppress(OSError):
        return os.lstat(path).st_mtime
    return 0.0


def _files(root: str) -> Iterator[str]:
    if os.path.isfile(root):
        yield root
    for folder, subfolders, names in os.walk(root):
        if folder != root and not NOT_THE_SCRIPTS.isdisjoint([*subfolders, *names]):
            subfolders.clear()
            continue
        subfolders[:] = [name for name in subfolders if not name.startswith((".", "__pycache__"))]
        yield from (os.path.join(folder, name) for name in names)
