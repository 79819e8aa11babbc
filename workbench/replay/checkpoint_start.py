"""The start of a replay at a checkpoint: the programs from there on, and all that they need from before it.

A checkpoint begins with the syncer's record of its *cut*. Each learner takes its *part* a little later, so its program
starts at the record of that part.

A checkpoint holds no message in flight, although a later merge may use a contribution that was sent before the cut. But
a learner keeps its copy of a contribution, the base and the codec's memory until it is acknowledged. So the payload can
be encoded again (docs/design/protocol.md, "Checkpoints and resume").

If anything else is missing, `UnusableCheckpoint` is raised before a step is executed, so the caller can try another.
"""

import math
from collections.abc import Callable, Sequence
from copy import replace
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
    find_capture_round,
    is_adoption,
    move_captures_back,
    read_steps,
    starts_process,
)
from workbench.replay.state_store import (
    CopiedState,
    StateName,
    name_adopted_state,
    name_copied_state,
    reads_checkpoint,
)
from workbench.replay.stored_checkpoints import (
    INSUFFICIENT,
    MISMATCH,
    RecordedCheckpoint,
    StoredCheckpoints,
    UnusableCheckpoint,
)
from workbench.tape.recorded_meshes import RecordedMeshes
from workbench.tape.run_files import fragmentation_of_header
from workbench.tape.store import to_records
from workbench.tape.store.ranges import count_rows_below, find_rows_where
from workbench.training.checkpoints.states import TAKEN, StateArrays, SyncerArrays
from workbench.training.learner.part_contexts import encode_context, find_protected_spans


class StoredSyncer(NamedTuple):
    """The syncer's part of a checkpoint, with the global params and the outer state, and each fragment's version."""

    part: SyncerArrays
    versions: list[int]


class InFlight(NamedTuple):
    """A contribution that was captured before its learner's part: a record of the capture, and the encoded values."""

    captured: Record
    payload: Any


class CheckpointStart(NamedTuple):
    """All that programs which start at a checkpoint need from before it.

    Attributes
    ----------
    number : int
        Number of the checkpoint.
    event : int
        Event of the syncer's cut.
    merges : int
        Number of merges before the cut.
    syncers : dict of int to StoredSyncer
        The syncer's part of this checkpoint and of the older ones to which the run returns, by their number.
    states : dict of StateName to CopiedState
        The learners' parts of this checkpoint, and those of older ones that a learner restores or adopts.
    bases : dict of (int, int) to array (size,), float32
        Versions from before the cut that learners still hold as their base, by fragment and version.
    in_flight : list of InFlight
        Contributions from before the learners' parts that later merges use.
    skipped : list of int
        Events after the cut that are not executed, because they precede the start of their learner's program.
    """

    number: int
    event: int
    merges: int
    syncers: dict[int, StoredSyncer]
    states: dict[StateName, CopiedState]
    bases: dict[tuple[int, int], np.ndarray]
    in_flight: list[InFlight]
    skipped: list[int]

    @property
    def syncer(self) -> StoredSyncer:
        """The syncer's part of this checkpoint."""
        return self.syncers[self.number]


def read_programs_from_checkpoint(
    tape: xr.DataTree,
    config: RunConfig,
    stored: StoredCheckpoints,
    checkpoint: RecordedCheckpoint,
    stop: int | None = None,
    records: Sequence[Record] | None = None,
) -> Programs:
    """Load a checkpoint, and return the programs that start at it.

    Parameters
    ----------
    tape : xarray.DataTree
        Tape of the run.
    config : RunConfig
        The run's configuration.
    stored : StoredCheckpoints
        Reads the files of the run's checkpoints.
    checkpoint : RecordedCheckpoint
        The one to start at.
    stop : int, optional
        The programs end before this event. By default they go to the end of the tape.
    records : sequence of Record, optional
        The records from the checkpoint's cut on, if the caller has read them already. ``stop`` is then not used.

    Returns
    -------
    Programs
        Their ``start`` has the loaded state.

    Raises
    ------
    UnusableCheckpoint
        The checkpoint is damaged, belongs to another tape, or lacks something that these programs need.
    """
    builder = _StartBuilder(tape, config, stored, checkpoint)
    builder.load_parts()
    if records is None:
        records = to_records.read_records(tape, checkpoint.event, stop)
    return builder.build_programs(records)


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
    """Encode a contribution from the copy in a learner's part of a checkpoint.

    The result is what the learner sent, unless a fault or a fold came in between. So compare its digest.

    Parameters
    ----------
    config : RunConfig
        The run's configuration.
    fragmentation : Fragmentation
        The layout of the tensors in fragments.
    learner : int
        Number of the learner, from 0.
    state : StateArrays
        Its part of the checkpoint.
    p, n : int
        The fragment, and the local step after which it was captured.
    base_version : int
        Version of the fragment from which the learner had trained.
    codec : str
        The codec of the capture, with its options.
    time_s, elapsed : float, optional
        The run's time at the capture [s] and the share of the run that had passed, which a custom codec may read.

    Returns
    -------
    payload or None
        None if the part has no such copy, or the codec refuses its values.
    """
    values = state.captured.get((p, n))
    if values is None:
        return None
    codec_state = b""
    if (p, TAKEN) in state.coded:  # the codec's memory after the last contribution that a merge took
        codec_state = state.coded[p, TAKEN].tobytes()
    layout = fragmentation.layout(p)
    ctx = encode_context(config, layout, p, learner, n, base_version, time_s, elapsed, run_seed=config.seed)
    statistic_spans = find_protected_spans(config, layout)
    origin = _find_origin(config, state, p)
    try:
        return codecs.encode_contribution(p, values, origin, codec, codec_state, ctx, statistic_spans).payload
    except ValueError:
        return None


