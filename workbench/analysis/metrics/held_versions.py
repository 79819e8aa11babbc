"""The versions of the fragments that the syncer and the learners hold at any event of a tape."""

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from workbench.analysis.tables import Tables, once
from workbench.protocol.records import SYNCER, Kind
from workbench.tape.causality.restored_versions import NO_VERSION, restored_versions
from workbench.utils.array_type import Array

NEW_PROCESS = "process"
"""Reason of a join after which a learner has no fragments."""
BEFORE_FIRST_EVENT = -1


class VersionChanges(NamedTuple):
    """The merges or the folds in a range of events. Each gives one process a new version of one fragment.

    kind: MERGED for the syncer's changes, UPDATE_FOLDED for the learners'
    start: first event of the range
    event, process, fragment, version: (change,), in order of events
    """

    kind: Kind
    start: int
    event: Array
    process: Array
    fragment: Array
    version: Array


def read_version_changes(tables: Tables, kind: Kind, *, start: int, stop: int) -> VersionChanges:
    """Read the merges (MERGED) or the folds (UPDATE_FOLDED) among the events [start, stop)."""
    events = tables.events
    change_events = events.of(kind, start=start, stop=stop)
    return VersionChanges(
        kind=kind,
        start=start,
        event=change_events,
        process=events["process"][change_events],
        fragment=events["fragment"][change_events],
        version=events["version"][change_events],
    )


def trace_versions(tables: Tables, process: int, changes: VersionChanges, at: Array) -> Iterator[Array]:
    """Yield for each fragment the version that a process holds just after some events, (event,).

    That is the version of the fragment's last change, unless a reset came later: a start of the process, or a return
    to a checkpoint.

    process: the syncer's or a learner's number in /events
    changes: merges for the syncer, and folds for a learner; their range must cover ``at``
    at: (event,), numbers of events in any order
    """
    reset_events, reset_versions = _read_resets(tables, process)
    last_reset = _find_last_up_to(reset_events, at)
    process_rows = np.flatnonzero(changes.process == process)
    changed_fragments = changes.fragment[process_rows]

    for fragment in range(len(tables.sizes)):
        # Of the changes before the range only the last matters, so a long tape need not be read from its start.
        earlier_event = tables.events.last(changes.kind, changes.start, process=process, fragment=fragment)
        earlier_version = NO_VERSION
        if earlier_event >= 0:
            earlier_version = tables.events["version"][earlier_event]

        rows = process_rows[changed_fragments == fragment]
        change_events = np.r_[earlier_event, changes.event[rows]]
        change_versions = np.r_[earlier_version, changes.version[rows]]
        last_change = _find_last_up_to(change_events, at)

        has_changed_since_reset = change_events[last_change] > reset_events[last_reset]
        yield np.where(has_changed_since_reset, change_versions[last_change], reset_versions[last_reset, fragment])


def find_syncer_versions(tables: Tables, fragments: Array, at: Array) -> Array:
    """Return the syncer's version of ``fragments[i]`` at the event ``at[i]``, which is no merge; all are (query,)."""
    versions = np.full(len(at), NO_VERSION)
    if not len(at):
        return versions

    merges = read_version_changes(tables, Kind.MERGED, start=int(at.min()), stop=int(at.max()))
    for fragment, fragment_versions in enumerate(trace_versions(tables, SYNCER, merges, at)):
        versions = np.where(fragments == fragment, fragment_versions, versions)
    return versions


@once
def _read_resets(tables: Tables, process: int) -> tuple[Array, Array]:
    """Return the events that set all versions of a process (reset,), ascending, and these versions (reset, fragment).

    These are the beginning of the run, each join of a learner as a new process, and each return to a checkpoint.
    """
    events = tables.events
    fragment_count = len(tables.sizes)
    initial_versions = [NO_VERSION] * fragment_count
    if process == SYNCER:
        initial_versions = [0] * fragment_count

    joins = events.of(Kind.LEARNER_JOINED)
    is_process_start = (events["peer"][joins] == process) & (events["reason"][joins] == NEW_PROCESS)
    start_events = [BEFORE_FIRST_EVENT, *joins[is_process_start].tolist()]
    versions_by_event = dict.fromkeys(start_events, initial_versions)
    versions_by_event |= restored_versions(events, tables.details.read, process, fragment_count)

    reset_events = sorted(versions_by_event)
    reset_versions = [versions_by_event[event][:fragment_count] for event in reset_events]
    return np.array(reset_events), np.array(reset_versions)


def _find_last_up_to(ascending_events: Array, at: Array) -> Array:
    """Return the index of the last of ``ascending_events`` at or before each of ``at``; 0 if all come later."""
    counts = np.searchsorted(ascending_events, at, side="right")
    return np.maximum(counts - 1, 0)
