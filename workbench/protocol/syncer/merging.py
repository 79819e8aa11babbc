"""Second half of a round: contributions become a committed version, or the round is skipped."""

from __future__ import annotations

from collections.abc import Mapping
from typing import cast

from workbench.algorithms.custom_parts import RuleFailed, staleness_discount, weighs_by_counts
from workbench.algorithms.logged.collector import pass_on
from workbench.algorithms.logged.entries import get_entries
from workbench.algorithms.topology import TopologyContext, plan_exchange
from workbench.config.combinations import STAR
from workbench.config.registry import read_part
from workbench.config.schema import WITH_MOMENTUM
from workbench.protocol.actions import Merge, Release
from workbench.protocol.details import Detail, MergeDetail
from workbench.protocol.events import CommitDone, MergeDone
from workbench.protocol.records import CODEC, DECLINED, RULE, UNSET, Kind
from workbench.protocol.syncer import (
    admission,
    early_pulls,
    guards,
    late_contributions,
    logged_values,
    outer_rate,
    part_contexts,
    part_states,
    trigger,
    updates,
    weighing,
)
from workbench.protocol.syncer.learner_settings import assignment_of
from workbench.protocol.syncer.state import Contribution, Round, RoundState, SyncerCore


def merge(core: SyncerCore, round_: Round) -> None:
    """Merge the contributions of a round, except those that a guard refuses."""
    guards.refuse_norms(core, round_)
    _order(core, round_)


def _order(core: SyncerCore, round_: Round) -> None:
    """Order the merge of the contributions; skip the round if all weights are zero or a weight rule fails."""
    try:
        _order_weighed(core, round_)
    except RuleFailed as error:
        skip(core, round_, RULE, str(error))


def _order_weighed(core: SyncerCore, round_: Round) -> None:
    state = core.state
    version = state.versions[round_.p]
    learners = sorted(round_.here)  # a float sum depends on its order, which must not be that of arrival
    used = [round_.here[m] for m in learners]
    with logged_values.holding(round_):
        weights, memories = weighing.weigh(core, round_)
    if not learners:  # the quorum arrived, but all of it was refused
        refusals = [why for why in round_.left_out.values() if why in (*guards.REFUSED, CODEC)]
        skip(core, round_, refusals[-1] if refusals else "nonfinite")
        return
    if sum(weights) <= 0.0:
        skip(core, round_, "weights_zero", memories=memories)  # else a rule that begins with 0 would never get further
        return
    if round_.state != RoundState.MERGING:  # it is already if the cosine guard has the merge repeated
        with logged_values.holding(round_):
            outer_rate.follow_schedule(core, round_)
        round_.state = RoundState.MERGING
        round_.merge_at = core.now
        round_.kept_bases = late_contributions.bases_to_keep(state, round_.p)
    round_.merging = learners
    round_.weights = weights
    round_.options = _options(core, round_, used)
    if state.fixed.topology != STAR:
        key = f"topology/{round_.p}"
        with logged_values.holding(round_):
            exchange, memories[key] = _exchange(core, round_, used, part_states.memory(state, key))
        round_.options |= exchange
    round_.options |= part_states.changes(state, memories | trigger.memories(round_))
    settings = {
        "merge": round_.settings.merge,
        "outer": round_.settings.outer,
        "outer_rate": outer_rate.of(round_),
        "outer_momentum": round_.settings.outer_momentum,
        "anchor": state.fixed.anchor,
        "weights": weights,
        "seed": state.fixed.seed,
        **round_.options,
    }
    if not state.flags.keeps_eval_params:
        settings["keeps_eval_params"] = False
    if not state.flags.tells_row_learner:
        settings["tells_row_learner"] = False
    if state.flags.tells_time:
        settings["time_s"] = part_contexts.time_s(core)
    core.out.append(
        Merge(
            round_.t,
            round_.p,
            version + 1,
            learners,
            [c.handle for c in used],
            weights,
            [c.base_version for c in used],
            settings,
            round_.fresh_outer,
            [c.steps for c in used],
            round_.kept_bases,
            updates.gathers(state),
        )
    )


