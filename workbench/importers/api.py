"""`import_logs`: a tape from the event logs of another trainer."""

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import xxhash

from workbench.algorithms.digest import digest
from workbench.importers.dates import ask_for_zone
from workbench.importers.detect_fields import DetectedFields, recognise
from workbench.importers.field_map import ISO, MEANINGS, LogMap, find_logs, load_map
from workbench.importers.gaps import PAUSE_FACTOR
from workbench.importers.notation import NO_NOTATION, Notation
from workbench.importers.ordering import LogHistory, LogLines, ReplicaSteps, build_history
from workbench.importers.parsers import LogFile, open_log
from workbench.importers.records import build_records
from workbench.importers.split_files import join_split_files, place_evaluations
from workbench.importers.validate import LineCounts, check_files, name_replicas, read_log
from workbench.protocol.records import Record
from workbench.tape.errors import TapeError
from workbench.tape.journal.file import JournalWriter
from workbench.tape.recorder import Recorder
from workbench.tape.run_folder import create_run_folder, remove_run
from workbench.tape.store.batches import ColumnarRecords, StepColumns
from workbench.utils.paths import local_path
from workbench.utils.progress import resolve_progress

logger = logging.getLogger(__name__)

BATCH = 1 << 16
"""Most records in one commit of the tape."""
CELLS = 1 << 22
"""Most entries of their vector clocks, which shortens the commits of many replicas."""
READING = 0.4
"""Share of the work that is done when all is read."""
LEFT_OUT_NAMED_MAX = 8
type ImportProgress = Callable[[float, str], None]
DERIVED = "derived"
"""Value of the attribute ``clocks`` on tapes whose clocks were derived from a log."""
NOTES = (
    "clocks: a replica's lines in the order of their times; a sync behind its participants' steps before it, and "
    "before their next; syncs by their numbers; all else is concurrent",
    "participation: a replica counts as there from the first to the last line of each of its lives",
    "lives: counted by step numbers and messages of starts; a process that died before it logged a step may be missing",
    "staleness: steps since the replica's last sync; versions only where it took part in the sync before",
)
"""Notes that apply to every imported tape."""
_ROUNDS = "a log of syncs has no openings, quorums and grace windows of rounds"
_NONE = "the log holds no validation loss"
_GEOMETRY = "the log holds no weights and no norms"
_UNSUPPORTED = {
    "rounds": _ROUNDS,
    "breakdown": _ROUNDS,
    "merge_availability": _ROUNDS,
    "behind": "what a replica received from syncs that it took no part in is not in the log",
    "effective_period": "the period that was asked for is not in the log; steps between syncs: staleness()",
    "geometry": _GEOMETRY,
    "consensus": _GEOMETRY,
    "usefulness": _GEOMETRY,
    "validation_curve": _NONE,
    "efficiency": _NONE,
    "tokens_to": _NONE,
}
_NO_DURATIONS = "no line says how long its step took; map one: duration = FIELD"
_BAD_DURATIONS = "durations are missing for some steps, or disagree with the time stamps"
_NO_TOKENS = "no line says how many tokens its step had; map one: tokens = FIELD"
_NO_TIMES = "the logs have no time stamps, so pauses are unknown"
_FEW_LINES = "too few lines show the usual pace of steps, so pauses are unknown"
_UNEQUAL_CLOCKS = "the clocks of the replicas differ by more than the time between two syncs"
_NO_SYNCS = "the log holds no syncs, so no tokens count as merged"
_NOT_EVERY_STEP = "not every step has a line"
_COUNTS_ANEW = "step numbers begin anew after a restart while syncs go on, so repeated steps cannot be told from new"
_OF_DURATIONS = ("goodput", "uptime")
_OF_TOKENS = ("ledger", "merged_share", "token_fates", "token_fates_by_round", "tokens_by_reason")


