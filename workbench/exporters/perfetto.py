"""Export of a tape as a Chrome trace in JSON, for ui.perfetto.dev and chrome://tracing.

There is one process for each process of the run. A learner has tracks for steps, contributions and folds. The syncer
has one for its merges, and one for each fragment with its rounds and their states. Arrows lead from a contribution to
its merge, and from a merge to its folds. Faults and incarnations are separate slices. The trace is written in small
batches, so only the merges must fit into memory.
"""

import gzip
import json
import math
from collections.abc import Iterator, Sequence
from itertools import batched
from pathlib import Path
from typing import Any, TextIO, cast

import numpy as np
import xarray as xr

from workbench.analysis.metrics.faults import fault_spans
from workbench.analysis.metrics.rounds import DURATIONS, MERGED, OUTCOMES, STATES, rounds_of
from workbench.analysis.presence import FOREVER
from workbench.analysis.tables import blocks, rows_of, tables_of
from workbench.protocol.records import EVALUATOR, FIRST_LEARNER, STEERED, SYNCER, Kind, process_of
from workbench.tape.schema import FATES

CLOCKS = "each process's own monotonic clock since the run began; between machines they need not agree"
BATCH_EVENTS = 1000
"""Events that are encoded together; a call of the encoder costs more than an event."""


def write_trace(tape: xr.DataTree, path: Path) -> None:
    """Write the trace of a tape, compressed if the name asks for it."""
    about = {name: str(tape.attrs.get(name, "")) for name in ("run_id", "clock", "code_version")} | {"clocks": CLOCKS}
    with _opened(path) as file:
        file.write(f'{{"displayTimeUnit":"ms","otherData":{json.dumps(about)},"traceEvents":[\n')
        for number, batch in enumerate(batched(events(tape), BATCH_EVENTS, strict=False)):
            file.write(",\n" if number else "")
            file.write(_encode_lines(batch))
        file.write("\n]}\n")


def _encode_lines(batch: Sequence[TraceEvent]) -> str:
    """Return events as JSON, one a line, with commas between them."""
    text = json.dumps(batch, separators=(",", ":"), allow_nan=False, check_circular=False)
    # Each event begins with its phase. No text can look like that, since its quotes are escaped.
    return text[1:-1].replace(',{"ph":', ',\n{"ph":')


def _opened(path: Path) -> TextIO:
    if ".gz" in path.suffixes[-2:]:  # the last one is that of a file that is not whole yet
        return cast(TextIO, gzip.open(path, "wt", encoding="utf-8", compresslevel=6))
    return path.open("w", encoding="utf-8")


def events(tape: xr.DataTree) -> Iterator[TraceEvent]:
    """Yield all events of the trace; those of a track are in order of time."""
    merges = merge_spans(tape)
    yield from process_names(tape)
    yield from steps(tape)
    yield from contributions(tape, merges)
    yield from folds(tape, merges)
    yield from merge_slices(tape, merges)
    yield from round_slices(tape)
    yield from faults(tape)
    yield from incarnations(tape)
    yield from evaluations(tape)
    yield from incidents(tape)


type TraceEvent = dict[str, Any]

# Tracks of a learner.
STEPS = 1
CONTRIBUTIONS = 2
FOLDS = 3

# Tracks of the syncer; that of fragment p's rounds is ``ROUNDS + p``.
MERGES = 1
INCIDENTS = 2
ROUNDS = 10

THIN_NS = 1000
"""Length of a slice for an event without a duration [ns]."""
SECOND = 10**9


def pid(process: int) -> int:
    """Return the number of a process in the trace: 0 would be the idle task of kernel traces."""
    return process + 1


def _event(phase: str, process: int, track: int, name: str, time_ns: float, **more: Any) -> TraceEvent:
    return {"ph": phase, "pid": pid(process), "tid": track, "name": name, "ts": time_ns / 1000, **more}


def slice_of(process: int, track: int, name: str, start_ns: int, end_ns: int, /, **args: Any) -> TraceEvent:
    """Return a slice of a track; slices of one track are disjoint or nested."""
    return _event("X", process, track, name, start_ns, dur=max(0, end_ns - start_ns) / 1000, args=drop_missing(args))


