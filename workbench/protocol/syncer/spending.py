"""The work that a run has spent of its budget (docs/design/protocol.md, "Budgets").

A *joint step* is the work of one step of all learners, with the configured batch. The syncer counts the sequences and
tokens of the steps in the journal. So it knows how many joint steps are done, and how many tokens one of them has.
Learners read their learning rate schedule by that count, and begin no step beyond the budget.
"""

from collections.abc import Iterator

from workbench.protocol.messages import Beat
from workbench.protocol.records import Record
from workbench.protocol.syncer.state import LastStep, Member, Spending, SyncerCore, SyncerState

DRIFT_STEPS_MAX = 1.0
"""Error of a learner's own count of joint steps above which the syncer corrects it at once."""
LAST_STEPS = 4
"""Joint steps before the end of a budget in which every step of a learner is answered with the count."""


def note_step(state: SyncerState, member: Member, record: Record) -> None:
    """Count a step that enters the journal."""
    budget = state.budget
    if budget is None:
        return

    detail = record.detail
    sequences = budget.count_sequences(detail["batch"], detail["accumulation"])
    spending = state.spending or Spending()
    spending.sequences += sequences
    spending.largest_step = max(spending.largest_step, record.tokens)
    state.spending = spending

    before = member.counted_step or LastStep()
    member.counted_step = LastStep(
        tokens=record.tokens,
        global_step=record.global_step + 1,
        schedule_step=record.global_step + detail.get("schedule_offset", 0),
        decay_steps=detail.get("decay_steps", 0.0),
        total_tokens=before.total_tokens + record.tokens,
        total_sequences=before.total_sequences + sequences,
    )


def update(state: SyncerState) -> None:
    """Derive from the counts what the headers of messages tell the learners."""
    budget = state.budget
    spending = state.spending
    if budget is None or not isinstance(spending, Spending) or not state.fixed.until_tokens:
        return

    spending.step_tokens = state.tokens_made * budget.joint_sequences / spending.sequences
    if not state.is_in_lock_step:
        return
    global_steps = [last.global_step for _, last in _training_members(state)]
    if not global_steps:  # after a restart nobody is connected yet
        counted = (member.counted_step for member in state.members.values())
        global_steps = [max((last.global_step for last in counted if isinstance(last, LastStep)), default=0)]
    mean_global_step = sum(global_steps) / len(global_steps)
    spending.lock_step_offset = round(state.joint_steps - mean_global_step)


def _training_members(state: SyncerState) -> Iterator[tuple[Member, LastStep]]:
    """Yield the learners that are making steps, each with its last one."""
    for member in state.members.values():
        is_training = member.connected and member.healed and not member.stalled
        if is_training and isinstance(member.counted_step, LastStep):
            yield member, member.counted_step


def are_tokens_committed(state: SyncerState) -> bool:
    """Return whether the tokens are used up by the steps that are done, together with those that are sure to be."""
    until_tokens = state.fixed.until_tokens
    spending = state.spending
    if not until_tokens or not isinstance(spending, Spending):
        return False

    is_far_from_end = state.tokens_made + len(state.members) * spending.largest_step < until_tokens
    if is_far_from_end and not state.is_in_lock_step:  # this spares most inputs a pass over all learners
        return False

    training = list(_training_members(state))
    if not state.is_in_lock_step:  # each learner has begun its next step, and will finish it
        return state.tokens_made + sum(last.tokens for _, last in training) >= until_tokens

    # They stop by themselves. Rounding may leave the tokens short of the budget by less than a joint step.
    steps_allowed = state.fixed.steps_allowed(spending.step_tokens)
    return bool(training) and all(member.g + spending.lock_step_offset >= steps_allowed for member, _ in training)


def correct_count(core: SyncerCore, member: Member) -> None:
    """After a learner's step, tell it the joint steps if its own count has drifted, or must now be exact.

    Between two messages a learner counts each of its steps as a joint one, which is right only at equal speeds.
    """
    state = core.state
    budget = state.budget
    spending = state.spending
    last = member.counted_step
    if budget is None or not budget.joint_sequences or not isinstance(spending, Spending) or state.closing:
        return

    steps_left = state.fixed.steps_allowed(spending.step_tokens) - state.joint_steps
    has_drifted = False
    if isinstance(last, LastStep) and budget.follows_tokens and not state.is_in_lock_step:
        has_drifted = abs(last.schedule_step + 1 - state.joint_steps) > DRIFT_STEPS_MAX
    if has_drifted or steps_left < LAST_STEPS:
        core.send(member, Beat)


def add_steps_before_part(at_checkpoint: SyncerState, member: Member) -> None:
    """Add to the state at a checkpoint the steps that a learner has made since, before it took its own part.

    A resume keeps those steps, so they stay spent.
    """
    now = member.counted_step
    if at_checkpoint.budget is None or not isinstance(now, LastStep):
        return

    member_then = at_checkpoint.member(member.learner)
    then = member_then.counted_step or LastStep()
    spending = at_checkpoint.spending or Spending()
    spending.sequences += now.total_sequences - then.total_sequences
    at_checkpoint.spending = spending
    if at_checkpoint.fixed.until_tokens:
        at_checkpoint.tokens_made += now.total_tokens - then.total_tokens
    member_then.counted_step = now