class Imported(NamedTuple):
    """Result of an import; learner m is the m-th of the ``replicas``.

    Of the ``lines`` read, those ``skipped`` report neither step nor sync, those ``torn`` were cut off by a crash at the
    end of a file, those ``damaged`` are no JSON and were passed over. ``placed_by_time`` counts participants of syncs
    that do not report them themselves: their time stamps placed them. ``untold`` names tables that the tape cannot
    support, with the reason. ``evaluations`` counts validation losses. ``recognised`` tells the shape of the
    logs, and their fields by meaning; ``remarks`` are for readers of the tape.
    """

    path: Path
    replicas: tuple[str, ...]
    steps: int
    syncs: int
    events: int
    lines: int
    skipped: int
    torn: int
    placed_by_time: int
    untold: dict[str, str]
    damaged: int = 0
    evaluations: int = 0
    recognised: tuple[str, ...] = ()
    remarks: tuple[str, ...] = ()


def import_logs(
    files: Sequence[str | Path],
    log_map: LogMap | str | Path | None,
    out: str | Path,
    progress: ImportProgress | None = None,
    *,
    decimal: str | None = None,
    date_order: str | None = None,
) -> Imported:
    """Make a tape of another trainer's event logs.

    Each line reports a replica's step, a committed sync with its participants, or an evaluation. Clocks are derived
    from the order that these lines prove (attribute ``clocks``). The attribute ``untold`` lists tables that the logs
    cannot support. Open the tape with `workbench.open_tape`.

    Parameters
    ----------
    files : sequence of path
        Logs, in any order: JSON lines or documents, CSV, console text, or TensorBoard's event files; or folders of
        them.
    log_map : LogMap, path or None
        Fields of the lines by meaning: see `workbench.importers.field_map.KEYS`. None: they are recognised by their
        usual names.
    out : path
        Folder of the run; refused if it holds anything.
    progress : callable, optional
        Called repeatedly with the share of the work that is done, and the current activity.
    decimal : str, optional
        Decimal mark, ``.`` or ``,``, of numbers such as ``1,500`` whose column does not show it.
    date_order : str, optional
        ``dmy``, ``mdy`` or ``ymd``, for dates such as 02/03/2026 whose file does not show their order.

    Returns
    -------
    Imported
        A report with the ``path`` of the run, the names of the ``replicas``, the numbers of ``steps``, ``syncs`` and
        ``evaluations``, the fields that were ``recognised``, and ``remarks`` on what was assumed.

    Raises
    ------
    TapeError
        A file or a line that cannot be read or has two readings, with what to type; contradicting lines.
    ConfigError
        A map or a folder that cannot be used.

    Notes
    -----
    The logs in a folder must all be of one kind: event files, ``trainer_state.json``, ``*.jsonl``, ``*.csv`` or
    ``*.log``. Name any other file, such as ``log.txt`` or a compressed log, yourself. If a folder holds several
    checkpoints of Hugging Face's ``Trainer``, only the last one is read, because it has the whole history, or the state
    beside them if that is longer. Text must be UTF-8, and may be compressed with gzip, zstd, bzip2 or xz. Lines of a
    JSON log that cannot be parsed are reported and skipped, as long as they are at most one line in twenty. An invalid
    value, such as a step that is not a number, stops the import with its file and line. Hidden files and folders are
    skipped.

    Numbers can have decimal commas and thousands separators, and durations units, as in ``1m 30s``. If no time of any
    file has a zone, they are read as UTC. The importer derives the following from the lines:

    - If only every n-th step has a line, steps are counted from their step numbers. Each row of ``tape["steps"]`` is
      one logged line, with the tokens and time of all steps since the previous line.
    - Several lines for the same step count as one step, unless their durations and timestamps show that the step was
      repeated after a pause.
    - If a step number decreases, the replica was restarted, and the repeated steps count as lost. So it was after a
      trainer's message that it starts or restores. A restart after which no step was logged may go unnoticed.
    - Any other gap between lines is an outage of the kind ``silence`` if it takes four times as long as usual and 10 s
      more. Usual is the time of its steps, and of an evaluation, a checkpoint or a sync if the log shows one there, or
      if such gaps recur at a fixed number of steps.
    - Files without syncs are one replica's if each begins after the one before has ended, and at a later step than the
      first. A date without a year, as in MaxText's prefix, is taken to lie in the year before the file's date.
    - A file whose path has ``val``, ``eval`` or ``test`` where another has ``train`` holds the evaluations of that one.
      So does an event file without a training loss in the folder of another.
    - If regular step numbers jump and the replicas sync, the replica caught up from a peer, and did not make the
      skipped steps. If it has missed syncs meanwhile, it was down.
    - If the sync numbers of a restarted replica decrease, and then jump past their previous maximum, it trained
      separately from its peers for a while, and those syncs are left out. Any other decrease is refused.
    - A token count that grows with the step number is that replica's running total. Any other count is read as the
      tokens of one step. ``tokens_are`` overrides this.
    - If only every n-th step has a duration, all n steps took that long, provided that the timestamps agree within
      10 %. If they show instead that the duration covers all n steps, it is read that way. Otherwise, and without
      durations, they are taken from the timestamps.
    - Times that contradict the order of the steps are ignored, and so is a duration that is a date or keeps growing. A
      map can still name such a field.
    - In console text, a validation loss without a step number belongs to the last step that was logged before it. In
      other formats, such a line is skipped.
    - If losses are NaN from some step to the end, the run diverged at that step.
    """
    report = resolve_progress(progress) or (lambda share, activity: None)
    notation = Notation(decimal, date_order)
    paths = find_logs([local_path(file) for file in files])
    check_files(paths)
    if isinstance(log_map, str | Path):
        log_map = load_map(log_map)

    lines = LogLines()
    sources = _read_logs(paths, log_map, notation, lines, report)
    lines.close()
    for number, source in enumerate(sources):
        read_by = source.detected.log_map
        if not (read_by.time or read_by.loss or read_by.sync):
            place_evaluations(lines, number)
    _warn_of_doubts(sources)

    tokens_are = max(source.detected.log_map.tokens_are for source in sources)
    history = build_history(lines, paths, tokens_are)
    del lines  # they may be large
    header = _build_header(sources, history)
    events = _write_run(Path(out), header, history, report)
    about = header["imported"]
    return Imported(
        path=Path(out),
        replicas=tuple(about["replicas"]),
        steps=about["steps"],
        syncs=about["syncs"],
        events=events,
        lines=sum(source.counts.lines for source in sources),
        skipped=about["skipped_lines"],
        torn=about["torn_lines"],
        placed_by_time=about["placed_by_time"],
        untold=header["untold"],
        damaged=about["damaged_lines"],
        evaluations=about["evaluations"],
        recognised=tuple(about["recognised"]),
        remarks=tuple(about["remarks"]),
    )


