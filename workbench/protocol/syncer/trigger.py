"""Rounds that the ``trigger`` declines (docs/design/protocol.md, "Topology, trigger and work")."""

from copy import replace

import msgspec

from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.rng import sub_seed
from workbench.algorithms.trigger import SUMMARY, SUMMARY_ERROR, SUMMARY_OF, decision_of, reads_drift
from workbench.config.combinations import ALWAYS
from workbench.protocol.records import Record
from workbench.protocol.syncer import loop_end, part_contexts, part_states
from workbench.protocol.syncer.state import Member, Round, SyncerCore


def note_step(member: Member, record: Record) -> None:
    """Keep the summary in a step's record, as the learner's latest for its fragment."""
    metrics = record.detail.get("measures", {})
    if SUMMARY_OF in metrics:
        fragment, base_version = metrics[SUMMARY_OF]
        member.summaries[fragment] = (base_version, metrics.get(SUMMARY, []))
        member.summary_error = metrics.get(SUMMARY_ERROR, "")


def declines_round(core: SyncerCore, round_: Round, admitted: list[Member]) -> bool:
    """Return whether a round ends without a merge; `RuleFailed` if the trigger fails.

    Summaries of other versions are ignored. The round merges if none is left, if a learner's drift is not finite, so
    that the guards see it, or if it is the fragment's last. The trigger's next state waits in the round, so that a
    round that is opened again after a restart does not count twice.
    """
    state = core.state
    rounds_left = state.fixed.rounds - state.rounds_done - sum(t < round_.t for t in state.rounds)
    if state.fixed.trigger == ALWAYS or round_.pulls or rounds_left <= state.fixed.fragments:
        return False
    if loop_end.is_last_round(state, round_.t):
        return False
    for member in admitted:
        if member.summary_error:
            raise RuleFailed(member.summary_error)
    latest = [member.summaries[round_.p] for member in admitted if round_.p in member.summaries]
    summaries = [summary for base_version, summary in latest if base_version == state.versions[round_.p]]
    value = state.fixed.trigger
    if not (summaries and all(summaries)) and reads_drift(value):  # an empty one stands for a drift that is not finite
        return False
    seed = sub_seed(state.fixed.seed, "trigger", round_.p, round_.t)  # by round, since a declined one keeps the version
    round_context = part_contexts.build_round_context(core, round_, slot="trigger")
    ctx = part_contexts.for_steering(core, replace(round_context, seed=seed))
    before = part_states.read_packed_state(state, _key(round_))
    merges, memory = decision_of(value, summaries, ctx, before)
    round_.trigger_memory = msgspec.UNSET if memory == before else memory
    return not merges


def pending_states(round_: Round) -> dict[str, bytes]:
    """Return the packed state that the trigger has once a round is merged or declined, by its key in `part_states`."""
    return {} if round_.trigger_memory is msgspec.UNSET else {_key(round_): round_.trigger_memory}


def _key(round_: Round) -> str:
    return f"trigger/{round_.p}"
