"""Guards, which refuse contributions for their content; quarantine; the quorum (docs/design/protocol.md, "Guards").

A guard decides by measured numbers that are part of an input. So equal inputs lead to equal decisions.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import median

from workbench.protocol.actions import Release
from workbench.protocol.details import Detail
from workbench.protocol.events import MergeDone, QuarantineRequested
from workbench.protocol.messages import Join, Message, Metadata
from workbench.protocol.records import CODEC, UNSET, Kind, label_of, process_of
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer import updates
from workbench.protocol.syncer.state import Contribution, Member, PullState, Round, SyncerCore, SyncerState, counted

HEALED = "it has replaced its state"
"""Reason for which the guard releases a learner."""
NORMS_KEPT = 8
"""Number of norms kept for each learner and fragment, from its last merged contributions."""
NORMS_NEEDED = 3
"""Norms that runs without ``guards_first_norms`` need to judge the next one."""
COSINE_LEAST = -0.3
"""Cosine below which a contribution opposes the others."""
ROUNDS_RUNNING = 3
"""Consecutive opposing rounds after which a learner is flagged."""
OTHERS_NEEDED = 2
"""Least number of others: of two opposed contributions it is unknown which is wrong."""
POISON = ("nonfinite", "guard", "shape")
"""Reasons of refusals because of a contribution's content."""
REFUSED = ("nonfinite", "guard")
"""Reasons after which the learner must fold the fragment anew."""


def after_drop(core: SyncerCore, member: Member, round_: Round | None, p: int, reason: str) -> None:
    """Block the learner for the fragment until newer METADATA, or after bad numbers until it is folded anew."""
    if reason == "duplicate":  # the round has dealt with its first answer, and that stands
        return
    member.blocked[p] = reason
    pull = round_.pulls.get(member.learner) if round_ is not None else None
    if round_ is not None and pull is not None and pull.state in (PullState.OUTSTANDING, PullState.ARRIVED):
        pull.state = PullState.DROPPED
        round_.left_out[member.learner] = reason
    if reason == CODEC and round_ is not None:
        round_.guarded.append(member.learner)
    if reason in REFUSED:
        core.state.anew_serial += 1
        member.anew[p] = core.state.anew_serial
        if round_ is not None:
            round_.guarded.append(member.learner)
        updates.enqueue(core, member, p)
    if reason in POISON:
        member.poisonings += 1
        member.suspect = True
        judge_refusals(core, member, p, reason)


def refuse_norms(core: SyncerCore, round_: Round) -> None:
    """Refuse contributions far larger than the others of the round and than the learner's earlier ones.

    A contribution of more local steps may exceed both in proportion: a learner that returns after a suspension or a cut
    has trained for longer. A learner without earlier contributions is compared with the others alone.
    """
    factor = core.state.book.policy.guard_norm
    if not factor:
        return
    here = dict(sorted(round_.here.items()))
    smallest = min((c.norm for c in here.values()), default=0.0)
    for learner, contribution in here.items():
        if contribution.norm <= factor * smallest:  # spares a round of M healthy learners M medians of M norms
            continue
        member = core.state.members[learner]
        own = member.norms.get(round_.p, [])
        if len(here) < 2 or (len(own) < NORMS_NEEDED and not core.state.flags.guards_first_norms):
            continue
        # Both must hold: a learner whose norms are always larger passes, and so does a jump that all learners share.
        if own and not _exceeds(contribution, factor * median(own), median(member.norm_steps[round_.p])):
            continue
        # A norm of 0, as from a learner whose first gradients are still delayed, is no scale to judge by alone.
        others = [c for other, c in here.items() if other != learner and (own or c.norm > 0.0)]
        if not others:
            continue
        of_others = median(c.norm for c in others)
        if _exceeds(contribution, factor * of_others, median(c.steps for c in others)):
            measured: Detail = {"guard": "norm", "norm": contribution.norm, "others": of_others}
            if own:
                measured["own"] = median(own)
            _refuse(core, round_, learner, measured)


def _exceeds(contribution: Contribution, norm_limit: float, steps: float) -> bool:
    """Return whether a norm is above the limit for so many local steps, which rises in proportion to further ones."""
    return contribution.norm > norm_limit * max(1.0, contribution.steps / steps)


def refuse_opposed(core: SyncerCore, round_: Round, done: MergeDone) -> bool:
    """Refuse the most opposed contribution of a flagged learner; return whether there was one.

    The others are then merged anew, and judged by their cosines to each other.
    """
    if not core.state.book.policy.guard_cosine:
        return False
    against = [
        (cosine, learner)
        for learner, cosine in _against(round_.merging, done.cosines)
        if core.state.members[learner].opposed + 1 >= ROUNDS_RUNNING
    ]
    if not against:
        return False
    cosine, learner = min(against)
    member = core.state.members[learner]
    member.opposed += 1
    _refuse(core, round_, learner, {"guard": "cosine", "cosine": cosine, "rounds": member.opposed})
    return True


