"""Warnings about custom parts on real processes, where each process has its own instance of a part."""

import logging
from contextlib import suppress
from pathlib import Path

from workbench.config.custom_code.loading import changed_variables
from workbench.tape.run_folder import RunFolder

logger = logging.getLogger(__name__)

LOG_FILE = "part_warnings.log"


def note_changed_variables(run: Path) -> None:
    """Add to the run's logs which variables the parts of this process have changed outside their state."""
    for line in changed_variables():
        if line in variable_warnings(run):
            continue
        logger.warning("%s", line)
        # A full disk must not turn a warning into a failure.
        with suppress(OSError), (RunFolder(run).logs / LOG_FILE).open("a", encoding="utf-8") as file:
            file.write(f"{line}\n")


def variable_warnings(run: Path) -> list[str]:
    """Return what the run's processes have noted, each line once."""
    try:
        text = (RunFolder(run).logs / LOG_FILE).read_text(encoding="utf-8", errors="replace")
    except OSError:
        return []
    return list(dict.fromkeys(text.splitlines()))
