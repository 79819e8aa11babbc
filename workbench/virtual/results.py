"""Progress, result and errors of a run in virtual time."""

import os
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from workbench import display
from workbench.config.length import RunProgress

if TYPE_CHECKING:
    from xarray import DataTree


class TrainingProgress(NamedTuple):
    """Progress of a run in virtual time.

    Attributes
    ----------
    merges : int
        Merges so far.
    rounds : int
        Number of the last round that was opened, which is its global step.
    time_s : float
        Virtual time [s].
    loss : float or None
        Latest validation loss; None before the first evaluation.
    waits_for : str
        Reason why nothing can be merged, such as a lost quorum; empty if there is none.
    declined : int
        Rounds that the trigger closed without a merge.
    toward_limit : RunProgress
        What is ``done`` of the ``total`` of the run's nearest limit, their ``unit`` (merges, tokens or seconds), and
        that ``share``.
    """

    merges: int
    rounds: int
    time_s: float
    loss: float | None
    waits_for: str = ""
    declined: int = 0
    toward_limit: RunProgress = RunProgress("merges", 0)


class TrainedRun(NamedTuple):
    """Result of a run, which stands for its folder wherever a path is taken.

    Attributes
    ----------
    path : Path
        Run folder.
    merges : int
        Number of merges.
    wall_s : float
        Real time that the call took [s].
    virtual_s : float
        Virtual time at the end of the run [s].
    digest : int
        xxh3-64 of the final weights in the order of the fragments.
    """

    path: Path
    merges: int
    wall_s: float
    virtual_s: float
    digest: int

    def __fspath__(self) -> str:
        return os.fspath(self.path)

    @property
    def tape(self) -> DataTree:
        """The tape, an `xarray.DataTree`."""
        from workbench.tape import open_tape

        return open_tape(self.path)

    def _repr_html_(self) -> str:
        return display.html(self.tape)


class RunLost(RuntimeError):
    """The run cannot continue: its state is invalid, no events are left, or a custom part keeps failing."""


class PartsKeepFailing(RunLost):
    """The run was given up, because custom parts have failed too often since its last merge."""


class RunFailed(RunLost):
    """The run was stopped because further training was pointless. Its tape is closed.

    Attributes
    ----------
    run : TrainedRun
        The run up to its end.
    outcome : str
        ``diverged``, ``stalled``, or ``same_data`` if the copies of a script trained on the same batches.
    cause : str
        Explanation or advice for the user.
    """

    def __init__(self, run: TrainedRun, outcome: str, cause: str) -> None:
        super().__init__(run, outcome, cause)
        self.run = run
        self.outcome = outcome
        self.cause = cause

    def __str__(self) -> str:
        return f"{self.outcome} at merge {self.run.merges}: {self.cause}"
