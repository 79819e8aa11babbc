"""Changes that a what-if may make to settings and faults, and how each is answered: by recomputing the tape, or by
simulation.

A change of arithmetic keeps the schedule. So records may differ in `VALUES`; any other difference is a branch.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms.codecs import encode
from workbench.algorithms.logged.entries import without_entries
from workbench.config import RunConfig, diff, to_toml
from workbench.config.aliases import documented_key, documented_keys
from workbench.config.capabilities import steps_in_process
from workbench.config.combinations import WHOLE, needs_simulation
from workbench.config.keys import METHOD, SETTINGS, live_keys, setting_of, slot_of
from workbench.config.methods import horizon_of, method_name
from workbench.config.placeholders import BATCH_SCALE
from workbench.config.registry import sources_in
from workbench.config.script_limits import check_abilities, refuse_ignored
from workbench.errors import UNKNOWN_INCIDENT, ConfigError
from workbench.faults.active import seeded
from workbench.faults.incident_name import IncidentName
from workbench.faults.kinds import (
    ENDING_KINDS,
    LASTING_KINDS,
    NUMBER_KINDS,
    PROCESS_ENDED,
    Fault,
    FaultPlan,
    injected_fault,
    kind_and_target,
    target_of,
)
from workbench.faults.plan import planned_words
from workbench.faults.scenario import check_injectable, fault_of
from workbench.protocol.records import SYNCER, Kind, Record, same
from workbench.protocol.rules import NEWEST
from workbench.protocol.settings import SECOND
from workbench.replay.what_if.length import (
    check_answer_length,
    has_released_token_schedule,
    keeps_parent_schedule,
    refits_schedule,
    with_changes,
)
from workbench.replay.what_if.live_changes import RecordedChange, live_changes_of
from workbench.replay.what_if.outages import RecordedOutage, list_forced_ends, list_outside_outages, select_outages
from workbench.replay.what_if.parent import ParentRun, RecordedResume
from workbench.tape.outage_table import OUTAGE_KINDS, Outage
from workbench.utils.files import parse_toml

SHOWN = 8
"""Most faults, outages or live changes that an error message names, of each."""

ARITHMETIC = "arithmetic"
"""Class of an answer that is one exact run on the schedule of the tape."""
SCHEDULE = "schedule"
"""Class of an answer that runs in virtual time from a branch on."""

ARITHMETIC_KEYS = tuple(key for key, setting in SETTINGS.items() if setting.what_if == "exact")
"""Keys that change results but not the schedule."""

START_KEYS = tuple(key for key, setting in SETTINGS.items() if setting.what_if == "start")
"""Keys whose effects no record shows, so that the answer is simulated from the start of the run."""

SCHEDULE_KEYS = (*(key for key, setting in SETTINGS.items() if setting.what_if == "schedule"), *START_KEYS)
DECISION_KEYS = ("rounds", "quorum", "eligibility", "pull_limit_min_s", *(k for k in SETTINGS if k.startswith("grace")))
"""Keys that only the syncer's machine reads: no array differs before one of its records does."""
LIVE_KEYS = tuple(key for key in live_keys() if SETTINGS[key].what_if)
"""Keys that can change from a round on."""
TWIN_KEYS = (
    METHOD,
    "period",
    "fragments",
    "overlap",
    "fragmentation",
    "pace",
    "inner.optimizer",
    "inner.payload",
    "inner.gradient_delay",
    "inner.scale_at",
)
"""Further keys that can change together with ``method``, since nothing of the recorded schedule is kept."""


class Changes(NamedTuple):
    """The changes of a question."""

    config: RunConfig  # the parent's with the changes
    values: dict[str, Any]  # keys that differ, with their new values
    kind: str  # `ARITHMETIC` or `SCHEDULE`, according to the keys
    from_start: bool  # the answer is simulated from the start of the run
    contribution_shares: tuple[float, float] = (1.0, 1.0)  # recorded and new size over that of the whole fragment
    update_shares: tuple[float, float] = (1.0, 1.0)  # the same of an update

    @property
    def is_twin(self) -> bool:
        """Whether another method runs on the recorded speeds, links and failures."""
        return METHOD in self.values

    @property
    def computes_anew(self) -> bool:
        """Whether values change where the schedule does not."""
        return any(key in ARITHMETIC_KEYS for key in self.values)


