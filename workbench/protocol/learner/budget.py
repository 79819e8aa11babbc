"""A learner under a budget: its place in the learning rate schedule, and when it stops.

See docs/design/protocol.md, "Budgets". `workbench.protocol.syncer.spending` counts the joint steps.
"""

from copy import replace

from workbench.config.length import NO_LIMIT, is_limit
from workbench.protocol.events import StepEnded
from workbench.protocol.learner import reading
from workbench.protocol.learner.state import LearnerCore, LearnerState, SchedulePlace
from workbench.protocol.messages import BudgetNews, SyncerMessage, Welcome
from workbench.protocol.settings import SECOND, BudgetSettings


def note_news(core: LearnerCore, message: SyncerMessage) -> None:
    """Take what a message's header tells about the budget. An idle learner confirms at once that it has stopped."""
    state = core.state
    reading.note_dealt(state, message)
    news = message.budget
    if news is None:
        return

    # A restarted syncer counts anew. Any other message that denies the end has been overtaken.
    was_spent = state.is_budget_spent and not isinstance(message, Welcome)
    if was_spent:
        return
    if not news.step_tokens and isinstance(state.budget_news, BudgetNews):
        news = replace(news, step_tokens=state.budget_news.step_tokens)
    state.budget_news = news
    if state.has_stopped and not isinstance(message, Welcome):
        core.send_metadata()


def note_step(state: LearnerState, event: StepEnded) -> None:
    """Take the tokens of a joint step from the learner's own first step, until the syncer has counted any."""
    news = state.budget_news
    budget = state.fixed.budget
    if isinstance(news, BudgetNews) and isinstance(budget, BudgetSettings) and not news.step_tokens:
        sequences = budget.count_sequences(event.batch, event.accumulation)
        step_tokens = event.tokens * budget.joint_sequences / sequences
        state.budget_news = replace(news, step_tokens=step_tokens)


def _count_joint_steps(state: LearnerState, news: BudgetNews) -> float:
    """Return the joint steps that the run has made, as far as this learner knows."""
    own_steps = state.g if news.is_in_lock_step else state.n
    return own_steps + news.offset


def is_used_up(core: LearnerCore) -> bool:
    """Return whether the budget leaves room for no further step.

    A learner also decides that by its own count and clock, so that it stops even while it does not hear the syncer.
    """
    state = core.state
    news = state.budget_news
    if not isinstance(news, BudgetNews):
        return False
    if news.is_spent or reading.has_run_out(state):
        return True
    if not state.healed:  # a quorum may depend on its first step
        return False

    if _time_share(core) >= 1.0:
        return True
    if state.reading:  # epochs end with their sequences, however many tokens those have
        return False
    return _count_joint_steps(state, news) >= state.fixed.steps_allowed(news.step_tokens)


def _time_share(core: LearnerCore) -> float:
    """Return the share of the budget of time that has passed; 0 without one."""
    until_ns = core.state.fixed.until_ns
    if not until_ns:
        return 0.0
    return core.time_s() * SECOND / until_ns


def spent_share(core: LearnerCore) -> float | None:
    """Return how far the run has come toward its nearest limit, 0 to 1; None in a run without a budget."""
    state = core.state
    news = state.budget_news
    if not isinstance(news, BudgetNews):
        return None
    if news.is_spent:
        return 1.0

    fixed = state.fixed
    shares = [_time_share(core)]
    if fixed.until_tokens:
        shares.append(_count_joint_steps(state, news) * news.step_tokens / fixed.until_tokens)
    if is_limit(fixed.rounds):
        merges = sum(max(version, 0) for version in state.base)
        shares.append(merges / fixed.rounds)
    if isinstance(fixed.budget, BudgetSettings) and fixed.budget.steps_of_rounds:  # declined rounds make no version
        shares.append(state.g / fixed.budget.steps_of_rounds)
    return min(max(shares), 1.0)


def find_schedule_place(core: LearnerCore) -> SchedulePlace | None:
    """Return where the next step reads the learning rate schedule; None in a run without a budget."""
    state = core.state
    news = state.budget_news
    budget = state.fixed.budget
    if not isinstance(news, BudgetNews) or not isinstance(budget, BudgetSettings):
        return None

    step = state.g
    if budget.follows_tokens:
        before = state.schedule_place or SchedulePlace(step=0)
        step = max(round(_count_joint_steps(state, news)), before.step)  # a correction never turns it back
    if not budget.fits_schedule:
        return SchedulePlace(step)

    # For each limit, the length at which `step` is the share of it that is spent. The nearest one counts.
    lengths: list[float] = [state.fixed.steps_allowed(news.step_tokens)]
    time_share = _time_share(core)
    if time_share:
        lengths.append(step / time_share)
    if budget.steps_of_rounds and state.g:
        lengths.append(step * budget.steps_of_rounds / state.g)
    decay_steps = min(lengths)
    if decay_steps >= NO_LIMIT:  # nothing is spent yet, so the length does not matter
        return SchedulePlace(step)
    return SchedulePlace(step, decay_steps=float(max(decay_steps, 1)))
