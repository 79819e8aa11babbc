"""Result of `workbench.effect`: a Dataset that shows as its finding."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

import numpy as np
import xarray as xr

from workbench import display
from workbench.analysis.compare.gaps import Contender, gap_between
from workbench.analysis.compare.judge import LAST_LOSS, Criterion, Judge
from workbench.analysis.compare.settings import WITHIN
from workbench.analysis.compare.sides import Side, SideRun
from workbench.analysis.metrics.logged_series import sorted_names
from workbench.analysis.reach_costs import TokenCurve
from workbench.analysis.statistics import mean_interval
from workbench.effects.metric_effect import NO_DIFFERENCE, UNDECIDED, MetricEffect, metric_effect
from workbench.effects.store import (
    ARMS,
    AT_END_OF_SUBJECT,
    AT_HORIZON,
    AT_NEXT_INTERVENTION,
    CHANGED,
    FINISHED,
    LEVEL,
    OUTDATED_MARK,
    UNCHANGED,
)
from workbench.protocol.divergence import FAILED
from workbench.utils.caveat import Caveat
from workbench.utils.finding import SavingCurve
from workbench.utils.formatting import plural

WORSE = "worse"
BETTER = "better"
PENDING = "pending"
"""Verdicts on the changed arm, beside the outcomes ``diverged`` and ``stalled`` of either arm."""
SPANS = {
    AT_END_OF_SUBJECT: "while it lasted",
    AT_NEXT_INTERVENTION: "until the next intervention",
    AT_HORIZON: "so far",
}
"""The words for the span of a mean, by the place at which its arms stop."""
NOTICEABLE_TIME = 0.02
"""Share by which the arms' durations must differ for the sentence to say so."""
METRICS_SHOWN = 4
"""Most logged values whose effect is shown unasked."""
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


class Effect(xr.Dataset):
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
        return self.isel(pair=np.isin(self["outcome"].values, (FINISHED, *FAILED)).all(-1))

    @property
    def _while_it_lasted(self) -> bool:
        return "while_it_lasted" in self.coords and bool(self["while_it_lasted"].all())

    @property
    def _estimator(self) -> str:
        """The variable that answers the question, for the interval, the verdict and every text."""
        return "mean_loss_difference" if self._while_it_lasted else "final_loss_difference"

    @property
    def level(self) -> float:
        """Coverage of each interval: 0.95, or more with ``without="each"``, so that all rows hold together at 0.95."""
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
        if failures := [outcome for outcome in FAILED if (trained["outcome"] == outcome).any()]:
            return failures[0]
        return _verdict_on(trained, trained[self._estimator].values)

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
        """The finding with its interval and its horizon; a line for each ``change``."""
        mark = OUTDATED_MARK if f"{CAVEAT}outdated" in self.attrs else ""
        return "\n".join(mark + _line(row._trained) for row in self.rows)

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
        return {"effects": effects, "caveats": [caveat._asdict() for caveat in self.caveats]}

    @property
    def _is_whole(self) -> bool:
        has_variables = all(
            name in self.variables for name in (*_READ, self._estimator, "loss_difference", "change", "horizon")
        )
        if not has_variables or not {"pair", "merge"} <= set(self.dims) or self.sizes.get("arm") != len(ARMS):
            return False
        return bool(np.isin(self["fork_merge"] + self["horizon"], self["merge"]).all())

    def __repr__(self) -> str:
        if not self._is_whole:
            return super().__repr__()
        return "\n".join(
            [
                self.sentence,
                *notes_on_logged(self),
                *notes_on_level(self),
                *(f"caveat: {caveat.text}" for caveat in self.caveats),
            ]
        )

    def _repr_html_(self) -> str:
        return display.html(self) if self._is_whole else super()._repr_html_()


def _line(effect: Effect) -> str:
    """Return the sentence on one change, and what else that change does."""
    sentence = _sentence(effect)
    has_side_effects = "side_effects" in effect.coords and effect.verdict not in (PENDING, NO_DIFFERENCE)
    side_effects = effect["side_effects"].item() if has_side_effects else ""
    return f"{sentence[0].upper()}{sentence[1:]}. {side_effects}".rstrip()


