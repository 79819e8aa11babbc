"""The range of a tape that a replay executes: from the nearest usable checkpoint up to a merge, a cut, or the end.

Processes run side by side, so an end of a range is no single event. It is a *cut*: a set of events that includes the
causes of each. A merge stands for the cut of itself and all that led to it. Cuts are handled as masks over /events.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import xarray as xr

from workbench.config import RunConfig
from workbench.config.capabilities import checkpoints_all_state
from workbench.protocol.records import Kind
from workbench.replay.checkpoint_start import lacks, read_programs_from_checkpoint
from workbench.replay.differences import Difference, build_difference
from workbench.replay.program import Programs, ProgramStep, read_programs
from workbench.replay.starting_point import PassedOver
from workbench.replay.stored_checkpoints import RecordedCheckpoint, StoredCheckpoints
from workbench.tape import TapeError
from workbench.tape.causality.index import Cut, as_integer
from workbench.tape.recorded_meshes import RecordedMeshes
from workbench.tape.store import to_records
from workbench.tape.store.ranges import count_rows_below

type Upto = int | Cut
"""An end of a range: a cut, or a merge as a row of /merges (from 0; negative counts from the end)."""


class Extent(NamedTuple):
    """The range that one execution covers.

    Attributes
    ----------
    programs : Programs
        The steps to execute.
    before : array (events,), bool, or None
        Events that are executed, but not compared. None if all are compared.
    contradictions : list of Difference
        Where the table /merges differs from the events.
    passed_over : tuple of PassedOver
        Checkpoints that would have been a nearer start, but could not be used.
    """

    programs: Programs
    before: np.ndarray | None
    contradictions: list[Difference]
    passed_over: tuple[PassedOver, ...]


class Extents:
    """Chooses what a replay executes, for its report and for the weights after a merge.

    Parameters
    ----------
    tape : xarray.DataTree
        Tape of the run.
    config : RunConfig
        The run's configuration.
    since, upto : int, Cut or None
        The ends of the range that the report compares. None stands for the start and for the end of the tape.

    Attributes
    ----------
    checkpoints : list of RecordedCheckpoint
        The checkpoints on disk, newest first. It is empty for a run with state that no checkpoint holds.
    """

    def __init__(self, tape: xr.DataTree, config: RunConfig, since: Upto | None, upto: Upto | None) -> None:
        self._tape = tape
        self._config = config
        self._since = since
        self._upto = upto
        self._stored = StoredCheckpoints(tape)
        self._merge_events = tape["merges"].dataset["event"]
        self._unusable: dict[int, PassedOver] = {}  # checkpoints that `choose_for_weights` does not try again
        self.checkpoints = self._stored.list_on_disk() if checkpoints_all_state(config) else []

    def count_merges(self) -> int:
        """Return the number of merges from the start of the tape up to ``upto``."""
        if self._upto is None:
            return self._merge_events.size
        if isinstance(self._upto, Cut):
            return int(self._upto.mask()[self._merge_events.values].sum())
        return resolve_merge(self._upto, self._merge_events.size) + 1

    def check_ends(self) -> None:
        """Raise `TapeError` if ``since`` or ``upto`` is a merge that the tape lacks, or if they are out of order."""
        merges = [
            resolve_merge(end, self._merge_events.size)
            for end in (self._since, self._upto)
            if end is not None and not isinstance(end, Cut)
        ]
        if len(merges) < 2:
            return
        since, upto = merges
        if since >= upto:
            raise TapeError(
                f"the range is empty: nothing lies after merge {since} and up to merge {upto}; "
                "choose a start before the end"
            )

    def choose_for_report(self) -> Extent:
        """Return what the report executes. Raise `TapeError` if ``since`` leaves nothing to compare."""
        self.check_ends()
        extent = self._start_nearest_to_since()
        # A record that is out of order is a result to report, even if nothing else is compared.
        if extent.before is None or extent.programs.broken is not None:
            return extent
        for step in extent.programs.iterate_steps():
            if step.record.kind in (Kind.STEP_ENDED, Kind.MERGED) and not extent.before[step.event]:
                return extent
        raise TapeError("the range is empty: no inner step and no merge follows its start; start earlier")

    def choose_for_weights(self, merge: int, merges_reached: int | None) -> Extent | None:
        """Return the shortest way to a merge. It goes on to the next checkpoint, and so serves later merges too.

        Parameters
        ----------
        merge : int
            Row of /merges.
        merges_reached : int or None
            If an open execution can reach the merge: the number of the tape's merges that lie behind it.

        Returns
        -------
        Extent or None
            None if no checkpoint is nearer to the merge than the open execution.
        """
        event = self._find_last_event(merge)
        earlier = [checkpoint for checkpoint in self.checkpoints if checkpoint.event < event]
        candidates = [checkpoint for checkpoint in earlier if checkpoint.number not in self._unusable]
        if merges_reached is not None:
            candidates = [
                checkpoint
                for checkpoint in candidates
                if count_rows_below(self._merge_events, checkpoint.event) > merges_reached
            ]

        stop = self._find_next_checkpoint_event(event)
        programs, passed_over = self._stored.try_in_turn(
            candidates,
            lambda checkpoint: read_programs_from_checkpoint(self._tape, self._config, self._stored, checkpoint, stop),
        )
        self._unusable |= {unusable.checkpoint: unusable for unusable in passed_over}
        if programs is None:
            if merges_reached is not None:
                return None
            programs = read_programs(to_records.read_records(self._tape, 0, stop), RecordedMeshes.read(self._tape))

        # The checkpoints between the start and the merge, all of which have proved unusable.
        nearer = [
            self._unusable[checkpoint.number]
            for checkpoint in earlier
            if programs.start is None or checkpoint.number > programs.start.number
        ]
        return self._build_extent(programs, before=None, inside=None)._replace(passed_over=tuple(nearer))

    def _start_nearest_to_since(self) -> Extent:
        """Return the report's range, from the newest usable checkpoint that lies wholly before what is compared.

        ``since`` and ``upto`` are merges or cuts. "Before" means among the events that led to ``since``.
        """
        since = self._since
        if since is None or not self.checkpoints:
            return self._start_from_initial_weights()

        latest_start = self._find_last_event(since)
        stop = None
        if self._upto is not None:
            last_event = self._find_last_event(self._upto)
            latest_start = min(latest_start, last_event)
            # By the next checkpoint, all parts of the earlier ones are on the tape.
            stop = self._find_next_checkpoint_event(last_event)

        def is_before_range(checkpoint: RecordedCheckpoint) -> bool:
            part_events = [part.event for part in checkpoint.parts.values()]
            return checkpoint.event <= latest_start and bool(self._build_mask(since, checkpoint)[part_events].all())

        def start_from(checkpoint: RecordedCheckpoint) -> Extent:
            programs = read_programs_from_checkpoint(self._tape, self._config, self._stored, checkpoint, stop)
            before = self._build_mask(since, checkpoint)
            assert programs.start is not None
            if not before[programs.start.skipped].all():
                raise lacks("a learner whose later steps are to be compared")
            inside = None if self._upto is None else self._build_mask(self._upto, checkpoint)
            return self._build_extent(programs, before, inside)

        extent, passed_over = self._stored.try_in_turn(filter(is_before_range, self.checkpoints), start_from)
        if extent is None:
            extent = self._start_from_initial_weights()
        return extent._replace(passed_over=passed_over)

    def _start_from_initial_weights(self) -> Extent:
        """Return the report's range, with everything before it."""
        programs = read_programs(self._tape.wb.records(), RecordedMeshes.read(self._tape))
        before = inside = None
        if self._since is not None:
            before = resolve_cut(self._tape, programs, self._since).mask()
        if self._upto is not None:
            inside = resolve_cut(self._tape, programs, self._upto).mask()
        return self._build_extent(programs, before, inside)

    def _build_extent(self, programs: Programs, before: np.ndarray | None, inside: np.ndarray | None) -> Extent:
        """Return an extent of some programs.

        Both masks are (events,) or None. The events in ``before`` are executed but not compared, and the programs are
        cut to those ``inside`` the range.
        """
        # A replay reads the events, but analyses read /merges. A damaged table must not pass as verified.
        contradictions = compare_merge_table(self._tape, programs.merges, programs.first_merge)
        if inside is not None:
            programs = restrict_to_cut(programs, inside)
        return Extent(programs=programs, before=before, contradictions=contradictions, passed_over=())

    def _build_mask(self, end: Upto, start: RecordedCheckpoint) -> np.ndarray:
        """Return which events (events,) lie up to an end of the range, for a replay from a checkpoint."""
        if isinstance(end, Cut):
            return end.mask()
        return find_causal_past(self._tape, self._find_last_event(end), start.event)

    def _find_last_event(self, end: Upto) -> int:
        """Return the event of a merge, or the last event of a cut; -1 for an empty cut."""
        if isinstance(end, Cut):
            return int(np.flatnonzero(end.mask()).max(initial=-1))
        return int(self._merge_events.variable[resolve_merge(end, self._merge_events.size)].values)

    def _find_next_checkpoint_event(self, event: int) -> int | None:
        """Return where the next checkpoint begins; None if there is none.

        Reading can stop there, because all parts of earlier checkpoints are recorded before it.
        """
        return min((checkpoint.event for checkpoint in self.checkpoints if checkpoint.event > event), default=None)


