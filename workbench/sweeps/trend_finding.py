"""The words and the table of a verdict along an axis."""

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from workbench.analysis.compare.caveats import sort_caveats
from workbench.analysis.compare.costs import state_topologies
from workbench.analysis.compare.finding_table import Wording
from workbench.analysis.compare.findings import CUT_SHORT
from workbench.analysis.compare.judge import LAST_LOSS, Judge
from workbench.analysis.compare.sides import Side
from workbench.analysis.compare.tuning_caveats import read_tuning_error
from workbench.reporting.caveat import Caveat, join_caveats
from workbench.reporting.finding import Finding
from workbench.reporting.result_table import ResultRow, ResultTable
from workbench.sweeps.regimes import FAILED, Regime, gather_caveats, name_against_reference
from workbench.sweeps.trend_fit import POINTS_MIN
from workbench.sweeps.trends import PairedGaps, Trend, TrendPoint, explain_no_trend
from workbench.sweeps.varied_settings import VariedSetting, describe_varied
from workbench.utils.formatting import listed, number, plural, plus_minus, two_digits

AT_EDGE = "tuned at an edge"


class JudgedAxis(NamedTuple):
    """The points of an axis, each judged alone.

    name: the axis in a sentence
    judges, findings: those of each point, by its label
    varied: what else changes along the axis
    margin: that of parity
    confounders: for each arm whose runs did not keep fixed what their settings did, its caveat
    """

    name: str
    judges: Mapping[Any, Judge]
    findings: Mapping[Any, Finding]
    varied: Sequence[VariedSetting]
    wording: Wording
    margin: float
    confounders: Mapping[Any, Caveat] = {}

    @property
    def first_judge(self) -> Judge:
        """A judge for what all points share: the criterion and the names of the arms."""
        return next(iter(self.judges.values()))

    def is_confounded(self, between: tuple[Any, Any]) -> bool:
        """Return whether the gap between two arms may change for another reason than the axis."""
        has_unfair_point = any(finding.unfair for finding in self.findings.values())
        return has_unfair_point or any(arm in self.confounders for arm in between)

    def name_arm(self, label: Any) -> str:
        """Return a value of the compared setting in words, after the name of the setting if it needs that."""
        return f"{self.wording.setting} {self.first_judge.sides[label].name}".strip()


def word_trends(axis: JudgedAxis, pairs: Sequence[PairedGaps], trends: Sequence[Trend]) -> Finding:
    """Return the finding with a claim for each trend, and a row for each arm at each point.

    Parameters
    ----------
    axis : JudgedAxis
    pairs : sequence of PairedGaps
        The gaps of each arm to the reference.
    trends : sequence of Trend
        Their trends; none if the axis has only a map.
    """
    claims = []
    for trend in trends:
        claims.append(_state_trend(axis, trend))
        claims.extend(_state_marks(axis, trend))
    if not trends:
        reason = explain_no_trend(list(axis.judges))
        claims.append(f"No trend is fitted over {axis.name}, because {reason}.")

    notes = [
        f"The gap of {axis.name_arm(trend.between[0])} is no straight line, so its change is only an average."
        for trend in trends
        if trend.is_curved
    ]
    if varied := describe_varied(axis.varied, axis.name):
        notes.append(varied)

    table = _tabulate_points(axis, pairs)
    row_lines = [f"{axis.name} {row.name}: {row.outcome} {row.difference_text}".strip() + "." for row in table.rows]
    findings = axis.findings.values()
    confounders = list(_join_confounders(axis))
    caveats = [*confounders, *_check_axis_acts(axis, pairs), *_gather_point_caveats(axis)]
    for trend in trends:
        caveats += _check_trend_against_tuning(axis, trend)
    unfair = [caveat.code for caveat in confounders] + [code for finding in findings for code in finding.unfair]
    return Finding(
        claim=" ".join(claims),
        details=(*row_lines, *notes),
        basis=_state_basis(axis, pairs, has_trend=bool(trends)),
        caveats=join_caveats(sort_caveats(*caveats)),
        proviso=next((finding.proviso for finding in findings if finding.proviso), ""),
        table=table,
        notes=tuple(notes),
        unfair=tuple(dict.fromkeys(unfair)),
    )


def _join_confounders(axis: JudgedAxis) -> Iterator[Caveat]:
    """Yield one caveat for all confounded arms, which states once what they share."""
    clauses = [clause for caveat in axis.confounders.values() for clause in caveat.clauses]
    if clauses:
        yield Caveat.from_clauses("not_held_fixed", *dict.fromkeys(clauses))


