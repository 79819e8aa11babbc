"""Programs of a run from a checkpoint on, with everything that they take from before it.

A checkpoint holds no message in flight. But a learner keeps the copy of a contribution, its base and the codec's
memory until its fate is known, so the payload is encoded again (docs/design/protocol.md, "Checkpoints and resume").
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile
from typing import Any, NamedTuple

import msgspec
import numpy as np
import xarray as xr

from workbench.algorithms import codecs
from workbench.algorithms.context import TensorContext
from workbench.algorithms.digest import digest
from workbench.algorithms.fragments import Fragmentation
from workbench.config import RunConfig
from workbench.config.combinations import has_rows
from workbench.protocol.learner.state import CapturedCopy
from workbench.protocol.learner.state_copy import due_copies_in
from workbench.protocol.records import RENEWED, SYNCER, Kind, Record, adopts_autosave, label_of, learner_of, process_of
from workbench.replay.learners import ReplayedCapture
from workbench.replay.program import (
    Programs,
    ProgramStep,
    RecordedContribution,
    add_meshes,
    pulled_for,
    recorded_steps,
    starts_process,
    with_copies,
)
from workbench.replay.stored_checkpoints import (
    INSUFFICIENT,
    MISMATCH,
    RecordedCheckpoint,
    StoredCheckpoints,
    UnusableCheckpoint,
)
from workbench.replay.syncer import CopiedState, StateName, copy_of, taken_by
from workbench.tape.recorded_meshes import RecordedMeshes
from workbench.tape.run_files import fragmentation_of_header
from workbench.tape.store import to_records
from workbench.tape.store.ranges import count_rows_below, find_rows_where
from workbench.training.checkpoints.states import TAKEN, StateArrays, SyncerArrays
from workbench.training.learner.part_contexts import encode_context, find_protected_spans


class StoredSyncer(NamedTuple):
    """Theta and outer state in a checkpoint, and the version of each fragment."""

    part: SyncerArrays
    versions: list[int]


class InFlight(NamedTuple):
    """A contribution that was captured before its learner's part was taken, with the record of its capture."""

    captured: Record
    payload: Any


class CheckpointStart(NamedTuple):
    """State that programs from a checkpoint on take from before it."""

    number: int
    event: int  # of the syncer's cut
    merges: int  # before it
    syncers: dict[int, StoredSyncer]  # of this checkpoint, and of earlier ones to which the run returns
    states: dict[StateName, CopiedState]  # learners' parts of the same
    bases: dict[tuple[int, int], np.ndarray]  # earlier versions (size,) that learners hold, by fragment and version
    in_flight: list[InFlight]
    skipped: list[int]  # events of the learners' steps that come after the syncer's cut, and are not executed

    @property
    def syncer(self) -> StoredSyncer:
        return self.syncers[self.number]


def programs_from(
    tape: xr.DataTree,
    config: RunConfig,
    stored: StoredCheckpoints,
    checkpoint: RecordedCheckpoint,
    stop: int | None = None,
    records: Sequence[Record] | None = None,
) -> Programs:
    """Return the programs from a checkpoint up to event ``stop``, exclusive; by default to the end of the tape.

    ``records`` are those of these events, if they have been read.
    Raises `UnusableCheckpoint` if it is damaged, is not the tape's, or lacks something that these programs need.
    """
    builder = _StartBuilder(tape, config, stored, checkpoint)
    builder.load()
    return builder.programs(to_records.read_records(tape, checkpoint.event, stop) if records is None else records)


def encode_again(
    config: RunConfig,
    fragmentation: Fragmentation,
    learner: int,
    state: StateArrays,
    p: int,
    n: int,
    base_version: int,
    codec: str,
    time_s: float | None = None,
    elapsed: float | None = None,
) -> Any:
    """Return the payload of the copy of fragment ``p`` after local step ``n`` in a learner's part; None without one.

    It is what was sent, unless a fault or a fold came in between: compare its digest.
    """
    values = state.captured.get((p, n))
    if values is None:
        return None
    memory = state.coded[p, TAKEN].tobytes() if (p, TAKEN) in state.coded else b""
    layout = fragmentation.layout(p)
    ctx = encode_context(config, layout, p, learner, n, base_version, time_s, elapsed, run_seed=config.seed)
    statistic_spans = find_protected_spans(config, layout)
    try:
        return codecs.encode_contribution(
            p, values, _origin(config, state, p), codec, memory, ctx, statistic_spans
        ).payload
    except ValueError:
        return None


def _origin(config: RunConfig, state: StateArrays, p: int) -> np.ndarray | None:
    """Return what a learner's contribution is a difference to."""
    return np.zeros_like(state.parameters[p]) if config.inner.payload == "gradient" else state.bases.get(p)


def lacks(what: str) -> UnusableCheckpoint:
    """Return the error for a checkpoint that does not hold something which is needed after it."""
    return UnusableCheckpoint(INSUFFICIENT, f"it lacks {what}")