def find_causal_past(tape: xr.DataTree, event: int, first: int) -> np.ndarray:
    """Return an event and all that led to it, as a mask.

    Parameters
    ----------
    tape : xarray.DataTree
        Tape of the run.
    event : int
        Index in /events.
    first : int
        All events before this one are included without being read.

    Returns
    -------
    array (events,), bool
    """
    if not first:
        return np.asarray(tape.wb.cut(event=event).mask())
    events = tape["events"].dataset
    window = slice(first, event + 1)
    # The vector clock has, for each process, the seq of its last record that led to the event.
    clock = events["clock"].variable[event].values
    processes = events["process"].variable[window].values

    in_past = np.zeros(events.sizes["event"], bool)
    in_past[:first] = True
    in_past[window] = events["seq"].variable[window].values <= clock[processes]
    return in_past


def resolve_merge(merge: int, total: int) -> int:
    """Return a merge's row among ``total``; a negative one counts from the end. Raise `TapeError` if there is none."""
    merge = as_integer(merge, "merge")
    if not total:
        raise TapeError(f"there is no merge {merge}; the tape holds no merge")
    if not -total <= merge < total:
        raise TapeError(
            f"there is no merge {merge}; the tape holds merges 0 to {total - 1} (-1 is the last, -{total} the first)"
        )
    return merge % total


