"""Result of `workbench.effect`: a Dataset that shows as its finding."""

import math
from collections.abc import Mapping
from typing import TypedDict, cast

import numpy as np
import xarray as xr

from workbench import display
from workbench.analysis.statistics import mean_interval
from workbench.effects.codes import BETTER, LEVEL, OUTDATED, PENDING, UNDECIDED, WORSE
from workbench.effects.costs import is_while_it_lasted
from workbench.effects.grammar import state_claim
from workbench.effects.metric_effect import MetricEffect, judge_metric
from workbench.effects.savings import estimate_tokens_saved
from workbench.effects.store import ARMS, FINISHED
from workbench.effects.verdict import judge_loss_differences
from workbench.effects.wording import describe_change, describe_changes, describe_logged, state_cost_and_side_effects
from workbench.protocol.divergence import FAILED
from workbench.reporting.caveat import Caveat
from workbench.reporting.finding import Finding, SavingCurve
from workbench.tape.own_names import OwnName

CAVEAT_PREFIX = "caveat_"
"""Prefix of the attributes that hold caveats, before their code."""
_FINDING_VARIABLES = (
    "final_loss_difference",
    "difference_in_tokens",
    "difference_in_seconds",
    "duration_s",
    "last_merge",
    "outcome",
    "loss",
    "loss_difference",
    "change",
    "horizon",
)
"""Variables and coordinates that a selection must keep, beside its estimator, to show as a finding."""


class ChangeJson(TypedDict):
    """One change in `Effect.to_json`. After these keys comes one for each variable and coordinate of its Dataset."""

    sentence: str
    verdict: str
    interval: list[float]  # mean, low and high
    level: float
    tokens_saved: list[Mapping[str, object]]  # as `SavingCurve.to_json` gives them


class EffectJson(TypedDict):
    """The result of `Effect.to_json`, which ``workbench what-if --pairs N --json`` prints."""

    effects: list[ChangeJson]
    finding: Mapping[str, object]  # as `Finding.to_json` gives it
    caveats: list[dict[str, str]]  # each with ``code`` and ``text``