def free_slice(
    process: int, kind: str, number: int, name: str, start_ns: int, end_ns: int, /, **args: Any
) -> list[TraceEvent]:
    """Return start and end of a slice that may overlap others."""
    same = {"cat": kind, "id": number}
    begin = _event("b", process, 0, name, start_ns, **same, args=drop_missing(args))
    return [begin, _event("e", process, 0, name, max(start_ns, end_ns), **same)]


def arrow(kind: str, number: int, source: tuple[int, int, int], target: tuple[int, int, int]) -> list[TraceEvent]:
    """Return an arrow between slices, each named by (process, track, a time inside the slice [ns])."""
    same: dict[str, Any] = {"cat": kind, "id": number}
    begin = _event("s", *source[:2], kind, source[2], **same)
    return [begin, _event("f", *target[:2], kind, target[2], **same, bp="e")]


def drop_missing(args: dict[str, Any]) -> dict[str, Any]:
    """Return the arguments with a value: no -1, nothing empty, no number that JSON lacks."""
    return {
        name: value
        for name, value in args.items()
        if value not in (-1, "") and not (isinstance(value, float) and not math.isfinite(value))
    }


class _TrackAllocator:
    """Places on a track of each process, one after the other, so that slices never overlap."""

    def __init__(self) -> None:
        self._reached: dict[int, int] = {}

    def place(self, process: int, start_ns: int, end_ns: int = 0, least_ns: int = THIN_NS) -> tuple[int, int]:
        """Return start and end of the next slice [ns], behind the last one and not shorter than the least."""
        start = max(start_ns, self._reached.get(process, 0))
        self._reached[process] = max(end_ns, start + least_ns)
        return start, self._reached[process]


def process_names(tape: xr.DataTree) -> Iterator[TraceEvent]:
    """Return the names of processes and tracks, the syncer first."""
    fragments = int(tape["events"].dataset["fragment"].values.max(initial=-1)) + 1
    of_syncer = {MERGES: "merges", INCIDENTS: "incidents", **{ROUNDS + p: f"rounds of p{p}" for p in range(fragments)}}
    of_learner = {STEPS: "steps", CONTRIBUTIONS: "contributions", FOLDS: "folds"}
    for process, label in enumerate(tape.wb.labels):
        if process == SYNCER:
            tracks = of_syncer
        elif process >= FIRST_LEARNER:
            tracks = of_learner
        else:
            tracks = {}
        threads = [("thread", track, name, track) for track, name in tracks.items()]
        for what, track, name, place in [("process", 0, label, process), *threads]:
            same = {"ph": "M", "pid": pid(process), "tid": track}
            yield {**same, "name": f"{what}_name", "args": {"name": name}}
            yield {**same, "name": f"{what}_sort_index", "args": {"sort_index": place}}


def merge_spans(tape: xr.DataTree) -> list[tuple[int, int]]:
    """Return start and end of each merge [ns]: from the end of pulling to the end of the arithmetic."""
    table = tape["merges"].dataset
    track = _TrackAllocator()
    merged_ns = np.where(table["merge_ns"] >= 0, table["merge_ns"], tables_of(tape).merged_ns)
    pulled = np.where(table["pull_ns"] >= 0, table["pull_ns"], merged_ns)
    return [track.place(SYNCER, *span, least_ns=1) for span in zip(pulled.tolist(), merged_ns.tolist(), strict=True)]


def steps(tape: xr.DataTree) -> Iterator[TraceEvent]:
    names = ("n", "g", "tokens", "loss", "batch", "injected_ns", "waited_ns")
    track = _TrackAllocator()
    for process, start, end, *values in rows_of(
        tape["steps"].dataset, "step", ("process", "start_ns", "end_ns", *names)
    ):
        span = track.place(process, start, end, least_ns=0)
        yield slice_of(process, STEPS, f"step {values[0]}", *span, **dict(zip(names, values, strict=True)))