def changes_of(parent: RunConfig, wanted: Mapping[str, Any], rules: int = NEWEST) -> Changes:
    """Check and sort the changes of a configuration; `ConfigError` for one that is impossible, or not for this tape.

    ``rules`` is the revision of the parent, under whose rule for budgets the answer runs.
    """
    is_twin = METHOD in wanted
    if not steps_in_process(parent):
        refuse_ignored(wanted)
    for name in wanted:
        if is_twin and (slot_of(name) or name) in TWIN_KEYS:
            continue
        setting_of(name)
        key = slot_of(name) or name
        if key not in (*ARITHMETIC_KEYS, *SCHEDULE_KEYS):
            why = SETTINGS[key].why_not or "it has no influence on a recorded run"
            why += ", unless a method is named too" if key in TWIN_KEYS else ""
            raise ConfigError(
                f"what-if cannot change {documented_key(key)}: {why}; allowed: {documented_keys(ARITHMETIC_KEYS)} "
                f"(exact), {documented_keys(SCHEDULE_KEYS)} (virtual time); for {documented_key(key)} train another run"
            )
    config = with_changes(parent, wanted)
    if config.until.epochs:
        raise ConfigError("what-if cannot change until.epochs: a run stores them as tokens; allowed: until.tokens")
    values = {key: new for key, (_, new) in diff(parent, config).items()}
    if is_twin and values.keys() & {"inner.batch", BATCH_SCALE}:
        raise ConfigError(
            "what-if cannot switch to or from data_parallel: the tape has the step times of another batch size, and "
            "one process has no failures of single learners; try elastic_data_parallel",
            code="conflict",
            key=METHOD,
        )
    _check_learners(parent, config)
    check_answer_length(parent, config, rules)
    if "rounds" in wanted and "rounds" in values and keeps_parent_schedule(parent, config, rules):
        config = config.set({"inner.horizon": horizon_of(parent)})
    sent = _share(parent.codec), _share(config.codec)
    shares = _update_share(parent), _update_share(config)
    if is_twin:
        return Changes(config, {METHOD: method_name(wanted[METHOD]), **values}, SCHEDULE, True, sent, shares)
    is_whole_run_new = refits_schedule(parent, config, rules) or _moves_progress(config, values)
    if needs_simulation(parent) or has_released_token_schedule(parent, rules) or is_whole_run_new:
        return Changes(config, values, SCHEDULE, True, sent, shares)
    schedule = any(key in SCHEDULE_KEYS and not (key == "codec" and sent[0] == sent[1]) for key in values)
    kind = SCHEDULE if schedule else ARITHMETIC
    return Changes(config, values, kind, any(key in START_KEYS for key in values), sent, shares)


def check_changes_act(parent: ParentRun, changes: Changes, added: Sequence[Fault]) -> None:
    """Refuse changes and faults that cannot act on the run's training script or on its custom batches."""
    if script := parent.header.get("script"):
        check_abilities(changes.config, evaluates=script["evaluates"], reads_rate_scale=script["reads_rate_scale"])
    check_injectable(added, changes.config)


def check_live(values: Mapping[str, Any], from_round: int, last_round: int) -> None:
    """Refuse keys that cannot change from a round on, and rounds that the tape lacks (`ConfigError`)."""
    if not 1 <= from_round <= last_round:
        raise ConfigError(f"from_round = {from_round}; allowed: 1 to {last_round}, the last round that the tape opens")
    for key in values:
        if key not in LIVE_KEYS:
            raise ConfigError(
                f"what-if cannot change {documented_key(key)} from a round on: it holds for a whole run; allowed: "
                f"{documented_keys(LIVE_KEYS)}; leave from_round out"
            )


def check_alone(values: Mapping[str, Any], faults: bool, resimulate: bool) -> None:
    """Refuse changes that cannot be combined with a change from a round on (`ConfigError`)."""
    if resimulate:
        raise ConfigError(
            "from_round shares the tape up to a round, resimulate restarts from the beginning; leave one of the two out"
        )
    if faults:
        raise ConfigError(
            "from_round applies to settings, but faults have their own times; ask for changed faults without from_round"
        )
    if not values:
        raise ConfigError("from_round without a setting that changes; name one, for example quorum=2 (--set quorum=2)")


