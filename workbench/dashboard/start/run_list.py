"""Rows of the start page: state, results and settings of each run, read from its files and tape in a thread."""

import math
import re
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cache, lru_cache
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

from workbench.algorithms.part_tracebacks import LOG_FILE
from workbench.analysis.compare.injected_faults import (
    ADDED,
    WITHOUT,
    read_injected_faults,
)
from workbench.analysis.compare.setting_history import SettingHistory, format_history, list_values
from workbench.analysis.compare.settings import read_run_settings
from workbench.analysis.metrics.evaluations import read_evaluations
from workbench.analysis.metrics.goodput import time_shares
from workbench.analysis.metrics.rounds import pace
from workbench.analysis.run_sets.run_entries import read_run_header
from workbench.analysis.run_summary import SHOWN, facts, measure_progress
from workbench.analysis.tables import tables_of
from workbench.config import RunConfig, from_toml
from workbench.config.aliases import known_key
from workbench.config.keys import all_as_typed, flatten, parse, quote_value
from workbench.config.length import RunLength, Spent
from workbench.config.typed_settings import TYPED
from workbench.dashboard.folders import BoundedCache, changed_s
from workbench.dashboard.live.run_state import was_lost
from workbench.errors import ConfigError, NewerRelease
from workbench.protocol.syncer.budget import REACHED
from workbench.tape import TapeError, being_written, open_tape
from workbench.tape.journal.file import read_header
from workbench.tape.newer_release import read_config_file
from workbench.tape.notes import read_note
from workbench.tape.reader import TapeSummary, read_summary
from workbench.tape.run_folder import RunFolder, read_outcome
from workbench.views.fault_text import describe_faults

RUNNING = "● running"
STARTING = "… starting"
FINISHED = "✓ finished"
FINISHED_WITH_ERRORS = "! finished, but a part failed"
KEPT_FILE = "runs-2.json"
"""File of cached results. Raise its number when the meaning of a result changes, so that old ones are dropped."""
KEPT_MAX = 4000
"""Most cached results."""
POINTS_MAX = 40
"""Most points of a curve of the loss."""
SHARE_EVERY_S = 10
"""Time for which the spent share of a running run's budget is not read again [s]."""
NOT_SETTINGS = ("preset", "threads")
"""Keys that do not change what a run trains."""
FAULTS = "faults"
"""Key of a run's faults among its settings."""


class RunSummary(NamedTuple):
    """Results and settings of a run for the list.

    state: a sign and a word
    share: of its nearest limit that an unfinished run has used, 0 to 1; None without a limit, and once it has finished
    losses: of its evaluations after the first, which is of the untrained model [nat per byte]
    tokens: in merges
    changed_s: last write [s since the epoch]
    settings: by key; empty if unknown
    note: note of the user; words with # are tags
    """

    state: str
    merges: int = 0
    share: float | None = None
    losses: tuple[float, ...] = ()
    tokens: float | None = None
    changed_s: float = 0.0
    settings: Mapping[str, Any] = {}  # the demo tape is read-only
    note: str = ""


def summaries(paths: Iterable[Path], for_s: float = math.inf) -> dict[Path, RunSummary]:
    """Return results and settings of runs, as many as can be read in ``for_s`` seconds."""
    by_path = dict[Path, RunSummary]()
    until_s = time.monotonic() + for_s
    for path in paths:
        if time.monotonic() > until_s:
            break
        by_path[path] = summary(path)._replace(note=read_note(path))
    return by_path


