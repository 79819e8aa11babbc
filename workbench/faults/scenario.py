"""Faults from tables of keys, in scenario files and in requests during a run; and storms, whose faults are drawn."""

from __future__ import annotations

import logging
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from workbench.algorithms import rng
from workbench.algorithms.rng import sub_seed
from workbench.config import RunConfig
from workbench.config.aliases import word_of
from workbench.config.capabilities import makes_batches, steps_in_process
from workbench.config.keys import quote_value
from workbench.config.typed_numbers import seconds_of
from workbench.errors import ConfigError
from workbench.faults.counts import check_concurrent_faults, check_fault_counts
from workbench.faults.default_durations import describe_default_durations
from workbench.faults.kinds import CONTRIBUTION, DOWN, FACTOR, FAULTS, FOR, PARTS, Fault, FaultParameter, FaultPlan
from workbench.protocol.settings import SECOND
from workbench.utils.files import HEAD_BYTES, READ_ERRORS, encoding_of, open_bytes, parse_toml, read_text, value_text
from workbench.utils.limits import (
    DRAWN_FAULTS_MAX,
    LISTED_FAULTS_MAX,
    PLANNED_FAULTS_MAX,
    SCENARIO_VALUES_MAX,
    check_total,
    take_values,
)
from workbench.utils.logs import log_notes

logger = logging.getLogger(__name__)

AT = (
    FaultParameter("at_s", "at_ns", 0.0),
    FaultParameter("at_round", "at_round", 0),
    FaultParameter("at_merge", "at_merge", 0),
)
"""Keys for the time of a fault."""
EVERY = FaultParameter("every_s", "every_ns", 0.0, 0.001)
TIMES = FaultParameter("times", "times", 1, 1)
LINK = {"delay": ("delay_s", "jitter_s"), "bandwidth": ("bytes_per_s",), "loss": ("share",)}
"""Kinds of fault for the properties of a link, with their keys in a ``[[link]]`` table."""
_TOML = re.compile(r"\[\[?[\w. ]+\]\]?\s*(#|$)|[\w.\"']+\s*=|```")
"""Start of a line of TOML, or of a code fence around it."""
_TABLE_HEADER = re.compile(r"^[ \t]*\[\[", re.MULTILINE)
_COMMENT = re.compile(r"#.*")


def keys_of(kind: str) -> tuple[str, ...]:
    """Return the keys of a kind of fault, without the common ones."""
    return tuple(parameter.key for parameter in FAULTS[kind].parameters)


