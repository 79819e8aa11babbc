"""Fragments of a learner: answers to PULLs, and UPDATEs folded into its state."""

from __future__ import annotations

from workbench.algorithms.kept_steps import find_kept_steps
from workbench.algorithms.logged.entries import with_entries
from workbench.config.registry import read_part
from workbench.protocol.actions import Capture, Fold, ForgetCapture, Publish, Release
from workbench.protocol.details import Detail
from workbench.protocol.events import Captured
from workbench.protocol.learner import due_copies, host_copies, state_copy
from workbench.protocol.learner.state import CapturedCopy, LearnerCore, PendingUpdate
from workbench.protocol.learner.state_copy import is_behind, note_in_flight
from workbench.protocol.messages import BULK, Fragment, Pull, Refused, Update
from workbench.protocol.records import CODEC, KEPT_ALPHA, SYNCER, UNKNOWN_ALPHA, Kind, keeps_steps
from workbench.protocol.settings import LearnerSettings


def update_came(core: LearnerCore, message: Update) -> None:
    """Keep an update until it is folded; the newest replaces a waiting one, older ones are ignored."""
    state = core.state
    p = message.fragment
    if state.parting is not None and message.last_merged_step >= state.parting.step and p in state.parting.left:
        state.parting.left.remove(p)
    # An UPDATE behind a MARKER was sent after the syncer's checkpoint, so it must not touch the learner's, not even g.
    behind = state.cut is not None and is_behind(state, BULK)
    global_step = message.global_step or state.fixed.global_step(message.round)
    if behind and state.cut is not None:
        state.cut.g_behind = max(state.cut.g_behind, global_step)
    else:
        state.g_seen = max(state.g_seen, global_step)
        note_in_flight(state, p, message.version, message.round)
    waiting = state.inbox.get(p)
    newest = max(state.base[p], waiting.version if waiting else -1)
    if message.renewal > state.renewal:
        state.renewal = message.renewal
        state_copy.note_unsound(core, sound=False)
    anew_known = max(state.anew_seen[p], waiting.anew if waiting else 0)
    # The syncer repeats UPDATEs. A known version counts only with a new request to fold it anew.
    if message.version <= newest and message.anew <= anew_known:
        if message.handle >= 0:
            core.out.append(Release(message.handle))
        return
    if waiting is not None:
        if waiting.handle >= 0:
            core.out.append(Release(waiting.handle))
        del state.inbox[p]  # so that the newer one goes to the end: folds follow the order of arrival
    anew = max(message.anew, waiting.anew if waiting else 0)
    state.inbox[p] = PendingUpdate(
        message.version,
        message.round,
        message.last_merged,
        message.last_merged_step,
        anew if anew > state.anew_seen[p] else 0,
        message.handle,
        message.origin,
        message.clock,
        behind=behind,
        carry=message.carry,
    )


def acknowledge_contributions(core: LearnerCore) -> None:
    """Handle the acknowledgements in waiting updates: each has the last merged contribution to its fragment."""
    state = core.state
    for p, update in state.inbox.items():
        if update.acknowledged or update.behind:
            continue
        update.acknowledged = True
        core.merge_clock(update.clock)
        for copy in state.captures.get(p, ()):
            if copy.decided or not copy.sent:
                continue
            taken = copy.step == update.last_merged_step and update.last_merged > copy.base_version
            if taken or _cannot_be_taken(core, copy, update):
                copy.decided = True
                copy.taken = taken
                core.record(
                    Kind.CONTRIBUTION_ACKNOWLEDGED,
                    cause=(SYNCER, update.origin),
                    fragment=p,
                    round=copy.round,
                    step=copy.step,
                    version=update.version,
                    value=1.0 if taken else 0.0,
                )


def _cannot_be_taken(core: LearnerCore, copy: CapturedCopy, update: PendingUpdate) -> bool:
    """Return whether a copy can no longer be merged: a later one was, or the version has moved on."""
    fixed = core.state.fixed
    kept = 0 if fixed.anchor == "current" else fixed.anchors_kept
    return update.last_merged_step > copy.step or update.version > copy.base_version + kept


def fold_due(core: LearnerCore) -> None:
    """Fold due updates in order of arrival, each with a reset of counters and host copy."""
    state = core.state
    for p in list(state.inbox):
        update = state.inbox[p]
        if _is_due(core, p, update):
            del state.inbox[p]
            _fold(core, p, update)
    state.g = max(state.g, state.g_seen)


def _is_due(core: LearnerCore, p: int, update: PendingUpdate) -> bool:
    fixed = core.state.fixed
    if update.behind:
        return False
    if fixed.fold_at == "receipt" or core.state.base[p] < 0 or update.anew or core.state.has_ended_loop is True:
        return True
    return max(core.state.g, core.state.g_seen) >= update.round + fixed.overlap


