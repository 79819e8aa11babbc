"""Admission of learners to a round, and reports of those that are never merged."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

from workbench.protocol.records import FOREVER, UNSET, Kind, process_of
from workbench.protocol.settings import SECOND, Policy
from workbench.protocol.syncer import any_step_pace, loop_end
from workbench.protocol.syncer.roster import Roster
from workbench.protocol.syncer.state import Member, Round, SyncerCore, SyncerState


def fresh_for_ns(member: Member) -> int:
    """Return the largest age of a METADATA that counts: 3 x the median step, at least 1 s."""
    return max(3 * member.median_ns, SECOND)


def base_fits(state: SyncerState, member: Member, p: int, base: int) -> bool:
    """Return whether work on version ``base`` of fragment ``p`` may enter its next merge."""
    if state.fixed.anchor == "current":
        return base == state.versions[p]
    age = state.versions[p] - base
    # Work on a base from before the learner's last merge holds steps that are merged already.
    return 0 <= age <= state.fixed.anchors_kept and base >= max(member.last_merged[p], 0)


def is_clean(state: SyncerState, member: Member, p: int, now: int) -> bool:
    """Return whether the learner is clean for fragment ``p`` (docs/design/protocol.md, "Who takes part")."""
    return (
        member.connected
        and member.healed
        and not member.quarantined
        and member.c_steps[p] >= 1
        and not member.blocked[p]
        and not member.anew[p]
        and p not in member.reserved
        and base_fits(state, member, p, member.base[p])
        and now - member.metadata_at <= fresh_for_ns(member)
    )


def is_awaited(state: SyncerState, member: Member) -> bool:
    """Return whether rounds in lock step wait for a learner even before it is clean.

    With a period of 1 a learner is clean only at the end of its step, so the first one would be merged alone. Nobody
    waits for a joiner before its first step, except at the start of the run.
    """
    in_lock_step = state.book.policy.grace == "all" and state.book.learner.lead == 0
    if not in_lock_step or not state.flags.awaits_lock_step_learners:
        return False
    is_training = member.healed and not member.stalled
    is_starting = not state.rounds_done and not member.n
    return member.connected and (is_training or is_starting) and not member.quarantined


def why_not(state: SyncerState, member: Member, round_: Round, now: int) -> str:
    """Return why a connected, healed learner is not admitted to a round."""
    p = round_.p
    if member.quarantined:
        return "quarantined"
    if p in member.reserved:
        return "pull_limit"
    if member.anew[p] or not base_fits(state, member, p, member.base[p]):
        return "base_behind"
    if member.c_steps[p] < 1:
        return "no_steps"
    if member.blocked[p]:
        return member.blocked[p]
    if state.book.policy.eligibility == "step":
        return "not_ready"
    return "not_fresh"


def has_reached(state: SyncerState, member: Member, round_: Round) -> bool:
    """Return whether a learner has made the step that a round waits for."""
    return any_step_pace.reached(state, member) >= loop_end.due_step(state, round_)


def fresh(state: SyncerState, member: Member, round_: Round) -> bool:
    """Admit ready learners, and clean ones whose METADATA arrived since the first learner became ready."""
    return has_reached(state, member, round_) or 0 <= round_.first_ready_at <= member.metadata_at


def step(state: SyncerState, member: Member, round_: Round) -> bool:
    """Admit ready learners only."""
    return has_reached(state, member, round_)


def paced(state: SyncerState, member: Member, round_: Round) -> bool:
    """Admit clean learners whose METADATA arrived since the previous merge of the fragment."""
    return member.metadata_at > state.merged_at[round_.p]


ELIGIBILITY: dict[str, Callable[[SyncerState, Member, Round], bool]] = {"fresh": fresh, "step": step, "paced": paced}
"""Rules by name: is a clean learner admitted? The quorum always counts ready learners."""


def pulls_all_clean(state: SyncerState) -> bool:
    """Return whether the end of a grace window also admits the clean learners that ended no step within it.

    Long rounds shrink an adaptive window below one step. Such a learner can answer from its host copy at once, whereas
    the next fold would erase its work.
    """
    policy = state.book.policy
    return (
        state.flags.pulls_all_clean
        and policy.early_pull
        and policy.grace == "adaptive"
        and policy.eligibility == "fresh"
    )


def _pacing_step(state: SyncerState, member: Member) -> int | None:
    is_pacing = member.healed and member.connected and not member.quarantined
    return any_step_pace.reached(state, member) if is_pacing else None


def _near_pacing_step(state: SyncerState, member: Member) -> int | None:
    return None if member.lagging or member.reserved else _pacing_step(state, member)


def pace_step(state: SyncerState, roster: Roster | None = None) -> int:
    """Return the K-th largest g of healed and connected learners without quarantine; UNSET with fewer than K.

    It is no more than the g at which learners that a round can pull make it ready. Behind a faster one with a
    reservation they would have ever more steps to make for each round.
    """
    policy = state.book.policy
    roster = roster or Roster(state)
    pacing = roster.ranking(_pacing_step)
    if len(pacing) < policy.quorum:
        return UNSET
    pace: int = pacing[-policy.quorum][0]
    near: list[tuple[int, int]] = roster.ranking(_near_pacing_step)
    needed = policy.quorum if policy.eligibility == "step" else 1
    if len(near) < needed or not state.flags.near_learners_bound_pace:
        return pace
    return min(pace, near[-needed][0])


def _progressing_step_ns(state: SyncerState, member: Member) -> float | None:
    return member.step_ema if member.connected and not member.stalled and member.step_ema >= 0 else None


def xi_step_ns(state: SyncerState, roster: Roster | None = None) -> float:
    """Return the median over progressing learners of their average step time [ns]."""
    ranking: list[tuple[float, int]] = (roster or Roster(state)).ranking(_progressing_step_ns)
    if not ranking:
        return 0.0
    return (ranking[(len(ranking) - 1) // 2][0] + ranking[len(ranking) // 2][0]) / 2


def adaptive_window_s(
    overlap: int, step_s: float, quorum_s: float, sync_s: float, gamma: float, cap_steps: float
) -> float:
    """Return clamp(gamma (tau xi_step - xi_quorum - xi_sync), 0, cap_steps xi_step) [s], Eq. 3 of arXiv 2604.21428."""
    slack = overlap * step_s - (quorum_s + sync_s)
    return min(max(gamma * slack, 0.0), cap_steps * step_s)


def adaptive_grace(state: SyncerState, roster: Roster | None = None) -> int:
    """Return the share gamma of the time that the overlap leaves, up to a cap in steps."""
    return int(_adaptive_window(state, state.book.policy.grace_cap_steps, roster))


def _adaptive_window(state: SyncerState, cap_steps: float, roster: Roster | None) -> float:
    gamma = state.book.policy.grace_gamma
    step = xi_step_ns(state, roster)
    return adaptive_window_s(state.fixed.overlap, step, state.xi_quorum, state.xi_sync, gamma, cap_steps)


GRACE: dict[str, Callable[..., int]] = {
    "none": lambda state, roster=None: 0,
    "fixed": lambda state, roster=None: int(state.book.policy.grace_s * SECOND),
    "adaptive": adaptive_grace,
    "all": lambda state, roster=None: FOREVER,
}
"""Policies by name: the grace window [ns] of a round with its quorum."""

ROOM = {**GRACE, "adaptive": lambda state, roster=None: int(_adaptive_window(state, state.fixed.overlap, roster))}
"""Policies by name: the time after quorum for which a round with K fragments waits for the others [ns].

