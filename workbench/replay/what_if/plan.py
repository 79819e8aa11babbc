"""The plan for a question: which route answers it, why, and from which checkpoint.

With ``--from-round`` or changed faults, the tape is read only from the stored machine states shortly before that
checkpoint, and missing durations are drawn from this part. For the time before that, the answer gets a copy of the
journal's bytes and hard links to the tape.

A change of schedule needs to know which messages each learner had received at each point. The answer to a change of
arithmetic with ``--from-round`` does not record that. If you ask a what-if about the schedule of such an answer, the
run is simulated from its start, and the new answer says so.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, TypeVar

import xarray as xr

from workbench.config import RunConfig, from_toml
from workbench.config.aliases import documented_keys
from workbench.config.capabilities import checkpoints_all_state
from workbench.config.combinations import needs_simulation
from workbench.config.keys import slot_of, value_of
from workbench.config.length.conversions import horizon_of
from workbench.errors import ConfigError
from workbench.faults.kinds import Fault
from workbench.protocol.records import SYNCER, Kind, Record
from workbench.protocol.settings import SECOND, check_live_rate, fixed_settings_of, refuse_inherited_state
from workbench.replay.machines import Rerun
from workbench.replay.starting_point import PassedOver
from workbench.replay.stored_checkpoints import RecordedCheckpoint, StoredCheckpoints
from workbench.replay.what_if.changes import (
    DECISION_KEYS,
    SCHEDULE,
    START_KEYS,
    Changes,
    ChildFaults,
    changes_of,
    check_alone,
    check_changes_act,
    check_live,
)
from workbench.replay.what_if.learners import LoopEndMoved
from workbench.replay.what_if.length import has_released_token_schedule
from workbench.replay.what_if.live_changes import steered_among
from workbench.replay.what_if.parent import ParentRun, read_parent
from workbench.replay.what_if.recompute import LearnerDecidesOtherwise, MissingInputs
from workbench.replay.what_if.renumbering import ChangePoint, can_remove, in_force, openings, turn_of
from workbench.reporting.caveat import Caveat
from workbench.tape.checkpoints.machine_states import merges_at_states

Result = TypeVar("Result")

RECOMPUTE = "recompute"
"""For changes of arithmetic, such as the merge rule, the fold or a learning rate. The recorded schedule is kept and
everything is recomputed, which gives one exact answer."""
BRANCH = "branch"
"""For changes of schedule, such as quorum, grace and faults. The state machines run on their recorded inputs until one
acts differently. From there virtual time takes over, with the tape's durations."""
SIMULATE = "simulate"
"""For other settings, a twin, a changed ``late`` fault, another length of a run with a budget, any change to a
parent with gossip, a trigger or a work policy, and any change of schedule under ``virtual.syncer_bandwidth``. Virtual
time runs from the start."""

AFTER_THE_END = "after_the_end"
"""Code of the error for a fork that nothing follows."""
NO_INPUTS = "the tape does not say which messages the learners had received at the fork"
SHARED_LINK = "the tape does not say how far the payloads on the syncer's link had got at the fork"


class ForkOnSharedLink(Exception):
    """A recomputation has left the schedule of a parent from which no world can branch, for `SHARED_LINK`."""


@dataclass(frozen=True)
class WhatIfQuestion:
    """Arguments of `workbench.what_if`. A ``paired`` question is an effect's: it is simulated even without a change.

    In one that ``calibrates``, ``values`` plan the run for another length, and ``without`` holds for both arms.
    """

    values: Mapping[str, Any] = field(default_factory=dict)
    from_round: int | None = None
    without: Sequence[int | str] = ()
    moved: Mapping[int, float] = field(default_factory=dict)
    added: Sequence[Fault] = ()
    resimulate: bool = False
    paired: bool = False
    calibrates: bool = False