def _check_learners(parent: RunConfig, config: RunConfig) -> None:
    if config.learners > parent.learners:
        raise ConfigError(
            f"what-if cannot make learners = {config.learners}: the tape knows the durations of {parent.learners}; "
            f"allowed: 1 to {parent.learners}"
        )
    if config.learners < parent.learners and config.data.shards == "file":
        raise ConfigError(
            "what-if cannot change learners with data.shards = 'file': the shards would be others; allowed: "
            f"{parent.learners}"
        )


def _payload_bytes(codec: str) -> int:
    values = np.linspace(-1, 1, 4096, dtype=np.float32)
    return int(encode(0, values, np.zeros_like(values), codec).nbytes)


def _moves_progress(config: RunConfig, values: Mapping[str, Any]) -> bool:
    """Return whether another length of the run may change what its custom parts compute from ``ctx.elapsed``."""
    has_other_length = any(key == "rounds" or key.startswith("until.") for key in values)
    return has_other_length and any("elapsed" in source for source in sources_in(to_toml(config)))


def _share(codec: str) -> float:
    return _payload_bytes(codec) / _payload_bytes(WHOLE)


def _update_share(config: RunConfig) -> float:
    """Return the size of one version's UPDATE over that of its fragment, which is sent if that is smaller."""
    return min(1.0, _share(config.update_codec))


VALUES: dict[Kind, frozenset[str]] = {
    Kind.STATE_ADOPTED: frozenset({"digest", "tokens"}),
    Kind.RESTORED: frozenset({"digest"}),
    Kind.STATE_LEFT: frozenset({"digest"}),
    Kind.STATE_SENT: frozenset({"digest"}),
    Kind.CHECKPOINT_COMPLETED: frozenset({"digest", "detail"}),
    Kind.STEP_ENDED: frozenset({"value", "detail"}),
    Kind.UPDATE_FOLDED: frozenset({"steps", "tokens", "value", "reason"}),
    Kind.FRAGMENT_CAPTURED: frozenset({"steps", "tokens", "digest", "value"}),  # the value is the codec's error
    Kind.SETTING_APPLIED: frozenset({"detail"}),
    Kind.FRAGMENT_ARRIVED: frozenset({"steps", "tokens", "digest"}),
    Kind.FRAGMENT_BUFFERED: frozenset({"steps", "tokens", "digest"}),
    Kind.FRAGMENT_DROPPED: frozenset({"steps", "tokens", "digest", "detail"}),
    Kind.MERGED: frozenset({"steps", "tokens", "digest", "reason", "detail"}),
    Kind.EVALUATED: frozenset({"value", "tokens", "detail"}),
}
"""Columns in which a change of arithmetic shows while the schedule is kept; other kinds have none."""

_NONE: frozenset[str] = frozenset()


def differs(recorded: Record, recomputed: Record) -> str:
    """Return the first column of the schedule in which two records differ, "" if there is none."""
    if recorded == recomputed:
        return ""
    if recorded.kind != recomputed.kind:
        return "kind"
    values = VALUES.get(Kind(recorded.kind), _NONE)
    for column in Record.__struct_fields__:
        if column not in values and not same(_scheduled(recorded, column), _scheduled(recomputed, column)):
            return column
    return ""


def _scheduled(record: Record, column: str) -> Any:
    """Return a column without what custom parts have logged and were told, which is no part of the schedule."""
    if column != "detail":
        return getattr(record, column)
    return {key: value for key, value in without_entries(record.detail).items() if key != "time_s"}


class RecordedFault(NamedTuple):
    """A fault of the tape: its number, time and event there, and whether its target was present.

    ``began_ns`` is the start of training, from which displayed times count; a ``skipped`` fault came due while nothing
    ran.
    """

    number: int
    time_ns: int
    event: int
    effect: bool
    fault: Fault
    began_ns: int = 0
    skipped: bool = False

    @property
    def name(self) -> IncidentName:
        return IncidentName.of_fault(self.fault, (self.time_ns - self.began_ns) / SECOND, self.number)