class _LogSource(NamedTuple):
    """A log that has been read."""

    log: LogFile
    detected: DetectedFields
    digest: str
    counts: LineCounts


def _read_logs(
    paths: list[Path], log_map: LogMap | None, notation: Notation, lines: LogLines, report: ImportProgress
) -> list[_LogSource]:
    """Add the lines of all logs to ``lines``. Without a map, each log's fields are recognised first."""
    logs = [open_log(path, notation) for path in paths]
    fields = [_choose_fields(log, log_map) for log in logs]
    replicas = name_replicas(paths)
    if log_map is None:
        fields, replicas = join_split_files(logs, fields, replicas)
    digests = _hash_distinct_files(paths)

    sources = []
    total_bytes = sum(path.stat().st_size for path in paths) or 1
    done_bytes = 0
    for number, (log, detected, replica) in enumerate(zip(logs, fields, replicas, strict=True)):
        log.tick = partial(_report_reading, report, log.path.name, done_bytes, total_bytes)
        counts = read_log(log, number, detected.log_map, replica, lines)
        sources.append(_LogSource(log=log, detected=detected, digest=digests[log.path], counts=counts))
        done_bytes += log.path.stat().st_size
    _check_zones(sources)
    return sources


def _check_zones(sources: list[_LogSource]) -> None:
    """Refuse dates without a zone beside a log that names one: read as UTC, they may be hours apart from its lines."""
    with_zone = next(filter(None, (source.counts.with_zone for source in sources)), None)
    for log, detected, _, counts in sources:
        if with_zone and counts.without_zone:
            note = ask_for_zone(counts.without_zone, with_zone)
            raise TapeError(note.describe(log.path, detected.log_map.time, log.counted_as))


