"""Result of `workbench.effect`: a Dataset that shows as its finding."""

from __future__ import annotations

import math
from collections.abc import Iterator
from functools import lru_cache
from typing import Any

import numpy as np
import xarray as xr

from workbench import display
from workbench.analysis.compare.gaps import Contender, gap_between
from workbench.analysis.compare.judge import LAST_LOSS, Criterion, Judge
from workbench.analysis.compare.settings import WITHIN
from workbench.analysis.compare.sides import Side, SideRun
from workbench.analysis.reach_costs import TokenCurve
from workbench.analysis.statistics import mean_interval
from workbench.effects.metric_effect import NO_DIFFERENCE, UNDECIDED, MetricEffect, metric_effect
from workbench.effects.store import (
    ARMS,
    BETTER,
    CHANGED,
    FINISHED,
    LEVEL,
    OUTDATED_MARK,
    PENDING,
    UNCHANGED,
    WORSE,
)
from workbench.effects.wording import (
    describe_change,
    describe_changes,
    describe_logged,
    describe_side_effects,
    is_mean,
    state_cost,
)
from workbench.protocol.divergence import FAILED
from workbench.tape.own_names import OwnName
from workbench.utils.caveat import Caveat
from workbench.utils.finding import Finding, SavingCurve

CAVEAT = "caveat_"
"""Prefix of the attributes that hold caveats, before their code."""
_READ = (
    "final_loss_difference",
    "difference_in_tokens",
    "difference_in_seconds",
    "duration_s",
    "last_merge",
    "outcome",
    "loss",
)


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
        rows = [self.isel(change=index) for index in range(self.sizes["change"])]
        return [row._trained.dropna("merge", how="all", subset=["loss"]) for row in rows]

    @property
    def _trained(self) -> Effect:
        if "change" in self.dims:
            raise ValueError("this effect has several changes; choose one, as in effect.isel(change=0)")
        if "pair" not in self.dims:
            return self.expand_dims("pair")._trained
        is_trained = np.isin(self["outcome"].values, (FINISHED, *FAILED)).all(-1)
        return self if is_trained.all() else self.isel(pair=is_trained)

    @property
    def _estimator(self) -> str:
        """The variable that answers the question, for the interval, the verdict and every text."""
        return "mean_loss_difference" if is_mean(self) else "final_loss_difference"

    @property
    def level(self) -> float:
        """Coverage of each interval: 0.95, or more with ``without="each"``, which is Bonferroni-corrected."""
        return float(self.attrs.get("level", LEVEL))

    @property
    def interval(self) -> tuple[float, float, float]:
        """Mean of ``final_loss_difference``, and the ends of its interval at `level`, which are NaN with one pair.

        If the question was ``while_it_lasted``, they are those of ``mean_loss_difference``.
        """
        differences = self._trained[self._estimator].values
        if not np.isfinite(differences).all():
            return math.nan, math.nan, math.nan
        return mean_interval(differences.tolist(), self.level)

    @property
    def verdict(self) -> str:
        """Result for the changed arm: ``worse``, ``better``, ``undecided`` or ``no_difference``.

        It is ``diverged`` or ``stalled`` if any arm ended so, and ``pending`` without a pair.
        """
        trained = self._trained
        if not trained.sizes["pair"]:
            return PENDING
        if failures := [outcome for outcome in FAILED if outcome in trained["outcome"].values]:
            return failures[0]
        losses = np.abs(trained["loss"].values)
        typical_loss = float(min(losses[~np.isnan(losses)], default=0.0))
        return _verdict_on(tuple(trained[self._estimator].values.tolist()), typical_loss, self.level)

    @property
    def tokens_saved(self) -> tuple[SavingCurve, ...]:
        """For each change, the tokens that the changed arm saves in reaching each of several losses, with intervals.

        As in a verdict, a fault that costs tokens has none: the outage of a learner would read as a saving.
        """
        if "tokens_processed" not in self or "merge" not in self.dims:  # a selection without curves
            return ()
        gaps = {
            position: gap_between(*_contenders(row._trained), paired=True, level=self.level)
            for position, row in enumerate(self.rows)
            if row.verdict in (WORSE, BETTER, UNDECIDED) and not _faults_cost_tokens(row._trained)
        }
        return tuple(gap.tokens_saved._replace(position=position) for position, gap in gaps.items() if gap.tokens_saved)

    @property
    def sentence(self) -> str:
        """The cost with its interval, and what else the change does; a line for each ``change``."""
        mark = OUTDATED_MARK if f"{CAVEAT}outdated" in self.attrs else ""
        rows = (row._trained for row in self.rows)
        return "\n".join(f"{mark}{state_cost(row)} {describe_side_effects(row)}".rstrip() for row in rows)

    @property
    def finding(self) -> Finding:
        """The result as it is shown: one sentence, a ``table`` with the cost of each change, notes and caveats."""
        rows = [row._trained for row in self.rows]
        if len(rows) > 1:
            return describe_changes(rows)._replace(caveats=self.caveats)
        finding = describe_change(rows[0])
        return finding._replace(notes=(*finding.notes, *describe_logged(rows[0])), caveats=self.caveats)

    def on(self, name: str) -> MetricEffect:
        """Return the effect on a logged value, as its ``sentence``, ``verdict`` and ``interval``.

        A validation metric is taken at the end of the arms, any other value as its mean since the fork.
        """
        answer = metric_effect(self._trained, name, self.level)
        mark = OUTDATED_MARK if f"{CAVEAT}outdated" in self.attrs else ""
        return answer._replace(sentence=mark + answer.sentence)

    @property
    def caveats(self) -> tuple[Caveat, ...]:
        """Assumptions and doubts, each with ``code`` and ``text``."""
        named = ((str(name), text) for name, text in self.attrs.items())
        return tuple(Caveat(name.removeprefix(CAVEAT), text) for name, text in named if name.startswith(CAVEAT))

    def to_json(self) -> dict[str, Any]:
        """Return the findings and all variables as plain data."""
        effects = [
            {"sentence": row.sentence, "verdict": row.verdict, "interval": list(row.interval), "level": row.level}
            | {"tokens_saved": [curve.to_json() for curve in row.tokens_saved]}
            | {str(name): column.values.tolist() for name, column in row.variables.items()}
            for row in self.rows
        ]
        caveats = [caveat._asdict() for caveat in self.caveats]
        return {"effects": effects, "finding": self.finding.to_json(), "caveats": caveats}

    @property
    def _is_whole(self) -> bool:
        has_variables = all(
            name in self.variables for name in (*_READ, self._estimator, "loss_difference", "change", "horizon")
        )
        if not has_variables or not {"pair", "merge"} <= set(self.dims) or self.sizes.get("arm") != len(ARMS):
            return False
        return bool(np.isin(self["fork_merge"] + self["horizon"], self["merge"]).all())

    def __repr__(self) -> str:
        return str(self.finding) if self._is_whole else super().__repr__()

    def _repr_html_(self) -> str:
        return display.html(self) if self._is_whole else super()._repr_html_()


