"""Instructions that a copy gets before it joins. Most were observed in the trial steps of the first copy.

The plan also names the *revision* of the client's behaviour with which the run began, so that an old run replays.
"""

from __future__ import annotations

import json
import os
from dataclasses import asdict, dataclass, field
from functools import lru_cache
from pathlib import Path

PLAN_VARIABLE = "WORKBENCH_LOOP_PLAN"
"""Environment variable with the path of the plan, which exists until the copy has joined."""
FIRST_REVISION = 1
"""Behaviour of the client that observed nothing. A run keeps the revision that it began with, so that it replays.

Its scheduler steps once for each update, the run chooses a Trainer's examples, and batch statistics are the only
buffers that are merged.
"""
SECOND_REVISION = 2
"""Behaviour of the client whose copies each had their own start, and whose ranks all got the state of rank 0."""
REVISION = 3
"""The present behaviour, with which a new run begins."""
NEVER_STEPPED = -1
"""Cadence of a scheduler that the script leaves to the client, which steps it once for each update."""


@dataclass(frozen=True)
class LoopShape:
    """Length of a script's loop; 0 stands for unknown.

    Attributes
    ----------
    steps, epochs
        The length, in one of the two units.
    batches
        Batches of an epoch when the script runs alone.
    accumulation
        Batches that a step takes.
    share
        A learner's batches in an epoch, if a Trainer has planned its schedule with that number.

    Examples
    --------
    >>> LoopShape(epochs=3, batches=20, accumulation=4).total_steps(learners=2)
    9
    """

    steps: int = 0
    epochs: int = 0
    batches: int = 0
    accumulation: int = 1
    share: int = 0

    def epoch_batches(self, learners: int) -> int:
        """Return the batches that each of so many learners reads in an epoch."""
        return self.share or ceil_div(self.batches, learners)

    def epoch_steps(self, learners: int) -> int:
        """Return the steps that each of so many learners makes in an epoch."""
        return ceil_div(self.epoch_batches(learners), self.accumulation)

    def total_steps(self, learners: int) -> int:
        """Return the steps of the whole loop with so many learners; 0 if that is unknown."""
        return self.steps or self.epochs * self.epoch_steps(learners)


@dataclass(frozen=True)
class LoopStart:
    """Place in a script's loop at which the run begins.

    Attributes
    ----------
    first, stride
        The script numbers its steps or epochs from ``first`` on, ``stride`` apart.
    steps_read
        Steps whose batches a resumed Trainer skips, since it had read them before its checkpoint.
    """

    first: int = 0
    stride: int = 1
    steps_read: int = 0

    def to_script_number(self, count: int) -> int:
        """Return the script's number for the step or epoch that follows ``count`` of the run's."""
        return self.first + self.stride * count


@dataclass(frozen=True)
class StartState:
    """State that a copy has made or loaded before ``join``, beside its weights.

    Attributes
    ----------
    moments
        Digest of the arrays of its opt_state.
    others
        Digest of the rest of its opt_state, and of the objects of ``carry=``.
    schedules
        Steps that each schedule has made.
    files
        Digests of the checkpoints that it has read, by path.
    """

    moments: str
    others: str
    schedules: list[int]
    files: dict[str, str]

    @property
    def opt_state_digest(self) -> str:
        """The digest that files and messages call ``moments``."""
        return self.moments


@dataclass(frozen=True)
class CopyPlan:
    """Instructions for one copy.

    Attributes
    ----------
    revision
        The behaviour of the client with which the run began.
    learners
        Number of learners at the start of the run.
    is_trial
        Whether this is the first copy, whose steps are observed and then dropped.
    ends_with_script
        Whether the run is as long as the script's loop.
    shape
        Length of that loop.
    cadences
        Steps of each scheduler in one update: 0 for one that is stepped once per epoch, or `NEVER_STEPPED`.
    statistics
        Tensors that change without a gradient, and are merged.
    counters
        Tensors that change without a gradient, and travel with the opt_state.
    sets_rates
        Whether the script changes a learning rate by hand.
    is_recurrent
        Whether its model takes a state from one batch to the next.
    has_splits
        Whether the first copy made subsets of its data, as ``random_split`` does. This one then sends checksums of
        its own.
    loop
        Where the first copy's loop began. This copy begins there too.
    start
        The state with which the first copy joined. This copy must have the same.
    """

    revision: int = REVISION
    learners: int = 1
    is_trial: bool = False
    ends_with_script: bool = False
    shape: LoopShape = field(default_factory=LoopShape)
    cadences: list[int] = field(default_factory=list)
    statistics: list[str] = field(default_factory=list)
    counters: list[str] = field(default_factory=list)
    sets_rates: bool = False
    is_recurrent: bool = False
    has_splits: bool = False
    loop: LoopStart | None = None
    start: StartState | None = None

    @property
    def observes(self) -> bool:
        """Whether the client observes the script's schedules and data, as it does from the second revision on."""
        return self.revision > FIRST_REVISION

    @property
    def keeps_rank_states(self) -> bool:
        """Whether each rank gets its own opt_state back, as it does from the third revision on."""
        return self.revision > SECOND_REVISION

    def get_cadence(self, index: int) -> int | None:
        """Return the cadence of a scheduler, or None if it has yet to be observed."""
        if index < len(self.cadences):
            return self.cadences[index]
        return None

    def to_json(self) -> str:
        """Return the plan as JSON, with ``revision``, ``shape``, and the fields that differ from their defaults.

        The others are left out, since a script may import an older client, which fails on a field that it does not
        know.
        """
        defaults = asdict(DEFAULT_PLAN)
        values = {name: value for name, value in asdict(self).items() if value != defaults[name]}
        return json.dumps({**values, "revision": self.revision, "shape": asdict(self.shape)})


DEFAULT_PLAN = CopyPlan()


@lru_cache(maxsize=1)
def load_plan() -> CopyPlan:
    """Return the plan of this process. A workbench that gives none expects the first revision."""
    path = os.environ.get(PLAN_VARIABLE)
    if not path:
        return CopyPlan(revision=FIRST_REVISION)
    values = json.loads(Path(path).read_text(encoding="utf-8"))
    for name, record in (("shape", LoopShape), ("loop", LoopStart), ("start", StartState)):
        if values.get(name):
            values[name] = record(**values[name])
    return CopyPlan(**values)


def ceil_div(dividend: int, divisor: int) -> int:
    """Return a quotient, rounded up. It is exact also for an endless sampler's length, which no float holds."""
    return (dividend + divisor - 1) // divisor