def _choose_fields(log: LogFile, log_map: LogMap | None) -> DetectedFields:
    if log_map is None:
        return recognise(log)
    return DetectedFields(log_map, left_out=())


def _hash_distinct_files(paths: list[Path]) -> dict[Path, str]:
    """Return the digest of each file; refuse two with the same content."""
    path_by_digest: dict[str, Path] = {}
    for path in paths:
        first = path_by_digest.setdefault(_hash_file(path), path)
        if first is not path:
            raise TapeError(f"{path} holds the same as {first}; leave one of them out")
    return {path: file_digest for file_digest, path in path_by_digest.items()}


def _report_reading(report: ImportProgress, name: str, done_bytes: int, total_bytes: int, position: int) -> None:
    """Report the position in a log, after ``done_bytes`` of earlier ones, as progress of the whole import."""
    share = min(1.0, (done_bytes + position) / total_bytes)
    report(READING * share, f"reading {name}")


def _warn_of_doubts(sources: list[_LogSource]) -> None:
    """Log the first doubt about the lines that were read, since a script may never look at the remarks."""
    notes: list[str] = []
    for source in sources:
        notes += source.counts.notes
    if len(notes) == 1:
        logger.warning("%s", notes[0])
    elif notes:
        logger.warning("%s (the remarks name %s more)", notes[0], f"{len(notes) - 1:,}")


def _build_header(sources: list[_LogSource], history: LogHistory) -> dict[str, Any]:
    files = [_describe_file(source) for source in sources]
    maps = [_encode_map(source.detected.log_map) for source in sources]
    inputs: list[Any] = [files, maps[0] if maps.count(maps[0]) == len(maps) else maps]
    if (notation := sources[0].log.notation) != NO_NOTATION:
        inputs.append(notation)
    identity = digest(repr(inputs).encode())

    nonfinite_since = _find_divergences(history)
    return {
        "run_id": f"import-{identity:016x}",
        "clock": "imported",
        "clocks": DERIVED,
        "config": "",
        "parent": None,
        "faults": {"chaos": "", "scenario": ""},
        "imported": {
            "files": files,
            "map": maps[0],
            "replicas": [program.name for program in history.programs],
            "steps": _count_steps(history),
            "steps_by_replica": [program.steps for program in history.programs],
            "nonfinite_since": nonfinite_since,
            "syncs": len(history.syncs),
            "evaluations": sum(len(program.evals) for program in history.programs),
            "skipped_lines": sum(source.counts.skipped for source in sources),
            "torn_lines": sum(source.counts.torn for source in sources),
            "damaged_lines": sum(source.counts.damaged for source in sources),
            "placed_by_time": sum(sync.placed for sync in history.syncs),
            "pause_factor": PAUSE_FACTOR,
            "first_time": _find_first_time(history, sources[0].detected.log_map.time_unit),
            "recognised": _describe_fields(sources),
            "remarks": _collect_remarks(sources, history),
            "notes": list(NOTES),
        },
        "untold": _explain_unsupported(sources, history),
    }


def _describe_file(source: _LogSource) -> dict[str, Any]:
    path = source.log.path
    return {"path": str(path), "bytes": path.stat().st_size, "digest": source.digest, "lines": source.counts.lines}