def is_scenario(path: str | Path) -> bool:
    """Return whether a file is a scenario, and not a table, a list of records or Parquet."""
    raw = _read_head(Path(path))
    if raw is None:
        return True  # reading it raises a helpful error
    text = raw.decode(encoding_of(raw), errors="replace")
    lines = [line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#")]
    if Path(path).suffix.lower() == ".toml" or any(map(_TOML.match, lines)):
        return True
    table = any(re.search(r"[,;|\t]|\s{2}", line) for line in lines)
    return not (table or raw.startswith(b"PAR1") or any(line[0] in "[{" for line in lines[:1]))


def _read_head(path: Path) -> bytes | None:
    """Return the first bytes of a regular file, None if it cannot be read."""
    if not path.is_file():
        return None
    try:
        with open_bytes(path) as stream:
            return stream.read(HEAD_BYTES)
    except READ_ERRORS:
        return None


def _check_beginning(path: Path, where: str) -> None:
    """Refuse a long file whose first statement is no TOML, before it is read whole."""
    raw = _read_head(path)
    if raw is None or len(raw) < HEAD_BYTES:
        return
    lines = raw.decode(encoding_of(raw), errors="replace").split("\n")
    if len(lines) > 1:
        lines.pop()  # it may be cut off; a single line of this length is judged all the same
    for number, line in enumerate(lines, 1):
        statement = line.replace("\N{ZERO WIDTH SPACE}", "").strip()
        if statement and not statement.startswith("#"):
            if not _TOML.match(statement):
                parse_toml("\n".join(lines[:number]), where)
            return


FaultPlanLike = FaultPlan | str | Path | Sequence[Mapping[str, Any]] | Mapping[str, Any] | None
"""Faults as a caller gives them: a plan, a scenario file, its tables as dictionaries, a single table, or None."""


def plan_of(asked: FaultPlanLike, config: RunConfig) -> FaultPlan:
    """Return the plan that somebody asked for; `ConfigError` for an unreadable file or an impossible fault.

    Examples
    --------
    >>> plan_of([{"kind": "kill", "learner": 1, "at_s": 4, "down_s": 2}], RunConfig()).faults[0].at_ns
    4000000000
    """
    if isinstance(asked, FaultPlan):
        return asked
    if isinstance(asked, str | Path):
        return load_faults(asked, config)
    tables = _list_entries(asked, LISTED_FAULTS_MAX)
    faults = faults_of_tables(tables, "faults", config)
    check_fault_counts(faults, config)
    return FaultPlan(faults, scenario=scenario_of(tables), warnings=describe_default_durations(tables))


def faults_from(asked: FaultPlanLike | Sequence[Fault], config: RunConfig) -> tuple[Fault, ...]:
    """Return the faults of whatever `plan_of` takes, and log its warnings; a list may also hold `Fault` objects."""
    if isinstance(asked, FaultPlan | str | Path):
        plan = plan_of(asked, config)
        log_notes(logger, plan.warnings, logging.WARNING)
        return plan.faults
    entries: list[Any] = _list_entries(asked, PLANNED_FAULTS_MAX)
    tables = [entry for entry in entries if not isinstance(entry, Fault)]
    check_total("faults", len(tables), LISTED_FAULTS_MAX, "faults")
    faults = faults_of_tables(tables, "faults", config)
    log_notes(logger, describe_default_durations(tables), logging.WARNING)
    return (*(entry for entry in entries if isinstance(entry, Fault)), *faults)


def _list_entries(asked: Iterable[Any] | None, limit: int) -> list[Any]:
    if isinstance(asked, Mapping) and asked:
        return [asked]
    return [] if asked is None else take_values("faults", asked, limit)


def check_for_script(faults: Iterable[Fault], config: RunConfig) -> None:
    """Refuse faults that would have to act inside the step of the run's training script, if it has one."""
    if steps_in_process(config):
        return
    for fault in faults:
        if fault.part in ("moments", "gradient"):
            line = f"{fault.kind} cannot act on the {fault.part} of a training script"
            raise ConfigError(f"{line}; allowed: part = {CONTRIBUTION}, weights or result", code="conflict", key="part")
        if fault.kind == "shrink":
            line = "shrink cannot act on a training script, which chooses its own batch"
            raise ConfigError(f"{line}; allowed: slow", code="conflict", key="kind")


def check_injectable(faults: Sequence[Fault], config: RunConfig) -> None:
    """Refuse new faults that cannot act on the run's script or on its custom batches."""
    check_for_script(faults, config)
    if not makes_batches(config) and any(fault.kind == "shrink" for fault in faults):
        line = "shrink cannot act on custom batches, which keep their size; allowed: slow"
        raise ConfigError(line, code="conflict", key="kind")


def scenario_of(tables: Sequence[Mapping[str, Any]]) -> str:
    """Return the scenario file that holds these tables."""
    texts = ("".join(f"{key} = {value_text(value)}\n" for key, value in table.items()) for table in tables)
    return "\n".join(f"[[fault]]\n{text}" for text in texts)


def load_faults(path: str | Path, config: RunConfig) -> FaultPlan:
    """Read a scenario: ``[[fault]]`` tables with a kind, a target, a time, and the kind's own keys, and ``[[link]]``
    tables with learners and the properties of their links. It raises `ConfigError` as `plan_of` does.
    """
    _check_beginning(Path(path), f"fault scenario {str(path)!r}")
    text = read_text(path, "fault scenario")
    # Parsing a huge file takes a minute, so its headers and commas are counted first.
    check_total(f"tables in {path}", len(_TABLE_HEADER.findall(text)), LISTED_FAULTS_MAX, "faults")
    check_total(f"values in {path}", _COMMENT.sub("", text).count(","), SCENARIO_VALUES_MAX, "faults")
    document = parse_toml(text, f"fault scenario {str(path)!r}")
    unknown = [key for key in document if key not in ("fault", "link")]
    if unknown:
        raise ConfigError(
            f"fault scenario {str(path)!r}: unknown table or key {quote_value(unknown[0])}; "
            "allowed: [[fault]], [[link]]"
        )
    faults = document.get("fault", [])
    links = document.get("link", [])
    if not isinstance(faults, list) or not isinstance(links, list) or not (faults or links):
        raise ConfigError(f"fault scenario {str(path)!r} holds no [[fault]] table, and no [[link]] table")
    check_total(f"tables in {path}", len(faults) + len(links), LISTED_FAULTS_MAX, "faults")
    lasting = _build_link_faults(links, str(path), config.learners)
    timed = faults_of_tables(faults, str(path), config)
    check_fault_counts((*lasting, *timed), config)
    return FaultPlan((*lasting, *timed), scenario=text, warnings=describe_default_durations(faults))


class _Link(NamedTuple):
    """A ``[[link]]`` table. Each of its ``learners`` gets a fault from each of the ``fault_tables``."""

    where: str
    learners: list[Any]
    fault_tables: list[dict[str, Any]]


def _build_link_faults(tables: list[Any], where: str, learners: int) -> list[Fault]:
    """Return the faults of ``[[link]]`` tables, for the whole run. They are counted first, since building is slow."""
    links = [_read_link(table, f"{where}, link {i}") for i, table in enumerate(tables, 1)]
    total = sum(len(link.learners) * len(link.fault_tables) for link in links)
    check_total(f"faults of the links in {where}", total, PLANNED_FAULTS_MAX, "faults")

    count_by_learner = Counter[int]()
    for link in links:
        for learner in link.learners:
            target = _learner({"learner": learner}, link.where, link.fault_tables[0]["kind"], learners)
            count_by_learner[target] += len(link.fault_tables)
    for learner, count in count_by_learner.items():
        check_concurrent_faults(learner, count, "name it less often in [[link]] tables")

    return [
        fault_of(table | {"learner": learner}, link.where, learners, now=True)
        for link in links
        for learner in link.learners
        for table in link.fault_tables
    ]


def _read_link(table: Any, where: str) -> _Link:
    keys = [key for own in LINK.values() for key in own]
    named = table.get("learners") if isinstance(table, dict) else None
    if not isinstance(named, list) or not named:
        raise ConfigError(f"{where}: learners is missing; allowed: a list, as in learners = [2, 3]")
    unknown = [key for key in table if key not in ("learners", *keys)]
    if unknown or len(table) == 1:
        problem = f"unknown key {quote_value(unknown[0])}" if unknown else "it says nothing about the link"
        raise ConfigError(f"{where}: {problem}; allowed: learners, {', '.join(keys)}")
    fault_tables = [
        {"kind": kind, "for_s": 0, **mine}
        for kind, own in LINK.items()
        if (mine := {key: table[key] for key in own if key in table})
    ]
    return _Link(where=where, learners=named, fault_tables=fault_tables)


def faults_of_tables(tables: list[Any], where: str, config: RunConfig) -> tuple[Fault, ...]:
    """Return the faults of a scenario's tables in order of time; ``where`` is its name for errors (`ConfigError`)."""
    learners = config.learners + sum(_added(table) for table in tables)
    faults = (fault_of(table, f"{where}, fault {i}", learners) for i, table in enumerate(tables, 1))
    return tuple(sorted(faults, key=lambda f: f.at_ns))


def _added(table: Any) -> int:
    """Return the number of learners that a table adds; later faults may have them as targets."""
    times = table.get("times", 1) if isinstance(table, dict) and table.get("kind") == "add" else 0
    return times if isinstance(times, int) else 0


def fault_of(table: Any, where: str, learners: int, *, now: bool = False) -> Fault:
    """Return one fault from its table; raises `ConfigError` for an invalid key or value.

    ``table`` has ``kind``, ``learner``, one of ``at_s``, ``at_round`` and ``at_merge``, and the kind's own keys.
    ``where`` describes it for errors. If the fault is injected ``now``, it must not have a time or a repetition.
    """
    if not isinstance(table, dict):
        raise ConfigError(f"{where}: {quote_value(table)} is not a table of keys")
    kind = table.get("kind")
    if kind is None:
        raise ConfigError(f"{where}: kind is missing; allowed: {', '.join(FAULTS)}")
    kind = word_of(kind, tuple(FAULTS)) if isinstance(kind, str) else kind
    if kind not in tuple(FAULTS):
        raise ConfigError(f"{where}: kind = {quote_value(kind)} is unknown; allowed: {', '.join(FAULTS)}")
    at_once = now or kind == "late"
    own = FAULTS[kind].parameters
    if DOWN in own and "for_s" in table:  # a second name of the same length
        if "down_s" in table:
            raise ConfigError(f"{where}: for_s and down_s name the same length; give one of them")
        own = (FOR,)
    known = () if at_once else (*AT, EVERY, TIMES)
    allowed = ("kind", "learner", *(parameter.key for parameter in (*known, *own)))
    unknown = [key for key in table if key not in allowed]
    if unknown:
        raise ConfigError(
            f"{where}: unknown key {quote_value(unknown[0])} of a {kind}; allowed: {', '.join(sorted(allowed))}"
        )
    learner = _learner(table, where, kind, learners)
    when = {} if at_once else _when(table, where)
    if kind == "add" and when.get("times") == 0:
        raise ConfigError(f"{where}: an add with every_s needs times: how many learners are added in all")
    values = {"at_ns": 0, **when, **{parameter.field: _value(table, parameter, where) for parameter in own}}
    if values.get("persistent") and values.get("part", CONTRIBUTION) != CONTRIBUTION:
        raise ConfigError(f"{where}: persistent = true goes with part = {CONTRIBUTION!r} alone; leave one of them out")
    return Fault(kind=kind, learner=learner, **values)


def _learner(table: dict[str, Any], where: str, kind: str, learners: int) -> int:
    learner = table.get("learner", -1)
    if FAULTS[kind].targets != "learner":
        return -1
    if isinstance(learner, bool) or not isinstance(learner, int) or not 0 <= learner < learners:
        raise ConfigError(
            f"{where}: learner = {quote_value(learner)}; allowed: 0 to {learners - 1}{_unquoted(learner)}"
        )
    return learner


def _unquoted(value: Any) -> str:
    """Return a hint if a number is in quotes."""
    return ", without quotes" if isinstance(value, str) and value.strip().replace(".", "", 1).isdecimal() else ""


def _when(table: dict[str, Any], where: str) -> dict[str, Any]:
    """Return time and repetition of a fault, as fields of `Fault`."""
    given = [trigger for trigger in AT if trigger.key in table]
    if not given:
        raise ConfigError(f"{where}: at_s (seconds from the start) is missing; at_round or at_merge would do as well")
    if len(given) > 1:
        both = " and ".join(trigger.key for trigger in given)
        raise ConfigError(f"{where}: {both} both say when it is injected; give one of them")
    timing = {given[0].field: _value(table, given[0], where)}
    if "every_s" in table:
        timing["every_ns"] = _value(table, EVERY, where)
        timing["times"] = _value(table, TIMES, where) if "times" in table else 0
    elif "times" in table:
        raise ConfigError(
            f"{where}: times = {quote_value(table['times'])} without every_s; give the seconds between two of them"
        )
    return timing


def _value(table: dict[str, Any], parameter: FaultParameter, where: str) -> Any:
    """Return the value of a parameter for `Fault`, by default the usual one."""
    value = table.get(parameter.key, parameter.usual)
    if parameter.key not in table:
        fits = True
        allowed = ""
    elif isinstance(parameter.usual, bool):
        fits = isinstance(value, bool)
        allowed = "true or false"
    elif isinstance(parameter.usual, str):
        fits = value in PARTS
        allowed = ", ".join(PARTS)
    else:
        is_integer = isinstance(parameter.usual, int)
        fits = isinstance(value, int if is_integer else int | float) and not isinstance(value, bool)
        fits = fits and parameter.low <= value <= parameter.high
        ends = (
            f"{parameter.low:.0f} to {parameter.high:.0f}" if is_integer else f"{parameter.low:g} to {parameter.high:g}"
        )
        allowed = f"a {'whole ' if is_integer else ''}number from {ends}"
    if not fits:
        line = f"{where}: {parameter.key} = {quote_value(value)}; allowed: {allowed}{_unquoted(value)}"
        raise ConfigError(line, key=parameter.key)
    if parameter.field.endswith("_ns"):
        return int(value * SECOND)
    return float(value) if isinstance(parameter.usual, float) else value


REAL_FAULTS = 2_000
"""Most faults of a storm over a run of unknown length."""
REAL_S = 86_400.0
"""Longest time that such a storm covers [s]."""
REAL_MTBF_MIN_S = 0.05
"""Least time between faults; with a shorter one, no process would live long enough for the next fault."""
_CHAOS_DEFAULTS: dict[str, float] = {"mtbi": 40.0, "down": 3.0, "stall": 3.0, "cut": 3.0, "factor": 3.0, "seed": -1.0}
_MEANT = {"kind": "kinds", "down_s": "down", "for_s": "down", "stall_s": "stall"}
CHAOS_KINDS = tuple(kind for kind, row in FAULTS.items() if row.drawn)


def parse_chaos_spec(spec: str) -> tuple[dict[str, float], list[str]]:
    """Return the numbers and kinds of a storm; only ``kinds`` takes several values, separated by commas."""
    numbers = dict(_CHAOS_DEFAULTS)
    kinds = ["kill", "stall", "cut"]
    given = set[str]()
    if not spec.strip(" ,"):
        raise ConfigError("chaos: the value is empty; allowed: as in mtbi=40s,kinds=kill,stall,cut")
    for item in re.split(r",(?=[^,]*=)", spec):
        key, sep, text = (part.strip(" ,") for part in item.partition("="))
        key = "mtbi" if key == "mtbf" else key
        values = [value.strip() for value in text.split(",") if value.strip()] or [""]
        if key in given:
            raise ConfigError(f"chaos: {key} is given twice; allowed: each key once")
        given.add(key)
        if key == "kinds":
            values = [word_of(value, CHAOS_KINDS) for value in values]
            if unknown := [value for value in values if value not in CHAOS_KINDS]:
                raise ConfigError(f"chaos: kind {unknown[0]!r} is unknown; allowed: {', '.join(CHAOS_KINDS)}")
            kinds = values
        elif key not in numbers:
            hint = f"; nearest: {_MEANT[key]}" if key in _MEANT else ""
            raise ConfigError(f"chaos: unknown key {key!r}{hint}; allowed: kinds, {', '.join(numbers)}")
        elif not sep:
            raise ConfigError(f"chaos: {key} has no value; allowed: as in {key}=40s")
        elif len(values) > 1:
            second = f"the second is {values[1]!r}; type a decimal point, not a comma"
            raise ConfigError(f"chaos: {key} has two values, {second}")
        else:
            numbers[key] = _number(key, values[0])
    return numbers, kinds


def _number(key: str, value: str) -> float:
    try:
        return float(value) if key in ("factor", "seed") else seconds_of(value)
    except ValueError as error:
        what = f"{value!r} is not a number" if key in ("factor", "seed") else str(error)
        raise ConfigError(f"chaos: {key}: {what}") from error


def _check_storm(numbers: dict[str, float], learner_s: float) -> None:
    """Refuse numbers that are not possible; ``learner_s`` is the time of all learners together [s]."""
    for key in ("mtbi", "factor"):
        if not 0.0 < numbers[key] <= 1e9:
            raise ConfigError(f"chaos: {key} = {numbers[key]:g}; allowed: above 0, up to 1e9")
    for key in ("down", "stall", "cut"):
        if not 0.0 <= numbers[key] <= 1e9:
            raise ConfigError(f"chaos: {key} = {numbers[key]:g} s; allowed: 0 to 1e9")
    if not numbers["seed"].is_integer():
        raise ConfigError(f"chaos: seed = {numbers['seed']:g}; allowed: a whole number")
    if learner_s / numbers["mtbi"] > DRAWN_FAULTS_MAX:
        raise ConfigError(
            f"chaos: mtbi = {numbers['mtbi']:g} s gives about {learner_s / numbers['mtbi']:.0f} faults; "
            f"allowed: up to {DRAWN_FAULTS_MAX} (try mtbi={learner_s / DRAWN_FAULTS_MAX:g}s or more)",
            code="out_of_range",
            key="chaos",
        )


def parse_chaos(spec: str, config: RunConfig, horizon_s: float | None, longest_s: float = 0.0) -> FaultPlan:
    """Draw a storm: each learner is interrupted by a Poisson process with mean time ``mtbi``.

    ``spec`` is such as ``mtbi=40s,kinds=kill,stall,cut``, with optional ``down`` (kill, exit), ``stall`` and ``cut``
    (all other lasting kinds) [s], ``factor`` (slow, scale) and ``seed``. Other parameters have the defaults of a
    scenario. Faults are drawn up to ``horizon_s``; if that is None, because the length of the run is unknown, for
    a day or until there are `REAL_FAULTS`. Within that number of faults, the draws also go on up to ``longest_s``.
    An impossible spec, or too many faults, is a `ConfigError`.
    """
    numbers, kinds = parse_chaos_spec(spec)
    check_for_script((Fault(kind, 0) for kind in kinds), config)
    _check_storm(numbers, config.learners * (horizon_s or 0.0))
    if horizon_s is None:
        least = config.learners * REAL_MTBF_MIN_S
        if numbers["mtbi"] < least:
            raise ConfigError(
                f"chaos: mtbi = {numbers['mtbi']:g} s strikes {config.learners} learners every "
                f"{numbers['mtbi'] / config.learners:g} s; allowed with real processes: from {least:g} s"
            )
        horizon_s = 0.0
        longest_s = REAL_S
    horizon_s = max(horizon_s, min(longest_s, REAL_FAULTS * numbers["mtbi"] / config.learners))
    seed = sub_seed(config.seed if numbers["seed"] < 0 else int(numbers["seed"]), "chaos")
    faults = []
    for learner in range(config.learners):
        at = 0.0
        count = 0
        while True:
            count += 1
            at += rng.exponential(numbers["mtbi"], seed, learner, count, 0)
            if at >= horizon_s:
                break
            kind = kinds[int(rng.uniform(seed, learner, count, 1) * len(kinds))]
            faults.append(replace(_typical(kind, learner, numbers), at_ns=int(at * SECOND)))
    fleet = numbers["mtbi"] / config.learners
    drawn = f"{len(faults)} faults drawn for {horizon_s:.0f} s"
    note = f"chaos: MTBI {numbers['mtbi']:g} s per learner, fleet MTBF {fleet:g} s, {drawn}"
    if duration_keys := dict.fromkeys(filter(None, map(_find_duration_key, kinds))):
        note += "; they last " + ",".join(f"{key}={numbers[key]:g}s" for key in duration_keys)
    return FaultPlan(tuple(sorted(faults, key=lambda f: (f.at_ns, f.learner))), chaos=spec, notes=(note,))


def _find_duration_key(kind: str) -> str | None:
    """Return the key of a storm that says how long a kind of fault lasts; None if it has no duration."""
    if DOWN.key in keys_of(kind):
        return "down"
    if FOR.key in keys_of(kind):
        return "stall" if kind == "stall" else "cut"
    return None


def _typical(kind: str, learner: int, numbers: dict[str, float]) -> Fault:
    keys = keys_of(kind)
    table: dict[str, object] = {"kind": kind, "learner": learner}
    if duration_key := _find_duration_key(kind):
        table[FOR.key] = numbers[duration_key]
    if FACTOR.key in keys:
        table[FACTOR.key] = numbers["factor"]
    return fault_of(table, "chaos", learner + 1, now=True)


STORM_KINDS = tuple(kind for kind, row in FAULTS.items() if row.common)
"""Kinds of fault with their usual numbers."""
RATE_MAX = 60
"""Highest rate [faults per minute]."""


class StormFault(NamedTuple):
    """One fault of a storm."""

    kind: str
    learner: int


class Storm:
    """Random faults at an adjustable ``rate`` [faults per minute, over all learners; 0: none].

    ``kinds``, out of `STORM_KINDS`, and ``learners`` are drawn from; without learners no fault is injected. ``count``
    is the number of faults so far.
    """

    def __init__(self, learners: int, seed: int = 0) -> None:
        self.rate = 0.0
        self.count = 0
        self.kinds: tuple[str, ...] = ("kill",)
        self.learners: tuple[int, ...] = tuple(range(learners))
        self._seed = sub_seed(seed, "live storm")
        self._left = self._interval()

    def advance(self, passed_s: float) -> list[StormFault]:
        """Return the faults of the next seconds, at the current rate."""
        due: list[StormFault] = []
        if not self.learners:
            return due
        self._left -= self.rate / 60.0 * passed_s
        while self._left <= 0.0:
            kind, learner = rng.uniform_pair(self._seed, self.count, 1)
            target = self.learners[int(learner * len(self.learners))]
            due.append(StormFault(self.kinds[int(kind * len(self.kinds))], target))
            self.count += 1
            self._left += self._interval()
        return due

    def _interval(self) -> float:
        """Return the time until the next injection, in mean intervals."""
        return rng.exponential(1.0, self._seed, self.count, 0)