def _options(core: SyncerCore, round_: Round, used: list[Contribution]) -> Detail:
    """Return the settings of a merge that its record has only where they act."""
    state = core.state
    settings = round_.settings
    options: Detail = {} if settings.correct == "none" else {"correct": settings.correct}
    if not state.flags.passes_merge_options:
        return options
    if any(c.base_version < state.versions[round_.p] for c in used):
        options["anchor"] = "base"  # a difference to the current version would undo the outer steps since its base
        fresh_weights = weighing.fresh_weights(core, round_)
        if not weighs_by_counts(settings.weights):
            options["fresh_weights"] = fresh_weights
        scale = staleness_discount(round_.weights, fresh_weights)
        if scale != 1.0:
            options["scale"] = scale
    if settings.outer not in (*WITH_MOMENTUM, "sgd"):  # an optax optimiser may depend on the shapes of tensors
        options["shaped"] = True
    if state.fixed.sends_gradients and state.book.learner.rate_scale != 1.0:
        options["rate_scale"] = state.book.learner.rate_scale
    cut_short = [[m, state.members[m].progress] for m in round_.merging if state.members[m].progress < 1.0]
    if cut_short:
        cast("MergeDetail", options)["progress"] = cut_short
    has_custom_part = any(read_part(value).digest for value in (settings.merge, settings.correct, settings.outer))
    if has_custom_part and state.flags.records_progress:
        options["step"] = part_contexts.global_step(core, round_.t)
        options["elapsed"] = part_contexts.elapsed(core, state.rounds_done)
    if has_custom_part and (time_s := part_contexts.time_s(core)) is not None:
        options["time_s"] = time_s
    return options


def _exchange(core: SyncerCore, round_: Round, used: list[Contribution], memory: bytes) -> tuple[Detail, bytes]:
    """Return the details of an emulated topology (its mixing and the bytes on its links), and its next packed state."""
    state = core.state
    rows = [
        (learner, weight, assignment_of(state, learner).instance, contribution.nbytes)
        for learner, weight, contribution in zip(round_.merging, round_.weights, used, strict=True)
    ]
    ctx = TopologyContext.of(rows, part_contexts.of_round(core, round_, "topology"))
    mixing, traffic, memory = plan_exchange(state.fixed.topology, ctx, memory)
    options: Detail = {"link_bytes": [list(sent) for sent in zip(*traffic, strict=True)]}
    if mixing is not None:
        options["mixing"] = [mixing.params.tolist(), mixing.gradients.tolist(), mixing.pull, mixing.with_momentum]
        if mixing.layers:
            options["mixing"].append(mixing.layers)
    return options, memory


def merge_done(core: SyncerCore, done: MergeDone) -> Round | None:
    """Journal a computed merge, and return its round for the commit; None if it is skipped or repeated."""
    round_ = core.state.rounds.get(done.round)
    if round_ is None or round_.state != RoundState.MERGING:
        return None
    if done.trouble:
        _skip_computed(core, round_, done, RULE)
        return None
    # Cosines are measured by the merge itself, so this guard acts after it, and the rest is merged again.
    if guards.refuse_opposed(core, round_, done):
        _order(core, round_)
        return None
    if not done.finite:
        _skip_computed(core, round_, done, "nonfinite")
        return None
    round_.state = RoundState.COMMITTING
    version = core.state.versions[round_.p] + 1
    used = [round_.here[m] for m in round_.merging]
    flagged = guards.count_merge(
        core.state.members, round_.p, round_.merging, [c.steps for c in used], done.norms, done.cosines
    )
    if (share := done.measures.get("mixed_share")) is not None:  # only the merge knows the sizes of the tensors
        sent = round_.options["link_bytes"]
        round_.options["link_bytes"] = [[round(share * blocking), background] for blocking, background in sent]
    detail = _detail(core, round_, used, done)
    metrics = cast("Detail", done.measures)  # from `algorithms`, which cannot import that type
    if done.resultant is not None:
        detail["resultant"] = done.resultant
    if flagged:
        detail["flagged"] = flagged
    # Record, then commit, then UPDATEs (`commit_done`): a crash at any point loses no merge that a learner has seen.
    core.record(
        Kind.MERGED,
        round=round_.t,
        fragment=round_.p,
        version=version,
        base_version=version - 1,
        tokens=sum(c.tokens for c in used),
        steps=sum(c.steps for c in used),
        digest=done.digest,
        setting=round_.revision,
        reason=round_.settings.merge,
        detail=detail | metrics,
    )
    logged_values.release(core, round_)
    part_states.keep(core.state, detail)
    updates.note_difference(core.state, round_.p, version, metrics)
    outer_rate.log_scheduled(core, round_)
    return round_


def _skip_computed(core: SyncerCore, round_: Round, done: MergeDone, reason: str) -> None:
    """Skip a round whose merge is of no use. What its parts logged is kept, since it may show why."""
    with logged_values.holding(round_):
        pass_on(get_entries(done.measures))
    skip(core, round_, reason, done.trouble)


