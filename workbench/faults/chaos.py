"""Storms: faults that a Poisson process draws at random.

`parse_chaos` draws the first faults of ``--chaos`` before the run starts, and `continue_chaos` gives all later ones.
A `Storm` draws those of the live page, whose rate the user can change.
"""

import re
from typing import Any, NamedTuple

from workbench.algorithms import rng
from workbench.algorithms.rng import sub_seed
from workbench.config import RunConfig
from workbench.config.aliases import word_of
from workbench.config.typed_numbers import seconds_of
from workbench.errors import ConfigError
from workbench.faults.joint_process import aim_faults, count_targets
from workbench.faults.kinds import ENDING_KINDS, FACTOR, FAULTS, FOR, Fault, FaultPlan
from workbench.faults.poisson import LaterFaults, PoissonFaults
from workbench.faults.tables import check_for_script, list_parameter_keys, parse_fault
from workbench.utils.limits import DRAWN_FAULTS_MAX

REAL_FAULTS = 2_000
REAL_S = 86_400.0
"""Expected number of faults, and longest time, that a plan covers if the length of the run is unknown."""
REAL_MTBF_MIN_S = 0.05
"""Least time between faults; with a shorter one, no process would live long enough for the next fault."""
CHAOS_KINDS = tuple(kind for kind, row in FAULTS.items() if row.drawn)
"""Kinds of fault that ``--chaos`` can draw."""
_DEFAULTS = {"mtbi": 40.0, "down": 3.0, "stall": 3.0, "cut": 3.0, "factor": 3.0, "seed": -1.0}
"""The numbers of ``--chaos``, by key. All but the last two are in seconds. A negative seed means the run's."""
_NEAREST_KEYS = {"kind": "kinds", "down_s": "down", "for_s": "down", "stall_s": "stall"}
"""The key to suggest, by a key of scenarios that ``--chaos`` does not have."""


def parse_chaos(spec: str, config: RunConfig, horizon_s: float | None) -> FaultPlan:
    """Draw a storm, in which a Poisson process interrupts each learner.

    Parameters
    ----------
    spec
        A text such as ``mtbi=40s,kinds=kill,stall,cut``, where ``mtbi`` is a learner's mean time between interruptions.
        Optional keys are the durations ``down`` (of kinds that end a process), ``stall`` and ``cut`` (of all other
        lasting kinds), ``factor`` (of slow and scale) and ``seed``. Other parameters have the defaults of a scenario.
    config
        The run's config, for its learners and its seed.
    horizon_s
        The time up to which the plan lists the faults; a run that lasts longer draws more. None if the length of the
        run is unknown: the plan then covers a day, or about `REAL_FAULTS`.

    Returns
    -------
    FaultPlan
        The faults in the order of time, with a note that describes them.

    Raises
    ------
    ConfigError
        The text is invalid, or gives too many faults.
    """
    numbers, kinds = parse_chaos_spec(spec)
    check_for_script((Fault(kind, at_ns=0) for kind in kinds), config)
    _check_ranges(numbers)
    mtbi_s = numbers["mtbi"]
    learners = count_targets(config)
    _check_rate(mtbi_s, learners, horizon_s)

    if horizon_s is None:
        horizon_s = min(REAL_S, REAL_FAULTS * mtbi_s / learners)
    faults = _build_processes(spec, config).draw_until(horizon_s)

    note = f"chaos: MTBI {mtbi_s:g} s per learner, fleet MTBF {mtbi_s / learners:g} s"
    duration_keys = dict.fromkeys(map(_find_duration_key, kinds))  # each once, in order
    durations = [f"{key}={numbers[key]:g}s" for key in duration_keys if key]
    if durations:
        note += "; they last " + ",".join(durations)
    return FaultPlan(faults, chaos=spec, notes=(note,))


def continue_chaos(plan: FaultPlan, config: RunConfig) -> LaterFaults | None:
    """Return the random faults that follow those of a run's plan; None if it has no ``chaos``."""
    if not plan.chaos:
        return None
    return _build_processes(plan.chaos, config).continue_after(plan.faults)