def notes_on_logged(effect: Effect) -> list[str]:
    """Return a line for each of the first logged values of a single change. They are chosen by name, not by result."""
    if "final_logged" not in effect or "change" in effect.dims or effect.verdict in (PENDING, *FAILED):
        return []
    names = sorted_names(np.atleast_1d(effect["metric"]).tolist())
    lines = [effect.on(name).sentence for name in names[:METRICS_SHOWN]]
    if len(names) > METRICS_SHOWN:
        lines.append(f"effect.on(NAME) gives any of the {len(names):,} logged values.")
    return lines


def notes_on_level(effect: Effect) -> list[str]:
    """Return a line that says why the intervals are wider than those of a single question, if they are."""
    if effect.level == LEVEL:
        return []
    return [f"± gives the {100 * effect.level:.4g} % interval, so that those of all changes hold together at 95 %."]


def _verdict_on(effect: Effect, differences: np.ndarray) -> str:
    """Judge the changed arm by a difference in loss, (pair,)."""
    gap = Judge(list(_sides(effect, differences)), Criterion(level=effect.level)).rule(CHANGED, UNCHANGED).gap
    if gap.is_won("lower") or gap.is_won("higher"):
        return WORSE if gap.difference.middle > 0 else BETTER
    return UNDECIDED if gap.difference.middle or gap.difference.high > 0 else NO_DIFFERENCE


def _sides(effect: Effect, differences: np.ndarray) -> Iterator[Side]:
    """Yield both arms. A selection may lack their last losses, so the differences are added to a typical loss."""
    unchanged = np.full(len(differences), float(abs(effect["loss"]).min().fillna(0)))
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


def _sentence(effect: Effect) -> str:
    subject, happened, verdict = effect["change"].item(), bool(effect["happened"]), effect.verdict
    merges = plural(effect["horizon"].item(), "merge")
    until = "by the end" if effect["to_the_end"] else "so far"
    when = f"in this run {until}, {merges} later"
    if effect._while_it_lasted:
        when = f"in this run {SPANS[effect['ends_at'].item()]}, as the mean over {merges}"
    if verdict == PENDING:
        return f"no pair has been trained for {subject}, over {merges}"
    if verdict in FAILED:
        return f"{subject} has no average effect {when}: {_failures(effect, happened)}"
    # The sentence is about its subject. If that happened, it is the unchanged arm that has it.
    sign, made = (-1, "made") if happened else (1, "would make")
    with_it, without_it = (effect["last_merge"].mean("pair") - effect["fork_merge"]).values[::sign]
    if abs(with_it - without_it) >= 1 and not effect._while_it_lasted:  # a budget has ended an arm
        when = f"in this run {until}, after {with_it:,.0f} merges with it and {without_it:,.0f} without"
    mean, low, high = effect.interval
    unit, timing = effect["loss"].attrs.get("units", "nats"), _timing(effect, sign)
    if verdict == NO_DIFFERENCE:
        return f"{subject} {made} no difference to the loss {when}{timing}"
    if not low < high:
        moved = "moved" if happened else "would move"
        return (
            f"{subject} {moved} the loss by {sign * mean:+.2g} {unit} {when}, in one sample without an interval{timing}"
        )
    if verdict == UNDECIDED:
        size = f"{_plus_minus(sign * mean, (high - low) / 2, '+')} {unit}"
        return f"{subject} {made} no clear difference to the loss {when} ({size}){timing}"
    # The equivalents convert the last difference, which a mean would overstate.
    worth = "" if effect._while_it_lasted else _worth(effect)
    return f"{subject} {_cost_text(effect, mean, low, high)} {unit} {when}{worth}{timing}"