def _check_axis_acts(axis: JudgedAxis, pairs: Sequence[PairedGaps]) -> Iterator[Caveat]:
    """Yield a caveat if each compared arm has the same values at all points, seed by seed."""
    arms = dict.fromkeys(arm for pair in pairs for arm in pair.between)
    for arm in arms:
        first, *others = ([run.value for run in judge.sides[arm].runs] for judge in axis.judges.values())
        if not others or not all(map(math.isfinite, first)) or any(values != first for values in others):
            return
    yield Caveat("no_effect", f"{axis.name} had no effect: {axis.wording.figure} is the same at all points")


def _check_trend_against_tuning(axis: JudgedAxis, trend: Trend) -> Iterator[Caveat]:
    """Yield a caveat if better tuning at the two ends of the axis might level a trend in validation loss."""
    if axis.first_judge.criterion.variable != LAST_LOSS or trend.outcome == "inconclusive":
        return
    first, *_, last = (point.label for point in trend.points if point.left_out is None)
    change = trend.per_doubling * math.log2(last / first)
    # A gap that rises is levelled by a better arm at the last point, and by a better reference at the first.
    arm, reference = trend.between
    arm_point, reference_point = (last, first) if change > 0 else (first, last)
    arm_error = read_tuning_error(axis.judges[arm_point].sides[arm].table)
    reference_error = read_tuning_error(axis.judges[reference_point].sides[reference].table)
    error = float(np.nansum([arm_error, reference_error]))
    if abs(change) <= error:
        sizes = f"the gap changes by {two_digits(abs(change))} in all, and tuning may be off by {two_digits(error)}"
        yield Caveat("within_tuning_error", f"the trend of {axis.name_arm(arm)} is within the error of tuning: {sizes}")


def _gather_point_caveats(axis: JudgedAxis) -> tuple[Caveat, ...]:
    """Return the caveats of all points, but for that about token ratios, which a trend does not show."""
    regimes = []
    for label, finding in axis.findings.items():
        caveats = [caveat for caveat in finding.caveats if caveat.code != "coarse_curves"]
        if finding.not_comparable not in (
            "",
            *finding.unfair,
        ):  # the point's own claim has the reason in place of a caveat
            caveats += _list_refusals(axis.judges[label])
        name = f"{axis.name} {number(label)}"
        regimes.append(Regime(label=label, name=name, finding=finding._replace(caveats=tuple(caveats)), cells=[]))
    return gather_caveats(regimes)


def _list_refusals(judge: Judge) -> list[Caveat]:
    """Return the reason for each side that is not comparable with the best one."""
    best, *others = judge.rank_labels()
    rulings = [judge.rule(best, other) for other in others]
    return [ruling.refusal for ruling in rulings if ruling.refusal is not None]


def _state_trend(axis: JudgedAxis, trend: Trend) -> str:
    """Return the sentence on how the gap of one arm changes for each doubling, over the range of the fitted points."""
    arm, reference = map(axis.name_arm, trend.between)
    figure = axis.wording.figure
    if axis.is_confounded(trend.between):
        return f"The trend of {arm} against {reference} is inconclusive: it cannot be put down to {axis.name} alone."
    if math.isnan(trend.per_doubling):
        return f"The trend of {arm} against {reference} is inconclusive: under {POINTS_MIN} points have paired results."

    fitted = [point for point in trend.points if point.left_out is None]
    span = f"Over {axis.name} from {number(fitted[0].label)} to {number(fitted[-1].label)}"
    half_width = trend.high - trend.per_doubling
    size = f"{plus_minus(abs(trend.per_doubling), half_width)} {axis.wording.unit}".strip()
    sign = "-" if trend.per_doubling < 0 else "+"
    change = f"{arm} minus {reference} moves by {sign}{size} for each doubling"
    if trend.outcome == "inconclusive":
        return f"{span}, the trend in {figure} is inconclusive, because {_explain_inconclusive(trend)}: {change}."
    if trend.outcome == "changes sign":
        return f"{span}, the gap in {figure} changes sign: {change}."

    return f"{span}, {_name_lead(axis, trend)} in {figure} {trend.outcome}, by {size} for each doubling."


def _explain_inconclusive(trend: Trend) -> str:
    """Return why a fitted trend neither grows, shrinks nor changes sign."""
    if math.isnan(trend.low):
        return "one seed gives no interval"
    if trend.low <= 0 <= trend.high:
        return "the interval of its slope includes 0"
    # A slope tells whether the size of a gap grows or shrinks only together with the sign of that gap.
    return "no point shows which arm is ahead, although the slope excludes 0"


