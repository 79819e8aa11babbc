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
from workbench.config.differences import show_settings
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
    settings, length = _read_settings(path)
    tape_summary = _read_summary(path, changed)
    if (tape_summary is None or not settings) and _needs_newer_release(path):
        return RunSummary("✕ of a newer release: upgrade the workbench", changed_s=changed, settings=settings)
    if tape_summary is None:
        return RunSummary(_describe_missing_tape(path), changed_s=changed, settings=settings)
    if tape_summary.imported:
        length = RunLength()
        settings = {}
    elif tape_summary.changed:
        settings = {**settings, **_read_changes(path, changed, tape_summary.closed)}
    if settings:
        settings = {**settings, FAULTS: _read_faults(path, changed, tape_summary.closed)}
    state = _describe_state(path, tape_summary, length)
    share = None
    if state != FINISHED:
        share = _read_share(path, tape_summary, length, changed)
    elif (path / LOG_FILE).exists():  # far cheaper than to search the tape
        state = FINISHED_WITH_ERRORS
    return RunSummary(
        state=state,
        merges=tape_summary.merges,
        share=share,
        losses=tape_summary.losses,
        tokens=tape_summary.tokens,
        changed_s=changed,
        settings=settings,
    )


def _read_share(path: Path, tape_summary: TapeSummary, length: RunLength, changed_s: float) -> float | None:
    """Return how far a run has come toward its nearest limit. Only a budget needs more of the tape than its summary."""
    if not length.has_budget:
        return length.share(Spent(rounds=tape_summary.merges))

    def read() -> float | None:
        return measure_progress(tables_of(open_tape(path)), length).share

    if being_written(path):
        share: float | None = _read_once("share so far", path, changed_s // SHARE_EVERY_S, read)
    else:
        share = _read_once("share", path, changed_s, read)
    return share


def _read_changes(path: Path, changed_s: float, closed: bool) -> Mapping[str, str]:
    """Return what a live change or a what-if made different from the configuration: ``rda, mean from round 57``."""

    def read() -> list[dict[str, Any]]:
        tape = open_tape(path)
        in_force = read_run_settings(tape) or {}
        histories = {}
        for key, value in in_force.items():
            if isinstance(value, SettingHistory):
                histories[key] = vars(value)  # the cache is JSON
        removed_faults = {}
        if tape.attrs.get("parent") and WITHOUT in in_force:
            removed_faults["without"] = ", ".join(in_force[WITHOUT])
        return [histories, removed_faults]

    histories, removed_faults = _read_once("changes", path, _stamp_write(changed_s, closed), read) or ({}, {})
    changes = {key: SettingHistory(**fields) for key, fields in histories.items()}
    return changes | dict(removed_faults)


def _stamp_write(changed_s: float, closed: bool) -> float:
    """Return the time of a write for the cache. A running run is written to all the time, so it gets the minute."""
    if closed:
        return changed_s
    return changed_s // 60


def _read_faults(path: Path, changed_s: float, closed: bool) -> str:
    """Return the faults of a run's plan, and those that were injected beyond it, in words."""

    def read() -> str:
        header = read_run_header(path)
        plan = header.get("faults") or {}
        settings = {
            "chaos": plan.get("chaos"),
            "faults.scenario": plan.get("scenario"),
            "faults.under": plan.get("under"),
        }
        is_plan_described = any(settings.values())
        has_undescribed_faults = not is_plan_described and (header.get("parent") or plan.get("faults"))
        if header.get("clock") == "real" or has_undescribed_faults:
            added = []
            for fault in read_injected_faults(tables_of(open_tape(path))):
                if fault.has_effect and not (is_plan_described and fault.is_planned):
                    added.append(fault.description)
            settings[ADDED] = added
        return describe_faults(settings)

    return _read_once("faults", path, _stamp_write(changed_s, closed), read) or ""


def _read_settings(path: Path) -> tuple[Mapping[str, Any], RunLength]:
    try:
        return _parse_settings(RunFolder(path).read_config_text())
    except ConfigError, OSError, UnicodeDecodeError:
        return {}, RunLength()


@lru_cache(KEPT_MAX)
def _parse_settings(text: str) -> tuple[Mapping[str, Any], RunLength]:
    config = from_toml(text)
    settings = {key: value for key, value in show_settings(config).items() if key not in NOT_SETTINGS}
    return settings, RunLength.of(config)


@cache
def open_result_cache() -> BoundedCache:
    """Return results of closed runs, by run and last write: to read a hundred tapes takes seconds."""
    return BoundedCache(KEPT_FILE, KEPT_MAX)


def _read_once(name: str, path: Path, changed_s: float, read: Callable[[], Any]) -> Any:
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
        tape_summary = read_summary(path)
        if tape_summary.has_weightless_work:  # only the whole tape tells how much of it the evaluations count
            tokens = read_evaluations(tables_of(open_tape(path)))["tokens_merged"]
            tape_summary = tape_summary._replace(tokens=int(tokens[-1]) if len(tokens) else None)
    except TapeError:
        return None
    tape_summary = tape_summary._replace(losses=_thin_losses(tape_summary.losses))
    folder = RunFolder(path)
    is_from_final_journal = folder.journal.exists() and not folder.tape.exists() and not being_written(path)
    if tape_summary.closed or is_from_final_journal:  # other tapes may grow without a write to the journal
        open_result_cache().put(f"results {changed_s} {path}", tape_summary)
    return tape_summary


def _thin_losses(losses: Sequence[float]) -> tuple[float, ...]:
    """Return at most `POINTS_MAX` evenly spaced losses, of which the last is the run's last."""
    if len(losses) > 2:
        losses = losses[1:]  # that of the untrained model would flatten the curve
    stride = math.ceil(len(losses) / POINTS_MAX) or 1
    newest_first = losses[::-stride]
    return tuple(round(loss, 6) for loss in reversed(newest_first))


def goodput_of(path: Path, changed_s: float) -> float | None:
    """Return the goodput of a whole run, in about a second; None if it is unknown."""

    def read() -> float | None:
        tape = open_tape(path)
        if "goodput" in tape.wb.unsupported:
            return None
        share = time_shares(tables_of(tape)).goodput
        if not math.isfinite(share):
            return None
        return share

    goodput: float | None = _read_once("goodput", path, changed_s, read)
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
        settings, _length = _read_settings(path)
        is_alike = settings and all(settings[key] == value for key, value in wanted.items())
        if is_alike and (merges_per_s := _read_pace(path)):
            return path, merges_per_s
    return None


def _read_pace(path: Path) -> float:
    """Return a run's merges a second; 0 in virtual time, and if it is unknown."""

    def read() -> float:
        tape = open_tape(path)
        tables = tables_of(tape)
        if tape.attrs.get("clock") != "real":
            return 0.0  # None would not be cached
        merge_pace = pace(tables.effective_merges, *tables.span_ns)
        if not merge_pace:
            return 0.0
        return float(merge_pace["merges_per_s"])

    return _read_once("pace", path, changed_s(path), read) or 0.0


def differing(settings: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return by run the settings that differ among the runs, as text, without values that more than half of them have.

    >>> differing([{"merge": "rda", "seed": 0}, {"merge": "rda", "seed": 1}, {"merge": "mean", "seed": 2}])
    ['seed 0', 'seed 1', 'merge mean, seed 2']
    >>> differing([{"seed": 0}, {"seed": 0}, {"seed": 7}, {"seed": 7, "without": "kill"}])[-1]
    'without kill, seed 7'
    """
    texts_by_run = _format_varying_settings(settings)
    counts: dict[str, Counter[str]] = {}
    for texts in texts_by_run:
        for key, text in texts.items():
            counts.setdefault(key, Counter())[text] += 1
    usual_texts = _find_usual_texts(counts)
    return [_describe_unusual(texts, usual_texts, counts) for texts in texts_by_run]


def _format_varying_settings(settings: Sequence[Mapping[str, Any]]) -> list[dict[str, str]]:
    """Return by run the texts of the settings in which some run differs from the first that has any."""
    first = next(filter(None, settings), {})
    varying_keys = {"without"}
    for run in settings:
        for key, value in run.items():
            if first.get(key) != value:
                varying_keys.add(key)

    texts_by_run = []
    for run in settings:
        texts = {}
        for key, value in all_as_typed(run).items():
            if key in varying_keys:
                texts[key] = _format_value(value)
        texts_by_run.append(texts)
    return texts_by_run


def _find_usual_texts(counts: Mapping[str, Counter[str]]) -> dict[str, str | None]:
    """Return the text that goes without saying, or None, for each key that tells runs apart; `SHOWN` keys are first."""
    usual_texts: dict[str, str | None] = {}
    for key in dict.fromkeys([*SHOWN, *counts]):
        if key not in counts:
            continue
        text, runs = counts[key].most_common(1)[0]
        if key == "without":  # only what-ifs have it
            usual_texts[key] = None
        elif len(counts[key]) == 1:
            continue
        elif key == FAULTS:  # they are named even if most runs have them
            usual_texts[key] = _format_value("")
        elif 2 * runs > counts[key].total():
            usual_texts[key] = text
        else:
            usual_texts[key] = None
    return usual_texts


def _describe_unusual(
    texts: Mapping[str, str], usual_texts: Mapping[str, str | None], counts: Mapping[str, Counter[str]]
) -> str:
    """Return a run's unusual settings, the rarest first: a shortened row must still tell a what-if from its parent."""

    def rank(key: str) -> tuple[bool, bool, int]:
        runs_alike = counts[key][texts[key]]
        is_unique_fault = key == FAULTS and runs_alike == 1
        return key != "without", not is_unique_fault, runs_alike

    keys = [key for key in usual_texts if key in texts and texts[key] != usual_texts[key]]
    phrases = []
    for key in sorted(keys, key=rank):
        if key == FAULTS:
            phrases.append(texts[key])
        else:
            phrases.append(f"{key} {texts[key]}")
    return ", ".join(phrases)


def _format_value(value: Any) -> str:
    if value in (None, ""):
        return "none"
    if isinstance(value, str):
        return str(format_history(value))
    return quote_value(value)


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
    return wanted in ("", *re.split(r", |[(@]", _format_value(value).lower()))


def _describe_state(path: Path, tape_summary: TapeSummary, length: RunLength) -> str:
    if being_written(path):
        return RUNNING
    has_all_merges = length.rounds is not None and tape_summary.merges >= length.rounds
    if tape_summary.closed and not has_all_merges and not tape_summary.imported:
        reason = _read_once("end", path, changed_s(path), lambda: facts(open_tape(path))["state_reason"])
        if reason in REACHED:  # also its rounds, if a trigger declined some
            return FINISHED
        if reason in ("diverged", "stalled"):
            return f"✕ {reason}"
    outcome = read_outcome(path)
    if outcome is not None and outcome[0]:
        return f"✕ failed (exit code {outcome[0]})"
    if tape_summary.imported:
        return "imported"
    if has_all_merges:
        return FINISHED
    if tape_summary.closed and not was_lost(path):
        return "■ stopped"
    return "✕ lost"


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


def _describe_missing_tape(path: Path) -> str:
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
