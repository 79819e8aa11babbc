"""The table of outages of a tape, and the times in which a process was out or under a fault."""

from dataclasses import dataclass

import numpy as np

from workbench.analysis.spans import union
from workbench.analysis.tables import Tables, once
from workbench.faults.kinds import FOREVER_NS, MILD_KINDS
from workbench.tape.outage_table import Observations, Outage, find_outages
from workbench.tape.outage_table.injections import Injection, read_injections
from workbench.utils.array_type import Array


@once
def observations_of(tables: Tables) -> Observations:
    return Observations.of_tables(tables.events, tables["steps"], tables.details.read)


@once
def injections_of(tables: Tables) -> list[Injection]:
    """Return the injected faults that had an effect, in journal order."""
    return read_injections(observations_of(tables))


@once
def outages_of(tables: Tables) -> list[Outage]:
    """Return the outages of a run in order of time, whoever caused them."""
    return find_outages(observations_of(tables), tables.config)


def outside_outages(tables: Tables) -> list[Outage]:
    """Return the outages that no injected fault explains."""
    return [outage for outage in outages_of(tables) if outage.fault is None]


@once
def stopped_spans(tables: Tables, process: int) -> Array:
    """Return the spans in which no work of a process counts because of an outage, (span, 2) [ns]."""
    stops = [outage for outage in outages_of(tables) if outage.process == process and outage.stops_training]
    return union([(outage.start_ns, outage.until_ns(FOREVER_NS)) for outage in stops])


@dataclass(frozen=True)
class FaultIntervals:
    """Faults, (fault,): target, kind, and the times between which each acts, equal if it acts once."""

    process: Array
    start_ns: Array
    end_ns: Array
    kind: Array

    @classmethod
    def of_rows(cls, rows: list[tuple[int, int, int, str]]) -> FaultIntervals:
        process, start_ns, end_ns = np.array([row[:3] for row in rows], np.int64).reshape(-1, 3).T
        return cls(process, start_ns, end_ns, kind=np.array([row[3] for row in rows], object))

    def spans(self, process: int | None = None, kinds: tuple[str, ...] = ()) -> Array:
        """Return the merged windows of a process (None: any) and of kinds (none: all that can keep a learner out);
        faults that act once last 1 ns.
        """
        named = self.kind.astype(str)
        keep = np.isin(named, kinds) if kinds else ~np.isin(named, MILD_KINDS)
        if process is not None:
            keep &= self.process == process
        return union(np.stack([self.start_ns[keep], np.maximum(self.end_ns, self.start_ns + 1)[keep]], 1))


def _list_injected(tables: Tables) -> list[tuple[int, int, int, str]]:
    return [(fault.process, fault.start_ns, fault.end_ns, fault.kind) for fault in injections_of(tables)]


@once
def injected_faults(tables: Tables) -> FaultIntervals:
    """Return `injections_of` as columns."""
    return FaultIntervals.of_rows(_list_injected(tables))


@once
def all_faults(tables: Tables) -> FaultIntervals:
    """Return the injected faults, and then the outages from outside, each under its own kind."""
    outside = [
        (outage.process, outage.start_ns, outage.until_ns(FOREVER_NS), outage.kind)
        for outage in outside_outages(tables)
    ]
    return FaultIntervals.of_rows([*_list_injected(tables), *outside])
