"""The numbers of a verdict as a table, with a row for each value of the setting."""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import fmean
from typing import Any

from workbench.analysis.compare.findings import Wording
from workbench.analysis.compare.gaps import Contender, Gap
from workbench.analysis.compare.judge import Judge, Ruling
from workbench.sweeps.parity import parity_of
from workbench.utils.finding import Finding
from workbench.utils.formatting import percent, plural, plus_minus

TextTable = tuple[tuple[str, ...], ...]
"""The heads of the columns, and then the rows."""
PARITY = {True: "holds", False: "ruled out", None: "undecided"}


def verdict_table(judge: Judge, finding: Finding, wording: Wording, margin: float, between: Sequence[Any]) -> TextTable:
    """Return the best side, and each other side against it; nothing if the sides are not comparable.

    The first two columns hold words and the others numbers. A column of numbers that no side has is left out.

    Parameters
    ----------
    finding : Finding
        That of the same sides. It decides which of them tie.
    margin : float
        Margin of parity, as a share; 0 for none.
    between : sequence
        The labels of two sides, or empty for all.
    """
    if finding.not_comparable:
        return ()
    best, *others = (judge.contenders[label] for label in judge.ranked(between))
    rows: list[tuple[str, ...]] = [(best.name, _result(best, finding), _mean(best), "", "", "", *_costs(best))]
    for side in others:
        ruling = judge.rule(best.label, side.label)
        parity = PARITY[parity_of(judge.rule(*(between or (side.label, best.label))).gap, margin)] if margin else ""
        numbers = (_mean(side), _difference(ruling.gap), _token_ratio(ruling.gap), parity, *_costs(side))
        rows.append((side.name, _result(side, finding, ruling), *("" if ruling.refusal else text for text in numbers)))
    heads = (
        wording.setting.lower(),
        "result",
        f"{wording.figure} [{wording.unit}]" if wording.unit else wording.figure,
        f"difference to {best.name}",
        "tokens to reach a loss",
        f"parity within {100 * margin:g} %",
        "merged share",
        "time [s]",
    )
    names, results, *columns = zip(heads, *rows, strict=True)
    return tuple(zip(names, results, *(column for column in columns if any(column[1:])), strict=True))


def _result(side: Contender, finding: Finding, ruling: Ruling | None = None) -> str:
    if side.failed:
        return f"failed in {plural(side.failed, 'seed')}"
    if ruling is not None and ruling.refusal:
        return "not comparable"
    if side.label in finding.leading:
        return "tie" if len(finding.leading) > 1 else "ahead"
    return "behind" if side.label in finding.behind else "undecided"


def _mean(side: Contender) -> str:
    if not side.values:
        return ""
    mean = fmean(side.values.values())
    return f"{mean:,.0f}" if abs(mean) >= 1000 else f"{mean:#.4g}"


def _difference(gap: Gap) -> str:
    """Return the second side's figure minus the first's."""
    middle, _, high, _ = gap.difference
    sign = "-" if middle > 0 else "+"
    return f"{sign}{plus_minus(abs(middle), high - middle)}" if gap.seeds else ""


def _token_ratio(gap: Gap) -> str:
    """Return the second side's tokens over the first's, on average over the target losses."""
    if gap.tokens_saved is None or gap.seeds < 2:
        return ""
    curve = gap.tokens_saved.swapped()
    return f"{curve.ratio:.2f} times ({curve.ratio_low:.2f} to {curve.ratio_high:.2f})"


def _costs(side: Contender) -> tuple[str, str]:
    return (
        percent(side.merged_share) if math.isfinite(side.merged_share) else "",
        f"{side.time_s:,.1f}" if math.isfinite(side.time_s) else "",
    )
