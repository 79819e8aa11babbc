"""The parent of a what-if, as it is read from its tape: its records, and the inputs of its state machines."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import chain, pairwise
from typing import Any

import xarray as xr

from workbench.algorithms.fragments import FragmentLayout
from workbench.config import RunConfig, flatten, from_toml
from workbench.config.idle_settings import syncer_bandwidth_in_force
from workbench.config.sites import has_site_links
from workbench.config.validate import SITE_BANDWIDTH, SYNCER_BANDWIDTH
from workbench.protocol import events as ev
from workbench.protocol.learner.input_log import Begun, stored
from workbench.protocol.records import SYNCER, Kind, Record
from workbench.protocol.rules import is_earlier, recorded_rules
from workbench.protocol.settings import SECOND
from workbench.replay.environment import check_training
from workbench.replay.stored_checkpoints import StoredCheckpoints
from workbench.replay.what_if.processes import (
    IncarnationsByLearner,
    RecordedIncarnation,
    RecordedResume,
    find_standalone_processes,
    measure_start_lags,
    read_incarnations,
)
from workbench.replay.what_if.records import RecordId, get_record_id, select_records
from workbench.tape import Input, TapeError, open_tape
from workbench.tape.checkpoints.machine_states import JournalPlace, MachineStates, states_after
from workbench.tape.journal.rerun import StoredLearner, decode_syncer_input
from workbench.tape.outage_table import Observations, Outage, find_failovers, outages_of_tape
from workbench.tape.outage_table.names import has_outside_world, select_repeatable
from workbench.tape.recorded_meshes import RecordedMeshes
from workbench.tape.run_files import folder_of, layouts_of_header
from workbench.tape.run_folder import RunFolder
from workbench.tape.saved_tables import decode_export
from workbench.tape.store import to_records
from workbench.utils.paths import PathArgument, local_path
from workbench.virtual.checkpoint_stores import TemporaryCheckpointStore

EXOGENOUS = (
    ev.SettingsRequested,
    ev.QuarantineRequested,
    ev.AddRequested,
    ev.RemoveRequested,
    ev.CheckpointRequested,
    ev.AutosaveOffered,
    ev.LearnerLoading,
    ev.StopRequested,
)
"""Inputs of the syncer that come from outside the run. A simulation repeats them at their recorded times."""


@dataclass(frozen=True)
class ParentRun:
    """A recorded run: all of it, or its tail from an ``origin`` on.

    In this package, an *event* is an index into ``records``, and an *input number* one into ``inputs``.
    From the origin on, the tape's own number of an event is higher by `omitted_events`.

    Attributes
    ----------
    path : str
        Folder of the run.
    tape : xarray.DataTree
    config : RunConfig
        The configuration at the start of the run.
    records : list of Record
        In journal order. Before an origin there are only the milestones: rare records, such as starts and faults.
    inputs : list of Input
        Inputs of the syncer's state machine. Before an origin there are only joins and changes of settings.
    input_positions : list of int
        For each input, the number of records before it.
    learner_inputs : list of list of Input
        For each input, the inputs of learners' state machines that entered the journal with it.
    origin : MachineStates or None
        The stored states of all machines where the reading begins; None if the whole tape was read.
    is_closed : bool
        Whether the run has ended and was read to its end. Otherwise the last input may lack some of its records.
    """

    path: str
    tape: xr.DataTree
    config: RunConfig
    records: list[Record]
    inputs: list[Input]
    input_positions: list[int]
    learner_inputs: list[list[Input]]
    origin: MachineStates | None = None
    is_closed: bool = True

    # The header

    @property
    def header(self) -> Mapping[str, Any]:
        """Root attributes of the tape."""
        return {str(key): value for key, value in self.tape.attrs.items()}

    @property
    def lineage(self) -> Mapping[str, Any]:
        """The header's entry on this run's own parent; empty unless it is itself the answer to a what-if."""
        return self.header.get("parent") or {}

    @property
    def generation(self) -> int:
        """0 for a run that happened, 1 for an answer about one, 2 for an answer about that answer."""
        if not self.lineage:
            return 0
        return int(self.lineage.get("generation", 1))

    @property
    def has_real_clock(self) -> bool:
        """Whether the tape has the times of real processes, and not those of virtual time."""
        return self.header.get("clock") == "real"

    @property
    def has_outside_world(self) -> bool:
        """Whether anything but its settings and faults can have interrupted the run: it is real, or repeats one."""
        return has_outside_world(self.tape.attrs)

    @property
    def cores(self) -> int | None:
        """Cores of the machine that made the tape, if its header has them."""
        cores = str(self.header.get("fingerprint", {}).get("visible_cores"))
        if not cores.isdecimal():
            return None
        return int(cores)

    @property
    def layouts(self) -> list[FragmentLayout]:
        """The tensors in each fragment."""
        return layouts_of_header(self.tape.attrs, self.config.fragments)

    @cached_property
    def has_shared_link(self) -> bool:
        """Whether payloads competed for the syncer's or a site's link, so that their times show no learner's link."""
        return syncer_bandwidth_in_force(flatten(self.config)) > 0 or has_site_links(self.config.virtual)

    @cached_property
    def has_shards(self) -> bool:
        """Whether the syncer had shards at any of its starts."""
        return bool(self.config.shards) or any(resume.num_shards for resume in self.resumes)

    # The origin

    @property
    def first_event(self) -> int:
        """Index in ``records`` of the first record after the origin; 0 without an origin."""
        if self.origin is None:
            return 0
        return len(self.origin.milestones)

    @property
    def first_input(self) -> int:
        """Index in ``inputs`` of the first input after the origin; 0 without an origin."""
        if self.origin is None:
            return 0
        return len(self.origin.requests)

    @property
    def origin_place(self) -> JournalPlace:
        """Length of the journal before the origin, in events, inputs, merges and time."""
        if self.origin is None:
            return JournalPlace()
        return self.origin.place

    @property
    def omitted_events(self) -> int:
        """Number of the tape's events that ``records`` lacks."""
        return self.origin_place.events - self.first_event

    def get_stored_learner(self, process: int, number: int) -> StoredLearner | None:
        """Return a learner's state machine as it was stored at the origin.

        ``process`` names the learner as records do, and ``number`` one of its successive processes. The result is None
        without an origin, or if that process did not run there.
        """
        if self.origin is None:
            return None
        learner = self.origin.learners.get(process)
        if learner is None or learner.state.process_number != number:
            return None
        return learner

    # Records

    def select(self, *kinds: Kind) -> Iterator[Record]:
        """Return an iterator over the records of some kinds."""
        return select_records(self.records, *kinds)

    @cached_property
    def events_by_id(self) -> dict[RecordId, int]:
        """The index in ``records`` of each record, by its process and ``seq``."""
        return {get_record_id(record): event for event, record in enumerate(self.records)}

    def find_record(self, record_id: RecordId | None) -> Record | None:
        """Return a record by its process and ``seq``; None if it lies before the part of the tape that was read."""
        if record_id not in self.events_by_id:
            return None
        return self.records[self.events_by_id[record_id]]

    @cached_property
    def records_by_process(self) -> dict[int, list[Record]]:
        """The records after the origin."""
        by_process = defaultdict(list)
        for record in self.records[self.first_event :]:
            by_process[record.process].append(record)
        return by_process

    @cached_property
    def rules(self) -> int | None:
        """Oldest revision of the protocol's rules on the tape."""
        return recorded_rules(self.records)

    @property
    def has_earlier_rules(self) -> bool:
        """Whether today's state machines need not repeat the tape's decisions, so that they never get its inputs."""
        return is_earlier(self.rules)

    @cached_property
    def began_ns(self) -> int:
        """The start of training, from which all displayed times count."""
        return next((record.time_ns for record in self.select(Kind.ROUNDS_BEGAN)), 0)

    @cached_property
    def ended_ns(self) -> int:
        """The last time on the tape."""
        return max(record.time_ns for record in self.records)

    @property
    def training_s(self) -> float:
        """Time from the start of training to the end of the tape."""
        return (self.ended_ns - self.began_ns) / SECOND

    @cached_property
    def outages(self) -> list[Outage]:
        """The table of outages, also of those before the origin. Their events are the tape's own numbers.

        Of a purely virtual run it has only those that a fault caused, or in which a process ended.
        """
        events = None
        if not self.is_closed:  # the tape may have more events than were read
            events = self.omitted_events + len(self.records)
        return select_repeatable(outages_of_tape(self.tape, self.config, events), self.tape.attrs)

    # Inputs

    def decode_input(self, number: int) -> Any:
        """Return an input of the syncer as an object of `workbench.protocol.events`.

        It raises `TapeError` if this version cannot read it.
        """
        return decode_syncer_input(self.inputs[number], number, "ask")

    @cached_property
    def input_ends(self) -> list[int]:
        """For each input, the event after its last record: where the next input or the next syncer begins."""
        syncer_starts = [*self.syncer_starts, len(self.records)]
        return [
            min(next_position, syncer_starts[bisect_left(syncer_starts, position)])
            for position, next_position in pairwise([*self.input_positions, len(self.records)])
        ]

    @cached_property
    def commands(self) -> dict[int, Any]:
        """The `EXOGENOUS` inputs, by input number."""
        events = map(self.decode_input, range(len(self.inputs)))
        return {number: event for number, event in enumerate(events) if isinstance(event, EXOGENOUS)}

    @cached_property
    def _learner_inputs_by_process(self) -> dict[int, list[Input]]:
        by_process = defaultdict(list)
        for item in chain.from_iterable(self.learner_inputs):
            by_process[item.process].append(item)
        return by_process

    def list_learner_inputs(self, process: int, number: int) -> list[Input]:
        """Return the inputs that a learner's state machine took in one of its processes. Old tapes have none.

        ``process`` names the learner as records do, and ``number`` one of its successive processes.
        """
        inputs = []
        is_running = self.get_stored_learner(process, number) is not None
        for item in self._learner_inputs_by_process[process]:
            event = stored(item.data)
            if isinstance(event, Begun):  # the first input of every process
                is_running = event.number == number
            if is_running:
                inputs.append(item)
        return inputs

    @cached_property
    def arrival_times_ns(self) -> dict[int, int]:
        """Times at which the syncer's messages arrived, on their learners' clocks, by the messages' serials."""
        times_ns = {}
        for item in chain.from_iterable(self.learner_inputs):
            serial = stored(item.data)  # a learner logs a message of the syncer as its serial alone
            if isinstance(serial, int):
                times_ns[serial] = item.time_ns
        return times_ns

    # Processes

    @cached_property
    def syncer_starts(self) -> list[int]:
        """The event at which each incarnation of the syncer starts."""
        return [event for event, record in enumerate(self.records) if record.kind == Kind.SYNCER_STARTED]

    @cached_property
    def _failovers_ns(self) -> dict[int, int]:
        """The time off the run's clock of each failover, by the start of its syncer."""
        failovers = find_failovers(Observations.of_records(self.records))
        return {failover.end_ns: failover.off_clock_ns for failover in failovers.known}

    @cached_property
    def resumes(self) -> list[RecordedResume]:
        """The resumes of the run, in order. A mere restart of the syncer is none."""
        resumes = []
        num_shards = self.config.shards
        for event in self.syncer_starts:
            start = self.records[event]
            if start.reason == "resume" and event > 0:
                last_ns = max(record.time_ns for record in self.records[:event])
                resumed_shards = start.detail.get("shards", 0)
                resumes.append(
                    RecordedResume(
                        event=event,
                        lost_ns=min(last_ns, start.time_ns),
                        resumed_ns=start.time_ns,
                        cut=start.detail.get("cut"),
                        failover_ns=self._failovers_ns.get(start.time_ns),
                        num_shards=None if resumed_shards == num_shards else resumed_shards,
                        start_lags_ns=measure_start_lags(self.records, event),
                    )
                )
                num_shards = resumed_shards
        return resumes

    @cached_property
    def outlived_resume(self) -> RecordedResume | None:
        """The first resume after which a learner's earlier process joined again; None if there is no such resume.

        That learner's clock ran on, while that of the run stood still.
        """
        for resume in self.resumes:
            earlier_joins = select_records(self.records[: resume.event], Kind.LEARNER_JOINED)
            earlier_processes = {(join.peer, join.value) for join in earlier_joins}  # the value is a process number
            for join in select_records(self.records[resume.event :], Kind.LEARNER_JOINED):
                if join.reason == "rejoin" and (join.peer, join.value) in earlier_processes:
                    return resume
        return None

    @cached_property
    def incarnations(self) -> IncarnationsByLearner:
        """All processes of each learner, in order."""
        return read_incarnations(self.records, self.resumes)

    @cached_property
    def standalone_numbers(self) -> set[int]:
        """The numbers of the learners' processes that no supervisor started."""
        return {incarnation.number for incarnation in find_standalone_processes(self.records)}

    def find_incarnation(self, learner: int, time_ns: int) -> RecordedIncarnation | None:
        """Return the learner's last process that had started by a time, even if it has ended."""
        for incarnation in reversed(self.incarnations[learner]):
            if incarnation.started_ns <= time_ns:
                return incarnation
        return None

    @cached_property
    def meshes(self) -> RecordedMeshes:
        """The mesh of each incarnation. A resume ends those that were lost without a record."""
        return RecordedMeshes.read(self.tape).end_at([resume.lost_ns for resume in self.resumes])

    # Epochs and checkpoints

    @cached_property
    def by_epoch(self) -> list[ParentRun]:
        """The run split into its epochs. A new epoch begins whenever the run returns to a checkpoint."""
        last_epoch = max(record.epoch for record in self.records)
        if last_epoch == 0:
            return [self]
        return [self._select_epoch(epoch) for epoch in range(last_epoch + 1)]

    def _select_epoch(self, epoch: int) -> ParentRun:
        """Return a parent with only the records and inputs of one epoch, and without an origin."""
        events = [event for event, record in enumerate(self.records) if record.epoch == epoch]
        numbers = []
        for number, item in enumerate(self.inputs):
            start = self.syncer_starts[max(1, item.incarnation) - 1]  # incarnations count from 1
            if self.records[start].epoch == epoch:
                numbers.append(number)
        return ParentRun(
            path=self.path,
            tape=self.tape,
            config=self.config,
            records=[self.records[event] for event in events],
            inputs=[self.inputs[number] for number in numbers],
            input_positions=[bisect_left(events, self.input_positions[number]) for number in numbers],
            learner_inputs=[self.learner_inputs[number] for number in numbers],
        )

    @cached_property
    def checkpoints(self) -> StoredCheckpoints:
        return StoredCheckpoints(self.tape)

    def create_checkpoint_store(self) -> TemporaryCheckpointStore:
        """Return an empty store for an answer's checkpoints. It never drops one to which the parent returned."""
        needed = frozenset(resume.cut["snapshot"] for resume in self.resumes if resume.cut is not None)
        return TemporaryCheckpointStore(self.config.checkpoints_kept, needed)


