"""A question on a kernel without a write guard, where native code could write past the view."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice

from workbench.training.script.changed_files import file_names
from workbench.training.script.startup.workbench_files import paths
from workbench.training.script.startup.workbench_files.overlay import FileOverlay

logger = logging.getLogger(__name__)

FILES_MAX = 10_000
NOT_THE_SCRIPTS = {"pyvenv.cfg", "conda-meta", "script-start", "journal", "tape"}
"""Entries that mark a folder as an environment or a run."""


class FolderWatch:
    """The files of a script's working ``folder``, with the times of their last changes."""

    def __init__(self, folder: str) -> None:
        self._changed_s = {path: _changed_s(path) for path in islice(_files(folder), FILES_MAX)}

    def copy_outputs(self, overlay: FileOverlay, began_s: float) -> None:
        """Make the files private that have changed since the run began [Unix time]: the script may write them again."""
        for path, changed_s in self._changed_s.items():
            if changed_s >= began_s and not path.endswith(".py") and overlay.locate(path, paths.READ) == path:
                overlay.locate(path, paths.UPDATE)

    def warn_of_changes(self) -> None:
        if changed := [path for path, changed_s in self._changed_s.items() if _changed_s(path) != changed_s]:
            logger.warning(
                "%s changed while the script ran again, and this kernel cannot keep native code from writing there; "
                "if the script did that, let it write to {folder}",
                file_names(changed),
            )


def _changed_s(path: str) -> float:
    with suppress(OSError):
        return os.lstat(path).st_mtime
    return 0.0


def _files(root: str) -> Iterator[str]:
    for folder, subfolders, names in os.walk(root):
        if folder != root and not NOT_THE_SCRIPTS.isdisjoint([*subfolders, *names]):
            subfolders.clear()
            continue
        subfolders[:] = [name for name in subfolders if not name.startswith((".", "__pycache__"))]
        yield from (os.path.join(folder, name) for name in names)
