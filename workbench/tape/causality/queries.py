"""Causal questions of ``tree.wb``: pasts, futures, cuts and chains of events."""

from itertools import islice
from typing import NamedTuple

import numpy as np
import xarray as xr

from workbench.protocol.records import Kind, label_of
from workbench.tape.causality.index import Arrow, CausalIndex, CausalLink, Cut, EventSet, as_integer
from workbench.tape.errors import TapeError
from workbench.tape.slices.tape import sliced

__all__ = [
    "arrows",
    "before",
    "concurrent",
    "cut",
    "direct_causes",
    "direct_effects",
    "future",
    "marks",
    "past",
    "path",
]


ARROWS_MAX = 120
"""Largest number of arrows; more would be unreadable."""


class Chain(NamedTuple):
    """One causal chain.

    Attributes
    ----------
    links : tuple of CausalLink
        Events from the first to the last, each with its relation to the previous one.
    lines : tuple of str
        The same as text.
    """

    links: tuple[CausalLink, ...]
    lines: tuple[str, ...]

    @property
    def events(self) -> list[int]:
        """Indices of the events in causal order."""
        return [link.event for link in self.links]

    def __str__(self) -> str:
        return "\n".join(self.lines)


def index_of(tree: xr.DataTree) -> CausalIndex:
    """Return the causal index of a tape, built at first use."""
    index: CausalIndex = tree.wb.kept(_build)
    return index


def _build(tree: xr.DataTree) -> CausalIndex:
    return CausalIndex(sliced(tree).events)


def past(tree: xr.DataTree, event: int) -> EventSet:
    """Return the causal past of an event: all events that happened before it.

    Parameters
    ----------
    event : int
        Row of ``tape["events"]``, from 0; a negative one counts from the end.

    Returns
    -------
    EventSet
        The earlier events, without the event itself. ``events()`` returns their numbers, and ``mask()`` a boolean for
        each event of the tape. ``len`` and ``in`` work too.

    Raises
    ------
    TapeError
        There is no such event.
    """
    index = index_of(tree)
    event = index.checked(event)
    stops = index.past(event)
    return index.event_set(f"past of event {event}", np.zeros_like(stops), stops)


def future(tree: xr.DataTree, event: int) -> EventSet:
    """Return the causal future of an event: all events that it happened before.

    Parameters
    ----------
    event : int
        Row of ``tape["events"]``, from 0; a negative one counts from the end.

    Returns
    -------
    EventSet
        The later events, without the event itself. ``events()`` returns their numbers, and ``mask()`` a boolean for
        each event of the tape. ``len`` and ``in`` work too.

    Raises
    ------
    TapeError
        There is no such event.
    """
    index = index_of(tree)
    event = index.checked(event)
    return index.event_set(f"future of event {event}", index.future(event), index.lengths)


def concurrent(tree: xr.DataTree, event: int) -> EventSet:
    """Return the events that happened neither before nor after an event; none is of its own process.

    Parameters
    ----------
    event : int
        Row of ``tape["events"]``, from 0; a negative one counts from the end.

    Returns
    -------
    EventSet
        The concurrent events. ``events()`` returns their numbers, and ``mask()`` a boolean for each event of the tape.
        ``len`` and ``in`` work too.

    Raises
    ------
    TapeError
        There is no such event.
    """
    index = index_of(tree)
    event = index.checked(event)
    starts = index.past(event)
    stops = index.future(event)
    stops[index.process[event]] = starts[index.process[event]]
    return index.event_set(f"concurrent with event {event}", starts, stops)


def before(tree: xr.DataTree, a: int, b: int) -> bool:
    """Return whether event a happened before event b.

    If neither happened before the other, they are concurrent, or the same.

    Parameters
    ----------
    a, b : int
        Rows of ``tape["events"]``, from 0; a negative one counts from the end.

    Returns
    -------
    bool
        True if a causal chain leads from ``a`` to ``b``.

    Raises
    ------
    TapeError
        There is no such event.
    """
    index = index_of(tree)
    return index.before(index.checked(a), index.checked(b))


def cut(tree: xr.DataTree, event: int | None = None, time_ns: int | None = None) -> Cut:
    """Return a consistent cut: a set of events that contains all of their causes.

    Parameters
    ----------
    event : int, optional
        The smallest cut with this event: its past and itself. Events that were recorded before it but did not influence
        it are left out.
    time_ns : int, optional
        The largest cut with events up to this time only, each on its own process's clock (clocks of several machines
        may differ). Events whose causes are later on another clock are left out.

    Returns
    -------
    Cut
        The events of the cut, as a set like that of `past`. Its ``left_out`` is the set of those that were left out.

    Raises
    ------
    TapeError
        Unless exactly one of both is given.
    """
    if (event is None) == (time_ns is None):
        raise TapeError("a cut is made at one place; type cut(event=41) or cut(time_ns=2_000_000_000)")
    index = index_of(tree)
    if event is not None:
        event = index.checked(event)
        stops = index.past(event)
        stops[index.process[event]] += 1
        return index.cut(f"cut at event {event}", stops, index.recorded_before(event + 1))
    assert time_ns is not None
    asked = index.at_time(time_ns)
    return index.cut(f"cut at {time_ns * 1e-9:g} s", index.closed(asked), asked)