def _fold(core: LearnerCore, p: int, update: PendingUpdate) -> None:
    state = core.state
    copies = state.captures.get(p, [])
    included = update.last_merged > state.base[p]
    # The reference is the learner's own copy that this update contains; a delay-corrected fold keeps the steps since.
    merged_copies = (c for c in copies if included and c.step == update.last_merged_step and not c.before_renewal)
    reference = next(merged_copies, None)
    reference_step = -1 if reference is None else reference.step
    detail: Detail = {"reference": reference_step, "included": int(included), "anew": update.anew}
    detail |= _marks(core, p, update, reference)
    rule, alpha = rule_of(state.settings, state.base[p], update.anew, detail, state.flags.counts_kept_steps)
    time_s = core.time_for(rule)
    if time_s is not None:
        detail["time_s"] = time_s
    core.out.append(Fold(p, update.version, update.handle, rule, alpha, reference_step, state.g, time_s))
    core.record(
        Kind.UPDATE_FOLDED,
        cause=(SYNCER, update.origin),
        fragment=p,
        round=update.round,
        version=update.version,
        base_version=state.base[p],
        step=state.n,
        global_step=state.g,
        steps=state.c_steps[p],
        tokens=state.c_tokens[p],
        value=alpha,
        reason=rule,
        detail=detail,
    )
    since = None
    if reference is not None:
        since = (state.n - reference.step, state.total_tokens - reference.total_tokens)
    counters = counters_after(rule, state.c_steps[p], state.c_tokens[p], since, alpha)
    state.c_steps[p], state.c_tokens[p] = counters
    state.base[p] = update.version
    state.due.pop(p, None)
    if state.settings.lead is not None and update.round >= state.closed_below:
        state.closed.append(update.round)
    state.anew_seen[p] = max(state.anew_seen[p], update.anew)
    state.published.c_steps[p] = state.c_steps[p]
    state.published.c_tokens[p] = state.c_tokens[p]
    core.out.append(Publish(p))
    if update.handle >= 0:
        core.out.append(Release(update.handle))
    # Only now: the fold above may have needed one of them as its reference.
    for copy in [copy for copy in copies if copy.decided]:
        forget(core, p, copy)


def _marks(core: LearnerCore, p: int, update: PendingUpdate, reference: CapturedCopy | None) -> Detail:
    """Return the facts about a fold's reference that change its rule, as its record has them."""
    if reference is None or not core.state.flags.adapts_fold_to_reference:
        return {}
    if reference.base_version != core.state.base[p]:
        return {"rebased": 1}
    return {"carry": 1} if update.carry else {}


def rule_of(
    settings: LearnerSettings, base: int, anew: int, marks: Detail | None = None, counts_kept_steps: bool = True
) -> tuple[str, float]:
    """Return fold rule and alpha: without a base, or if a new fold was requested, it is always an overwrite.

    ``marks`` is the detail of the fold's record, and ``counts_kept_steps`` the flag of the run's rules.
    """
    rule = settings.fold
    marks = marks or {}
    if base < 0 or anew:
        rule = "overwrite"
    elif rule == "overwrite" and marks.get("carry"):
        rule = "delay_corrected"
    elif rule == "delay_corrected" and marks.get("rebased"):
        rule = "overwrite"  # the change since the reference holds an outer step, which the update has too
    elif read_part(rule).digest:
        return rule, _custom_alpha(rule, marks) if counts_kept_steps else UNKNOWN_ALPHA
    return rule, settings.fold_alpha if rule == "blend" else 0.0


def _custom_alpha(rule: str, marks: Detail) -> float:
    """Return the value of a custom fold's record, which says what becomes of the learner's steps."""
    kept = find_kept_steps(rule)
    has_sent = marks.get("reference", -1) >= 0
    is_kept = kept.since_sent if has_sent else kept.since_base
    if not is_kept:
        return UNKNOWN_ALPHA
    return 0.0 if marks.get("rebased") else KEPT_ALPHA  # an overwrite, for the same reason as with delay_corrected


def counters_after(
    rule: str, steps: int, tokens: int, since_reference: tuple[int, int] | None, alpha: float = 0.0
) -> tuple[int, int]:
    """Return the learner's own steps and tokens in a fragment after a fold.

    They are zero, except after a fold that `keeps_steps`: then they are those ``since_reference``, the merged copy, or
    since the base (None). A copy may be older than the last reset (the rule was changed live); then nothing before the
    reset counts.
    """
    if not keeps_steps(rule, alpha):
        return 0, 0
    if since_reference is None:
        return steps, tokens
    return min(steps, since_reference[0]), min(tokens, since_reference[1])


def forget(core: LearnerCore, p: int, copy: CapturedCopy) -> None:
    """Forget a captured copy, unless another capture after the same local step still needs it."""
    copies = core.state.captures[p]
    copies[:] = [c for c in copies if c is not copy]
    if not any(c.step == copy.step for c in copies):
        core.out.append(ForgetCapture(p, copy.step, copy.taken))
    if not copies:
        del core.state.captures[p]


def on_pull(core: LearnerCore, message: Pull) -> None:
    """Answer a PULL from the host copy or the round's own, or refuse it; an early one, or one of a script, may wait."""
    state = core.state
    state.deferred.pop(message.fragment, None)  # the syncer has given that one up
    if state.fixed.scripted and not message.min_steps and message.round > state.g:
        state.is_pulled_early = True
    if _must_wait(core, message):
        state.deferred[message.fragment] = (message, core.now)
    else:
        _answer(core, message)


