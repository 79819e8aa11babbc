"""Python's warnings of failed parts, and of a last loss that is not finite."""

import contextlib
import logging
import os
import sys
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

from workbench import display
from workbench.algorithms.part_tracebacks import find_traceback, identify_failure
from workbench.errors import NonFiniteLossWarning, PartFailedWarning, RunWarning
from workbench.health.failure_text import describe_nonfinite_losses, describe_skipped_merges
from workbench.protocol.records import CODEC, RULE
from workbench.utils.formatting import plural

logger = logging.getLogger(__name__)

_OWN_FILES = (f"{Path(__file__).parents[1]}{os.sep}", contextlib.__file__)
"""Starts of the files between a user's call and a warning; the decorators of public functions are in the second."""


class FailureWarner:
    """Warns of each distinct failure once, in however many runs and however often it is shown to it."""

    def __init__(self) -> None:
        self._warned: set[str] = set()
        self._error: BaseException | None = None

    def add_notes_to(self, error: BaseException) -> None:
        """From now on, add notes to an error that is being raised. A warning that is made an error would hide it."""
        self._error = error

    def warn_of_tape(self, tape: Any, run: Path, since_resume: bool = False) -> None:
        """Warn of the failures of a run that has ended.

        Merges that no part has cost, such as those that a guard refused, are only logged: a fault may intend them.

        Parameters
        ----------
        tape : xarray.DataTree
            Its tape.
        run : Path
            Its folder.
        since_resume : bool
            Whether to leave out the parts and merges before its last resume.
        """
        failures = display.failures(tape, since_resume)
        skipped_merges = failures["skipped_merges"]
        skips = f"{describe_skipped_merges(skipped_merges)} in {run}"
        if skipped_merges.keys() - {RULE, CODEC} and self._is_new(skips):
            logger.warning("%s", skips)

        if failures["nonfinite_losses"]:
            message = f"{describe_nonfinite_losses(failures['nonfinite_losses'])} in {run}"
            if self._is_new(message):
                self._issue(NonFiniteLossWarning(message))

        for row in failures["failed_parts"]:
            line = f"{row['place']}: {row['error']}"
            extent = f"It failed at least {plural(row['times'], 'time')} in {run}"  # a policy's repeats count once
            if skipped_merges:
                extent += f", where {describe_skipped_merges(skipped_merges)}"
            self.warn_of_part(line, extent, partial(find_traceback, line, run))

    def warn_of_part(self, line: str, extent: str, get_traceback: Callable[[], str | None]) -> None:
        """Warn of a part's error, given its recorded ``line`` and a sentence on where it failed.

        ``get_traceback`` is called only if the failure is new.
        """
        if self._is_new(identify_failure(line)):
            paragraphs = (line, f"{extent}.", get_traceback())
            self._issue(PartFailedWarning("\n".join(filter(None, paragraphs))))

    def _issue(self, warning: RunWarning) -> None:
        if self._error is None:
            _warn(warning)
        else:
            self._error.add_note(str(warning))

    def _is_new(self, subject: str) -> bool:
        is_new = subject not in self._warned
        self._warned.add(subject)
        return is_new


def _warn(warning: RunWarning) -> None:
    """Issue a warning at the line that called the workbench."""
    stacklevel = 1
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code.co_filename.startswith(_OWN_FILES):
        frame = frame.f_back
        stacklevel += 1
    warnings.warn(warning, stacklevel=stacklevel)
