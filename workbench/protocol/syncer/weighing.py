"""Weights of a round's contributions, by the rule in the setting ``weights``.

The default is that of the paper, w = tokens x (tokens / steps) (arXiv 2604.21428, Section 3.2). A custom rule may keep
a state for each fragment and learner.
"""

from typing import NamedTuple

import msgspec

from workbench.algorithms.custom_parts import call_weights, weighs_by_counts, weight_rule
from workbench.algorithms.logged.collector import LogCollector, separate_call
from workbench.config.registry import read_part
from workbench.protocol.syncer import part_contexts, part_states
from workbench.protocol.syncer.state import Round, SyncerCore

NO_RULE_STATE = b""
"""Packed state of a rule that has none, as `part_states` stores it."""


class RoundWeights(NamedTuple):
    """Results of the weight rule for one round."""

    weights: list[float]  # not normalised, in the order of the learners' ids
    memories: dict[str, bytes]  # the rule's next packed states, by their keys in `part_states`


def compute_weights(core: SyncerCore, round_: Round) -> RoundWeights:
    """Call the weight rule for each contribution that has arrived; raise `RuleFailed` if it fails.

    The rule's next states are only returned. They take effect with the record MERGED, or with a skip for zero weights.
    """
    version = core.state.versions[round_.p]
    has_stored_states = core.state.part_states is not msgspec.UNSET

    weights = []
    rule_states = {}
    for learner in sorted(round_.contributions):
        staleness = version - round_.contributions[learner].base_version
        with separate_call(learner):  # what the rule logs belongs to this learner
            weight, rule_state = _call_weight_rule(core, round_, learner, staleness)
        weights.append(weight)
        # An empty state matters too: it erases that of a rule which was in force before.
        if rule_state or has_stored_states:
            rule_states[_format_state_key(round_.p, learner)] = rule_state
    return RoundWeights(weights=weights, memories=rule_states)


def compute_fresh_weights(core: SyncerCore, round_: Round) -> list[float]:
    """Return a round's weights as if all contributions built on the current version; the rule's state is unchanged."""
    weights = []
    with LogCollector():  # discards what the rule logs
        for learner in sorted(round_.contributions):
            weight, _rule_state = _call_weight_rule(core, round_, learner, staleness=0)
            weights.append(weight)
    return weights


def _call_weight_rule(core: SyncerCore, round_: Round, learner: int, staleness: int) -> tuple[float, bytes]:
    """Return the weight of a learner's contribution at some staleness [versions], and the rule's next packed state."""
    setting = round_.settings.weights  # names the rule
    contribution = round_.contributions[learner]
    counts = (contribution.steps, contribution.tokens, staleness)
    if weighs_by_counts(setting):  # it needs neither a context nor a state
        rule = weight_rule(setting)
        return rule(*counts), NO_RULE_STATE

    ctx = part_contexts.build_round_context(core, round_, slot="weights", learner=learner)
    rule_state = part_states.read_packed_state(core.state, _format_state_key(round_.p, learner))
    return call_weights(read_part(setting), counts, ctx, rule_state)


def _format_state_key(fragment: int, learner: int) -> str:
    """Return the key under which `part_states` keeps the weight rule's state."""
    return f"weights/{fragment}/{learner}"