def fault_words(fault: Fault, began_ns: int) -> str:
    if fault.kind == "late":
        return f"{kind_and_target(fault)}, started {fault.for_ns / SECOND:.2f} s later"
    if fault.is_tied:
        return planned_words(fault)
    return IncidentName.of_fault(fault, (fault.at_ns - began_ns) / SECOND).stored


def faults_of(parent: ParentRun) -> list[RecordedFault]:
    """All faults of a tape, in order."""
    scripted = _scripted(parent)
    injected: list[RecordedFault] = []
    for event, r in enumerate(parent.records):
        if r.kind == Kind.FAULT_INJECTED:
            own = int(r.detail.get("fault", len(injected) + 1))
            # a resume of real processes restarts the numbers of faults
            number = own if all(s.number != own for s in injected) else max(s.number for s in injected) + 1
            fault = _fault(r, number, end_record_of(parent.records, event, own), parent)
            effect = bool(r.detail.get("effect"))
            skipped = bool(r.detail.get("skipped"))
            injected.append(
                RecordedFault(number, r.time_ns, event, effect, _tied(fault, scripted), parent.began_ns, skipped)
            )
    return sorted(injected, key=lambda s: s.time_ns)


def end_record_of(records: Sequence[Record], event: int, number: int) -> Record | None:
    """Return the record that ends the fault of an event; None if another fault has its number before that."""
    fault_records = (r for r in islice(records, event + 1, None) if r.kind in (Kind.FAULT_INJECTED, Kind.FAULT_ENDED))
    record = next((r for r in fault_records if r.detail.get("fault") == number), None)
    return record if record is not None and record.kind == Kind.FAULT_ENDED else None


def _fault(r: Record, number: int, ended: Record | None, parent: ParentRun) -> Fault:
    fault = injected_fault(r)
    for_ns = fault.for_ns
    # A hang that ended with its process was not healed then.
    if r.reason in LASTING_KINDS and ended is not None and ended.detail.get("why") != PROCESS_ENDED:
        for_ns = ended.time_ns - r.time_ns
    if r.reason in ENDING_KINDS:
        for_ns = _back_after(r, parent.records, for_ns)
    return replace(fault, for_ns=for_ns, seed=seeded(fault, number, parent.config.seed))


def _back_after(r: Record, records: Sequence[Record], planned: int) -> int:
    """Return the time from a kill to the next start, which includes the supervisor's own delay."""
    kind = Kind.SYNCER_STARTED if r.peer == SYNCER else Kind.PROCESS_STARTED
    for later in records:
        matches = later.kind == kind and (r.peer == SYNCER or later.peer == r.peer)
        if matches and later.time_ns > r.time_ns:
            return max(1, later.time_ns - r.time_ns)
    return planned


def _scripted(parent: ParentRun) -> list[Fault]:
    """Return the faults of the scenario that the run was started with."""
    text = parent.header.get("faults", {}).get("scenario", "")
    try:
        tables = parse_toml(text, "scenario").get("fault", []) if text else []
        return [fault_of(table, "scenario", parent.config.learners) for table in tables]
    except ConfigError:
        return []  # of another version: its faults keep their time


def _tied(fault: Fault, scripted: list[Fault]) -> Fault:
    """Return the fault tied to its round or number of merges, if the scenario ties it, with its seed."""
    for given in scripted:
        if (given.kind, given.learner) == (fault.kind, fault.learner):
            scripted.remove(given)
            seed = given.seed if given.seed >= 0 else fault.seed
            return replace(fault, at_round=given.at_round, at_merge=given.at_merge, seed=seed)
    return fault