@dataclass(frozen=True)
class WhatIfPlan:
    """A question that was checked against its ``parent``, and the ``route`` that answers it for a ``reason``.

    The arithmetic begins at ``checkpoint``, or at the initial weights. The first ``changed_at`` of the parent's records
    stay as they are.
    """

    question: WhatIfQuestion
    parent: ParentRun
    changes: Changes
    faults: ChildFaults
    route: str = ""
    reason: str = ""
    checkpoint: RecordedCheckpoint | None = None
    changed_at: int = 0

    @cached_property
    def turn(self) -> ChangePoint | None:
        """Place from which a change from a round on acts."""
        from_round = self.question.from_round
        return None if from_round is None else turn_of(self.parent, from_round)

    @property
    def config(self) -> RunConfig:
        """Configuration at the start; a change from a round on is requested when that round opens."""
        return self.parent.config if self.turn is not None else self.changes.config

    @property
    def is_changed(self) -> bool:
        return bool(self.changes.values) or self.faults.is_changed

    @property
    def kind(self) -> str:
        """Class of the question: `ARITHMETIC` or `SCHEDULE`."""
        if self.question.resimulate or (self.faults.cut_ns is not None and not self.faults.are_numeric):
            return SCHEDULE
        return self.changes.kind

    @property
    def fork_ns(self) -> int:
        """Time from which the change acts, on the syncer's clock; 0 if it holds for the whole run."""
        if self.turn is not None:
            return self.turn.time_ns
        return 0 if self.changes.values else self.faults.cut_ns or 0

    def policy_caveats(self) -> Iterator[Caveat]:
        """Yield a caveat if the run's work policy sets a key that the question changes."""
        keys = documented_keys(steered_among(self.parent, self.changes.values))
        if not keys or "work" in self.changes.values:
            return
        if self.turn is None:
            yield Caveat("steered", f"the work policy goes on setting {keys}; ask with from_round=1 to overrule it")
        else:
            yield Caveat("steered", f"with the change, the work policy no longer sets {keys}")

    def by_route(self, route: str, reason: str) -> WhatIfPlan:
        return replace(self, route=route, reason=reason)

    def unchanged(self) -> WhatIfPlan:
        """Return the plan for the run as it was, by the same route and from the same checkpoint."""
        changes = changes_of(self.parent.config, {}, self.parent.rules)
        faults = self.faults if self.question.calibrates else ChildFaults.of(self.parent, (), {}, ())
        return replace(self, question=WhatIfQuestion(paired=self.question.paired), changes=changes, faults=faults)


def route_of(plan: WhatIfPlan) -> tuple[str, str]:
    """Return the route and its reason, as far as they are known before anything is computed."""
    route, reason = _choose_route(plan)
    if route == BRANCH and plan.parent.has_shared_link:
        return SIMULATE, SHARED_LINK
    return route, reason


def _choose_route(plan: WhatIfPlan) -> tuple[str, str]:
    question = plan.question
    changes = plan.changes
    faults = plan.faults
    if question.resimulate:
        return SIMULATE, "that was asked for"
    if changes.is_twin:
        return SIMULATE, "another method shares no decision with the recording"
    if has_released_token_schedule(plan.parent.config, plan.parent.rules):
        return SIMULATE, "the learning rates of the run follow the tokens of all its learners"
    if needs_simulation(plan.parent.config):
        return SIMULATE, "a run with gossip, a trigger or a work policy cannot keep its recorded schedule"
    if plan.turn is None and changes.from_start:
        keys = [key for key in changes.values if key in START_KEYS] or list(changes.values)
        return SIMULATE, f"no record shows where a change of {documented_keys(keys)} first matters"
    if any(fault.kind == "late" for fault in (*faults.added, *(removed.fault for removed in faults.removed))):
        return SIMULATE, "a learner starts at another time"
    if question.paired and not plan.fork_ns:
        return SIMULATE, "the change holds for the whole run"
    if question.paired:
        return BRANCH, "both arms go on from the recorded state"
    if plan.kind == SCHEDULE:
        return BRANCH, "the change can alter who is merged, and when"
    if not can_remove(plan.parent.records, faults.removed, faults.kept):
        return BRANCH, "the tape does not show on which values the removed fault acted"
    return RECOMPUTE, "only values change" if plan.is_changed else "nothing changes"