def _detail(core: SyncerCore, round_: Round, used: list[Contribution], done: MergeDone) -> Detail:
    """Return the details of a merge's record, see `details.MergeDetail`."""
    settings = round_.settings
    reservations = [core.state.members[learner].reserved.get(round_.p) for learner in round_.merging]
    pulled_for = [reservation.round if reservation else round_.t for reservation in reservations]
    return {
        **round_.options,
        **({"pulled_for": pulled_for} if any(reservations) else {}),
        "learners": list(round_.merging),
        "steps_captured": [c.step for c in used],
        "c_steps": [c.steps for c in used],
        "c_tokens": [c.tokens for c in used],
        "weights": round_.weights,
        "base_versions": [c.base_version for c in used],
        "norms": done.norms,
        "cosines": done.cosines,
        "digests": done.digests,
        "norm": done.norm,
        "outer_digest": done.outer_digest,
        "weights_rule": settings.weights,
        "fresh_outer": round_.fresh_outer,
        "outer": settings.outer,
        "outer_rate": outer_rate.of(round_),
        "outer_momentum": settings.outer_momentum,
        "first_ready_ns": round_.first_ready_at,
        "quorum_ns": round_.quorum_at,
        "grace_ns": round_.grace_ended_at,
        "pull_ns": round_.merge_at,
        "merge_ns": core.now,
    }


def commit_done(core: SyncerCore, done: CommitDone) -> None:
    """Handle a committed merge: close the round and send the new version to every connected learner."""
    state = core.state
    round_ = state.rounds.get(done.round)
    if round_ is None or round_.state != RoundState.COMMITTING:
        return
    p = round_.p
    state.versions[p] = done.version
    state.version_rounds[p] = round_.t
    state.outer_revision[p] = round_.revision
    state.merged_at[p] = core.now
    state.merges += 1
    for learner in round_.merging:
        member = state.members[learner]
        member.last_merged[p] = done.version
        member.last_merged_step[p] = round_.here[learner].step
        # a far learner that alone kept the steps of its round trip would outweigh the others with older work
        if p in member.reserved and member.lagging != early_pulls.FAR:
            member.merged_buffered[p] = done.version
    for learner, (blocking, background) in zip(round_.merging, round_.options.get("link_bytes", ()), strict=False):
        state.members[learner].link_bytes[p] = (done.version, (blocking, background))
    core.record(Kind.MERGE_COMMITTED, round=round_.t, fragment=p, version=done.version)
    early_pulls.classify(state, round_)
    admission.count_left_out(core, round_)
    _close(core, round_)  # before the UPDATEs: it ends the reservations for which they would be withheld
    if state.fixed.scripted and state.flags.withholds_last_update and state.rounds_done >= state.fixed.rounds:
        return
    waited = round_.merge_at - round_.enough_at if round_.enough_at != UNSET else 0
    updates.broadcast(core, p, round_.grace_ended_at + waited)  # the wait for more than K is not part of xi_sync


def skip(
    core: SyncerCore, round_: Round, reason: str, line: str = "", memories: Mapping[str, bytes] | None = None
) -> None:
    """Close a round without a merge, and notify its learners.

    ``line`` adds details to the reason, and ``memories`` are packed states of parts that change nevertheless.
    """
    detail: Detail = {"line": line} if line else {}
    detail |= part_states.changes(core.state, memories or {})
    part_states.keep(core.state, detail)
    core.record(Kind.ROUND_SKIPPED, round=round_.t, fragment=round_.p, reason=reason, steps=1, detail=detail)
    logged_values.release(core, round_)
    admission.count_left_out(core, round_)
    _close(core, round_)
    updates.notify(core, round_.t)


def decline(core: SyncerCore, round_: Round) -> None:
    """Close a round for which there is no need. Nobody is left out of it."""
    core.state.declined += 1
    detail = part_states.changes(core.state, trigger.memories(round_))
    core.record(Kind.ROUND_SKIPPED, round=round_.t, fragment=round_.p, reason=DECLINED, steps=1, detail=detail)
    logged_values.release(core, round_)
    part_states.keep(core.state, detail)
    _close(core, round_)
    updates.notify(core, round_.t)


def abort(core: SyncerCore, round_: Round, reason: str) -> None:
    """Close a round that cannot be completed."""
    core.record(Kind.ROUND_ABORTED, round=round_.t, fragment=round_.p, reason=reason)
    logged_values.release(core, round_)
    _close(core, round_)
    updates.notify(core, round_.t)


def _close(core: SyncerCore, round_: Round) -> None:
    for contribution in round_.here.values():
        if contribution.handle >= 0:
            core.out.append(Release(contribution.handle))
    late_contributions.round_closed(core, round_)
    del core.state.rounds[round_.t]
    core.state.renew_closed_below()