def direct_causes(tree: xr.DataTree, event: int) -> list[CausalLink]:
    """Return the direct causes of an event.

    Parameters
    ----------
    event : int
        Row of ``tape["events"]``, from 0; a negative one counts from the end.

    Returns
    -------
    list of CausalLink
        The ``event`` of each cause in ascending order, and ``how`` it is one. These are the previous event of the same
        process (``program order``), the send that the record names (``message``), and the latest of the other events
        that the process knew of (``heard``).

    Raises
    ------
    TapeError
        There is no such event.
    """
    index = index_of(tree)
    return index.direct_causes(index.checked(event))


def direct_effects(tree: xr.DataTree, event: int) -> list[CausalLink]:
    """Return the direct effects of an event: those that have it among their `direct_causes`.

    Parameters
    ----------
    event : int
        Row of ``tape["events"]``, from 0; a negative one counts from the end.

    Returns
    -------
    list of CausalLink
        The ``event`` of each effect, and ``how`` it follows: by ``program order``, by a ``message`` that its record
        names, or ``heard`` through a message that only the vector clock shows.

    Raises
    ------
    TapeError
        There is no such event.
    """
    index = index_of(tree)
    return index.direct_effects(index.checked(event))


def arrows(tree: xr.DataTree, event: int, depth: int = 1, most: int = ARROWS_MAX) -> list[Arrow]:
    """Return arrows from direct cause to direct effect around an event, up to a depth.

    Parameters
    ----------
    event : int
        Row of ``tape["events"]``, from 0; a negative one counts from the end.
    depth : int
        1: only direct causes and effects of the event; 2: also those of these; …
    most : int
        Largest number of arrows, the nearest first.

    Returns
    -------
    list of Arrow
        (cause, effect, how, depth); ``depth`` is below 0 in the event's past.
    """
    index = index_of(tree)
    return list(islice(index.arrows(index.checked(event), as_integer(depth, "depth")), most))


def path(tree: xr.DataTree, a: int, b: int) -> Chain:
    """Return one causal chain from event a to event b.

    Parameters
    ----------
    a, b : int
        Rows of ``tape["events"]``, from 0; a negative one counts from the end.

    Returns
    -------
    Chain
        It prints a line for each event. ``events`` has their numbers from ``a`` to ``b``, and ``links`` also has the
        relation of each to the one before.

    Raises
    ------
    TapeError
        When a did not happen before b.
    """
    index = index_of(tree)
    links = index.chain(index.checked(a), index.checked(b))
    kinds = index.events["kind"]
    lines = []
    for event, how in links:
        what = f"event {event}: {Kind(kinds[event]).name.lower()} of {label_of(int(index.process[event]))}"
        lines.append(what if how == "begin" else f"{how} → {what}")
    return Chain(tuple(links), tuple(lines))


RECORDED, RE_SIMULATED, RECOMPUTED = range(3)
MEANINGS = ("recorded", "re_simulated", "recomputed")

COMPUTED = (
    Kind.STATE_ADOPTED,
    Kind.STEP_ENDED,
    Kind.UPDATE_FOLDED,
    Kind.FRAGMENT_CAPTURED,
    Kind.SETTING_APPLIED,
    Kind.FRAGMENT_ARRIVED,
    Kind.FRAGMENT_DROPPED,
    Kind.MERGED,
    Kind.EVALUATED,
)
"""Kinds of event with results of arithmetic; the others belong to the schedule."""


def marks(tape: xr.DataTree) -> xr.DataArray:
    """Return the origin of each event of a tape.

    Returns
    -------
    xarray.DataArray
        (event,): 0 ``recorded`` (as in the parent, or by the run itself if it has none), 1 ``re_simulated`` (from the
        branch on), 2 ``recomputed`` (the parent's schedule, values of another arithmetic; from the branch on if that
        has one).
    """
    kinds = tape["events"].dataset["kind"].values
    codes = np.full(len(kinds), RECORDED, np.int8)
    parent = tape.attrs.get("parent")
    if isinstance(parent, dict) and "shared_events" in parent:
        shared = int(parent["shared_events"])
        if parent.get("recomputed") and parent.get("class") == "arithmetic":
            first = int(parent.get("event") or 0)
            codes[first:][np.isin(kinds[first:], COMPUTED)] = RECOMPUTED
            if parent.get("from_round") is not None:
                codes[first] = RECOMPUTED  # the change itself
            shared = len(codes)
        elif parent.get("recomputed"):
            codes[:shared][np.isin(kinds[:shared], COMPUTED)] = RECOMPUTED
        codes[shared:] = RE_SIMULATED
    attrs = {
        "units": "1",
        "long_name": "where the event comes from",
        "flag_values": [RECORDED, RE_SIMULATED, RECOMPUTED],
        "flag_meanings": " ".join(MEANINGS),
    }
    return xr.DataArray(codes, dims="event", coords={"event": np.arange(len(kinds))}, attrs=attrs, name="mark")