def summary(path: Path) -> RunSummary:
    changed = changed_s(path)
    settings, length = _settings(path)
    seen = _read_summary(path, changed)
    if (seen is None or not settings) and _needs_newer_release(path):
        return RunSummary("✕ of a newer release: upgrade the workbench", changed_s=changed, settings=settings)
    if seen is None:
        return RunSummary(_without_tape(path), changed_s=changed, settings=settings)
    if seen.imported:
        length = RunLength()
        settings = {}
    elif seen.changed:
        settings = {**settings, **_changes(path, changed, seen.closed)}
    if settings:
        settings = {**settings, FAULTS: _read_faults(path, changed, seen.closed)}
    state = _state(path, seen, length)
    share = None
    if state != FINISHED:
        share = _read_share(path, seen, length, changed)
    elif (path / LOG_FILE).exists():  # far cheaper than to search the tape
        state = FINISHED_WITH_ERRORS
    return RunSummary(
        state=state,
        merges=seen.merges,
        share=share,
        losses=seen.losses,
        tokens=seen.tokens,
        changed_s=changed,
        settings=settings,
    )


def _read_share(path: Path, seen: TapeSummary, length: RunLength, changed_s: float) -> float | None:
    """Return how far a run has come toward its nearest limit. Only a budget needs more of the tape than its summary."""
    if not length.has_budget:
        return length.share(Spent(rounds=seen.merges))

    def read() -> float | None:
        return measure_progress(tables_of(open_tape(path)), length).share

    if being_written(path):
        share: float | None = _once("share so far", path, changed_s // SHARE_EVERY_S, read)
    else:
        share = _once("share", path, changed_s, read)
    return share


def _changes(path: Path, changed_s: float, closed: bool) -> Mapping[str, str]:
    """Return what a live change or a what-if made different from the configuration: ``rda, mean from round 57``."""

    def read() -> list[dict[str, Any]]:
        tape = open_tape(path)
        in_force = read_run_settings(tape) or {}
        changes = {key: vars(value) for key, value in in_force.items() if isinstance(value, SettingHistory)}
        faults = {"without": WITHOUT} if tape.attrs.get("parent") else {}
        return [changes, {word: ", ".join(in_force[key]) for word, key in faults.items() if key in in_force}]

    # A running run is written to all the time, so it is read once a minute.
    changes, faults = _once("changes", path, changed_s if closed else changed_s // 60, read) or ({}, {})
    return {key: SettingHistory(**fields) for key, fields in changes.items()} | dict(faults)


def _read_faults(path: Path, changed_s: float, closed: bool) -> str:
    """Return the faults of a run's plan, and those that were injected beyond it, in words."""

    def read() -> str:
        header = read_run_header(path)
        plan = header.get("faults") or {}
        settings = {"chaos": plan.get("chaos"), **{f"faults.{key}": plan.get(key) for key in ("scenario", "under")}}
        has_text = any(settings.values())
        if header.get("clock") == "real" or (not has_text and (header.get("parent") or plan.get("faults"))):
            faults = read_injected_faults(tables_of(open_tape(path)))
            beyond = [fault for fault in faults if fault.has_effect and not (has_text and fault.is_planned)]
            settings[ADDED] = [fault.description for fault in beyond]
        return describe_faults(settings)

    return _once("faults", path, changed_s if closed else changed_s // 60, read) or ""


def _settings(path: Path) -> tuple[Mapping[str, Any], RunLength]:
    try:
        return _read(RunFolder(path).read_config_text())
    except ConfigError, OSError, UnicodeDecodeError:
        return {}, RunLength()


@lru_cache(KEPT_MAX)
def _read(text: str) -> tuple[Mapping[str, Any], RunLength]:
    config = from_toml(text)
    return {key: value for key, value in flatten(config).items() if key not in NOT_SETTINGS}, RunLength.of(config)


@cache
def open_result_cache() -> BoundedCache:
    """Return results of closed runs, by run and last write: to read a hundred tapes takes seconds."""
    return BoundedCache(KEPT_FILE, KEPT_MAX)


def _once(name: str, path: Path, changed_s: float, read: Callable[[], Any]) -> Any:
    """Return a result of a run, which is read once after its last write; None if it cannot be read."""
    key = f"{name} {changed_s} {path}"
    if (cached := open_result_cache().get(key)) is None:
        try:
            cached = read()
        except TapeError, ConfigError, OSError:
            return None
        if cached is not None:
            open_result_cache().put(key, cached)
    return cached


def _read_summary(path: Path, changed_s: float) -> TapeSummary | None:
    """Return the results of a run, with the losses that are drawn; None without a tape that can be read."""
    if (kept := open_result_cache().get(f"results {changed_s} {path}")) is not None:
        return TapeSummary(*kept)
    try:
        seen = read_summary(path)
        if seen.has_weightless_work:  # only the whole tape tells how much of it the evaluations count
            tokens = read_evaluations(tables_of(open_tape(path)))["tokens_merged"]
            seen = seen._replace(tokens=int(tokens[-1]) if len(tokens) else None)
    except TapeError:
        return None
    losses = seen.losses[1:] if len(seen.losses) > 2 else seen.losses
    every = -(-len(losses) // POINTS_MAX) or 1
    seen = seen._replace(losses=tuple(round(loss, 6) for loss in losses[::-1][::every][::-1]))  # the last among them
    folder = RunFolder(path)
    is_from_final_journal = folder.journal.exists() and not folder.tape.exists() and not being_written(path)
    if seen.closed or is_from_final_journal:  # other tapes may grow without a write to the journal
        open_result_cache().put(f"results {changed_s} {path}", seen)
    return seen


def goodput_of(path: Path, changed_s: float) -> float | None:
    """Return the goodput of a whole run, in about a second; None if it is unknown."""

    def read() -> float | None:
        tape = open_tape(path)
        share = math.nan if "goodput" in tape.wb.unsupported else time_shares(tables_of(tape)).goodput
        return share if math.isfinite(share) else None

    goodput: float | None = _once("goodput", path, changed_s, read)
    open_result_cache().write()
    return goodput


PACED = (
    "learners",
    "sync_interval",
    "fragments",
    "model.",
    "inner.batch_size",
    "inner.gradient_accumulation_steps",
    "inner.mesh",
    "inner.meshes",
    "inner.batch_sizes",
    "machine.",
    "script.",
)
"""Settings that decide how fast a run merges; a dot at the end stands for a whole table."""
PACES_MAX = 20
"""Most runs that are asked for their pace."""


def pace_like(config: RunConfig, paths: Iterable[Path]) -> tuple[Path, float] | None:
    """Return the first run on real processes that merged alike, and its merges a second; None if there is none."""
    wanted = {key: value for key, value in flatten(config).items() if key.startswith(PACED)}
    for path in islice(paths, PACES_MAX):
        settings = _settings(path)[0]
        if settings and all(settings[key] == value for key, value in wanted.items()) and (rate := _pace(path)):
            return path, rate
    return None


def _pace(path: Path) -> float:
    """Return a run's merges a second; 0 in virtual time, and if it is unknown."""

    def read() -> float:
        tape = open_tape(path)
        tables = tables_of(tape)
        merge_pace = pace(tables.effective_merges, *tables.span_ns) if tape.attrs.get("clock") == "real" else None
        return float(merge_pace["merges_per_s"]) if merge_pace else 0.0

    return _once("pace", path, changed_s(path), read) or 0.0


def differing(settings: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return by run the settings that differ among the runs, as text, without values that more than half of them have.

    >>> differing([{"merge": "rda", "seed": 0}, {"merge": "rda", "seed": 1}, {"merge": "mean", "seed": 2}])
    ['seed 0', 'seed 1', 'merge mean, seed 2']
    >>> differing([{"seed": 0}, {"seed": 0}, {"seed": 7}, {"seed": 7, "without": "kill"}])[-1]
    'without kill, seed 7'
    """
    first = next(filter(None, settings), {})
    varying = {key for run in settings for key, value in run.items() if first.get(key) != value} | {"without"}
    texts = [{key: _text(value) for key, value in all_as_typed(run).items() if key in varying} for run in settings]
    values: dict[str, Counter[str]] = {}
    for run_texts in texts:
        for key, text in run_texts.items():
            values.setdefault(key, Counter())[text] += 1
    usual: dict[str, str | None] = {}
    for key, count in values.items():
        text, number = count.most_common(1)[0]
        if key == "without":  # only what-ifs have it
            usual[key] = None
        elif key == FAULTS and len(count) > 1:  # they are named even if most runs have them
            usual[key] = _text("")
        elif len(count) > 1:
            usual[key] = text if 2 * number > count.total() else None
    order = [*(key for key in SHOWN if key in usual), *(key for key in usual if key not in SHOWN)]
    rows = []
    for run in texts:  # the rarest values first, so that a shortened row still tells a what-if from its parent
        keys = [key for key in order if key in run and run[key] != usual[key]]
        sharing = {key: values[key][run[key]] for key in keys}
        keys.sort(key=lambda key: (key != "without", key != FAULTS or sharing[key] > 1, sharing[key]))
        rows.append(", ".join(run[key] if key == FAULTS else f"{key} {run[key]}" for key in keys))
    return rows


def _text(value: Any) -> str:
    if value in (None, ""):
        return "none"
    return str(format_history(value)) if isinstance(value, str) else quote_value(value)


def matches(query: str, name: str, run: RunSummary) -> bool:
    """Return whether a run has every word of a filter; ``key=value`` matches each value that the setting has had.

    >>> run = RunSummary("✓ finished", settings={"merge": SettingHistory("rda", [("mean", 57)]), "seed": 21})
    >>> [matches(query, "first", run) for query in ("merge=mean FIR", "seed=2", "seed=21 finished")]
    [True, False, True]
    >>> settings = {"outer_learning_rate": SettingHistory(1.0, [(0.5, 9)])}
    >>> matches("outer_lr=0.50", "first", run._replace(settings=settings))
    True
    """
    text = f"{name} {run.state} {run.note}".lower()
    return all(word in text or _has_setting(word, run.settings) for word in query.lower().split())


def _has_setting(word: str, settings: Mapping[str, Any]) -> bool:
    key, equals, wanted = word.partition("=")
    if not equals:
        return any(word in value.lower() for value in settings.values() if isinstance(value, str))
    with suppress(ConfigError):
        key = known_key(key, TYPED)
    return key in settings and any(_is_value(key, wanted, value) for value in list_values(settings[key]))


def _is_value(key: str, wanted: str, value: Any) -> bool:
    """Return whether a typed text means a value; a part is found by its name alone."""
    if not isinstance(value, str):
        with suppress(ConfigError):
            return bool(parse(known_key(key, TYPED), wanted) == value)
    return wanted in ("", *re.split(r", |[(@]", _text(value).lower()))


def _state(path: Path, seen: TapeSummary, length: RunLength) -> str:
    if being_written(path):
        return RUNNING
    has_all_merges = length.rounds is not None and seen.merges >= length.rounds
    if seen.closed and not has_all_merges and not seen.imported:
        reason = _once("end", path, changed_s(path), lambda: facts(open_tape(path))["state_reason"])
        if reason in REACHED:  # also its rounds, if a trigger declined some
            return FINISHED
        if reason in ("diverged", "stalled"):
            return f"✕ {reason}"
    outcome = read_outcome(path)
    if outcome is not None and outcome[0]:
        return f"✕ failed (exit code {outcome[0]})"
    if seen.imported:
        return "imported"
    if has_all_merges:
        return FINISHED
    return "■ stopped" if seen.closed and not was_lost(path) else "✕ lost"


def _needs_newer_release(path: Path) -> bool:
    """Return whether the tape of a run, or without one its journal, or its settings are too new to be read."""
    folder = RunFolder(path)
    try:
        if folder.tape.is_dir():
            read_summary(path)
        else:
            read_header(folder.journal)
        read_config_file(folder)
    except (ConfigError, TapeError, OSError, UnicodeDecodeError) as error:
        return isinstance(error, NewerRelease)
    return False


def _without_tape(path: Path) -> str:
    if being_written(path):
        return STARTING
    folder = RunFolder(path)
    if folder.tape.is_dir():
        return "✕ damaged: its tape cannot be read"
    try:
        read_header(folder.journal)
    except TapeError, OSError:
        return "✕ damaged: no readable journal"
    return "✕ lost before recording began"