class _StartBuilder:
    def __init__(
        self, tape: xr.DataTree, config: RunConfig, stored: StoredCheckpoints, checkpoint: RecordedCheckpoint
    ) -> None:
        self.tape = tape
        self.config = config
        self.stored = stored
        self.checkpoint = checkpoint
        self.fragmentation = fragmentation_of_header(dict(tape.attrs), config.fragments)  # type: ignore[arg-type]
        merges = count_rows_below(tape["merges"].dataset["event"], checkpoint.event)
        self.start = CheckpointStart(checkpoint.number, checkpoint.event, merges, {}, {}, {}, [], [])
        self.versions = checkpoint.parts[SYNCER].versions
        self.arrays: dict[int, StateArrays] = {}  # by process, like the next
        self.copies: dict[int, dict[int, list[CapturedCopy]]] = {}

    def load(self) -> None:
        number = self.checkpoint.number
        self._load_syncer(number)
        for process in self.checkpoint.parts.keys() - {SYNCER}:
            self.arrays[process], self.copies[process] = self._load_learner(number, process)
        self._collect_bases()

    def programs(self, records: Sequence[Record]) -> Programs:
        recorded, broken = recorded_steps(records, self.checkpoint.event)
        settings = _settings_in_force(self.tape, self.checkpoint)
        steps = {
            process: own if process == SYNCER else self._learner_program(process, own, settings.get(process))
            for process, own in recorded.items()
        }
        if missing := self.checkpoint.parts.keys() - steps.keys():
            raise UnusableCheckpoint(MISMATCH, f"the tape has no record of the part of {label_of(min(missing))}")
        programs = Programs({process: own for process, own in steps.items() if own}, broken, self.start)
        self._load_what_is_taken(programs)
        self._check_first_epoch(programs)
        return add_meshes(programs, RecordedMeshes.read(self.tape))

    # files

    def _load_syncer(self, number: int) -> None:
        part = self.stored.syncer(number)
        self.start.syncers[number] = StoredSyncer(part, self.stored.recorded[number].parts[SYNCER].versions)

    def _load_learner(self, number: int, process: int) -> tuple[StateArrays, dict[int, list[CapturedCopy]]]:
        state, data = self.stored.learner(number, process)
        part = self.stored.recorded[number].parts[process]
        facts = self.stored.facts(number, process)
        copies = msgspec.convert(facts["captures"], dict[int, list[CapturedCopy]], str_keys=True)
        waiting = {
            p: [ReplayedCapture(-1, c.round, c.step, c.base_version, 0, c.decided, c.taken) for c in held]
            for p, held in copies.items()
        }
        self.start.states[process, "snapshot", number] = CopiedState(data, part.step, part.versions, waiting)
        return state, copies

    def _collect_bases(self) -> None:
        if has_rows(self.config.topology):  # a learner's base is then its own row, not a version of Theta
            return
        for process, state in self.arrays.items():
            held = self.checkpoint.parts[process].versions
            self.start.bases.update(
                {(p, held[p]): base for p, base in state.bases.items() if held[p] < self.versions[p]}
            )

    def _load_what_is_taken(self, programs: Programs) -> None:
        """Read the parts of earlier checkpoints that a resume or a new process takes."""
        records = [step.record for steps in programs.steps.values() for step in steps]
        copied = {copy_of(r) for r in records if r.kind == Kind.STATE_COPIED}
        computed = {(r.process, r.epoch, r.step) for r in records if r.kind == Kind.STEP_ENDED}
        for r in records:
            if adopts_autosave(r):
                if (r.process, r.epoch, r.version) not in computed:
                    raise lacks(f"the opt_state that {label_of(r.process)} took from an earlier autosave")
                continue
            is_adoption = r.kind == Kind.STATE_ADOPTED
            if is_adoption and r.reason == "peer" and taken_by(r) not in copied:
                raise lacks(f"the state that {label_of(r.peer)} was handing to {label_of(r.process)}")
            reads_checkpoint = r.kind == Kind.RESTORED or (is_adoption and r.reason == "snapshot")
            if not reads_checkpoint or r.value > self.checkpoint.number:
                continue
            if r.process == SYNCER and r.value not in self.start.syncers:
                self._load_syncer(int(r.value))
            elif r.process != SYNCER and taken_by(r) not in self.start.states:
                self._load_learner(int(r.value), r.process)

    # programs

    def _learner_program(
        self, process: int, steps: list[ProgramStep], setting: ProgramStep | None
    ) -> list[ProgramStep]:
        """Return a learner's steps from its part on, or without one from the start of its next process."""
        part = self.checkpoint.parts.get(process)
        begins = (starts_process(step.record) if part is None else step.event == part.event for step in steps)
        first = next((at for at, is_first in enumerate(begins) if is_first), len(steps))
        self.start.skipped.extend(step.event for step in steps[:first])
        if part is None:
            return with_copies(steps[first:])
        if first == len(steps):
            raise UnusableCheckpoint(MISMATCH, f"the tape has no record of the part of {label_of(process)}")
        later = steps[first + 1 :]
        due = {(p, copy.step) for p, copy in due_copies_in(self.stored.facts(self.checkpoint.number, process)).items()}
        for r in takewhile(lambda record: not starts_process(record), (step.record for step in later)):
            is_older = r.kind == Kind.FRAGMENT_CAPTURED and (
                (r.step < part.step and (r.fragment, r.step) not in due) or r.base_version < part.versions[r.fragment]
            )
            if is_older:
                raise lacks(f"a copy of fragment {r.fragment} that {label_of(process)} was still encoding")
            if (r.kind, r.reason) == (Kind.STATE_ADOPTED, RENEWED) and min(part.versions) < 0:
                raise lacks(f"the weights with which {label_of(process)} renews its state")
        restored = msgspec.structs.replace(steps[first].record, kind=Kind.RESTORED, digest=part.digest)
        return with_copies([ProgramStep(part.event, restored), *([setting] if setting else []), *later])

    def _check_first_epoch(self, programs: Programs) -> None:
        """Provide the contributions and versions from before the cut that are used until the run goes back."""
        end = min(programs.cuts, default=np.inf)
        steps = [step for own in programs.steps.values() for step in own if step.event < end]
        captured = {(r.process, r.fragment, r.round, r.step) for _, r, *_ in steps if r.kind == Kind.FRAGMENT_CAPTURED}
        for step in steps:
            r = step.record
            if r.kind == Kind.UPDATE_FOLDED:
                self._check_version(r.fragment, r.version)
            for c in step.contributions:
                self._check_version(r.fragment, c.base_version)
                key = (process_of(c.learner), r.fragment, pulled_for(step, c), c.n)
                if not self._recover(step, c) and key not in captured:
                    raise lacks(f"the contribution of L{c.learner} to round {r.round}")

    def _check_version(self, p: int, version: int) -> None:
        is_earlier = 0 <= p < len(self.versions) and version < self.versions[p]
        if is_earlier and (p, version) not in self.start.bases:
            raise lacks(f"version {version} of fragment {p}")

    def _recover(self, merge: ProgramStep, c: RecordedContribution) -> bool:
        """Add a contribution if its learner's part gives the recorded values."""
        process = process_of(c.learner)
        p = merge.record.fragment
        state = self.arrays.get(process)
        layout = self.fragmentation.layout(p)
        if state is None:
            return False
        ctx = TensorContext(layout.names, layout.shapes, layout.kinds)
        for copy in self.copies[process].get(p, ()):
            if (copy.round, copy.step) != (pulled_for(merge, c), c.n):
                continue
            time_s = None if copy.time_s is msgspec.UNSET else copy.time_s
            elapsed = None if copy.elapsed is msgspec.UNSET else copy.elapsed
            payload = encode_again(
                self.config,
                self.fragmentation,
                c.learner,
                state,
                p,
                c.n,
                copy.base_version,
                copy.codec,
                time_s,
                elapsed,
            )
            origin = _origin(self.config, state, p)
            if payload is not None and digest(codecs.decode(p, payload, origin, copy.codec, ctx)) == c.digest:
                columns = {name: getattr(copy, name) for name in ("round", "step", "base_version", "steps", "tokens")}
                record = Record(Kind.FRAGMENT_CAPTURED, process, 0, 0, 0, fragment=p, reason=copy.codec, **columns)
                self.start.in_flight.append(InFlight(record, payload))
                return True
        return False


def _settings_in_force(tape: xr.DataTree, checkpoint: RecordedCheckpoint) -> dict[int, ProgramStep]:
    """Return for each learner the last change of settings that its process applied before its part was taken."""
    if not tape["settings"].dataset.sizes.get("setting"):
        return {}
    events = tape["events"].dataset
    kinds = (Kind.SETTING_APPLIED, Kind.RESTORED, Kind.STATE_ADOPTED)
    rows = find_rows_where(events["kind"], lambda column: np.isin(column, kinds))
    columns: Sequence[list[int]] = [
        events[name].variable[rows].values.tolist() for name in ("process", "kind", "reason")
    ]
    words = tape.attrs["words"]
    last = dict[int, int]()
    for event, process, kind, reason in zip(rows.tolist(), *columns, strict=True):
        if learner_of(process) < 0 or process not in checkpoint.parts or event > checkpoint.parts[process].event:
            continue
        if kind == Kind.SETTING_APPLIED:
            last[process] = event
        elif kind == Kind.RESTORED or words[reason] == "initial":
            last.pop(process, None)
    return {
        process: ProgramStep(event, to_records.read_records(tape, event, event + 1)[0])
        for process, event in last.items()
    }
