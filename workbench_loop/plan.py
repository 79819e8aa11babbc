"""Instructions that a copy gets before it joins. Most were observed in the trial steps of the first copy."""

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
NEVER_STEPPED = -1
"""Cadence of a scheduler that the script leaves to the client, which steps it once for each update."""


@dataclass(frozen=True)
class LoopShape:
    """Length of a script's loop; 0 stands for unknown.

    It has either ``steps`` or ``epochs``; an epoch has so many ``batches`` when the script runs alone. A step takes
    ``accumulation`` batches. ``share`` is a learner's batches in an epoch, if a trainer has planned its schedule with
    that number.

    >>> LoopShape(epochs=3, batches=20, accumulation=4).total_steps(learners=2)
    9
    """

    steps: int = 0
    epochs: int = 0
    batches: int = 0
    accumulation: int = 1
    share: int = 0

    def epoch_batches(self, learners: int) -> int:
        return self.share or -(-self.batches // learners)

    def epoch_steps(self, learners: int) -> int:
        return -(-self.epoch_batches(learners) // self.accumulation)

    def total_steps(self, learners: int) -> int:
        return self.steps or self.epochs * self.epoch_steps(learners)


@dataclass(frozen=True)
class LoopStart:
    """Place in a script's loop at which the run begins.

    The script numbers its steps or epochs from ``first`` on, ``stride`` apart. A resumed trainer has the batches of
    ``steps_read`` steps behind it.
    """

    first: int = 0
    stride: int = 1
    steps_read: int = 0

    def number(self, count: int) -> int:
        """Return the script's number for the step or epoch that follows ``count`` of the run's."""
        return self.first + self.stride * count


@dataclass(frozen=True)
class StartState:
    """State that a copy has made or loaded before ``join``, beside its weights.

    ``moments`` is a digest of the arrays of its opt_state, and ``others`` one of the rest and of the carried objects.
    ``schedules`` has the steps that each schedule has made, and ``files`` the digests of checkpoints by path.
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

    ``is_trial`` marks the first copy, whose steps are dropped. ``ends_with_script`` says that the run is as long as the
    loop. ``cadences`` are the steps of each scheduler in one update. Of the tensors that change without a gradient,
    ``statistics`` are merged, and ``counters`` travel with the opt_state. ``sets_rates`` says that the script changes
    a learning rate by hand, and ``is_recurrent`` that its model takes a state from one batch to the next.
    With ``has_splits`` a copy reports its subsets of data. It takes the first copy's place in the ``loop``, and must
    have its ``start``.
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
        return self.revision > FIRST_REVISION

    @property
    def keeps_rank_states(self) -> bool:
        return self.revision > SECOND_REVISION

    def cadence(self, index: int) -> int | None:
        """Return that of a scheduler, or None if it has yet to be observed."""
        return self.cadences[index] if index < len(self.cadences) else None

    def to_json(self) -> str:
        """Return the plan without its defaults: an older client beside a script fails on a field that it lacks."""
        defaults = asdict(DEFAULT_PLAN)
        values = {name: value for name, value in asdict(self).items() if value != defaults[name]}
        return json.dumps({**values, "revision": self.revision, "shape": asdict(self.shape)})


DEFAULT_PLAN = CopyPlan()


@lru_cache(maxsize=1)
def given_plan() -> CopyPlan:
    """Return the plan of this process. A workbench that gives none expects the first revision."""
    path = os.environ.get(PLAN_VARIABLE)
    if not path:
        return CopyPlan(FIRST_REVISION)
    values = json.loads(Path(path).read_text(encoding="utf-8"))
    for name, kind in (("shape", LoopShape), ("loop", LoopStart), ("start", StartState)):
        if values.get(name):
            values[name] = kind(**values[name])
    return CopyPlan(**values)
