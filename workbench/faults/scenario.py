"""Plans of faults from scenarios: TOML files, or lists of their tables in Python.

A scenario has ``[[fault]]`` tables, which `workbench.faults.tables` reads. A file may also have ``[[link]]`` tables,
which give some learners a slow or lossy link for the whole run.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from copy import replace
from pathlib import Path
from typing import Any, NamedTuple

from workbench.config import RunConfig
from workbench.config.keys import quote_value
from workbench.errors import ConfigError
from workbench.faults.counts import check_concurrent_faults, check_fault_counts
from workbench.faults.joint_process import aim_faults, count_targets
from workbench.faults.kinds import Fault, FaultPlan
from workbench.faults.tables import (
    check_learner,
    parse_fault,
    parse_faults,
)
from workbench.utils.files import HEAD_BYTES, READ_ERRORS, decode_text, load_toml, open_bytes, read_text, value_text
from workbench.utils.limits import LISTED_FAULTS_MAX, PLANNED_FAULTS_MAX, SCENARIO_VALUES_MAX, check_total, take_values

type FaultPlanLike = FaultPlan | str | Path | Sequence[Mapping[str, Any]] | Mapping[str, Any] | None
"""Faults as a caller gives them: a plan, a scenario's file or built-in name, its tables, a single table, or None."""
SCENARIOS = Path(__file__).parents[1] / "scenarios"
"""Folder of the built-in scenarios."""
LINK = {"delay": ("delay_s", "jitter_s"), "bandwidth": ("bytes_per_s",), "loss": ("share",)}
"""Kinds of fault for the properties of a link, with their keys in a ``[[link]]`` table."""
_TOML_START = re.compile(r"\[\[?[\w. ]+\]\]?\s*(#|$)|[\w.\"']+\s*=|```")
"""Start of a line of TOML, or of a code fence around it."""


def build_fault_plan(asked: FaultPlanLike, config: RunConfig) -> FaultPlan:
    """Return the plan for the faults that a caller gives; raise `ConfigError` for an unreadable file or invalid fault.

    Examples
    --------
    >>> build_fault_plan([{"kind": "kill", "learner": 1, "at_s": 4, "down_s": 2}], RunConfig()).faults[0].at_ns
    4000000000
    """
    if isinstance(asked, FaultPlan):
        is_for_more_learners = any(fault.learner >= config.learners for fault in asked.faults)
        return replace(asked, faults=aim_faults(asked.faults, config)) if is_for_more_learners else asked
    if isinstance(asked, str | Path):
        return load_faults(find_fault_file(asked), config)
    tables = _list_entries(asked, LISTED_FAULTS_MAX)
    faults = parse_faults(tables, "faults", config)
    check_fault_counts(faults, config)
    return FaultPlan(faults, scenario=format_scenario(tables))


def build_faults(asked: FaultPlanLike | Sequence[Fault], config: RunConfig) -> tuple[Fault, ...]:
    """Return the faults that a caller gives.

    A list may hold `Fault` objects beside tables. These come first in the result, and are not checked.
    """
    if isinstance(asked, FaultPlan | str | Path):
        return build_fault_plan(asked, config).faults

    entries = _list_entries(asked, PLANNED_FAULTS_MAX)
    given_faults = tuple(entry for entry in entries if isinstance(entry, Fault))
    tables = [entry for entry in entries if not isinstance(entry, Fault)]
    check_total("faults", len(tables), LISTED_FAULTS_MAX, key="faults")
    return given_faults + parse_faults(tables, "faults", config)


def _list_entries(asked: Iterable[Any] | None, limit: int) -> list[Any]:
    """Return None, a single table or an iterable as a list; refuse more than ``limit`` entries."""
    if asked is None:
        return []
    if isinstance(asked, Mapping) and asked:  # an empty one gives an empty list
        return [asked]
    return take_values("faults", asked, limit)


def format_scenario(tables: Sequence[Mapping[str, Any]]) -> str:
    """Return the text of a scenario file with these ``[[fault]]`` tables."""
    sections = []
    for table in tables:
        lines = "".join(f"{key} = {value_text(value)}\n" for key, value in table.items())
        sections.append(f"[[fault]]\n{lines}")
    return "\n".join(sections)


# Scenario files


def list_scenarios() -> dict[str, Path]:
    """Return the files of the built-in scenarios by name, in alphabetical order."""
    return {file.stem: file for file in sorted(SCENARIOS.glob("*.toml"))}


def find_fault_file(path: str | Path) -> str | Path:
    """Return the file of the built-in scenario with this name, or else ``path``. An existing file takes precedence."""
    built_in = list_scenarios().get(str(path))
    if built_in is None or Path(path).exists():
        return path
    return built_in