It has no cap in steps, which is for learners that are not ready.
"""

PULL_LIMIT_FACTOR = 4
"""Time limit of a pull, as a multiple of the moving average of pulls."""


def pull_limit_ns(state: SyncerState, members: list[Member]) -> int:
    """Return max(4 x EMA of pull, pull_limit_min_s) over the pulled learners, never above the heartbeat limit."""
    longest = max((member.pull_ema for member in members), default=-1.0)
    least = int(state.book.policy.pull_limit_min_s * SECOND)
    return min(max(int(PULL_LIMIT_FACTOR * longest), least), state.fixed.heartbeat_limit_ns)


FAR_STEPS = 0.5
"""Round trip above which a link is slow [steps]."""

CAUSES = {
    "base_differs": "base_behind",
    "update_unfolded": "base_behind",
    "stale": "base_behind",
    "late": "pull_limit",
    "unanswered": "pull_limit",
    "rejoined": "not_fresh",
}
"""Cause behind each reason of a refusal or a drop; other reasons are their own cause."""

REMEDIES = {
    "not_ready": "eligibility = paced",
    "not_fresh": "eligibility = paced, or a larger grace_cap_steps",
    "no_steps": "a larger period, or a smaller batch",
    "base_behind": "a larger max_staleness with early_pull = true, or a larger period",
    "pull_limit": "a larger overlap, or a smaller fragment or codec",
}
"""Remedy for each cause."""

EARLIER_REMEDIES = {**REMEDIES, "base_behind": "anchor = base, or a larger period"}
FIRST_REMEDIES = {**EARLIER_REMEDIES, "pull_limit": "a smaller fragment or codec, or a larger pull_limit_min_s"}
"""Remedies under older rules. A remedy is part of a record, and old runs must replay with equal records."""


def remedy_of(cause: str, policy: Policy, lead: int | None) -> tuple[str, dict[str, Any]]:
    """Return the remedy for a cause under some settings, and the values that it proposes; empty if there is none."""
    if cause in ("not_ready", "not_fresh"):
        return REMEDIES[cause], {"eligibility": "paced"}
    if cause != "base_behind":
        return REMEDIES.get(cause, ""), {}
    if lead is not None:  # then nothing is merged late
        return "a larger period", {}
    # over a narrow link, late merges reach fewer contributions with anchor = base
    bound = {"max_staleness": policy.max_staleness + 1, "anchor": "current"}
    if policy.early_pull:
        return "a larger max_staleness, or a larger period", bound
    return REMEDIES[cause], {**bound, "early_pull": True}


def cause_of(reason: str) -> str:
    """Return the cause behind the reason of a refusal or a drop."""
    return CAUSES.get(reason, reason)


def count_left_out(core: SyncerCore, round_: Round) -> None:
    """Count the learners left out of a closed round, and report them after 2 H rounds in a row."""
    state = core.state
    limit = 2 * state.fixed.period
    merged = set(round_.merging)
    for member in state.members.values():
        if member.learner in merged:
            member.rounds_missed = 0
            member.missed_why = {}
            continue
        if not (member.connected and member.healed) or member.quarantined:
            continue
        cause = _cause(core, round_, member.learner)
        if cause == "not_its_turn":  # with pace = arrivals a merge takes only K learners by design
            continue
        member.rounds_missed += 1
        member.missed_why[cause] = member.missed_why.get(cause, 0) + 1
        if member.rounds_missed >= limit:
            _report(core, member.learner)


def _cause(core: SyncerCore, round_: Round, learner: int) -> str:
    """Return why a learner is not in a round; one that was ready after the end of grace was too late."""
    if learner in round_.here:
        return "round_skipped"
    late = "not_ready" if core.state.book.policy.eligibility == "step" else "not_fresh"
    return cause_of(round_.left_out.get(learner, late))


def _remedy(core: SyncerCore, member: Member, cause: str) -> str:
    """Return the settings that would help a learner; for a slow link, a suitable overlap and period."""
    state = core.state
    policy = core.state.book.policy
    if not state.flags.remedies_measure_link:
        return FIRST_REMEDIES.get(cause, "")
    known = EARLIER_REMEDIES.get(cause, "")
    if state.flags.remedies_name_late_merges:
        known, _ = remedy_of(cause, policy, state.book.learner.lead)
    if cause not in ("pull_limit", "base_behind"):
        return known
    there_and_back, at_least = _link_steps(core, member)
    if there_and_back < FAR_STEPS:
        return known
    if member.lagging:
        age = math.ceil(there_and_back / state.fixed.period)
        bound = f"max_staleness = {max(age, policy.max_staleness + 1)}"
        if state.flags.remedies_name_late_merges and policy.max_staleness > age:
            bound = "a larger period, or a smaller codec"
        return f"{bound}; its link takes {there_and_back:.1f} steps or more there and back"
    overlap = math.ceil((1.5 * there_and_back + 1.0) / (policy.grace_gamma or 1.0))
    period = math.ceil(overlap + there_and_back) + 1
    wanted = []
    if overlap > state.fixed.overlap:
        wanted.append(f"overlap = {overlap}")
    if period > state.fixed.period:
        wanted.append(f"period = {period}")
    if policy.grace not in ("adaptive", "all"):
        wanted.append("grace = adaptive")
    words = "more than " if at_least else ""
    return f"{', '.join(wanted) or known}; its link takes {words}{there_and_back:.1f} steps there and back"


def _link_steps(core: SyncerCore, member: Member) -> tuple[float, bool]:
    """Return the round trip of a learner's link [steps], and whether that is only a lower bound.

    A learner that never answered gets a period as its lower bound: no update arrived within one.
    """
    state = core.state
    step = xi_step_ns(state, core.roster)
    if not step:
        return 0.0, False
    if member.pull_ema >= 0:
        return member.pull_ema / step, False
    if member.send_ema >= 0:
        return member.send_ema / step, False
    if member.step_ema < step * state.fixed.period / 2:  # its steps are too quick to explain the silence
        return float(state.fixed.period), True
    return 0.0, False


def _report(core: SyncerCore, learner: int) -> None:
    member = core.state.members[learner]
    cause = max(sorted(member.missed_why), key=lambda why: member.missed_why[why])
    core.record(
        Kind.LEARNER_STARVED,
        peer=process_of(learner),
        reason=cause,
        steps=member.rounds_missed,
        detail={"causes": dict(member.missed_why), "remedy": _remedy(core, member, cause)},
    )
    member.rounds_missed = 0
    member.missed_why = {}
