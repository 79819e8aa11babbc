"""Protection of the user's files from a trial, which gets less of it only if it fails because of it.

The run that follows changes those files in any case, and a script that works alone must be able to train.

If a trial fails at a denied write, the run warns and repeats it, and native code now writes in place. If native code
misses a private file or folder, which it cannot find by an absolute path, the whole trial writes in place. The run then
begins with what the trial has saved. A sweep never repeats its trial in this way, but is refused.
"""

import logging
from collections.abc import Callable
from enum import Enum, auto

from workbench.training.script.errors import ScriptError

logger = logging.getLogger(__name__)


class FileProtection(Enum):
    """Protection of the user's files from a copy that belongs to no run."""

    FULL = auto()
    PYTHON_ONLY = auto()  # native code and other programs write in place
    NONE = auto()


class FilesNeeded(ScriptError):
    """A copy has failed with the ``line`` of output, and may get further with the weaker ``protection``."""

    line: str
    protection: FileProtection


def with_most_protection[Result](trial: Callable[[FileProtection], Result], protection: FileProtection) -> Result:
    """Return the result of a trial, under as much of a ``protection`` as its script bears."""
    try:
        return trial(protection)
    except FilesNeeded as needed:
        if needed.protection is protection:
            raise
        logger.warning(
            "the script's native code or another program needs your real files (%s), so its trial is repeated on "
            "them, and replays, what-ifs, effects and sweeps may be refused; let that code write to {folder}",
            needed.line,
        )
        weaker = needed.protection
    return with_most_protection(trial, weaker)
