"""A side of a comparison on the page, and the arm of a sweep that it is."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from importlib.resources import files
from typing import Any, Literal

import workbench as wb

STUDY = "paper/failures"
"""The study whose model, corpus and timing all sides have; each side is an arm of its own in it."""
INNER = "inner.learning_rate"
OUTER = "outer_learning_rate"
MOMENTUM = "outer_momentum"
BETA1 = "inner.beta1"
THRESHOLD = "trigger.threshold"
DATA_PARALLEL = "data_parallel"
TUNING_SEED = 100
"""Seed on which the stored sides were tuned."""
SEEDS = tuple(range(1001, 1006))
"""Seeds of the verdicts. No search for a batch, a model or a learning rate has seen them."""
OUTAGE_SEEDS = tuple(range(1001, 1011))
"""Seeds of the comparisons at equal time under chip failures, where the outages add to the spread."""
FRESH_SEEDS = tuple(range(2001, 2006))
"""Seeds of a study whose hypothesis came from a run with one of `SEEDS`."""
PARITY = 0.01
"""Two sides are at parity if the interval of their difference lies within this share of the loss."""

SEQ_LEN = 16
PARAMS = 51_392
MICRO_BATCH_MAX = 32
"""Sequences at a time; more would leave the processor's cache."""
STEP_S = wb.Cluster().step_s
CURVE_POINTS = 8
MTBF_STEPS = 160
"""Mean time between two faults of one kind on a learner, in the stored ``kills`` [steps]."""
FAULT_STEPS = 20
"""Length of such a fault [steps]."""
SLOW_FACTOR = 3.0
"""Slowdown of a straggler there."""

_DEFAULTS = wb.RunConfig()
DEFAULT_TIMING: Mapping[str, Any] = {
    **{key: getattr(_DEFAULTS, key) for key in ("heartbeat_s", "heartbeat_limit_s", "pull_limit_min_s")},
    **{f"virtual.{key}": getattr(_DEFAULTS.virtual, key) for key in ("step_s", "jitter", "delay_s", "merge_s")},
}
HOLD_BACK = files("workbench") / "sweeps" / "paper" / "hold_back.py"
"""The custom part of ``paper/staleness``."""

Faults = Literal["", "chips", "kills"]
Budget = Literal["tokens", "time"]
Hyperparameters = Mapping[str, float]


@dataclass(frozen=True)
class Side:
    """A way to train, apart from its seed and its tuned hyperparameters.

    Attributes
    ----------
    name : str
        Key in the file of results.
    method : str
        As of ``--method``. Data parallel is one process with the batch of all ``learners``.
    learners : int
        M.
    batch : int
        Tokens of all learners in a step.
    steps : int
        Length of the run, if nothing fails.
    tuned : tuple of str
        Keys that are tuned for it.
    start : Side or mapping
        Its hyperparameters before tuning: another side's, or these.
    inner_factor : float
        Factor on that inner learning rate.
    settings : mapping
        What differs from `STUDY` and the method.
    faults : str
        ``chips``: outages of the paper's cluster; ``kills``: learners are killed and slowed down.
    budget : str
        The run ends with the ``tokens`` of its steps, or after their ``time``.
    staleness : int
        Merges for which the contributions of every second learner are held back.
    default_timing : bool
        Steps and time limits are the workbench's defaults, 0.1 s with jitter, not the even 9 s of the paper's cluster.
    fresh_seeds : bool
        It is compared on `FRESH_SEEDS`.
    """

    name: str
    method: str
    learners: int
    batch: int
    steps: int
    tuned: tuple[str, ...]
    start: Side | Hyperparameters
    inner_factor: float = 1.0
    settings: Mapping[str, Any] = field(default_factory=dict)
    faults: Faults = ""
    budget: Budget = "tokens"
    staleness: int = 0
    default_timing: bool = False
    fresh_seeds: bool = False

    @property
    def tokens(self) -> int:
        return self.batch * self.steps

    @property
    def step_s(self) -> float:
        return _DEFAULTS.virtual.step_s if self.default_timing else STEP_S

    @property
    def seeds(self) -> tuple[int, ...]:
        if self.fresh_seeds:
            return FRESH_SEEDS
        return OUTAGE_SEEDS if (self.faults, self.budget) == ("chips", "time") else SEEDS

    @property
    def definition(self) -> str:
        """All that a result of this side depends on, apart from `STUDY`, hyperparameters and seed."""
        values = {key: getattr(self, key) for key in ("method", "learners", "batch", "steps", "faults", "budget")}
        values |= {"staleness": self.staleness, "default_timing": self.default_timing, **self.settings}
        return " ".join(f"{key}={value}" for key, value in values.items() if value or key in self.settings)

    def arm(self, hyperparameters: Hyperparameters) -> dict[str, Any]:
        """Return its settings and conditions as an arm of `STUDY`, without the faults of ``kills``."""
        learners = 1 if self.method == DATA_PARALLEL else self.learners
        sequences = self.batch // SEQ_LEN // learners
        micro_batch = min(sequences, MICRO_BATCH_MAX)
        held_back = {"correct": f"{HOLD_BACK}:hold_back", "correct.merges": self.staleness}
        return {
            "method": self.method,
            "learners": learners,
            "inner.batch_size": micro_batch,
            "inner.gradient_accumulation_steps": sequences // micro_batch,
            "total_steps": self.steps,
            "budget": self.budget,
            "keep_global_batch": False,
            "cluster": "paper" if self.faults == "chips" else "",
            **(DEFAULT_TIMING if self.default_timing else {}),
            **({"sync_interval": 1} if self.method == "fda" else {}),  # its trigger is asked at every step
            **(held_back if self.staleness else {}),
            **self.settings,
            **hyperparameters,
        }