@lru_cache(maxsize=256)  # every text of a result asks for it
def _verdict_on(differences: tuple[float, ...], typical_loss: float, level: float) -> str:
    """Judge the changed arm by a difference in loss, (pair,)."""
    gap = Judge(list(_sides(np.array(differences), typical_loss)), Criterion(level=level)).rule(CHANGED, UNCHANGED).gap
    if gap.is_won("lower") or gap.is_won("higher"):
        return WORSE if gap.difference.middle > 0 else BETTER
    return UNDECIDED if gap.difference.middle or gap.difference.high > 0 else NO_DIFFERENCE


def _sides(differences: np.ndarray, typical_loss: float) -> Iterator[Side]:
    """Yield both arms. A selection may lack their last losses, so the differences are added to a typical loss."""
    unchanged = np.full(len(differences), typical_loss)
    for arm, losses in ((CHANGED, unchanged + differences), (UNCHANGED, unchanged)):
        runs = [SideRun(pair, loss) for pair, loss in enumerate(losses)]
        yield Side(arm, arm, xr.Dataset({LAST_LOSS: ("seed", losses)}), runs)


def _faults_cost_tokens(effect: Effect) -> bool:
    if not effect.coords.get("only_faults", False):
        return False
    tokens = effect["tokens_processed"].max("merge").mean("pair")
    return bool(tokens.min() < (1 - WITHIN) * tokens.max())


def _contenders(effect: Effect) -> Iterator[Contender]:
    """Yield both arms with their curves, whose tokens count from the fork; a budget may have ended one early."""
    subject = effect["change"].item()
    names = f"without {subject}" if effect["happened"] else subject, "the run as it was"
    for arm, name in zip(ARMS, names, strict=True):
        losses, tokens = (effect[column].sel(arm=arm).values for column in ("loss", "tokens_processed"))
        curves = {
            pair: [TokenCurve(losses[pair, is_known], tokens[pair, is_known])]
            for pair, is_known in enumerate(np.isfinite(losses + tokens))
            if is_known.any()
        }
        yield Contender(arm, name, {pair: curve.loss[-1] for pair, (curve,) in curves.items()}, curves)