def _encode_map(log_map: LogMap) -> dict[str, Any]:
    """Return the keys of a map that are set, as plain data."""
    encoded = {}
    for name, value in vars(log_map).items():
        if isinstance(value, Mapping):
            value = dict(value)
        if value:
            encoded[name] = value
    return encoded


def _find_first_time(history: LogHistory, time_unit: str) -> str | float:
    """Return the time of the first step: a date if the logs have dates, and else in seconds."""
    first_times_ns = [int(program.columns["time_ns"][0]) for program in history.programs if len(program)]
    first_ns = min(first_times_ns, default=0)
    if time_unit == ISO:
        return datetime.fromtimestamp(first_ns // 10**9, UTC).isoformat()
    return first_ns / 1e9


def _describe_fields(sources: list[_LogSource]) -> list[str]:
    """Return a line for each distinct shape and set of fields among the logs."""
    lines = []
    for source in sources:
        fields = []
        for name, value in vars(source.detected.log_map).items():
            if name in MEANINGS and value:
                fields.append(f"{name} = {value}")
        line = f"{source.log.shape}: {', '.join(fields)}"

        left_out = source.detected.left_out
        if left_out:
            line += f"; left out: {', '.join(left_out[:LEFT_OUT_NAMED_MAX])}"
        if len(left_out) > LEFT_OUT_NAMED_MAX:
            line += ", …"
        lines.append(line)
    return list(dict.fromkeys(lines))


def _collect_remarks(sources: list[_LogSource], history: LogHistory) -> list[str]:
    """Return notes on these logs for readers of the tape."""
    remarks: list[str] = []
    for source in sources:
        remarks += source.counts.notes
        remarks += source.detected.notes
    for program in history.programs:
        remarks += program.notes
    for name, step in _find_divergences(history).items():
        remarks.append(f"the loss of {name} is NaN or infinite from step {step:,} on")
    for source in sources:
        if source.counts.damaged:
            remarks.append(f"{source.counts.first_damaged}; {source.counts.damaged:,} damaged lines were passed over")

    if not history.syncs:
        remarks.append("the logs report no committed syncs: steps and losses are there, merges are not")
    if any(not source.detected.log_map.time for source in sources):
        remarks.append("the logs have no times: durations add up, or lines lie a second apart")
    most_restarted = max(history.programs, key=lambda program: program.restarts)
    if restarts := most_restarted.restarts:
        remarks.append(f"{most_restarted.name} starts again {restarts} times, by its step numbers or its messages")
    if any(source.log.lacks_years for source in sources):
        remarks.append("some dates have no year: it is taken from the date of their file")
    if any(program.tells_outages for program in history.programs):
        remarks.append(f"a pause counts as an outage at a restart, or from {PAUSE_FACTOR} times the time between lines")
    return list(dict.fromkeys(remarks))


def _find_divergences(history: LogHistory) -> dict[str, int]:
    """Return the result of `_find_divergence` for each replica that has one, by name."""
    steps = {}
    for program in history.programs:
        step = _find_divergence(program)
        if step is not None:
            steps[program.name] = step
    return steps


def _find_divergence(program: ReplicaSteps) -> int | None:
    """Return the step from which all training losses, or else all validation losses, are NaN or infinite."""
    logged = program.columns["has_loss"]
    training = program.columns["step"][logged], program.columns["loss"][logged]
    validation = np.array([(line.step, line.val_loss) for _, line in program.evals], float).reshape(-1, 2).T
    for steps, losses in (training, validation):
        after_finite = np.flatnonzero(np.isfinite(losses)).max(initial=-1) + 1
        if after_finite < len(losses):
            return int(steps[after_finite])
    return None


def _counts_anew(history: LogHistory) -> bool:
    """Return whether a replica's step numbers return to their first after it has taken part in a sync."""
    for place, program in enumerate(history.programs):
        synced = next((sync.positions[place] for sync in history.syncs if sync.positions.get(place)), len(program))
        steps = program.columns["step"]
        if (steps[synced:] <= steps[:1]).any():
            return True
    return False


def _have_unequal_clocks(history: LogHistory) -> bool:
    """Return whether most steps before a sync bear a later time than the next sync, in the log of some replica."""
    for place, program in enumerate(history.programs):
        is_late = [
            program.columns["time_ns"][sync.positions[place] - 1] > following.time_ns
            for sync, following in pairwise(history.syncs)
            if sync.positions.get(place)
        ]
        if 2 * sum(is_late) > len(is_late):
            return True
    return False


def _hash_file(path: Path) -> str:
    """Return the xxh3-64 of a file, in hexadecimal."""
    hasher = xxhash.xxh3_64()
    with path.open("rb") as file:
        while block := file.read(1 << 20):
            hasher.update(block)
    return hasher.hexdigest()


def _count_steps(history: LogHistory) -> int:
    return sum(program.steps for program in history.programs)


def _explain_unsupported(sources: list[_LogSource], history: LogHistory) -> dict[str, str]:
    columns = [program.columns for program in history.programs]
    reasons = dict(_UNSUPPORTED)
    if any(program.evals for program in history.programs):
        del reasons["validation_curve"]
        if history.syncs:
            del reasons["efficiency"], reasons["tokens_to"]
        else:
            reasons |= dict.fromkeys(("efficiency", "tokens_to"), _NO_SYNCS)
    if any((each["count"] > 1).any() for each in columns):
        reasons["step_times"] = _NOT_EVERY_STEP
    if _counts_anew(history):
        reasons |= dict.fromkeys(_OF_DURATIONS, _COUNTS_ANEW)
    if not _count_steps(history) or any((each["duration_ns"] < 0).any() for each in columns):
        if any(source.detected.log_map.duration for source in sources):
            reasons |= dict.fromkeys(_OF_DURATIONS, _BAD_DURATIONS)
        else:
            reasons |= dict.fromkeys(_OF_DURATIONS, _NO_DURATIONS)
    if _have_unequal_clocks(history):
        reasons |= dict.fromkeys(_OF_DURATIONS, _UNEQUAL_CLOCKS)
    if any(not source.detected.log_map.time for source in sources):
        reasons |= dict.fromkeys((*_OF_DURATIONS, "time_s", "outages"), _NO_TIMES)
    elif not any(program.tells_outages for program in history.programs):
        reasons["outages"] = _FEW_LINES
    if not any(each["tokens"].any() for each in columns):
        reasons |= dict.fromkeys(_OF_TOKENS, _NO_TOKENS)
    return reasons


def _gather_bulks(records: Iterable[Record | StepColumns], most: int) -> Iterator[ColumnarRecords]:
    """Gather records until there are about ``most``."""
    parts = list[Record | StepColumns]()
    count = 0
    for part in records:
        parts.append(part)
        if isinstance(part, StepColumns):
            count += len(part)
        else:
            count += 1
        if count >= most:
            yield ColumnarRecords(parts)
            parts = []
            count = 0
    if parts:
        yield ColumnarRecords(parts)


def _write_run(out: Path, header: dict[str, Any], history: LogHistory, progress: ImportProgress) -> int:
    """Write journal and tape; half an import never stays, since nothing could continue it."""
    existed = out.exists()
    folder = create_run_folder(out, "# imported from the logs of another trainer: there is no configuration\n")
    try:
        events = 0
        steps = sum(map(len, history.programs))
        most = min(BATCH, CELLS // len(history.programs))
        with JournalWriter(folder.journal, header) as journal, Recorder(folder, steps=steps) as recorder:
            for bulk in _gather_bulks(build_records(history), most):
                recorder.take(bulk, journal.append_bulk(bulk))
                events += len(bulk)
                if len(bulk) >= most:  # short imports need no progress
                    progress(READING + (1 - READING) * min(1.0, events / (steps or 1)), "writing the tape")
        if events > most:  # otherwise no progress was reported
            progress(1.0, "done")
    except BaseException:
        remove_run(out, keep_folder=existed)
        raise
    return events