def contributions(tape: xr.DataTree, merges: list[tuple[int, int]]) -> Iterator[TraceEvent]:
    """Yield a thin slice at each contribution's capture, and an arrow to its merge."""
    names = (
        "fragment",
        "round",
        "step",
        "c_steps",
        "c_tokens",
        "bytes",
        "base_version",
        "norm",
        "cosine",
        "arrival_ns",
        "fate",
        "reason",
    )
    words = [*tape.attrs["words"], ""]
    track = _TrackAllocator()
    rows = rows_of(tape["contributions"].dataset, "contribution", ("learner", "captured_ns", "merge", *names))
    for row, (learner, captured, merge, *values) in enumerate(rows):
        fields = dict(zip(names, values, strict=True))
        captured = captured if captured >= 0 else fields["arrival_ns"]
        process = process_of(learner)
        if captured < 0:
            continue
        fields |= {"fate": FATES[fields["fate"]], "reason": words[fields["reason"]]}
        start, end = track.place(process, captured)
        yield slice_of(process, CONTRIBUTIONS, f"p{fields['fragment']}, {fields['fate']}", start, end, **fields)
        if merge >= 0:
            into = (SYNCER, MERGES, merges[merge][0])
            yield from arrow("contribution", 2 * row, (process, CONTRIBUTIONS, start), into)


def folds(tape: xr.DataTree, merges: list[tuple[int, int]]) -> Iterator[TraceEvent]:
    """Yield a thin slice for each fold, and an arrow from the merge of its version."""
    versions = rows_of(tape["merges"].dataset, "merge", ("epoch", "fragment", "version"))
    end_of = {version: end for version, (_, end) in zip(versions, merges, strict=True)}
    names = ("kind", "process", "time_ns", "fragment", "version", "base_version", "step", "value", "reason", "epoch")
    words = [*tape.attrs["words"], ""]
    track = _TrackAllocator()
    number = 0
    for columns in blocks(tape["events"].dataset, "event", names):
        kept = columns[0] == Kind.UPDATE_FOLDED
        for _, process, time, p, version, base, step, alpha, rule, epoch in zip(
            *(column[kept].tolist() for column in columns), strict=True
        ):
            start, end = track.place(process, time)
            yield slice_of(
                process,
                FOLDS,
                f"p{p} v{version}",
                start,
                end,
                fragment=p,
                version=version,
                base_version=base,
                step=step,
                alpha=alpha,
                rule=words[rule],
            )
            if (epoch, p, version) in end_of:
                number += 1
                source = (SYNCER, MERGES, end_of[epoch, p, version] - 1)
                yield from arrow("update", 2 * number + 1, source, (process, FOLDS, start))


def merge_slices(tape: xr.DataTree, merges: list[tuple[int, int]]) -> Iterator[TraceEvent]:
    effective = tables_of(tape).effective_merges
    table = tape["merges"].dataset.assign(tokens=("merge", effective["tokens"]))
    names = ("round", "fragment", "version", "tokens", "norm", "setting")
    contributors = effective["included"].sum(1, dtype=np.int64).tolist()
    for values, span, count in zip(rows_of(table, "merge", names), merges, contributors, strict=True):
        fields = dict(zip(names, values, strict=True))
        name = f"merge p{fields['fragment']} v{fields['version']}"
        yield slice_of(SYNCER, MERGES, name, *span, contributions=count, **fields)


