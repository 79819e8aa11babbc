"""One column of a map, or one point of a trend: how each choice did against the reference."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, NamedTuple

from workbench.analysis.compare.caveats import sort_caveats
from workbench.analysis.compare.finding_table import BEHIND, name_outcome
from workbench.analysis.compare.gaps import Contender, Gap
from workbench.analysis.compare.judge import Judge, Ruling
from workbench.analysis.run_sets.grid import SEED
from workbench.reporting.caveat import Caveat, join_caveats
from workbench.reporting.finding import Finding
from workbench.reporting.result_table import ResultRow
from workbench.utils.formatting import quote_labels

BETTER = "better"
WORSE = "worse"
FAILED = "failed"


class Regime(NamedTuple):
    """One value of a map's second setting.

    Attributes
    ----------
    label, name
        The value as its coordinate has it, and in words.
    finding : Finding
        That of `workbench.verdict` on the runs with this value.
    cells : list of ResultRow
        Each choice minus the reference, with the intervals of that finding. The reference comes first.
    """

    label: Any
    name: str
    finding: Finding
    cells: list[ResultRow]


def judge_cell(judge: Judge, choice: Any, name: str, margin: float) -> ResultRow:
    """Return a cell of a map: a choice minus the reference, or the reference's own mean, or a count of failed seeds.

    Parameters
    ----------
    judge : Judge
        That of one regime. Its first side is the reference.
    choice, name
        The label of one of its sides, and the same in words.
    margin : float
        Margin of parity, as a share of the reference's mean; 0 for none.
    """
    reference = next(iter(judge.contenders.values()))
    contender = judge.contenders[choice]
    is_reference = contender is reference
    if contender.failed:  # a difference over its lucky seeds would flatter it
        seeds = judge.sides[choice].table.sizes[SEED]
        failures = f"in {contender.failed} of {seeds} seeds"
        return ResultRow(name=name, outcome=FAILED, value=failures, is_reference=is_reference)
    if is_reference:
        return ResultRow(name=name, outcome="reference", value=_format_mean(contender), is_reference=True)

    ruling = _rule_against_reference(judge, choice, reference.label)
    interval = ruling.gap.difference
    outcome = name_against_reference(ruling, judge.criterion.better, margin)
    return ResultRow(name=name, outcome=outcome, difference=interval.middle, low=interval.low, high=interval.high)


def _format_mean(contender: Contender) -> str:
    """Return a side's mean over its seeds, to four significant digits."""
    value_by_seed = contender.values
    if not value_by_seed:
        return "no result"
    mean = sum(value_by_seed.values()) / len(value_by_seed)
    return f"{mean:#.4g}"


def _rule_against_reference(judge: Judge, choice: Any, reference: Any) -> Ruling:
    """Return the ruling on a choice minus the reference, given their labels."""
    best = judge.rank_labels()[0]
    if best == reference:  # the judge has cached the rulings in which the best side comes first
        return _swap_sides(judge.rule(reference, choice))
    return judge.rule(choice, reference)


def _swap_sides(ruling: Ruling) -> Ruling:
    """Return a ruling with the opposite difference, and without savings of tokens."""
    gap = ruling.gap
    interval = gap.difference
    # Unlike -x, 0.0 - x is never -0.0, which would be printed with its sign.
    opposite = interval._replace(middle=0.0 - interval.middle, low=0.0 - interval.high, high=0.0 - interval.low)
    swapped_gap = Gap(first=gap.second, second=gap.first, difference=opposite, seeds=gap.seeds, level=gap.level)
    return ruling._replace(gap=swapped_gap)


def name_against_reference(ruling: Ruling, better: str, margin: float) -> str:
    """Return in a word or two how a choice did against a reference, which need not be the best side.

    Parameters
    ----------
    ruling : Ruling
        Its first side is the choice, and its second the reference.
    better : str
        ``lower`` or ``higher``. If it is empty, a choice is called higher or lower, not better or worse.
    margin : float
        Margin of parity, as a share of the reference's mean; 0 for none.
    """
    gap = ruling.gap
    if better and gap.is_won(better):
        return BETTER
    if not better and gap.is_won("higher"):
        return "higher"
    if gap.second.failed and gap.first.values:
        return "did not fail"

    outcome = name_outcome(_swap_sides(ruling), better, gap.has_parity(margin))  # it speaks of the second side
    if outcome == BEHIND:
        return WORSE
    return outcome


def gather_caveats(regimes: Sequence[Regime]) -> tuple[Caveat, ...]:
    """Return the caveats of all regimes: one for each code, the gravest first, with each clause once.

    A clause that holds only in some regimes names them. Clauses of fewer regimes come first.
    """
    names_by_clause = _locate_clauses(regimes)
    rarest_first = sorted(names_by_clause, key=lambda clause: len(names_by_clause[clause]))

    texts_by_code_and_scope: dict[tuple[str, str], list[str]] = defaultdict(list)
    for clause in rarest_first:
        regime_names = names_by_clause[clause]
        scope = ""
        if len(regime_names) != len(regimes):
            scope = f" (in {quote_labels(regime_names)})"
        texts_by_code_and_scope[clause.code, scope].append(clause.text)

    caveats = [Caveat(code, "; ".join(texts) + scope) for (code, scope), texts in texts_by_code_and_scope.items()]
    return join_caveats(sort_caveats(*caveats))


def _locate_clauses(regimes: Sequence[Regime]) -> dict[Caveat, list[str]]:
    """Return each clause of the regimes' caveats as a caveat of its own, with the names of the regimes that have it."""
    names_by_clause: dict[Caveat, list[str]] = defaultdict(list)
    for regime in regimes:
        for caveat in regime.finding.caveats:
            for text in dict.fromkeys(caveat.clauses):
                names_by_clause[Caveat(caveat.code, text)].append(regime.name)
    return names_by_clause