def _build_processes(spec: str, config: RunConfig) -> PoissonFaults:
    numbers, kinds = parse_chaos_spec(spec)
    seed = config.seed if numbers["seed"] < 0 else int(numbers["seed"])
    choices = []
    for learner in range(count_targets(config)):
        faults = tuple(_build_fault(kind, learner, numbers) for kind in kinds)
        choices.append(aim_faults(faults, config))
    return PoissonFaults(mtbi_s=numbers["mtbi"], seed=sub_seed(seed, "chaos"), choices=tuple(choices))


def parse_chaos_spec(spec: str) -> tuple[dict[str, float], list[str]]:
    """Read the value of ``--chaos``, as `parse_chaos` describes it; raise `ConfigError` if it is malformed.

    Returns
    -------
    numbers : dict
        The value or the default of every key but ``kinds``. Times are in seconds. The ranges are not checked.
    kinds : list of str
        The kinds of fault to draw from.
    """
    if not spec.strip(" ,"):
        raise ConfigError("chaos: the value is empty; allowed: as in mtbi=40s,kinds=kill,stall,cut")
    numbers = dict(_DEFAULTS)
    kinds = ["kill", "stall", "cut"]
    given_keys = set[str]()
    for item in re.split(r",(?=[^,]*=)", spec):  # only at commas before a key, since commas also separate kinds
        key, equals_sign, text = (part.strip(" ,") for part in item.partition("="))
        if key == "mtbf":
            key = "mtbi"
        if key in given_keys:
            raise ConfigError(f"chaos: {key} is given twice; allowed: each key once")
        given_keys.add(key)

        values = [value.strip() for value in text.split(",") if value.strip()] or [""]
        if key == "kinds":
            kinds = [_parse_kind(value) for value in values]
        elif key not in numbers:
            hint = f"; nearest: {_NEAREST_KEYS[key]}" if key in _NEAREST_KEYS else ""
            raise ConfigError(f"chaos: unknown key {key!r}{hint}; allowed: kinds, {', '.join(numbers)}")
        elif not equals_sign:
            raise ConfigError(f"chaos: {key} has no value; allowed: as in {key}=40s")
        elif len(values) > 1:
            raise ConfigError(
                f"chaos: {key} has two values, the second is {values[1]!r}; type a decimal point, not a comma"
            )
        else:
            numbers[key] = _parse_number(key, values[0])
    return numbers, kinds


def _parse_kind(text: str) -> str:
    kind = word_of(text, CHAOS_KINDS)
    if kind not in CHAOS_KINDS:
        raise ConfigError(f"chaos: kind {kind!r} is unknown; allowed: {', '.join(CHAOS_KINDS)}")
    return kind


def _parse_number(key: str, text: str) -> float:
    """Return the value of a key. A time may have a unit, and is returned in seconds."""
    is_time = key not in ("factor", "seed")
    try:
        return seconds_of(text) if is_time else float(text)
    except ValueError as error:
        if is_time:
            raise ConfigError(f"chaos: {key}: {error}") from error
        raise ConfigError(f"chaos: {key}: {text!r} is not a number") from error


def _check_ranges(numbers: dict[str, float]) -> None:
    for key in ("mtbi", "factor"):
        if not 0.0 < numbers[key] <= 1e9:
            raise ConfigError(f"chaos: {key} = {numbers[key]:g}; allowed: above 0, up to 1e9")
    for key in ("down", "stall", "cut"):
        if not 0.0 <= numbers[key] <= 1e9:
            raise ConfigError(f"chaos: {key} = {numbers[key]:g} s; allowed: 0 to 1e9")
    if not numbers["seed"].is_integer():
        raise ConfigError(f"chaos: seed = {numbers['seed']:g}; allowed: a whole number")