def count_merge(
    members: dict[int, Member],
    p: int,
    learners: Sequence[int],
    steps: Sequence[int],
    norms: Sequence[float],
    cosines: Sequence[float],
) -> list[int]:
    """Keep norms and local steps of merged contributions, and count opposed ones; return flagged learners."""
    against = dict(_against(learners, cosines))
    for learner, num_steps, norm in zip(learners, steps, norms, strict=True):
        member = members[learner]
        member.poisonings = member.relapses = 0
        member.suspect = False
        if 0.0 < norm < math.inf:
            member.norms[p] = [*member.norms.get(p, []), norm][-NORMS_KEPT:]
            member.norm_steps[p] = [*member.norm_steps.get(p, []), num_steps][-NORMS_KEPT:]
        if len(learners) > OTHERS_NEEDED:
            member.opposed = member.opposed + 1 if learner in against else 0
    return [learner for learner in learners if members[learner].opposed >= ROUNDS_RUNNING]


def count_refusal(member: Member, reason: str, detail: Detail) -> None:
    """Count a refusal as recorded in a journal."""
    member.poisonings += reason in POISON
    member.suspect |= reason in POISON
    member.opposed += detail.get("guard") == "cosine"


def _against(learners: Sequence[int], cosines: Sequence[float]) -> list[tuple[int, float]]:
    """Return the learners whose contributions oppose the mean of the others; none if there are too few others."""
    if len(learners) <= OTHERS_NEEDED:
        return []
    return [(m, cosine) for m, cosine in zip(learners, cosines, strict=True) if cosine < COSINE_LEAST]


def _refuse(core: SyncerCore, round_: Round, learner: int, measured: Detail) -> None:
    """Refuse a contribution that has arrived; its learner folds the fragment anew."""
    contribution = round_.here.pop(learner)
    core.record(
        Kind.FRAGMENT_DROPPED,
        peer=process_of(learner),
        round=round_.t,
        fragment=round_.p,
        reason="guard",
        detail=measured,
        **counted(contribution),
    )
    if contribution.handle >= 0:
        core.out.append(Release(contribution.handle))
    after_drop(core, core.state.members[learner], round_, round_.p, "guard")


FOREIGN = "fragments"
"""Reason of the END that sends such a process away."""


def misfit(message: Join | Metadata, fragments: int) -> str:
    """Return what does not fit a run with this many fragments, as one line; "" if everything does."""
    lists = {"base": message.base, "c_steps": message.c_steps, "c_tokens": message.c_tokens}
    wrong = [f"{name} has {len(values)}" for name, values in lists.items() if len(values) != fragments]
    what = type(message).__name__.upper()
    return f"{what} of another run: {', '.join(wrong)} entries, the run {fragments} fragments" if wrong else ""


def refuse_misfit(core: SyncerCore, connection: int, message: Message) -> bool:
    """Refuse a message that does not fit, and record the reason; a process that wants to join with it is sent away."""
    if not isinstance(message, Join | Metadata):
        return False
    why = misfit(message, core.state.fixed.fragments)
    if not why:
        return False
    core.record(Kind.MESSAGE_REFUSED, peer=process_of(message.learner), reason=why)
    if isinstance(message, Join):
        core.dismiss(connection, FOREIGN)
    return True


GUARD = "guard"
"""Author of a quarantine by a guard."""
RELAPSES_MAX = 16
"""Number of relapses after which the wait before the next attempt no longer doubles."""


def judge_refusals(core: SyncerCore, member: Member, p: int, reason: str) -> None:
    """Quarantine a learner after `quarantine_after` refusals in a row, or after one if it was quarantined before."""
    limit = core.state.book.policy.quarantine_after
    if limit and not member.quarantined and (member.poisonings >= limit or member.relapses):
        why = f"{member.poisonings} contributions in a row refused, the last as {reason}"
        if member.relapses:
            why = f"refused as {reason} after its return"
        seq = _quarantine(core, member, True, GUARD, why, p)
        if core.state.flags.quarantine_renews_state:
            keep_out(core.state, member, p, member.n, seq)
            updates.enqueue(core, member, p)


def keep_out(state: SyncerState, member: Member, p: int, step: int, number: int) -> None:
    """Keep a learner in quarantine until it has replaced its state; ``number`` identifies this renewal.

    The request is sent with an UPDATE of fragment ``p``. The learner must fold that fragment anew, so the UPDATE is
    repeated until it has arrived.
    """
    member.kept_since = step
    member.renewal = number
    member.relapses += 1
    state.anew_serial += 1
    member.anew[p] = state.anew_serial