def lacks(what: str) -> UnusableCheckpoint:
    """Return the error for a checkpoint that does not hold something which is needed after it."""
    return UnusableCheckpoint(INSUFFICIENT, f"it lacks {what}")


def _find_origin(config: RunConfig, state: StateArrays, fragment: int) -> np.ndarray | None:
    """Return the values (size,) that a codec subtracts from a contribution: its base, or zeros for gradients."""
    if config.inner.payload == "gradient":
        return np.zeros_like(state.parameters[fragment])
    return state.bases.get(fragment)


class _StartBuilder:
    """Fills a `CheckpointStart` for `read_programs_from_checkpoint`, and checks that it has all that they need."""

    def __init__(
        self, tape: xr.DataTree, config: RunConfig, stored: StoredCheckpoints, checkpoint: RecordedCheckpoint
    ) -> None:
        self.tape = tape
        self.config = config
        self.stored = stored
        self.checkpoint = checkpoint
        self.fragmentation = fragmentation_of_header(dict(tape.attrs), config.fragments)  # type: ignore[arg-type]
        self.versions = checkpoint.parts[SYNCER].versions  # of each fragment at the cut
        self.arrays_by_process: dict[int, StateArrays] = {}
        self.copies_by_process: dict[int, dict[int, list[CapturedCopy]]] = {}  # and then by fragment
        self.start = CheckpointStart(
            number=checkpoint.number,
            event=checkpoint.event,
            merges=count_rows_below(tape["merges"].dataset["event"], checkpoint.event),
            syncers={},
            states={},
            bases={},
            in_flight=[],
            skipped=[],
        )

    def load_parts(self) -> None:
        """Load the part of each process, and collect the old versions that learners hold as their base."""
        self._load_syncer(self.checkpoint.number)
        for process in self.checkpoint.parts.keys() - {SYNCER}:
            arrays, copies = self._load_learner(self.checkpoint.number, process)
            self.arrays_by_process[process] = arrays
            self.copies_by_process[process] = copies
            if has_rows(self.config.topology):  # under gossip, a base is the learner's own and no global version
                continue
            for fragment, base in arrays.bases.items():
                version = self.checkpoint.parts[process].versions[fragment]
                if version < self.versions[fragment]:
                    self.start.bases[fragment, version] = base

    def build_programs(self, records: Sequence[Record]) -> Programs:
        """Return the programs in the records from the cut on."""
        recorded_steps, broken = read_steps(records, self.checkpoint.event)
        setting_changes = _find_setting_changes(self.tape, self.checkpoint)
        steps = {}
        for process, program in recorded_steps.items():
            if process != SYNCER:
                program = self._build_learner_program(process, program, setting_changes.get(process))
            if program:
                steps[process] = program
        unrecorded = self.checkpoint.parts.keys() - recorded_steps.keys()
        if unrecorded:
            raise _build_unrecorded_part_error(min(unrecorded))

        programs = Programs(steps, broken, self.start)
        self._load_adopted_states(programs)
        self._provide_versions_and_contributions(programs)
        return add_meshes(programs, RecordedMeshes.read(self.tape))

    # Files

    def _load_syncer(self, number: int) -> None:
        self.start.syncers[number] = StoredSyncer(
            part=self.stored.read_syncer(number), versions=self.stored.recorded[number].parts[SYNCER].versions
        )

    def _load_learner(self, number: int, process: int) -> tuple[StateArrays, dict[int, list[CapturedCopy]]]:
        """Add a learner's part of a checkpoint to the start. Return its arrays, and its captures by fragment."""
        arrays, data = self.stored.read_learner(number, process)
        part = self.stored.recorded[number].parts[process]
        counters = self.stored.read_facts(number, process)
        copies = msgspec.convert(counters["captures"], dict[int, list[CapturedCopy]], str_keys=True)
        waiting = {fragment: list(map(_to_replayed_capture, held)) for fragment, held in copies.items()}
        # "snapshot" is the stored word for a checkpoint.
        self.start.states[process, "snapshot", number] = CopiedState(
            data=data, n=part.step, base_versions=part.versions, waiting=waiting
        )
        return arrays, copies

    def _load_adopted_states(self, programs: Programs) -> None:
        """Load the parts of older checkpoints that the programs read.

        Raise `UnusableCheckpoint` if a learner adopts an autosave or a peer's state that the programs do not compute.
        """
        records = [step.record for step in programs.iterate_steps()]
        copied_states = {name_copied_state(record) for record in records if record.kind == Kind.STATE_COPIED}
        inner_steps = {
            (record.process, record.epoch, record.step) for record in records if record.kind == Kind.STEP_ENDED
        }
        for record in records:
            process = record.process
            if adopts_autosave(record):
                if (process, record.epoch, record.version) not in inner_steps:  # ``version`` has the saved step
                    raise lacks(f"the opt_state that {label_of(process)} took from an earlier autosave")
            elif is_adoption(record, "peer"):
                if name_adopted_state(record) not in copied_states:
                    raise lacks(f"the state that {label_of(record.peer)} was handing to {label_of(process)}")
            # ``value`` is the number of the checkpoint. The programs take any later one themselves.
            elif reads_checkpoint(record) and record.value <= self.checkpoint.number:
                if process == SYNCER and record.value not in self.start.syncers:
                    self._load_syncer(int(record.value))
                elif process != SYNCER and name_adopted_state(record) not in self.start.states:
                    self._load_learner(int(record.value), process)

    # Programs of the learners

    def _build_learner_program(
        self, process: int, steps: list[ProgramStep], setting_change: ProgramStep | None
    ) -> list[ProgramStep]:
        """Return a learner's program: restore its part, apply the settings that it had, and go on as recorded.

        A learner without a part in the checkpoint begins with its next incarnation.
        """
        part = self.checkpoint.parts.get(process)
        if part is None:
            return move_captures_back(self._skip_until(steps, lambda step: starts_process(step.record)))

        steps = self._skip_until(steps, lambda step: step.event == part.event)
        if not steps:
            raise _build_unrecorded_part_error(process)
        part_step, *later_steps = steps
        self._check_part_suffices(process, later_steps)

        restored = replace(part_step.record, kind=Kind.RESTORED, digest=part.digest)
        program = [ProgramStep(part.event, restored)]
        if setting_change is not None:
            program.append(setting_change)
        return move_captures_back(program + later_steps)

    def _skip_until(self, steps: list[ProgramStep], is_first: Callable[[ProgramStep], bool]) -> list[ProgramStep]:
        """Return the steps from the first one that meets a condition on, and note the earlier ones as skipped.

        If none meets it, all are skipped.
        """
        for index, step in enumerate(steps):
            if is_first(step):
                return steps[index:]
            self.start.skipped.append(step.event)
        return []

    def _check_part_suffices(self, process: int, later_steps: list[ProgramStep]) -> None:
        """Raise if the incarnation that took a part goes on to use values that the part does not hold."""
        part = self.checkpoint.parts[process]
        due_copies = due_copies_in(self.stored.read_facts(self.checkpoint.number, process))
        held_copies = {(fragment, copy.step) for fragment, copy in due_copies.items()}
        for step in later_steps:
            record = step.record
            if starts_process(record):
                return
            if record.kind == Kind.FRAGMENT_CAPTURED:
                # The part has the params after its own step. Of earlier steps it has only the copies that
                # waited for their PULL.
                is_from_lost_step = record.step < part.step and (record.fragment, record.step) not in held_copies
                if is_from_lost_step or record.base_version < part.versions[record.fragment]:
                    raise lacks(f"a copy of fragment {record.fragment} that {label_of(process)} was still encoding")
            # A learner renews its state from the versions that it folded last. -1 means that it has folded none.
            if is_adoption(record, RENEWED) and min(part.versions) < 0:
                raise lacks(f"the weights with which {label_of(process)} renews its state")

    # What was in flight at the cut

    def _provide_versions_and_contributions(self, programs: Programs) -> None:
        """Add the contributions from before the cut that merges use, and check that all older versions are there.

        Only the steps before the first return to a checkpoint can need either.
        """
        first_rollback = min(programs.rollback_events, default=math.inf)
        steps = [step for step in programs.iterate_steps() if step.event < first_rollback]
        captures = [step.record for step in steps if step.record.kind == Kind.FRAGMENT_CAPTURED]
        recomputed = {(learner_of(record.process), record.fragment, record.round, record.step) for record in captures}
        for step in steps:
            record = step.record
            if record.kind == Kind.UPDATE_FOLDED:
                self._check_version_is_held(record.fragment, record.version)
            for contribution in step.contributions:
                self._check_version_is_held(record.fragment, contribution.base_version)
                capture_round = find_capture_round(step, contribution)
                in_flight = self._recover_contribution(contribution, record.fragment, capture_round)
                if in_flight is not None:
                    self.start.in_flight.append(in_flight)
                elif (contribution.learner, record.fragment, capture_round, contribution.n) not in recomputed:
                    raise lacks(f"the contribution of L{contribution.learner} to round {record.round}")

    def _check_version_is_held(self, fragment: int, version: int) -> None:
        """Raise for a version from before the cut that no learner's part holds as its base."""
        precedes_cut = 0 <= fragment < len(self.versions) and version < self.versions[fragment]
        if precedes_cut and (fragment, version) not in self.start.bases:
            raise lacks(f"version {version} of fragment {fragment}")

    def _recover_contribution(
        self, contribution: RecordedContribution, fragment: int, capture_round: int
    ) -> InFlight | None:
        """Encode a contribution again from its learner's part; None unless that gives the values that were merged."""
        process = process_of(contribution.learner)
        layout = self.fragmentation.layout(fragment)
        arrays = self.arrays_by_process.get(process)
        if arrays is None:
            return None

        ctx = TensorContext(layout.names, layout.shapes, layout.kinds)
        for copy in self.copies_by_process[process].get(fragment, ()):
            if copy.round != capture_round or copy.step != contribution.n:
                continue
            payload = encode_again(
                self.config,
                self.fragmentation,
                contribution.learner,
                arrays,
                p=fragment,
                n=copy.step,
                base_version=copy.base_version,
                codec=copy.codec,
                time_s=None if copy.time_s is msgspec.UNSET else copy.time_s,
                elapsed=None if copy.elapsed is msgspec.UNSET else copy.elapsed,
            )
            if payload is None:
                continue
            decoded = codecs.decode(fragment, payload, _find_origin(self.config, arrays, fragment), copy.codec, ctx)
            if digest(decoded) == contribution.digest:
                capture = Record(
                    kind=Kind.FRAGMENT_CAPTURED,
                    process=process,
                    incarnation=0,
                    seq=0,
                    time_ns=0,
                    fragment=fragment,
                    reason=copy.codec,
                    round=copy.round,
                    step=copy.step,
                    base_version=copy.base_version,
                    steps=copy.steps,
                    tokens=copy.tokens,
                )
                return InFlight(capture, payload)
        return None