def answer_deferred(core: LearnerCore) -> None:
    """Answer the waiting PULLs after this boundary's folds; early ones if their base and steps are there."""
    state = core.state
    for p, (message, arrived_at) in list(state.deferred.items()):
        if state.welcomed and not _must_wait(core, message):
            del state.deferred[p]
            _answer(core, message, core.now - arrived_at)


def _must_wait(core: LearnerCore, message: Pull) -> bool:
    state = core.state
    p = message.fragment
    is_readable = host_copies.is_readable(state, p) or due_copies.asked_for(state, message) is not None
    if not is_readable and not _why_refuse(core, message):
        return True
    if not message.min_steps or state.base[p] > message.base_version:
        return False
    has_further_steps = state.parting is None and state.has_ended_loop is not True
    min_steps = message.min_steps if has_further_steps else 1  # else it hands in what it has
    return bool(_why_refuse(core, message)) or state.published.c_steps[p] < min_steps


def _answer(core: LearnerCore, message: Pull, deferred_ns: int = 0) -> None:
    state = core.state
    p = message.fragment
    published = state.published  # a step may be in progress, so the counters must be those of the host copy
    copy = CapturedCopy(
        message.round,
        published.n,
        state.base[p],
        published.c_steps[p],
        published.c_tokens[p],
        published.total_tokens,
        message.codec,
        (SYNCER, message.origin),
        early=message.min_steps > 0,
        deferred_ns=deferred_ns,
    )
    if reason := _why_refuse(core, message):
        _refuse(core, p, copy, reason)
        return
    if (due := due_copies.asked_for(state, message)) is not None:  # no fold has reset the counters since then
        copy.steps -= copy.step - due.step
        copy.tokens -= copy.total_tokens - due.total_tokens
        copy.step = due.step
        copy.total_tokens = due.total_tokens
    state.captures.setdefault(p, []).append(copy)
    time_s = core.time_for(message.codec)
    if time_s is not None:
        copy.time_s = time_s
    core.out.append(Capture(message.round, p, copy.step, message.codec, time_s))


def _why_refuse(core: LearnerCore, message: Pull) -> str:
    state = core.state
    p = message.fragment
    if state.adopting is not None:
        return "no_steps"
    if p in state.inbox:
        return "update_unfolded"
    if state.base[p] != message.base_version:
        return "base_differs"
    if state.published.c_steps[p] < 1 or (state.has_ended_loop is True and not state.published.c_tokens[p]):
        return "no_steps"
    return ""


def _refuse(core: LearnerCore, p: int, copy: CapturedCopy, reason: str, line: str = "") -> None:
    """Refuse the PULL that asked for ``copy``; ``line`` adds details to the reason."""
    state = core.state
    origin = core.record(
        Kind.PULL_REFUSED,
        cause=copy.cause,
        fragment=p,
        round=copy.round,
        base_version=state.base[p],
        reason=reason,
        detail=({"line": line} if line else {}) | _deferral(copy),
    )
    core.send(
        Refused,
        bulk=True,
        round=copy.round,
        fragment=p,
        reason=reason,
        origin=origin,
        early=copy.early,
        deferred_ns=copy.deferred_ns,
    )


def _deferral(copy: CapturedCopy) -> Detail:
    return {"deferred_ns": copy.deferred_ns} if copy.deferred_ns else {}


def on_captured(core: LearnerCore, event: Captured) -> None:
    """Record a finished capture, then send it; without a syncer it is dropped."""
    state = core.state
    p = event.fragment
    state_copy.note_unsound(core, event.sound)
    copy = next((c for c in state.captures.get(p, ()) if c.round == event.round and not c.sent), None)
    if copy is None or not state.welcomed or event.trouble:
        if event.handle >= 0:
            core.out.append(Release(event.handle))
        if copy is not None:
            forget(core, p, copy)
            if state.welcomed:
                _refuse(core, p, copy, CODEC, event.trouble)
        return
    copy.sent = True
    detail: Detail = {"bytes": event.nbytes, **_deferral(copy)}
    if isinstance(copy.time_s, float):
        detail["time_s"] = copy.time_s
    counted = {name: getattr(copy, name) for name in ("round", "base_version", "step", "steps", "tokens")}
    origin = core.record(
        Kind.FRAGMENT_CAPTURED,
        cause=copy.cause,
        fragment=p,
        reason=copy.codec,
        digest=event.digest,
        value=event.error,
        detail=with_entries(detail, event.logged or ()),
        **counted,
    )
    payload = {"digest": event.digest, "nbytes": event.nbytes, "handle": event.handle, "captured_ns": core.now}
    core.send(
        Fragment,
        bulk=True,
        fragment=p,
        origin=origin,
        codec=copy.codec,
        early=copy.early,
        deferred_ns=copy.deferred_ns,
        **counted,
        **payload,
    )