def _check_rate(mtbi_s: float, learners: int, horizon_s: float | None) -> None:
    """Refuse a storm with too many faults up to ``horizon_s``.

    If that is None, the run's length is unknown. A storm is then refused if it is too dense for real processes.
    """
    if horizon_s is None:
        mtbi_min_s = learners * REAL_MTBF_MIN_S
        if mtbi_s < mtbi_min_s:
            raise ConfigError(
                f"chaos: mtbi = {mtbi_s:g} s strikes {learners} learners every {mtbi_s / learners:g} s; "
                f"allowed with real processes: from {mtbi_min_s:g} s"
            )
        return

    exposure_s = learners * horizon_s
    if exposure_s / mtbi_s > DRAWN_FAULTS_MAX:
        raise ConfigError(
            f"chaos: mtbi = {mtbi_s:g} s gives about {exposure_s / mtbi_s:.0f} faults; "
            f"allowed: up to {DRAWN_FAULTS_MAX} (try mtbi={exposure_s / DRAWN_FAULTS_MAX:g}s or more)",
            code="out_of_range",
            key="chaos",
        )


def _find_duration_key(kind: str) -> str | None:
    """Return the key of ``--chaos`` that says how long a kind of fault lasts; None if it has no duration."""
    if kind in ENDING_KINDS:
        return "down"
    if kind == "stall":
        return "stall"
    if FOR.key in list_parameter_keys(kind):
        return "cut"
    return None


def _build_fault(kind: str, learner: int, numbers: dict[str, float]) -> Fault:
    """Return a fault at time 0 with the storm's duration and factor, and the defaults of its other parameters."""
    table = {"kind": kind, "learner": learner}
    duration_key = _find_duration_key(kind)
    if duration_key:
        table[FOR.key] = numbers[duration_key]
    if FACTOR.key in list_parameter_keys(kind):
        table[FACTOR.key] = numbers["factor"]
    # The learner is known to exist, so any number of learners above its id will do.
    return parse_fault(table, where="chaos", learners=learner + 1, now=True)


# The storm of the live page

STORM_KINDS = tuple(kind for kind, row in FAULTS.items() if row.common)
"""Kinds of fault that the live page offers for its storm, with the defaults of their parameters."""
RATE_MAX = 60
"""Highest rate of that storm [faults per minute]."""


class StormFault(NamedTuple):
    """One fault of a storm."""

    kind: str
    learner: int

    @property
    def table(self) -> dict[str, Any]:
        """The fault as a request gives it. Nobody heals the faults of a storm, so each has a duration."""
        table: dict[str, Any] = {"kind": self.kind, "learner": self.learner}
        if FOR.key in list_parameter_keys(self.kind):
            table[FOR.key] = FOR.usual
        return table


class Storm:
    """Random faults whose rate, kinds and targets can be changed at any time.

    Parameters
    ----------
    learners
        The number of learners. At first all are targets.
    seed
        The seed of the draws.

    Attributes
    ----------
    rate
        Faults per minute, over all learners; 0 for none.
    count
        The number of faults so far.
    kinds
        The kinds to draw from, out of `STORM_KINDS`.
    learners
        The targets to draw from. Without any, no fault is injected.
    """

    def __init__(self, learners: int, seed: int = 0) -> None:
        self.rate = 0.0
        self.count = 0
        self.kinds: tuple[str, ...] = ("kill",)
        self.learners: tuple[int, ...] = tuple(range(learners))
        self._seed = sub_seed(seed, "live storm")
        self._intervals_left = self._draw_interval()  # until the next fault, in units of the mean interval

    def advance(self, passed_s: float) -> list[StormFault]:
        """Let ``passed_s`` pass at the current rate, and return the faults that come due in this time."""
        if not self.learners:
            return []
        due = []
        self._intervals_left -= self.rate / 60.0 * passed_s
        while self._intervals_left <= 0.0:
            kind_draw, learner_draw = rng.uniform_pair(self._seed, self.count, 1)
            kind = self.kinds[int(kind_draw * len(self.kinds))]
            learner = self.learners[int(learner_draw * len(self.learners))]
            due.append(StormFault(kind, learner))
            self.count += 1
            self._intervals_left += self._draw_interval()
        return due

    def _draw_interval(self) -> float:
        """Return the time until the next fault in units of the mean interval, so that it holds for any rate."""
        return rng.exponential(1.0, self._seed, self.count, 0)
