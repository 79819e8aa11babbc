"""Present place of a script's working folder, for a run from another machine or a project that has moved."""

import os
from pathlib import Path

from workbench.errors import ConfigError

MOVED_VARIABLE = "WORKBENCH_SCRIPT_CWD"
"""Environment variable with the folder that stands for a recorded one that is gone. All of a run's processes see it."""


def present_path(path: str, cwd: str) -> str:
    """Return where a path is now. It has moved if it lies in a recorded working folder, ``cwd``, that has."""
    moved_to = os.environ.get(MOVED_VARIABLE)
    if not moved_to or os.path.isdir(cwd) or not Path(path).is_relative_to(cwd):
        return path
    return str(Path(moved_to, Path(path).relative_to(cwd)).absolute())


def working_folder(cwd: str) -> str:
    """Return the present place of a recorded working folder; `ConfigError` says how to name it if there is none."""
    folder = present_path(cwd, cwd)
    if os.path.isdir(folder):
        return folder
    if folder == cwd:
        line = f"the script's working folder {cwd!r} does not exist; if it has moved, set {MOVED_VARIABLE}=FOLDER"
    else:
        line = f"{MOVED_VARIABLE} names {folder!r}, which is no folder; expected the present place of {cwd!r}"
    raise ConfigError(line, code="script_moved", key="script.cwd")