def _to_replayed_capture(copy: CapturedCopy) -> ReplayedCapture:
    """Return a capture from a checkpoint's part. Its event is -1, because it precedes the replay."""
    return ReplayedCapture(
        event=-1, round=copy.round, n=copy.step, base_version=copy.base_version, decided=copy.decided, taken=copy.taken
    )


def _build_unrecorded_part_error(process: int) -> UnusableCheckpoint:
    return UnusableCheckpoint(MISMATCH, f"the tape has no record of the part of {label_of(process)}")


def _find_setting_changes(tape: xr.DataTree, checkpoint: RecordedCheckpoint) -> dict[int, ProgramStep]:
    """Return the change of settings that was in force when each learner took its part, by process number.

    A learner has none if its incarnation of that time had not applied any.
    """
    if not tape["settings"].dataset.sizes.get("setting"):
        return {}
    events = tape["events"].dataset
    kinds = (Kind.SETTING_APPLIED, Kind.RESTORED, Kind.STATE_ADOPTED)
    rows = find_rows_where(events["kind"], lambda column: np.isin(column, kinds))
    columns = [events[name].variable[rows].values.tolist() for name in ("process", "kind", "reason")]
    reason_words = tape.attrs["words"]  # the column ``reason`` has indices into this list

    last_change_events: dict[int, int] = {}
    for event, process, kind, reason in zip(rows.tolist(), *columns, strict=True):
        if learner_of(process) < 0 or process not in checkpoint.parts or event > checkpoint.parts[process].event:
            continue
        if kind == Kind.SETTING_APPLIED:
            last_change_events[process] = event
        elif kind == Kind.RESTORED or reason_words[reason] == "initial":
            # A new incarnation has the settings with which the run began.
            last_change_events.pop(process, None)
    return {
        process: ProgramStep(event, to_records.read_records(tape, event, event + 1)[0])
        for process, event in last_change_events.items()
    }