class _Incidents(NamedTuple):
    """All that a question can leave out of a run."""

    parent: ParentRun
    injected: Sequence[RecordedFault]
    outside: Sequence[RecordedOutage]
    live_changes: Sequence[RecordedChange]

    def select(self, name: int | str) -> tuple[list[RecordedFault], list[RecordedOutage]]:
        """Return the faults and the outages from outside that a name in ``without`` means; `ConfigError` for none.

        A kind of fault means the outages that act like it only if the run has no such fault.
        """
        if any(change.is_called(name) for change in self.live_changes):
            return [], []
        faults = [recorded for recorded in self.injected if _is_called(recorded, str(name))]
        rows = []
        if not faults or str(name).partition(":")[0] in OUTAGE_KINDS:
            rows = select_outages(self.parent.outages, str(name))
        faults += [self.find_cause(row) for row in rows if row.fault is not None]
        outages = [recorded for recorded in self.outside if recorded.outage in rows]
        if not faults and not outages:
            raise ConfigError(
                f"without = {name!r}: the tape has no such fault or outage; allowed: a fault's number, a kind (kill, "
                f"hang), a kind at a learner (kill:2), or a setting that was changed live; {self.describe()}",
                code=UNKNOWN_INCIDENT,
                key="without",
            )
        return faults, outages

    def find_cause(self, outage: Outage) -> RecordedFault:
        """Return the injected fault behind an outage. A resume restarts the numbers, so the time decides too."""
        candidates = [
            recorded
            for recorded in self.injected
            if (recorded.fault.kind, target_of(recorded.fault)) == (outage.cause, outage.process)
            and self.parent.records[recorded.event].detail.get("fault", outage.fault) == outage.fault
        ]
        return min(candidates, key=lambda recorded: abs(recorded.time_ns - outage.start_ns))

    def describe(self) -> str:
        """Return a list of the incidents, each with what ``without`` calls it."""
        groups = (
            [recorded.name.stored for recorded in self.injected],
            [f"{recorded.name.stored} ({recorded.without})" for recorded in self.outside],
            [change.name.stored for change in self.live_changes],
        )
        shown = [name for names in groups for name in names[:SHOWN]]
        hidden = sum(map(len, groups)) - len(shown)
        more = f" and {hidden} more" if hidden else ""
        return f"the tape has {'; '.join(shown) or 'none'}{more}"


def _check_moved(incidents: _Incidents, removed: Sequence[RecordedFault], moved: Mapping[int, float]) -> None:
    """Refuse unknown faults, and times at which nothing can be injected (`ConfigError`)."""
    last = (incidents.parent.ended_ns - incidents.parent.began_ns) / SECOND
    for number, seconds in moved.items():
        if all(s.number != number for s in incidents.injected):
            raise ConfigError(f"moved: there is no fault {number}; {incidents.describe()}")
        if any(s.number == number for s in removed):
            raise ConfigError(f"fault {number} is both removed and moved; leave one of the two out")
        if not 0.0 <= seconds <= last:
            raise ConfigError(
                f"moved: fault {number} to {seconds:g} s; allowed: 0 to {last:.2f}, seconds from the start of training "
                "to the end of the tape; to remove it, name it in without"
            )


def _is_called(injected: RecordedFault, name: str) -> bool:
    kind, _, learner = name.partition(":")
    if name.isdecimal():
        return injected.number == int(name)
    return injected.fault.kind == kind and (not learner or learner.lstrip("L") == str(injected.fault.learner))


def _from(began_ns: int, fault: Fault) -> Fault:
    """Convert a fault's time from the start of training to the run's clock."""
    return fault if fault.is_tied or fault.kind == "late" else replace(fault, at_ns=began_ns + fault.at_ns)


def _first_ns(parent: ParentRun, fault: Fault) -> int:
    """Return when a fault is injected if all happens as on the tape; later than the tape, if that is too short."""
    if not fault.is_tied:
        return max(0, fault.at_ns)
    if fault.at_round >= 0:
        opened = (r.time_ns for r in parent.records if r.kind == Kind.ROUND_OPENED and r.round >= fault.at_round)
        return next(opened, parent.ended_ns)
    merged = (r.time_ns for r in parent.records if r.kind == Kind.MERGED)
    return next(islice(merged, max(0, fault.at_merge - 1 - parent.place.merges), None), parent.ended_ns)