def merge_number(programs: Programs, merge: int) -> int:
    """Return `resolve_merge` among the merges of programs that cover a whole tape."""
    return resolve_merge(merge, len(programs.merges))


def resolve_cut(tape: xr.DataTree, programs: Programs, upto: Upto) -> Cut:
    """Return an end of a range as a cut.

    Parameters
    ----------
    tape : xarray.DataTree
        Tape of the run.
    programs : Programs
        The programs of the whole tape.
    upto : int or Cut
        A merge, whose cut has all that led to it. A cut is returned as it is.
    """
    if isinstance(upto, Cut):
        return upto
    cut: Cut = tape.wb.cut(event=programs.merges[merge_number(programs, upto)].event)
    return cut


def count_steps_in_cut(programs: Programs, cut: Cut | np.ndarray) -> dict[int, int]:
    """Return how many steps each process must execute to cover a cut, or a mask (events,), by process number.

    That can include captures from beyond the cut, because a program has them earlier than the journal does.
    """
    inside = _to_mask(cut)
    step_counts = dict.fromkeys(programs.steps, 0)
    for process, steps in programs.steps.items():
        for count, step in enumerate(steps, 1):
            if inside[step.event]:
                step_counts[process] = count
    return step_counts


def restrict_to_cut(programs: Programs, cut: Cut | np.ndarray) -> Programs:
    """Return the programs up to their `count_steps_in_cut` for a cut, or for a mask (events,)."""
    inside = _to_mask(cut)
    steps = {
        process: programs.steps[process][:limit] for process, limit in count_steps_in_cut(programs, inside).items()
    }
    broken = programs.broken
    if broken is not None and not inside[broken.event]:
        broken = None
    return programs._replace(steps=steps, broken=broken)


def _to_mask(cut: Cut | np.ndarray) -> np.ndarray:
    if isinstance(cut, Cut):
        return cut.mask()
    return cut


def compare_merge_table(tape: xr.DataTree, merges: Sequence[ProgramStep], first: int = 0) -> list[Difference]:
    """Compare the table /merges with the events from which it was made.

    Parameters
    ----------
    tape : xarray.DataTree
        Tape of the run.
    merges : sequence of ProgramStep
        Consecutive merges, as read from the events.
    first : int
        The row of the first of them.

    Returns
    -------
    list of Difference
        The first difference in each column that has one.
    """
    table = tape["merges"].dataset
    row_count = min(table.sizes.get("merge", 0) - first, len(merges))
    if row_count <= 0:
        return []
    records = [merge.record for merge in merges[:row_count]]

    differences = []
    for column in ("digest", "outer_digest", "round", "fragment", "version"):
        if column == "outer_digest":
            values = [record.detail["outer_digest"] for record in records]
        else:
            values = [getattr(record, column) for record in records]
        in_events = np.array(values, table[column].dtype)
        in_table = table[column].variable[first : first + row_count].values
        wrong_rows = np.flatnonzero(in_table != in_events)
        if not wrong_rows.size:
            continue

        row = int(wrong_rows[0])
        spec = "016x" if column.endswith("digest") else ""
        difference = build_difference(
            merges[row], "tape", f"{column} in /merges", format(in_table[row], spec), format(in_events[row], spec)
        )
        differences.append(difference._replace(merge=first + row))
    return differences