def round_slices(tape: xr.DataTree) -> Iterator[TraceEvent]:
    """Yield a slice for each round on the track of its fragment, with its states inside."""
    tables = tables_of(tape)
    columns = rounds_of(tables)
    order = np.lexsort((columns["opened_ns"], columns["fragment"]))
    columns = {name: column[order] for name, column in columns.items()}
    opened = columns["opened_ns"]
    fragment = columns["fragment"]
    waits = np.nan_to_num(np.stack([columns[name] for name in DURATIONS], 1) * SECOND).round().astype(np.int64)
    given_up = tables.events_of(Kind.ROUND_SKIPPED, Kind.ROUND_ABORTED)
    times = dict(zip(*(tables["events"][name][given_up].tolist() for name in ("round", "time_ns")), strict=True))
    ended = np.array([times.get(number, tables.span_ns[1]) for number in columns["round"].tolist()], np.int64)
    ends = np.maximum(opened + waits.sum(1), np.where(columns["outcome"] == MERGED, 0, ended))
    following = np.where(fragment[:-1] == fragment[1:], opened[1:], FOREVER)
    ends = np.minimum(ends, np.r_[following, FOREVER][: len(ends)])
    for row, (start, end, p) in enumerate(zip(opened.tolist(), ends.tolist(), fragment.tolist(), strict=True)):
        fields: dict[str, Any] = {
            name: int(columns[name][row]) for name in ("round", "fragment", "version", "included")
        }
        outcome = OUTCOMES[columns["outcome"][row]]
        yield slice_of(SYNCER, ROUNDS + p, f"round {fields['round']}, {outcome}", start, end, outcome=outcome, **fields)
        for state, wait in zip(("open", *STATES), waits[row].tolist(), strict=True):
            if wait and start + wait <= end:
                yield slice_of(SYNCER, ROUNDS + p, state, start, start + wait)
            start += wait


def faults(tape: xr.DataTree) -> Iterator[TraceEvent]:
    """Yield a slice for each fault that acted, on its target, until that is back in merges."""
    for number, span in enumerate(fault_spans(tables_of(tape))):
        yield from free_slice(max(span.process, 0), "fault", number, f"fault: {span.kind}", span.start_ns, span.end_ns)


def incarnations(tape: xr.DataTree) -> Iterator[TraceEvent]:
    names = ("number", "why_ended", "host", "pid", "state_from")
    close = tables_of(tape).span_ns[1]
    rows = rows_of(tape["incarnations"].dataset, "incarnation", ("process", "start_ns", "end_ns", *names))
    for number, (process, start, end, *values) in enumerate(rows):
        if start >= 0:
            until = end if end >= 0 else close
            yield from free_slice(
                process, "life", number, "life", start, until, **dict(zip(names, values, strict=True))
            )


def evaluations(tape: xr.DataTree) -> Iterator[TraceEvent]:
    track = _TrackAllocator()
    for end, seconds, merges, loss in rows_of(tape["evals"].dataset, "eval", ("time_ns", "seconds", "merges", "loss")):
        took = round(seconds * SECOND) if seconds == seconds else 0
        span = track.place(EVALUATOR, end - took, end, least_ns=0)
        yield slice_of(EVALUATOR, STEPS, f"evaluation after {merges} merges", *span, merges=merges, loss=loss)


INCIDENT_KINDS = (
    Kind.SYNCER_STARTED,
    Kind.SHARD_JOINED,
    Kind.SHARD_LOST,
    Kind.ROUNDS_BEGAN,
    Kind.LEARNER_JOINED,
    Kind.LEARNER_HEALED,
    Kind.LEARNER_LOST,
    Kind.LEARNER_STARVED,
    Kind.LEARNER_STALLED,
    Kind.QUORUM_LOST,
    Kind.QUORUM_REGAINED,
    Kind.SELF_STOPPED,
    Kind.RUN_ENDED,
    Kind.ROUND_SKIPPED,
    Kind.ROUND_RESTARTED,
    Kind.ROUND_ABORTED,
    Kind.SETTING_CHANGED,
)
"""Kinds of event on the syncer's track of incidents."""


def incidents(tape: xr.DataTree) -> Iterator[TraceEvent]:
    tables = tables_of(tape)
    labels = tape.wb.labels
    at = tables.events_of(*INCIDENT_KINDS)
    at = at[tables["events"]["reason"][at] != STEERED]
    columns = (tables["events"][name][at].tolist() for name in ("kind", "time_ns", "peer", "round", "reason", "value"))
    for kind, time, peer, round_, reason, value in zip(*columns, strict=True):
        who = labels[peer] if 0 <= peer < len(labels) else ""
        title = f"{Kind(kind).name.lower().replace('_', ' ')} {who}".strip()
        args = drop_missing({"round": round_, "reason": reason, "value": value})
        yield _event("i", SYNCER, INCIDENTS, title, time, s="t", args=args)
