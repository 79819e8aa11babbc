"""The training that a run received: the part of the learning rate schedule that ran, and its last merges.

`workbench.analysis.compare.fairness` judges these facts. They are stored among the figures of a run's record.
"""

import math
from collections.abc import Mapping
from typing import Any, NamedTuple

import numpy as np

from workbench.analysis.metrics.ledger import ledger_of
from workbench.analysis.run_sets.figures import number
from workbench.analysis.tables import Tables
from workbench.config.combinations import FIXED
from workbench.config.length.conversions import step_tokens
from workbench.protocol.records import Kind
from workbench.protocol.rules import MEASURED_BUDGETS, rules_of
from workbench.utils.array_type import Array

SPARE_STEPS = 2
"""Steps of each learner by which fair runs may differ: one in flight when the run ends, and one from rounding."""
SAME_RATE = 1e-6
"""Relative difference up to which two learning rates are one; they are computed in float32."""


class ReceivedTraining(NamedTuple):
    """Facts of a run's end, each NaN if its tape does not tell.

    step_share: share of the run that one step of all learners is
    unmerged_share: share of the tokens that were still only in the learners' own params at the end
    end_rate, late_rate: lowest and highest learning rate of the last `SPARE_STEPS` steps, as shares of the peak
    final_rate_share: share of the tokens that were trained at ``end_rate``; 0 if the rate never fell
    has_chosen_decay: 1 if the user set the length of the schedule, else 0
    """

    step_share: float = math.nan
    unmerged_share: float = math.nan
    end_rate: float = math.nan
    late_rate: float = math.nan
    final_rate_share: float = math.nan
    has_chosen_decay: float = math.nan

    @classmethod
    def from_figures(cls, figures: Mapping[str, float | None]) -> ReceivedTraining:
        return cls(*(number(figures, name) for name in cls._fields))

    def to_figures(self) -> dict[str, float | None]:
        return {name: None if math.isnan(value) else value for name, value in self._asdict().items()}


def lacks_received(figures: Mapping[str, float | None]) -> bool:
    """Return whether a run has figures, but those of a release that did not measure `ReceivedTraining`."""
    return bool(figures) and not figures.keys() >= set(ReceivedTraining._fields)


def measure_received(tables: Tables, is_imported: bool = False) -> ReceivedTraining:
    """Return what a run received, from the learning rates of its steps and from its token ledger."""
    steps = tables["steps"]
    is_trained = steps["tokens"] > 0  # a script's loop may end with empty steps
    tokens = steps["tokens"][is_trained]
    if not len(tokens):
        return ReceivedTraining()

    learners = len(np.unique(steps["learner"][is_trained]))
    received = ReceivedTraining(step_share=learners / len(tokens))
    if not is_imported:  # a log does not say what its last merge included
        totals = ledger_of(tables).totals()
        received = received._replace(
            unmerged_share=totals["tokens_local"] / totals["tokens_processed"],
            has_chosen_decay=float(_has_chosen_decay(tables)),
        )

    # A work policy scales the rates of single learners, which hides the schedule.
    if "learning_rate" not in steps or tables.config.work != FIXED:
        return received
    rates = steps["learning_rate"][is_trained]
    if not np.isfinite(rates).all() or rates.max() <= 0:
        return received
    return _with_schedule(received, rates / rates.max(), tokens, last_steps=SPARE_STEPS * learners)


def _with_schedule(received: ReceivedTraining, rates: Array, tokens: Array, last_steps: int) -> ReceivedTraining:
    """Add how the schedule ended. ``rates``, as shares of the peak, and ``tokens`` are (step,), in the tape's order."""
    peak = int(rates.argmax())
    last_rates = rates[peak:][-last_steps:]
    end_rate = float(last_rates.min())

    final_tokens = 0
    if end_rate < 1 - SAME_RATE:
        is_final = np.isclose(rates[peak:], end_rate, rtol=SAME_RATE, atol=0)
        final_tokens = tokens[peak:][is_final].sum()
    return received._replace(
        end_rate=end_rate,
        late_rate=float(last_rates.max()),
        final_rate_share=float(final_tokens / tokens.sum()),
    )


def _has_chosen_decay(tables: Tables) -> bool:
    """Return whether the user set ``inner.decay_steps``. Earlier releases also stored there what they derived."""
    config = tables.config
    if not config.inner.decay_steps:
        return False
    start: Any = next(iter(tables.details_of(Kind.SYNCER_STARTED).values()), {})
    if rules_of(start) >= MEASURED_BUDGETS:
        return True
    if config.until.tokens:
        return config.inner.decay_steps != math.ceil(config.until.tokens / step_tokens(config))
    return not config.until.seconds