def summary_of(effect: Effect) -> str:
    """Return the finding on one change in a few words, such as ``cost 0.018 ± 0.009``."""
    verdict, (_, low, high) = effect.verdict, effect.interval
    if verdict in (WORSE, BETTER, UNDECIDED) and not low < high:
        return "one sample"
    if verdict in (WORSE, BETTER):
        cost = _cost_text(effect, *effect.interval)
        return f"{cost} {SPANS[effect['ends_at'].item()]}" if effect._while_it_lasted else cost
    return {UNDECIDED: "no clear effect", NO_DIFFERENCE: "no effect"}.get(verdict, f"arms {verdict}")


def _cost_text(effect: Effect, mean: float, low: float, high: float) -> str:
    """Word a clear difference, the changed arm minus the unchanged one, as what its subject does."""
    if_lower, if_higher = ("cost", "gained") if effect["happened"] else ("would gain", "would cost")
    verb = if_lower if mean < 0 else if_higher
    return f"{verb} {_plus_minus(abs(mean), (high - low) / 2)}"


def _plus_minus(mean: float, half: float, sign: str = "") -> str:
    digits = max(0, -math.floor(math.log10(max(half, abs(mean) / 1000)))) + 1
    return f"{mean:{sign}.{digits}f} ± {half:.{digits}f}"


def _worth(effect: Effect) -> str:
    """Return a clause with the calibrated equivalent, or else with what the better arm's curve shows."""
    tokens = abs(float(effect.get("equivalent_tokens", math.nan)))
    seconds = abs(float(effect.get("equivalent_seconds", math.nan)))
    if math.isfinite(tokens + seconds):
        return f": the equivalent of {_two_digits(tokens)} tokens, or {_two_digits(seconds)} s of training"
    tokens, amount = float(effect["difference_in_tokens"].values.mean()), "as much as"
    if not math.isfinite(tokens):
        tokens, amount = _tokens_at_least(effect), "more than"
    if not math.isfinite(tokens):
        return ": in some pairs more than the loss has fallen since then"
    if tokens * effect.interval[0] <= 0:  # the curves are too rough to convert the difference
        return ""
    fell = f"{amount} the loss fell in the last {_two_digits(abs(tokens))} tokens"
    return f": {fell}, which depends on the learning rate schedule"


def _tokens_at_least(effect: Effect) -> float:
    """Return a bound on the mean ``difference_in_tokens``, or NaN if there is none.

    A pair whose difference exceeds all that its better arm gained since the fork counts with all tokens of that arm.
    """
    tokens, sign = effect["difference_in_tokens"].values, np.sign(effect.interval[0])
    is_beyond = np.isnan(tokens)
    has_curves = "tokens_processed" in effect and effect.sizes.get("merge")
    if not has_curves or (sign * effect["final_loss_difference"].values[is_beyond] < 0).any():
        return math.nan
    trained = effect["tokens_processed"].sel(arm=UNCHANGED if sign > 0 else CHANGED).fillna(0).max("merge").values
    return float(np.where(is_beyond, sign * trained, tokens).mean())


def _timing(effect: Effect, sign: int) -> str:
    """Return a clause on the time that the subject added or saved, if any."""
    changed_s, unchanged_s = (effect["duration_s"].sel(arm=arm).values for arm in ARMS)
    added_s, low, high = mean_interval((sign * (changed_s - unchanged_s)).tolist(), effect.level)
    if abs(added_s) <= NOTICEABLE_TIME * unchanged_s.mean() or low <= 0 <= high:
        return ""
    took = "took" if sign < 0 else "would take"
    return f"; with it, training {took} {_two_digits(abs(added_s))} s {'longer' if added_s > 0 else 'less'}"


def _failures(effect: Effect, happened: bool) -> str:
    sides = {"with it": UNCHANGED, "without it": CHANGED} if happened else {"with it": CHANGED, "without it": UNCHANGED}
    clauses = []
    for side, arm in sides.items():
        for outcome in FAILED:
            if count := int((effect["outcome"].sel(arm=arm) == outcome).sum()):
                clauses.append(f"{side}, training {outcome} in {count} of {plural(effect.sizes['pair'], 'pair')}")
    return "; ".join(clauses)


def _two_digits(value: float) -> str:
    rounded = float(f"{value:.2g}")
    return f"{rounded:,.0f}" if rounded >= 10 else f"{rounded:g}"