class Effect(OwnName, xr.Dataset):
    """Paired differences over ``pair`` and ``merge``; docs/reference/variables.md lists the variables.

    A selection or reduction that lacks what the finding needs shows as any Dataset does.
    """

    __slots__ = ()

    @property
    def rows(self) -> list[Effect]:
        """The effect of each change, with the pairs and merges that it has."""
        if "change" not in self.dims:
            return [self]
        rows = []
        for index in range(self.sizes["change"]):
            row = self.isel(change=index)._select_trained_pairs()
            rows.append(row.dropna("merge", how="all", subset=["loss"]))
        return rows

    @property
    def level(self) -> float:
        """Coverage of each interval: 0.95, or more with ``without="each"``, which is Bonferroni-corrected."""
        return float(self.attrs.get("level", LEVEL))

    @property
    def interval(self) -> tuple[float, float, float]:
        """Mean of ``final_loss_difference``, and the ends of its interval at `level`, which are NaN with one pair.

        If the question was ``while_it_lasted``, they are those of ``mean_loss_difference``.

        Over the differences d of n pairs it is mean(d) ± t_{n-1} s_d / sqrt(n), which assumes that they are independent
        and about normal. It holds for this run's state at the fork. All three are NaN if any arm failed.
        """
        differences = self._select_trained_pairs()[self._estimator].values
        if not np.isfinite(differences).all():
            return math.nan, math.nan, math.nan
        return mean_interval(differences.tolist(), self.level)

    @property
    def verdict(self) -> str:
        """Result for the changed arm: ``worse``, ``better``, ``undecided`` or ``no_difference``.

        It is ``diverged`` or ``stalled`` if any arm ended so, and ``pending`` without a pair.
        """
        trained = self._select_trained_pairs()
        if not trained.sizes["pair"]:
            return PENDING
        for failure in FAILED:
            if failure in trained["outcome"].values:
                return failure

        # The smallest loss sets the tolerance below which a difference counts as rounding.
        loss_sizes = np.abs(trained["loss"].values)
        typical_loss = float(min(loss_sizes[~np.isnan(loss_sizes)], default=0.0))
        differences = tuple(trained[self._estimator].values.tolist())
        return judge_loss_differences(differences, typical_loss, self.level)

    @property
    def tokens_saved(self) -> tuple[SavingCurve, ...]:
        """For each change, the tokens that the changed arm saves in reaching each of several losses, with intervals.

        As in a verdict, a fault that costs tokens has none: the outage of a learner would read as a saving.
        """
        if "tokens_processed" not in self or "merge" not in self.dims:  # a selection without curves
            return ()
        curves = []
        for position, row in enumerate(self.rows):
            if row.verdict not in (WORSE, BETTER, UNDECIDED):
                continue
            curve = estimate_tokens_saved(row._select_trained_pairs(), self.level)
            if curve is not None:
                curves.append(curve._replace(position=position))
        return tuple(curves)

    @property
    def sentence(self) -> str:
        """The cost with its interval, and what else the change does; a line for each ``change``."""
        lines = [state_cost_and_side_effects(row._select_trained_pairs()) for row in self.rows]
        return "\n".join(self._mark_if_outdated(line) for line in lines)

    @property
    def finding(self) -> Finding:
        """The result as it is shown: one sentence, a ``table`` with the cost of each change, notes and caveats."""
        rows = [row._select_trained_pairs() for row in self.rows]
        if len(rows) > 1:
            return describe_changes(rows)._replace(caveats=self.caveats)
        finding = describe_change(rows[0])
        notes = (*finding.notes, *describe_logged(rows[0]))
        return finding._replace(notes=notes, caveats=self.caveats)

    def on(self, name: str) -> MetricEffect:
        """Return the effect on a logged value, as its ``sentence``, ``verdict`` and ``interval``.

        A validation metric is taken at the end of the arms, any other value as its mean since the fork.
        """
        answer = judge_metric(self._select_trained_pairs(), name, self.level)
        return answer._replace(sentence=self._mark_if_outdated(answer.sentence))

    @property
    def caveats(self) -> tuple[Caveat, ...]:
        """Assumptions and doubts, each with ``code`` and ``text``."""
        caveats = []
        for key, text in self.attrs.items():
            name = str(key)
            if name.startswith(CAVEAT_PREFIX):
                caveats.append(Caveat(name.removeprefix(CAVEAT_PREFIX), text))
        return tuple(caveats)

    def to_json(self) -> EffectJson:
        """Return the findings and all variables as plain data."""
        return EffectJson(
            effects=[_convert_change_to_json(row) for row in self.rows],
            finding=self.finding.to_json(),
            caveats=[caveat._asdict() for caveat in self.caveats],
        )

    def __repr__(self) -> str:
        if self._can_show_finding():
            return str(self.finding)
        return super().__repr__()

    def _repr_html_(self) -> str:
        if self._can_show_finding():
            return display.html(self)
        return super()._repr_html_()

    @property
    def _estimator(self) -> str:
        """The variable that answers the question, for the interval, the verdict and every text."""
        if is_while_it_lasted(self):
            return "mean_loss_difference"
        return "final_loss_difference"

    def _select_trained_pairs(self) -> Effect:
        """Return the effect of one change along ``pair``, without the gaps that stacking it with others has left."""
        if "change" in self.dims:
            raise ValueError("this effect has several changes; choose one, as in effect.isel(change=0)")
        if "pair" not in self.dims:
            return self.expand_dims("pair")._select_trained_pairs()
        has_outcome = np.isin(self["outcome"].values, (FINISHED, *FAILED))  # (pair, arm)
        is_trained = has_outcome.all(axis=-1)
        if is_trained.all():
            return self
        return self.isel(pair=is_trained)

    def _mark_if_outdated(self, sentence: str) -> str:
        is_outdated = CAVEAT_PREFIX + OUTDATED in self.attrs
        return state_claim(sentence, is_outdated=is_outdated)

    def _can_show_finding(self) -> bool:
        """Return whether a selection still has the finding's variables and dimensions, both arms and the last merge."""
        has_variables = all(name in self.variables for name in (*_FINDING_VARIABLES, self._estimator))
        has_dimensions = "pair" in self.dims and "merge" in self.dims
        has_both_arms = self.sizes.get("arm") == len(ARMS)
        if not (has_variables and has_dimensions and has_both_arms):
            return False
        last_merges = self["fork_merge"] + self["horizon"]
        return bool(np.isin(last_merges, self["merge"]).all())


def _convert_change_to_json(row: Effect) -> ChangeJson:
    answer = ChangeJson(
        sentence=row.sentence,
        verdict=row.verdict,
        interval=list(row.interval),
        level=row.level,
        tokens_saved=[curve.to_json() for curve in row.tokens_saved],
    )
    variables = {str(name): variable.values.tolist() for name, variable in row.variables.items()}
    return cast(ChangeJson, {**answer, **variables})