class Planner:
    """Plans for questions about one tape, of which it reads only what they need.

    ``path`` names the run. ``events`` cuts a growing tape, so that several processes see the same. The number of
    an ``expected_checkpoint``, which another process has chosen for the same question, saves one reading of the tape.
    """

    def __init__(
        self, tape: xr.DataTree, path: str, events: int | None = None, expected_checkpoint: int | None = None
    ) -> None:
        self.tape = tape
        self.path = path
        self.events = events
        self._expected_checkpoint = expected_checkpoint
        self._config = from_toml(tape.attrs["config"])
        self._checkpoints = StoredCheckpoints(tape)
        self._parents: dict[int, ParentRun] = {}  # by the merges before their first input

    @cached_property
    def outline(self) -> ParentRun:
        """A short reading of the tape; it has all milestones, and so all faults and changes."""
        on_disk = self._checkpoints.on_disk()
        expected = [checkpoint for checkpoint in on_disk if checkpoint.number == self._expected_checkpoint]
        return self._parent_for(next(iter(expected or on_disk), None))

    def first(self, question: WhatIfQuestion) -> WhatIfPlan:
        """Return the best plan; `ConfigError` for a question that this tape cannot answer."""
        return next(self._from_checkpoints(question), None) or self._plan(question, self._parent_for(None))

    def follow(
        self, question: WhatIfQuestion, attempt: Callable[[WhatIfPlan], Result], from_start: bool = False
    ) -> tuple[Result, tuple[PassedOver, ...]]:
        """Return the result of the first plan that works, and the checkpoints that did not.

        Only the attempt shows that a checkpoint cannot be used, the tape lacks inputs, or a script stops elsewhere.
        With ``from_start`` no checkpoint is tried.
        """
        plans: dict[int, WhatIfPlan] = {}

        def checkpoints() -> Iterator[RecordedCheckpoint]:
            for plan in () if from_start else self._from_checkpoints(question):
                assert plan.checkpoint is not None
                plans[plan.checkpoint.number] = plan
                yield plan.checkpoint

        passed_over: tuple[PassedOver, ...] = ()
        try:
            result, passed_over = self._checkpoints.first_usable(
                checkpoints(), lambda checkpoint: attempt(plans.pop(checkpoint.number))
            )
            if result is None:
                result = attempt(self._plan(question, self._parent_for(None)))
        except LearnerDecidesOtherwise:
            reason = "with the steps that this fold keeps, the learners answer the syncer otherwise"
            result = attempt(self._plan(question, self._parent_for(None)).by_route(SIMULATE, reason))
        except MissingInputs:
            result = attempt(self._plan(question, self._parent_for(None)).by_route(SIMULATE, NO_INPUTS))
        except ForkOnSharedLink:
            result = attempt(self._plan(question, self._parent_for(None)).by_route(SIMULATE, SHARED_LINK))
        except LoopEndMoved:
            reason = "the script leaves its loop at another step"
            result = attempt(self._plan(question, self._parent_for(None)).by_route(SIMULATE, reason))
        return result, passed_over

    def _from_checkpoints(self, question: WhatIfQuestion) -> Iterator[WhatIfPlan]:
        """Yield a plan for each checkpoint that was complete before anything changes, newest first."""
        if not (checkpoints_all_state(self._config) or question.paired):
            return  # only an effect checks whether the missing state matters
        # Stored machines have the parent's settings, so a change from the start needs the whole tape.
        reads_all = bool(question.values) and question.from_round is None
        plan: WhatIfPlan | None = None
        for checkpoint in self._checkpoints.on_disk() if reads_all else self._early_enough(question):
            parent = self._parent_for(None if reads_all else checkpoint)
            if plan is None or plan.parent is not parent:
                plan = self._plan(question, parent)
                if plan.route == SIMULATE:
                    return
            completed = (r.value for r in parent.records[: plan.changed_at] if r.kind == Kind.CHECKPOINT_COMPLETED)
            if checkpoint.number in completed:
                yield replace(plan, checkpoint=checkpoint)

    def _early_enough(self, question: WhatIfQuestion) -> list[RecordedCheckpoint]:
        """Return the checkpoints on disk that began before the change, by the milestones alone."""
        if not (on_disk := self._checkpoints.on_disk()):
            return []
        faults = ChildFaults.of(self.outline, question.without, question.moved, question.added)
        cuts = (r for r in self.outline.records if r.kind == Kind.CHECKPOINT_RECORDED and r.process == SYNCER)
        numbers = {cut.value for cut in cuts if _is_before(cut, question.from_round, faults)}
        return [checkpoint for checkpoint in on_disk if checkpoint.number in numbers]

    def _parent_for(self, checkpoint: RecordedCheckpoint | None) -> ParentRun:
        merges = merges_at_states(self._config, sum(checkpoint.parts[SYNCER].versions)) if checkpoint else 0
        if merges not in self._parents:
            self._parents = {merges: read_parent(self.tape, self.path, merges, self.events)}
        return self._parents[merges]

    def _plan(self, question: WhatIfQuestion, parent: ParentRun) -> WhatIfPlan:
        before = in_force(parent, question.from_round)
        if question.calibrates:  # any other change of rounds keeps the tape's learning rate schedule
            changes = Changes(before.set(dict(question.values)), dict(question.values), SCHEDULE, from_start=True)
        else:
            changes = changes_of(before, question.values, parent.rules)
        check_changes_act(parent, changes, question.added)
        faults = ChildFaults.of(parent, question.without, question.moved, question.added)
        if question.from_round is not None:
            # To take a key from a policy is a change, even at the value that the policy has just given it.
            taken = [slot_of(key) or key for key in steered_among(parent, question.values)]
            changes = changes._replace(values=changes.values | {key: value_of(changes.config, key) for key in taken})
            check_live(changes.values, question.from_round, max((t for _, t in openings(parent.records)), default=-1))
            refuse_inherited_state(before.outer, changes.values, parent.rules)
            check_live_rate(fixed_settings_of(before), before.outer, question.values, parent.header)
            if changes.values or faults.is_changed or not question.paired:
                check_alone(changes.values, faults.is_changed, question.resimulate)
        if faults.added and not changes.values and (faults.cut_ns or 0) >= parent.ended_ns:
            ended_s = (parent.ended_ns - parent.began_ns) / SECOND
            raise ConfigError(f"the added faults come after the end of the tape at {ended_s:.2f} s", code=AFTER_THE_END)
        plan = WhatIfPlan(question, parent, changes, faults)
        plan = plan.by_route(*route_of(plan))
        return plan if plan.route == SIMULATE else replace(plan, changed_at=_changed_at(plan))


