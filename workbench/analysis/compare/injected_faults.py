"""The faults that runs really had, as settings to compare.

A header holds a plan of faults, and a what-if inherits that of its parent whatever it removed, moved or added. So a
what-if is described by how its records differ from those of a related run.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis.presence import acted
from workbench.analysis.tables import NS, Tables, tables_of
from workbench.faults.incident_name import CHANGE, END, IncidentName
from workbench.faults.kinds import FAULTS, Fault, injected_fault
from workbench.protocol.records import Kind, Record
from workbench.utils.files import parse_toml

WITHOUT = "what-if without"
"""Key of the faults that a what-if, or one of its ancestors, left out."""
ADDED = "faults.added"
"""Key of the faults beyond the plan: injected on request, or added by a what-if."""
WHAT_IF_SEED = "what-if seed"
"""Key that only what-ifs have."""
SAME_TIME_S = 0.001
"""Largest offset of one fault in two runs of the same seed [s]."""
SAME_PLANNED_TIME_S = 0.5
"""Largest offset in runs of different seeds, whose supervisors each had a delay [s]."""

Settings = dict[str, Any]


class InjectedFault(NamedTuple):
    """One record of an injection."""

    fault: Fault
    time_s: float  # from the start of training
    number: int
    has_effect: bool
    is_planned: bool  # known only for what was recorded, and not simulated by a what-if
    trigger: int | None  # index of the scenario's table that ties it to a round or a merge

    @property
    def name(self) -> IncidentName:
        return IncidentName.of_fault(self.fault, round(self.time_s, 2), self.number)

    @property
    def parameters(self) -> str:
        """Values of its kind, with the keys of a scenario."""
        texts = []
        for parameter in FAULTS[self.fault.kind].parameters:
            value = getattr(self.fault, parameter.field)
            if parameter.field.endswith("_ns"):
                texts.append(f"{parameter.key}={value * NS:.4g}")
            elif value != parameter.usual:
                texts.append(f"{parameter.key}={value}")
        return " ".join(texts)

    @property
    def description(self) -> str:
        return self.name._replace(number=None, parameters=self.parameters).stored


def injected_faults(tables: Tables, scenario: str = "") -> list[InjectedFault]:
    """Return the faults of a tape in order, without those that came due while nothing ran."""
    events = tables.events
    faults = list[InjectedFault]()
    planned = parse_toml(scenario, "scenario").get("fault", [])
    for event, detail in tables.details_of(Kind.FAULT_INJECTED).items():
        kind = str(events["reason"][event])
        time_ns = int(events["time_ns"][event])
        if detail.get("skipped") or kind not in FAULTS:
            continue
        peer = int(events["peer"][event])
        for_s = float(np.nan_to_num(events["value"][event]))
        record = Record(Kind.FAULT_INJECTED, 0, 0, 0, time_ns, peer=peer, value=for_s, reason=kind, detail=detail)
        fault = injected_fault(record)
        is_planned = "planned" in detail
        trigger = _trigger(tables, planned, fault, event, is_planned)
        number = detail.get("fault", len(faults) + 1)
        faults.append(InjectedFault(fault, tables.since_began(time_ns), number, acted(detail), is_planned, trigger))
    return faults


def _trigger(
    tables: Tables, planned: Sequence[Mapping[str, Any]], fault: Fault, event: int, is_planned: bool
) -> int | None:
    """Return the table of a scenario whose round or merge set a fault off; None if there is none."""
    merges = tables["merges"]["event"]
    delays = {}
    for index, table in enumerate(planned):
        if (table["kind"], table.get("learner", -1)) != (fault.kind, fault.learner) or "at_s" in table:
            continue
        due = table.get("at_merge", 0)
        if "at_round" in table:
            opened = tables.events_of(Kind.ROUND_OPENED)
            reached = opened[tables.events["round"][opened] >= table["at_round"]]
            due = np.searchsorted(merges, reached.min(initial=tables.events.count))
        delay = int(np.searchsorted(merges, event) - due)
        if delay == 0 or (delay > 0 and is_planned):  # a real supervisor may be some merges late
            delays[index] = delay
    return min(delays, key=delays.__getitem__, default=None)


def requested_faults(tape: xr.DataTree, tables: Tables) -> list[str]:
    """Return the faults of a run that are certainly not of its plan, in words."""
    has_plan = any((tape.attrs.get("faults") or {}).values())
    if has_plan and tape.attrs.get("parent"):
        return []  # only a related run can tell
    return [fault.description for fault in injected_faults(tables) if fault.has_effect and not fault.is_planned]


class _RunFaults(NamedTuple):
    """The faults of one tape, with its plan, lineage and extent."""

    run_id: str
    lineage: Mapping[str, Any]
    plan: Mapping[str, Any]
    seed: int
    learners: int
    end_s: float
    faults: list[InjectedFault]

    @classmethod
    def of(cls, tape: xr.DataTree) -> _RunFaults:
        tables = tables_of(tape)
        plan = tape.attrs.get("faults") or {}
        drawn = ("faults",) if plan.get("chaos") else ()  # these follow from the seed and the length of the run
        return cls(
            run_id=str(tape.attrs.get("run_id")),
            lineage=tape.attrs.get("parent") or {},
            plan={key: value for key, value in plan.items() if value and key not in drawn},
            seed=tables.config.seed,
            learners=tables.learners,
            end_s=tables.since_began(tables.span_ns[1]),
            faults=injected_faults(tables, plan.get("scenario", "")),
        )

    def could_have(self, injected: InjectedFault) -> bool:
        """Return whether this run lasted until the fault of another, and had its target."""
        return injected.time_s <= self.end_s and injected.fault.learner < self.learners

    def is_child_of(self, other: _RunFaults) -> bool:
        return self.lineage.get("run_id") == other.run_id and self.plan == other.plan


def with_injected_faults(
    settings: Sequence[Settings | None], open_run: Callable[[int], xr.DataTree | None]
) -> list[Settings | None]:
    """Return the settings of some runs, in which the keys of faults differ where the faults did.

    ``open_run`` gives the tape of a run by its position, or None if it is gone. Without a what-if none is opened.
    """
    known = {position: run for position, run in enumerate(settings) if run is not None}
    if not any(WHAT_IF_SEED in run for run in known.values()):
        return list(settings)
    runs = {position: _RunFaults.of(tape) for position in known if (tape := open_run(position)) is not None}
    earlier: list[tuple[_RunFaults, Settings]] = []
    for position in sorted(runs, key=lambda position: _distance_from_plan(runs[position])):
        if runs[position].lineage and (keys := _fault_keys(runs[position], earlier)) is not None:
            known[position] = {key: value for key, value in known[position].items() if not is_fault_key(key)} | keys
        earlier.append((runs[position], {key: value for key, value in known[position].items() if is_fault_key(key)}))
    return [known.get(position) for position in range(len(settings))]


def _distance_from_plan(run: _RunFaults) -> tuple[int, int]:
    return int(run.lineage.get("generation", bool(run.lineage))), len(run.lineage.get("without", ()))


def is_fault_key(key: str) -> bool:
    return key in (WITHOUT, "chaos") or key.startswith("faults.")


def _fault_keys(run: _RunFaults, earlier: Sequence[tuple[_RunFaults, Settings]]) -> Settings | None:
    """Return the keys of a run with the same faults, else those of the nearest relative with the differences."""
    # Another seed draws another storm, so its records say nothing about this run's.
    others = [(other, keys) for other, keys in earlier if other.seed == run.seed or "chaos" not in other.plan]
    others.sort(key=lambda entry: (not run.is_child_of(entry[0]), entry[0].seed != run.seed, entry[0].plan != run.plan))
    of_relative = None
    for other, keys in others:
        if of_relative is not None and other.seed != run.seed:
            break
        removed, added = _differences(run, other)
        if not removed and not added:
            return keys
        if of_relative is None and other.plan == run.plan:
            of_relative = _changed(keys, removed, added)
            if not run.is_child_of(other):
                of_relative = _cancelled(of_relative, [fault for fault in other.faults if fault.name.stored in removed])
    return of_relative


def _changed(keys: Settings, removed: Sequence[str], added: Sequence[InjectedFault]) -> Settings:
    """Return the keys of a relative with further differences; a fault that only the relative left out is none."""
    left_out = {_unnumbered(name): name for name in keys.get(WITHOUT, ())}
    new = [fault.description for fault in added if fault.name.unnumbered not in left_out]
    still_out = [name for bare, name in left_out.items() if all(fault.name.unnumbered != bare for fault in added)]
    lists = {WITHOUT: list(dict.fromkeys([*still_out, *removed])), ADDED: [*keys.get(ADDED, ()), *new]}
    return _with_lists(keys, lists)


def _unnumbered(stored: str) -> IncidentName | str:
    return name.unnumbered if (name := IncidentName.read(stored)) else stored


def _cancelled(keys: Settings, lacking: Sequence[InjectedFault]) -> Settings:
    """Return the keys without those ``lacking`` faults that only a relative added: they were never left out."""
    foreign = [fault for fault in lacking if fault.description in keys.get(ADDED, ())]
    names = {name for fault in foreign for name in (fault.description, fault.name.stored)}
    lists = {key: [name for name in keys.get(key, ()) if name not in names] for key in (WITHOUT, ADDED)}
    return _with_lists(keys, lists)


def _with_lists(keys: Settings, lists: Settings) -> Settings:
    """Replace lists of faults; an empty one has no key."""
    return {key: value for key, value in (keys | lists).items() if key not in lists or value}


def _differences(run: _RunFaults, other: _RunFaults) -> tuple[list[str], list[InjectedFault]]:
    """Return the names of the faults that only the other run had, and the faults that only this what-if had."""
    is_child = run.is_child_of(other)
    left_out = run.lineage.get("without", [])
    unmatched = [fault for fault in other.faults if not (is_child and fault.name.stored in left_out)]
    added = []
    for fault in run.faults:
        match = next((candidate for candidate in unmatched if _is_same(fault, run, candidate, other)), None)
        if match is not None:
            unmatched.remove(match)
        elif fault.has_effect and (is_child or other.could_have(fault)):
            added.append(fault)
    if is_child:
        return list(left_out), added
    # A process that ended by itself left no record of an injection, so only the lineage knows that it was spared.
    spared = [stored for stored in left_out if not (name := IncidentName.read(stored)) or name.kind in (END, CHANGE)]
    return [*(fault.name.stored for fault in unmatched if fault.has_effect and run.could_have(fault)), *spared], added


def _is_same(mine: InjectedFault, run: _RunFaults, theirs: InjectedFault, other: _RunFaults) -> bool:
    if (mine.fault.kind, mine.fault.learner) != (theirs.fault.kind, theirs.fault.learner):
        return False
    # A what-if repeats a recorded fault for as long as it really lasted, which is not the length that was asked for.
    may_be_inherited = run.plan == other.plan and (
        run.is_child_of(other) or theirs.is_planned or mine.is_planned or not other.lineage
    )
    if mine.parameters != theirs.parameters and not may_be_inherited:
        return False
    if run.plan == other.plan and mine.trigger is not None and mine.trigger == theirs.trigger:
        return True
    # A what-if may begin its rounds at another time, and keep the fault's time on the clock.
    offset_s = min(abs(mine.time_s - theirs.time_s), abs(mine.fault.at_ns - theirs.fault.at_ns) * NS)
    return offset_s <= (SAME_TIME_S if run.seed == other.seed else SAME_PLANNED_TIME_S)
