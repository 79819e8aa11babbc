"""The learner's half of a trigger: summaries by which the syncer decides whether a round merges."""

from typing import Any

import numpy as np

from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.sound_values import is_sound
from workbench.algorithms.trigger import (
    HAS_VARIABLES,
    SUMMARY,
    SUMMARY_ERROR,
    SUMMARY_OF,
    DriftContext,
    has_variables,
    reads_drift,
    summary_of,
)
from workbench.config.registry import read_part
from workbench.protocol.actions import StartStep
from workbench.protocol.records import PART_ELAPSED, PART_TIME
from workbench.training.learner.bases import FragmentBases
from workbench.training.learner.contexts import PartContexts
from workbench.training.learner.params import LearnerParams


class DriftSummarizer:
    """Caller of the trigger's summary, at the end of a step.

    Attributes
    ----------
    states
        The packed state of the trigger, by fragment.
    """

    def __init__(self, trigger: str, params: LearnerParams, bases: FragmentBases, contexts: PartContexts) -> None:
        self._trigger = trigger
        self._params = params
        self._bases = bases
        self._contexts = contexts
        self.states: dict[int, bytes] = {}

    def summarize(self, fragment: int, order: StartStep) -> dict[str, Any]:
        """Let the trigger summarise a fragment's drift: its params minus the syncer's version that was folded last.

        The result is metrics for the step's record, by which the syncer decides whether to merge. A summary that is not
        finite is left out, and an error of the trigger takes its place. The call advances the trigger's state.
        """
        base = self._bases.values[fragment]
        if base is None:
            return {}

        trigger = self._trigger
        base_version = self._bases.versions[fragment]
        part_context = self._contexts.make_for_trigger(
            fragment,
            global_step=order.global_step + 1,
            version=base_version + 1,
            time_s=order.time_s,
            elapsed=order.elapsed,
        )
        ctx = DriftContext(**vars(part_context), last_update=self._bases.last_updates.get(fragment))
        trigger_state = self.states.get(fragment, b"")

        metrics: dict[str, Any] = {SUMMARY_OF: [fragment, base_version]}
        if order.time_s is not None and read_part(trigger).digest:  # only a custom part has a digest
            metrics[PART_TIME] = order.time_s
            if order.elapsed is not None:
                metrics[PART_ELAPSED] = order.elapsed

        try:
            if not reads_drift(trigger):
                return {}
            drift = self._params.read_fragment(fragment) - base
            if not is_sound(drift):
                return metrics
            summary, trigger_state = summary_of(trigger, drift, ctx, trigger_state, order.keeps_variables)
        except RuleFailed as error:
            metrics[SUMMARY_ERROR] = str(error)
            return metrics

        self.states[fragment] = trigger_state
        if has_variables(trigger_state):
            metrics[HAS_VARIABLES] = 1
        if np.isfinite(summary).all():
            metrics[SUMMARY] = summary
        return metrics