def is_scenario(path: str | Path) -> bool:
    """Guess from a file's beginning whether it is a scenario, and not a table, a list of JSON records or Parquet."""
    path = Path(path)
    head = _read_head(path)
    if head is None:
        return True  # reading it as a scenario raises a helpful error

    text = head.decode("utf-8-sig", errors="replace")  # either reader refuses what is not UTF-8
    lines = [line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#")]
    if path.suffix.lower() == ".toml" or any(map(_TOML_START.match, lines)):
        return True

    has_columns = any(re.search(r"[,;|\t]|\s{2}", line) for line in lines)
    is_parquet = head.startswith(b"PAR1")
    is_json = lines and lines[0].startswith(("[", "{"))
    return not (has_columns or is_parquet or is_json)


def load_faults(path: str | Path, config: RunConfig) -> FaultPlan:
    """Return the plan of a scenario file; raise `ConfigError` if it is unreadable, too large or invalid.

    The faults of its ``[[link]]`` tables come first, then those of its ``[[fault]]`` tables in the order of time.
    """
    where = f"fault scenario {str(path)!r}"
    _check_first_statement(Path(path), where)
    text = read_text(path, "fault scenario")

    # Parsing a huge file takes a minute, so its headers and commas are counted first.
    headers = re.findall(r"^[ \t]*\[\[", text, re.MULTILINE)
    check_total(f"tables in {path}", len(headers), LISTED_FAULTS_MAX, key="faults")
    uncommented = re.sub(r"#.*", "", text)
    check_total(f"values in {path}", uncommented.count(","), SCENARIO_VALUES_MAX, key="faults")

    document = load_toml(text, where)
    for key in document:
        if key not in ("fault", "link"):
            raise ConfigError(f"{where}: unknown table or key {quote_value(key)}; allowed: [[fault]], [[link]]")
    fault_tables = document.get("fault", [])
    link_tables = document.get("link", [])
    if not isinstance(fault_tables, list) or not isinstance(link_tables, list) or not (fault_tables or link_tables):
        raise ConfigError(f"{where} holds no [[fault]] table, and no [[link]] table")
    check_total(f"tables in {path}", len(fault_tables) + len(link_tables), LISTED_FAULTS_MAX, key="faults")

    faults = aim_faults(_build_link_faults(link_tables, str(path), count_targets(config)), config)
    faults += parse_faults(fault_tables, str(path), config)
    check_fault_counts(faults, config)
    return FaultPlan(faults, scenario=text)


def _read_head(path: Path) -> bytes | None:
    """Return the first bytes of a regular file; None if it cannot be read."""
    if not path.is_file():
        return None
    try:
        with open_bytes(path) as stream:
            return stream.read(HEAD_BYTES)
    except READ_ERRORS:
        return None


def _check_first_statement(path: Path, where: str) -> None:
    """Refuse a long file whose first statement is no TOML, before it is read whole."""
    head = _read_head(path)
    if head is None or len(head) < HEAD_BYTES:
        return
    try:
        lines = decode_text(head, is_whole=False).split("\n")
    except ValueError as error:
        raise ConfigError(f"{where} cannot be read: {error}") from error
    if len(lines) > 1:
        lines.pop()  # it may be cut off; a single line of this length is judged all the same
    for number, line in enumerate(lines, 1):
        statement = line.strip()
        if not statement or statement.startswith("#"):
            continue
        if not _TOML_START.match(statement):
            load_toml("\n".join(lines[:number]), where)  # for the parser's error
        return


# Links


class _Link(NamedTuple):
    """A ``[[link]]`` table. Each of its ``learners`` gets a fault from each of the ``fault_tables``."""

    where: str
    learners: list[Any]
    fault_tables: list[dict[str, Any]]


def _build_link_faults(tables: list[Any], where: str, learners: int) -> tuple[Fault, ...]:
    """Return the faults of ``[[link]]`` tables, for the whole run. They are counted first, since building is slow."""
    links = [_read_link(table, f"{where}, link {number}") for number, table in enumerate(tables, 1)]
    total = sum(len(link.learners) * len(link.fault_tables) for link in links)
    check_total(f"faults of the links in {where}", total, PLANNED_FAULTS_MAX, key="faults")

    count_by_learner = Counter[int]()
    for link in links:
        for learner in link.learners:
            check_learner(learner, link.where, learners)
            count_by_learner[learner] += len(link.fault_tables)
    for learner, count in count_by_learner.items():
        check_concurrent_faults(learner, count, advice="name it less often in [[link]] tables")

    return tuple(
        parse_fault(table | {"learner": learner}, link.where, learners, now=True)
        for link in links
        for learner in link.learners
        for table in link.fault_tables
    )


def _read_link(table: Any, where: str) -> _Link:
    """Check the keys of a ``[[link]]`` table, and sort its properties into one table for each kind of fault."""
    if not isinstance(table, dict) or not isinstance(table.get("learners"), list) or not table["learners"]:
        raise ConfigError(f"{where}: learners is missing; allowed: a list, as in learners = [2, 3]")

    allowed = ["learners"]
    fault_tables = []
    for kind, keys in LINK.items():
        allowed += keys
        properties = {key: table[key] for key in keys if key in table}
        if properties:
            fault_tables.append({"kind": kind, "for_s": 0, **properties})  # 0: without an end

    for key in table:
        if key not in allowed:
            raise ConfigError(f"{where}: unknown key {quote_value(key)}; allowed: {', '.join(allowed)}")
    if not fault_tables:
        raise ConfigError(f"{where}: it says nothing about the link; allowed: {', '.join(allowed)}")
    return _Link(where=where, learners=table["learners"], fault_tables=fault_tables)
