"""Plan of a run's faults: its form on the tape, and the remaining plan after a resume.

The times of a plan are those of the run's own clock, which stops while nothing runs. Faults not yet injected are
still to come. A fault that was due between the last record and the resume is recorded without effect, like any fault
whose target is gone, and marked as skipped.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import MISSING, fields, replace
from typing import Any, NamedTuple

import msgspec

from workbench.config import RunConfig
from workbench.config.capabilities import plans_tokens
from workbench.config.length import NO_LIMIT
from workbench.config.length.conversions import estimate_steps, nominal_seconds
from workbench.errors import ConfigError
from workbench.faults.active import seeded
from workbench.faults.counts import check_fault_counts
from workbench.faults.kinds import LASTING_KINDS, Fault, FaultPlan, injected_fault, kind_and_target
from workbench.faults.scenario import faults_of_tables, parse_chaos
from workbench.protocol.records import Kind, Record
from workbench.utils.files import parse_toml

REAL = "real"
CHAOS_RESERVE = 10
"""Time for which random faults are drawn in virtual time, relative to the expected length of the run."""
SKIPPED_NAMED_MAX = 4
"""Largest number of skipped faults in a message."""
_DEFAULTS = {each.name: each.default for each in fields(Fault) if each.default is not MISSING}


class InterruptedFault(NamedTuple):
    """A fault in progress when the run was lost; ``number`` is its number in the run."""

    number: int
    fault: Fault
    began_ns: int


class RemainingPlan(NamedTuple):
    """Remaining plan."""

    injections: int  # number of the last fault of the run
    to_come: list[Fault]  # faults that were not injected yet, or will be injected again
    acting: list[InterruptedFault]  # faults in progress, and late starts that are still to come
    began_ns: int  # start of training, the zero of a plan with real processes; -1 before it


def horizon_s(config: RunConfig, step_tokens: float | None = None) -> float:
    """Return the expected length of a run in which nothing waits [s of virtual time].

    A budget of tokens needs the ``step_tokens`` of a joint step, which `estimate_seconds` of
    `workbench.training.batches.token_counts` counts. Without them the result is nominal, and wrong for custom data.
    """
    if _may_last_its_time(config):
        return config.until.seconds
    if config.until.tokens and step_tokens and (steps := estimate_steps(config, step_tokens)):
        return steps * config.virtual.step_s
    return _nominal_s(config)


def _may_last_its_time(config: RunConfig) -> bool:
    """Return whether a run has a budget of time, and none of merges, tokens or epochs."""
    until = config.until
    return bool(until.seconds) and config.rounds == NO_LIMIT and not (until.tokens or until.epochs)


def virtual_chaos(spec: str, config: RunConfig, expected_s: float) -> FaultPlan:
    """Draw the random faults of a run in virtual time, whose `horizon_s` is ``expected_s``.

    They are drawn beyond the expected end, or a method that waits for slow and dead learners would be spared in the
    additional time that it takes.

    This reserve of `CHAOS_RESERVE` times the expected length ends at about 2,000 faults, but the planned steps are
    always covered. If only ``until.seconds`` ends the run, the faults are drawn for that time. If ``until.loss`` can
    end it too, that time is the reserve.
    """
    reserve_s = math.inf if _may_last_its_time(config) else CHAOS_RESERVE * expected_s
    if _may_last_its_time(config) and config.until.loss:  # beside a target loss, a time is usually a generous cap
        expected_s = 0.0
    plan = parse_chaos(spec, config, expected_s, min(reserve_s, config.until.seconds or math.inf))
    check_fault_counts(plan.faults, config)
    return plan


def _nominal_s(config: RunConfig) -> float:
    """Return `nominal_seconds`; `ConfigError` if only a script knows them."""
    if not plans_tokens(config) and config.rounds == NO_LIMIT and not config.until.seconds:
        raise ConfigError(
            "these faults are spread over the run, whose length is unknown: only the script knows the tokens of a "
            "step; also give rounds or until.seconds",
            code="conflict",
            key="until.tokens",
        )
    return nominal_seconds(config)


def numbered(plan: FaultPlan) -> FaultPlan:
    return replace(plan, faults=tuple(replace(fault, planned=i) for i, fault in enumerate(plan.faults, 1)))


def facts_of(plan: FaultPlan, config: RunConfig, clock: str) -> dict[str, Any]:
    """Return the plan for a tape's header: its source texts, or the faults if these do not give the same plan."""
    facts: dict[str, Any] = {"chaos": plan.chaos, "scenario": plan.scenario}
    if plan.under:
        facts["under"] = plan.under
    is_scenario = bool(plan.scenario) and not plan.under
    if (is_scenario or plan.counts_from_training) and clock != REAL:
        facts["zero"] = "rounds"
    bare = [replace(fault, planned=0) if fault.planned else fault for fault in plan.faults]
    if not _do_texts_give(bare, facts, config, clock):
        every = [vars(fault).items() for fault in bare]
        facts["faults"] = [
            {key: value for key, value in fields if value != _DEFAULTS.get(key, MISSING)} for fields in every
        ]
    return facts