def _name_lead(axis: JudgedAxis, trend: Trend) -> str:
    """Return "the lead of A over B" for a gap that grows or shrinks; without a better direction, "the excess"."""
    arm, reference = map(axis.name_arm, trend.between)
    # The gap is the arm minus the reference. It has the sign of its slope if it grows, and the other if it shrinks.
    is_arm_lower = trend.per_doubling < 0
    if trend.outcome == "shrinks":
        is_arm_lower = not is_arm_lower
    if is_arm_lower:
        lower_side = arm
        higher_side = reference
    else:
        lower_side = reference
        higher_side = arm

    better = axis.first_judge.criterion.better
    if better == "lower":
        return f"the lead of {lower_side} over {higher_side}"
    if better == "higher":
        return f"the lead of {higher_side} over {lower_side}"
    return f"the excess of {higher_side} over {lower_side}"


def _state_marks(axis: JudgedAxis, trend: Trend) -> Iterator[str]:
    """Yield sentences on the points that are left out of the fit, or whose tuning ended at the edge of its range."""
    left_out = []
    at_edge = []
    for point in trend.points:
        if point.left_out:
            left_out.append(f"{number(point.label)} ({name_exclusion(point)})")
        elif point.is_at_edge:
            at_edge.append(number(point.label))
    if left_out:
        yield f"This leaves out {axis.name} {listed(left_out)}."
    if at_edge:
        yield f"Tuning ended at an edge for {axis.name} {listed(at_edge)}."


def name_exclusion(point: TrendPoint) -> str:
    """Return in a word or two why a point is left out."""
    if point.left_out == "failed_seeds":
        return FAILED
    if point.left_out == "missing_seeds":
        return "no result"
    return "not comparable"


def _state_basis(axis: JudgedAxis, pairs: Sequence[PairedGaps], has_trend: bool) -> str:
    """Return the sentences on what the numbers rest on: seeds, intervals, and where the runs were read."""
    seeds = plural(min(pair.seeds for pair in pairs), "seed")
    sentences = [f"All points share {seeds}; ± gives the {100 * axis.first_judge.criterion.level:g} % interval."]
    if axis.first_judge.criterion.pairs > 1:
        sentences.append("Intervals are corrected for all pairs of arms.")
    if any(judge.point for judge in axis.judges.values()):
        sentences.append(CUT_SHORT)
    sides_by_label: dict[Any, Side] = {}  # with the runs of all points, at which the topology may differ
    for judge in axis.judges.values():
        for label, side in judge.sides.items():
            earlier_runs = sides_by_label[label].runs if label in sides_by_label else ()
            sides_by_label[label] = side._replace(runs=[*earlier_runs, *side.runs])
    if topologies := state_topologies(list(sides_by_label.values()), axis.first_judge.judged_as):
        sentences.append(topologies)
    if axis.wording.remark:
        sentences.append(axis.wording.remark)
    if has_trend:
        sentences.append("A trend says nothing beyond the measured range.")
    return " ".join(sentences)


def _tabulate_points(axis: JudgedAxis, pairs: Sequence[PairedGaps]) -> ResultTable:
    """Return a row for each arm at each point, with its gap to the reference. ``pairs`` has an entry for each arm."""
    has_several_arms = len(pairs) > 1
    rows = []
    for pair in pairs:
        arm = axis.name_arm(pair.between[0])
        for point in pair.points:
            name = number(point.label)
            if has_several_arms:
                name = f"{name}, {arm}"
            outcome = _name_point_outcome(axis, point, pair.between)
            row = ResultRow(name=name, outcome=outcome, difference=point.difference, low=point.low, high=point.high)
            rows.append(row)

    first_arm, reference = map(axis.name_arm, pairs[0].between)
    head = f"{first_arm} minus {reference}"
    if has_several_arms:
        head = f"difference from {reference}"
    return ResultTable(rows=tuple(rows), name_head=axis.name, difference_head=head)


def _name_point_outcome(axis: JudgedAxis, point: TrendPoint, between: tuple[Any, Any]) -> str:
    """Return in a few words how an arm did at a point; ``between`` has its label, and that of the reference."""
    judge = axis.judges[point.label]
    ruling = judge.rule(*between)
    failed_names = [side.name for side in (ruling.gap.first, ruling.gap.second) if side.failed]
    if failed_names:
        return f"{listed(failed_names)} {FAILED}"
    outcome = name_against_reference(ruling, judge.criterion.better, axis.margin)
    if point.is_at_edge:
        return f"{outcome}, {AT_EDGE}"
    return outcome