def _is_before(cut: Record, from_round: int | None, faults: ChildFaults) -> bool:
    """Return whether the syncer's record of a checkpoint precedes a change."""
    if from_round is not None:
        return bool(cut.detail["round"] < from_round)
    if any(0 <= f.at_round <= cut.detail["round"] or 0 <= f.at_merge <= cut.detail["merges"] for f in faults.added):
        return False
    return faults.is_changed and (faults.cut_ns is None or cut.time_ns < faults.cut_ns)


def _changed_at(plan: WhatIfPlan) -> int:
    """Return how many records have the parent's values for certain; 0 without a change, which tests all of them."""
    parent = plan.parent
    values = plan.changes.values
    if plan.turn is not None:
        return plan.turn.event
    if not plan.is_changed or not values.keys() <= set(DECISION_KEYS):
        return 0
    if horizon_of(plan.config) != horizon_of(parent.config):  # no record of the syncer shows the learning rate
        return 0
    ends = [len(parent.records), *(fault.event for fault in plan.faults.removed if fault.effect)]
    if (cut_ns := plan.faults.cut_ns) is not None:
        placed = zip(parent.positions, parent.inputs, strict=True)
        ends.append(next((event for event, item in placed if item.time_ns >= cut_ns), len(parent.records)))
    if values:
        rerun = Rerun(plan.config, parent.records, closed=False, layouts=parent.layouts)
        ends.append(rerun.run(parent.inputs).compared)
    return min(ends)