def open_parent(run: PathArgument | xr.DataTree, path: str = "") -> tuple[xr.DataTree, str]:
    """Return the tape of a training run, and its folder. ``path`` names the folder if ``run`` is an open tape."""
    if isinstance(run, xr.DataTree):
        tape = decode_export(run)
        check_training(tape, path)
        return tape, path or str(run.name)
    tape = open_tape(run)
    check_training(tape, path or str(run))
    return tape, str(local_path(run).resolve())


def read_parent(
    run: PathArgument | xr.DataTree, path: str = "", after_merges: int = 0, events: int | None = None
) -> ParentRun:
    """Read a run as the parent of a what-if.

    Parameters
    ----------
    run : path or xarray.DataTree
        Run folder, tape, or an open tape.
    path : str
        Folder of the run, if ``run`` is an open tape.
    after_merges : int
        Begin at the machines' states after so many merges. The whole tape is read if its journal does not yield them,
        or if the run later returns to a checkpoint before them.
    events : int, optional
        End after so many of the tape's events.

    Raises
    ------
    TapeError
        There is no tape, it is not that of a training run, or it has no events.
    """
    tape, path = open_parent(run, path)
    config = from_toml(tape.attrs["config"])
    origin = _find_origin(tape, config, after_merges, events)
    first_event = 0
    if origin is not None:
        first_event = origin.place.events

    records = to_records.read_records(tape, first_event, events)
    inputs, positions = to_records.read_inputs_with_positions(tape, first_event, events)
    if not records or not inputs:
        raise TapeError(f"{tape.name} has no events; expected a run that its syncer has recorded")

    if origin is not None:
        if not _continues_origin(records, origin):
            return read_parent(tape, path, events=events)
        omitted_events = first_event - len(origin.milestones)
        records = [*origin.milestones.values(), *records]
        inputs = [item for _position, item in origin.requests] + inputs
        positions = [position - omitted_events for position in positions]
        positions = [position for position, _item in origin.requests] + positions

    if (config.virtual.syncer_bandwidth or config.virtual.site_bandwidth) and tape.attrs.get("clock") == "real":
        # They had no effect, but would have one in a simulated answer.
        config = config.set({SYNCER_BANDWIDTH: 0.0, SITE_BANDWIDTH: 0.0})

    # In the journal, each input of the syncer is followed by the learners' inputs that its message carried.
    syncer_rows = [row for row, item in enumerate(inputs) if item.process == SYNCER]
    return ParentRun(
        path=path,
        tape=tape,
        config=config,
        records=records,
        inputs=[inputs[row] for row in syncer_rows],
        input_positions=[positions[row] for row in syncer_rows],
        learner_inputs=[inputs[row + 1 : next_row] for row, next_row in pairwise([*syncer_rows, len(inputs)])],
        origin=origin,
        is_closed=bool(tape.attrs["closed"]) and events is None,
    )


def _find_origin(tape: xr.DataTree, config: RunConfig, merges: int, events: int | None) -> MachineStates | None:
    """Return the machines' states after some merges, as the place from which to read the tape.

    It is None if the run's folder does not yield them, or if none of the first ``events`` follows them.
    """
    folder = folder_of(tape)
    if not folder:
        return None
    origin = states_after(RunFolder(folder), config, merges)
    if origin is None or origin.place.events >= (events or tape["events"].dataset.sizes.get("event", 0)):
        return None
    return origin


def _continues_origin(records: Sequence[Record], origin: MachineStates) -> bool:
    """Return whether records follow the origin without a gap, and never return to a checkpoint before it."""
    first_seqs = {record.process: record.seq for record in reversed(records)}
    if any(seq != origin.last_seqs.get(process, 0) + 1 for process, seq in first_seqs.items()):
        return False
    # A start has a ``cut`` if it returns to a checkpoint, whose number is the ``snapshot``.
    cuts = (start.detail.get("cut") for start in select_records(records, Kind.SYNCER_STARTED))
    return all(cut["snapshot"] > origin.syncer.checkpoint_serial for cut in cuts if cut)
