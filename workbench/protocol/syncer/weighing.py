"""Weights of a round's contributions."""

from __future__ import annotations

from typing import NamedTuple

from workbench.algorithms.custom_parts import call_weights, weighs_by_counts, weight_rule
from workbench.algorithms.logged.collector import LogCollector, separate_call
from workbench.config.registry import read_part
from workbench.protocol.syncer import part_contexts, part_states
from workbench.protocol.syncer.state import Round, SyncerCore


class Weighed(NamedTuple):
    """Results of the rule, for learners in ascending order."""

    weights: list[float]
    memories: dict[str, bytes]  # its next packed states, by their keys in `part_states`


def weigh(core: SyncerCore, round_: Round) -> Weighed:
    """Return the weights of a round's contributions; `RuleFailed` if the rule fails."""
    weighed = Weighed([], {})
    version = core.state.versions[round_.p]
    for learner in sorted(round_.here):
        with separate_call(learner):
            weight, memory = _weight(core, round_, learner, version - round_.here[learner].base_version)
        weighed.weights.append(weight)
        if memory or isinstance(core.state.part_states, dict):  # a rule without a state ends that of the one before
            weighed.memories[_key(round_, learner)] = memory
    return weighed


def fresh_weights(core: SyncerCore, round_: Round) -> list[float]:
    """Return the weights that the contributions would have at age 0. These calls leave no state and log nothing."""
    with LogCollector():
        return [_weight(core, round_, learner, 0)[0] for learner in sorted(round_.here)]


def _weight(core: SyncerCore, round_: Round, learner: int, age: int) -> tuple[float, bytes]:
    value = round_.settings.weights
    contribution = round_.here[learner]
    counts = (contribution.steps, contribution.tokens, age)
    if weighs_by_counts(value):
        return weight_rule(value)(*counts), b""
    ctx = part_contexts.of_round(core, round_, "weights", learner)
    return call_weights(read_part(value), counts, ctx, part_states.memory(core.state, _key(round_, learner)))


def _key(round_: Round, learner: int) -> str:
    return f"weights/{round_.p}/{learner}"