@dataclass(frozen=True)
class ChildFaults:
    """Faults of the child: kept, removed and new ones."""

    kept: list[RecordedFault]
    removed: list[RecordedFault]
    added: list[Fault]
    outages: list[RecordedOutage]
    """Outages from outside that stay."""
    added_ns: list[int]
    """Earliest time of each added fault."""
    spared: list[RecordedOutage]
    """Outages from outside that are left out."""
    undone: Sequence[RecordedChange] = ()
    """Live changes of settings that are left out."""
    forced_ends: Sequence[RecordedOutage] = ()
    """Ends of the processes that kept faults have stalled or hung for too long."""

    @classmethod
    def of(
        cls, parent: ParentRun, without: Sequence[int | str], moved: Mapping[int, float], added: Sequence[Fault]
    ) -> ChildFaults:
        """Sort the faults of a tape; times count from the start of training. `ConfigError` for impossible ones."""
        injected = faults_of(parent)
        began = parent.began_ns
        live_changes = live_changes_of(parent)
        undone = [change for change in live_changes if any(map(change.is_called, without))]
        incidents = _Incidents(parent, injected, list_outside_outages(parent), live_changes)
        selections = [incidents.select(name) for name in without]
        removed = list({s.number: s for faults, _ in selections for s in faults}.values())
        spared = list({outage.without: outage for _, outages in selections for outage in outages}.values())
        _check_moved(incidents, removed, moved)
        new = [_from(began, fault) for fault in added]
        for s in injected:
            if s.number in moved:
                removed.append(s)
                at_ns = began + int(moved[s.number] * SECOND)
                new.append(replace(s.fault, at_ns=at_ns, at_round=-1, at_merge=-1))
        gone = {s.number for s in removed}
        kept = [s for s in injected if s.number not in gone]
        spared_names = {outage.without for outage in spared}
        staying = [outage for outage in incidents.outside if outage.without not in spared_names]
        return cls(
            kept=kept,
            removed=removed,
            added=new,
            outages=staying,
            added_ns=[_first_ns(parent, fault) for fault in new],
            spared=spared,
            undone=undone,
            forced_ends=[
                end for end in list_forced_ends(parent) if incidents.find_cause(end.outage).number not in gone
            ],
        )

    @property
    def repeated(self) -> list[RecordedOutage]:
        """All that a simulation has to repeat beside the faults."""
        return [*self.outages, *self.forced_ends]

    @property
    def is_changed(self) -> bool:
        """Whether anything differs from the tape."""
        return bool(self.removed or self.added or self.spared or self.undone)

    @property
    def gone(self) -> list[str]:
        """Removed faults, outages and live changes, as `IncidentName.stored` spells them."""
        gone: list[RecordedFault | RecordedOutage | RecordedChange] = [*self.removed, *self.spared, *self.undone]
        return [incident.name.stored for incident in gone]

    def find_first_gone(self, parent: ParentRun) -> int | None:
        """Return the tape's event of the first removed fault, outage or change, if it is the first difference."""
        acted = [(s.time_ns, parent.omitted + s.event) for s in self.removed if s.effect]
        acted += [(spared.onset_ns, spared.outage.event) for spared in self.spared]
        acted += [(change.time_ns, parent.omitted + change.event) for change in self.undone]
        return next((event for time_ns, event in acted if time_ns == self.cut_ns), None)

    def list_resumes(self, parent: ParentRun) -> list[RecordedResume]:
        """Return the parent's resumes, without those after a loss of the run that is left out."""
        needless = [spared.resume for spared in self.spared]
        return [resume for resume in parent.resumes if resume not in needless]

    @property
    def cut_ns(self) -> int | None:
        """Time before which nothing differs from the tape."""
        times = [s.time_ns for s in self.removed if s.effect] + self.added_ns + [o.onset_ns for o in self.spared]
        return min([*times, *(change.time_ns for change in self.undone)], default=None)

    @property
    def are_numeric(self) -> bool:
        """Whether only numeric faults were removed, and nothing else changed."""
        changed = self.added or self.spared or self.undone
        return bool(self.removed) and not changed and all(s.fault.kind in NUMBER_KINDS for s in self.removed)


def plan_of(injected: Iterable[RecordedFault], added: Sequence[Fault], after_ns: int, learners: int) -> FaultPlan:
    """Return the faults after a time: the tape's own, which keep their time or round, and added ones."""
    faults = [s.fault for s in injected if s.time_ns > after_ns and not s.skipped] + [
        f for f in added if f.is_tied or f.at_ns > after_ns
    ]
    kept = [f for f in faults if f.learner < learners]
    return FaultPlan(tuple(sorted(kept, key=lambda f: f.at_ns)))