def _do_texts_give(faults: list[Fault], facts: Mapping[str, Any], config: RunConfig, clock: str) -> bool:
    try:
        return faults == list(_from_texts(facts, config, clock).faults)
    except ConfigError:  # the nominal length may be far above the counted one, and so take too many faults
        return False


def plan_clock(facts: Mapping[str, Any], clock: str) -> str:
    """Return `REAL` if the times of a header's plan count from the start of training, else the run's ``clock``.

    In virtual time only scenarios and a run's outages count so; other plans, and all on older tapes, count from launch.
    """
    return REAL if facts.get("zero") == "rounds" else clock


def plan_of(facts: Mapping[str, Any], config: RunConfig, clock: str) -> FaultPlan:
    """Return the plan of faults in a tape's header; raises `ConfigError` if this release cannot read it."""
    try:
        if "faults" not in facts:
            return numbered(_from_texts(facts, config, clock))
        listed = msgspec.convert(facts["faults"], list[Fault])
        return numbered(FaultPlan(tuple(listed), str(facts.get("chaos", "")), str(facts.get("scenario", ""))))
    except (msgspec.ValidationError, ConfigError) as error:
        raise ConfigError(
            f"the plan of faults in the header cannot be read: {error}; --no-faults resumes without it"
        ) from error


def _from_texts(facts: Mapping[str, Any], config: RunConfig, clock: str) -> FaultPlan:
    scenario = str(facts.get("scenario", ""))
    chaos = str(facts.get("chaos", ""))
    plan = FaultPlan()
    if scenario:
        tables = parse_toml(scenario, "scenario").get("fault", [])
        if not isinstance(tables, list):
            raise ConfigError("scenario: fault is not a list of tables")
        plan += FaultPlan(faults_of_tables(tables, "scenario", config), scenario=scenario)
    if chaos:
        # Stored headers rely on this length. One whose faults were drawn for longer lists them.
        plan += parse_chaos(chaos, config, None if clock == REAL else _nominal_s(config))
    return plan


class FaultHistory(msgspec.Struct):
    """Faults in a journal, as far as a resume needs them."""

    injections: int = 0  # number of the last fault
    planned: dict[int, tuple[int, int]] = {}  # how often and when last [ns] a fault was injected, by number in the plan
    lasting: list[Record] = []  # injections of faults that have not ended
    late: list[Record] = []  # injections of late starts
    started: list[int] = []  # processes that have started
    began_ns: int = -1  # start of training

    def note(self, records: Iterable[Record]) -> None:
        """Take the journal's next records."""
        for record in records:
            if record.kind == Kind.FAULT_INJECTED:
                self._injected(record)
            elif record.kind == Kind.FAULT_ENDED:
                self.lasting = [r for r in self.lasting if r.detail["fault"] != record.detail["fault"]]
            elif record.kind == Kind.PROCESS_STARTED and record.peer not in self.started:
                self.started.append(record.peer)
            elif record.kind == Kind.ROUNDS_BEGAN and self.began_ns < 0:
                self.began_ns = record.time_ns

    def _injected(self, record: Record) -> None:
        self.injections = max(self.injections, record.detail["fault"])
        planned = record.detail.get("planned", 0)
        self.planned[planned] = (self.planned.get(planned, (0, 0))[0] + 1, record.time_ns)
        if record.detail.get("effect") and record.reason in LASTING_KINDS:
            self.lasting.append(record)
        elif record.detail.get("effect") and record.reason == "late":
            self.late.append(record)