def note_renewal(member: Member) -> None:
    """Note that a learner has replaced its state, or is another process."""
    member.renewal = 0


def release_renewed(core: SyncerCore, member: Member) -> None:
    """Release a learner that the guard quarantined, once it is healthy again and has made enough steps."""
    if not member.quarantined or member.kept_since == UNSET or member.renewal or not member.healed:
        return
    # Exponential back-off for a learner that is refused again after each return: 0, H, 3 H, 7 H steps.
    steps = core.state.fixed.period * (2 ** min(member.relapses - 1, RELAPSES_MAX) - 1)
    if member.n >= member.kept_since + steps:
        _quarantine(core, member, False, GUARD, HEALED)


def quarantine_asked(core: SyncerCore, event: QuarantineRequested) -> None:
    member = core.state.members.get(event.learner)
    label = label_of(process_of(event.learner))
    why_not = ""
    if member is None:
        why_not = f"{label} has not joined; nothing to quarantine"
    elif member.quarantined == event.quarantined:
        why_not = f"{label} is quarantined already" if event.quarantined else f"{label} is not quarantined"
    if why_not or member is None:
        detail: Detail = {"values": {"quarantined": event.quarantined}, "who": event.who}
        core.record(Kind.SETTING_REFUSED, reason=why_not, detail=detail)
    else:
        _quarantine(core, member, event.quarantined, event.who, "asked for" if event.quarantined else "")


def set_quarantined(member: Member, quarantined: bool, who: str) -> None:
    """Apply a recorded quarantine or release. After a manual release, earlier relapses are forgotten."""
    if who != GUARD:
        member.relapses = 0
    member.quarantined = quarantined
    member.poisonings = 0
    member.kept_since = UNSET
    member.renewal = 0


def _quarantine(core: SyncerCore, member: Member, quarantined: bool, who: str, why: str = "", p: int = -1) -> int:
    set_quarantined(member, quarantined, who)
    # Fragment and step are recorded so that a restarted syncer can repeat `keep_out`.
    by_guard = who == GUARD and core.state.flags.quarantine_renews_state
    seq = core.record(
        Kind.SETTING_CHANGED,
        setting=core.state.book.revision,
        peer=process_of(member.learner),
        fragment=p if by_guard else -1,
        step=member.n if by_guard else -1,
        reason=why,
        detail={"values": {"quarantined": quarantined}, "who": who},
    )
    judge_quorum(core)
    return seq


SHORT_LIMIT_NS = 3 * SECOND // 4
"""Delay before a missing quorum is recorded while learners are still starting."""


def expect_quorum(core: SyncerCore) -> None:
    """Check the quorum before rounds begin; since learners arrive one by one, only a lasting lack is reported."""
    state = core.state
    if state.began or state.ending or not state.members:
        return
    if len(core.possible()) >= state.book.policy.quorum:
        state.short_since = UNSET
    elif state.short_since == UNSET:
        state.short_since = core.now
    elif core.now >= state.short_since + SHORT_LIMIT_NS:
        judge_quorum(core, late=True)


def expected_learners(state: SyncerState) -> list[int]:
    """Return the present learners of the run: first and added ones, without removed ones."""
    return [m for m in (*range(state.fixed.learners), *state.added) if m not in state.removed]


def quarantined_learners(state: SyncerState) -> list[int]:
    return [m for m in expected_learners(state) if m in state.members and state.members[m].quarantined]


def judge_quorum(core: SyncerCore, late: bool = False) -> None:
    """Record when fewer than K learners can become ready, and when that is over.

    Before rounds begin, this is only recorded when it is ``late`` (`expect_quorum`).
    """
    state = core.state
    possible = core.possible()
    quorum = state.book.policy.quorum
    if state.ending or not (state.began or state.quorum_lost or late):
        return
    if len(possible) < quorum and not state.quorum_lost:
        state.quorum_lost = True
        present = {m.learner for m in possible}
        missing = [label_of(process_of(m)) for m in expected_learners(state) if m not in present]
        kept_out = [label_of(process_of(m)) for m in quarantined_learners(state)]
        detail: Detail = {"missing": missing}
        if kept_out:
            detail["quarantined"] = kept_out
        why = "quarantined" if kept_out else ""
        core.record(Kind.QUORUM_LOST, value=float(len(possible)), steps=quorum, reason=why, detail=detail)
    elif len(possible) >= quorum and state.quorum_lost:
        state.quorum_lost = False
        core.record(Kind.QUORUM_REGAINED, value=float(len(possible)), steps=quorum)