def rest_of(plan: FaultPlan, history: FaultHistory, config: RunConfig, clock: str) -> RemainingPlan:
    """Return the rest of a plan after the faults in a journal."""
    zero_ns = max(history.began_ns, 0) if clock == REAL else 0
    to_come = []
    for fault in plan.faults:
        count, last_ns = history.planned.get(fault.planned, (0, 0))
        if (left := _left(fault, count, last_ns - zero_ns)) is not None:
            to_come.append(left)
    late = [record for record in history.late if record.peer not in history.started]
    acting = [_in_hand(record, plan, config) for record in (*history.lasting, *late)]
    return RemainingPlan(history.injections, to_come, acting, history.began_ns)


def _left(fault: Fault, count: int, last_ns: int) -> Fault | None:
    """Return what remains of a planned fault after ``count`` injections, None if nothing does."""
    if not count:
        return fault
    if not fault.every_ns or count == fault.times:
        return None
    times = fault.times - count if fault.times else 0
    return replace(fault, at_ns=last_ns + fault.every_ns, at_round=-1, at_merge=-1, times=times)


def _in_hand(record: Record, plan: FaultPlan, config: RunConfig) -> InterruptedFault:
    number = record.detail["fault"]
    planned = record.detail.get("planned", 0)
    fault = plan.faults[planned - 1] if 0 < planned <= len(plan.faults) else injected_fault(record)
    return InterruptedFault(number, replace(fault, seed=seeded(fault, number, config.seed)), record.time_ns)


def without(rest: RemainingPlan) -> RemainingPlan:
    """Return a remaining plan without faults to come, in which faults in progress end at once."""
    return rest._replace(
        to_come=[], acting=[hand._replace(fault=replace(hand.fault, for_ns=1)) for hand in rest.acting]
    )


def has_passed(fault: Fault, now_ns: int, merges: int, round_: int) -> bool:
    """Return whether a fault came due while nothing ran: at a time of the plan's clock, by merges or by rounds."""
    if fault.kind == "late":
        return False
    if fault.at_round >= 0:
        return round_ >= fault.at_round
    return merges >= fault.at_merge if fault.at_merge >= 0 else fault.at_ns <= now_ns


def planned_words(fault: Fault) -> str:
    when = f"{fault.at_ns / 1e9:.3g} s"
    if fault.is_tied:
        when = f"round {fault.at_round}" if fault.at_round >= 0 else f"merge {fault.at_merge}"
    return f"{kind_and_target(fault)} at {when}"


def rest_line(rest: RemainingPlan) -> str:
    """Return a line about the faults that are still to come after a resume, "" if there are none."""
    if not rest.to_come and not rest.acting:
        return ""
    acting = f", {len(rest.acting)} still acting" if rest.acting else ""
    return f"planned faults continue: {len(rest.to_come)} to come{acting} (--no-faults drops them)"


def skipped_line(skipped: list[str]) -> str:
    """Return a line about faults that came due while nothing ran, "" if there are none."""
    if not skipped:
        return ""
    more = f" and {len(skipped) - SKIPPED_NAMED_MAX} more" if len(skipped) > SKIPPED_NAMED_MAX else ""
    return f"skipped, since nothing ran when they were due: {', '.join(skipped[:SKIPPED_NAMED_MAX])}{more}"
