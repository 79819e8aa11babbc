"""The rulings of a judge as a finding: one sentence, a table, and caveats."""

from collections.abc import Iterable, Sequence
from typing import Any

from workbench.analysis.compare.caveats import drop_caveats, has_caveat, sort_caveats
from workbench.analysis.compare.claims import (
    state_against_reference,
    state_change,
    state_no_result,
    state_ranking,
    state_unranked,
)
from workbench.analysis.compare.costs import state_topologies
from workbench.analysis.compare.finding_caveats import collect_caveats
from workbench.analysis.compare.finding_table import (
    AHEAD,
    BEHIND,
    TIES,
    Standing,
    Wording,
    describe_rows,
    drop_equal_costs,
    name_outcome,
    rank_against_reference,
    rank_sides,
    select_standings,
    tabulate,
)
from workbench.analysis.compare.gaps import Contender, Gap
from workbench.analysis.compare.judge import Judge, Ruling
from workbench.analysis.compare.other_causes import find_other_causes, name_side_effects, read_side_effects
from workbench.analysis.statistics import PAIRED
from workbench.reporting.caveat import Caveat, join_caveats
from workbench.reporting.finding import PROVISOS, Finding, SavingCurve
from workbench.reporting.result_table import INCONCLUSIVE

PARENT = 0
WHAT_IF = 1
"""Labels of the two sides that the judge of a what-if has."""

ONE_SEED = "One seed gives no confidence interval, so a small difference may be seed noise."
CUT_SHORT = "All runs are compared at the end of the shortest."
OTHER_STAGES = "The learning rate of the longer runs may have decayed less by then."
LOST_TOKENS = "The difference includes the effect of tokens lost to faults."
NO_WINNER = "No winner: the configurations were trained unequally."
NO_DIRECTION = "No winner is named, since it is unknown whether lower or higher is better."


def report_ranking(judge: Judge, wording: Wording, labels: Sequence[Any] = (), margin: float = 0.0) -> Finding:
    """Return the finding that sets the other sides against the best one.

    Parameters
    ----------
    judge : Judge
        The judge of the sides. If its criterion has no better direction, the finding names no winner.
    wording : Wording
        The words for the figure and the setting.
    labels : sequence
        Labels of two sides; empty for all.
    margin : float
        Margin of parity, as in `rank_sides`; 0 for no such test.
    """
    standings = rank_sides(judge, labels, margin)
    measured = _list_measured_rulings(standings)
    finding = _begin_finding(judge, standings, wording)

    if measured and not judge.criterion.better:
        significant = [ruling for ruling in measured if ruling.gap.is_won("higher")]
        stated = (significant or measured)[0]
        finding = finding._replace(claim=state_unranked(judge, stated.gap, wording), proviso=_find_proviso(stated))
        return _add_table(finding, standings, wording, margin)

    claim = state_ranking(judge, standings, wording, margin)
    if claim is None:
        return _explain_no_outcome(finding, judge, standings, wording, margin)
    finding = finding._replace(
        claim=claim,
        caveats=(*_explain_closest_lead(judge, standings), *finding.caveats),
        leading=_list_leaders(standings),
        behind=tuple(standing.side.label for standing in select_standings(standings, BEHIND)),
        proviso=_find_proviso(measured[0]),
        tokens_saved=_list_savings(judge, measured),
    )
    return _add_table(finding, standings, wording, margin)


def report_against_reference(judge: Judge, wording: Wording, reference: Any) -> Finding:
    """Return the finding about all sides, with its claim, table and savings taken against the label ``reference``.

    Which sides lead and which are behind does not depend on the reference, and is as in `report_ranking`.
    """
    standings = rank_against_reference(judge, reference)
    measured = _list_measured_rulings(standings)
    against_best = report_ranking(judge, wording)
    finding = _begin_finding(judge, standings, wording)

    claim = state_against_reference(judge, standings, wording)
    if claim is None:
        return _explain_no_outcome(finding, judge, standings, wording)
    finding = finding._replace(
        claim=claim,
        caveats=(*_explain_all_leads(judge, standings), *finding.caveats),
        leading=against_best.leading,
        behind=against_best.behind,
        proviso=_find_proviso(measured[0]),
        tokens_saved=_list_savings(judge, measured),
    )
    return _add_table(finding, standings, wording)


def report_change(judge: Judge, conditions: tuple[str, str], unit: str) -> Finding:
    """Return the finding on what the change of a what-if did to the last validation loss.

    Parameters
    ----------
    judge : Judge
        The judge of the sides `PARENT` and `WHAT_IF`.
    conditions : tuple of str
        The labels of the what-if and of the parent, such as "without the kill of L3" and "with it".
    unit : str
        Unit of the loss.
    """
    wording = Wording(unit=unit)
    ruling = judge.rule(WHAT_IF, PARENT)
    if not ruling.gap.seeds:
        return report_ranking(judge, wording)  # which says why there is no difference

    change = ruling.gap.difference.middle
    finding = Finding(
        claim=state_change(judge, change, conditions, wording),
        caveats=collect_caveats(judge, [ruling]),
    )
    if change:
        causes = name_side_effects(read_side_effects(judge.sides[WHAT_IF]), "the change")
        finding = finding._replace(basis=_state_basis(judge, [ruling], wording), caveats=(*causes, *finding.caveats))
    if ruling.gap.tokens_saved is not None:
        finding = finding._replace(tokens_saved=(ruling.gap.tokens_saved,))

    against_parent = judge.rule(PARENT, WHAT_IF)
    standing = Standing(ruling=against_parent, outcome=name_outcome(against_parent, "lower"))
    return _add_table(finding, [standing], wording)


def drop_stated_caveats(caveats: Iterable[Caveat], *stated: str) -> tuple[Caveat, ...]:
    """Return one caveat for each code, without the ``stated`` codes and seed noise, which every finding states."""
    return join_caveats(drop_caveats(caveats, "within_seed_noise", *stated))


def as_subject(name: str) -> str:
    """Return the name of a side as a noun, which can be the subject of a claim.

    >>> as_subject("without the kill of L3"), as_subject("rda")
    ('training without the kill of L3', 'rda')
    """
    if name.startswith(("with ", "without ", "as ")):
        return f"training {name}"
    return name


def _list_sides(standings: Sequence[Standing]) -> list[Contender]:
    """Return the reference, and then the side of each standing."""
    return [standings[0].reference, *(standing.side for standing in standings)]


def _list_measured_rulings(standings: Sequence[Standing]) -> list[Ruling]:
    """Return the rulings that have a difference: those that were not refused, and have values on both sides."""
    return [standing.ruling for standing in standings if standing.gap.seeds]


def _begin_finding(judge: Judge, standings: Sequence[Standing], wording: Wording) -> Finding:
    """Return a finding without claim or table, with the basis and the caveats that hold whichever side leads."""
    return Finding(
        claim="",
        basis=_state_basis(judge, _list_measured_rulings(standings), wording),
        caveats=collect_caveats(judge, [standing.ruling for standing in standings]),
        unfair=judge.fairness.accidents,
    )


def _list_leaders(standings: Sequence[Standing]) -> tuple[Any, ...]:
    """Return the label of the best side, and then those that tie with it over several seeds.

    Nobody leads if the best side has neither such a tie nor a win, as with one seed.
    """
    tied_labels = [tie.side.label for tie in select_standings(standings, *TIES) if tie.gap.seeds > 1]
    if not tied_labels and not select_standings(standings, BEHIND):
        return ()
    return (standings[0].reference.label, *tied_labels)


def _explain_closest_lead(judge: Judge, standings: Sequence[Standing]) -> tuple[Caveat, ...]:
    """Return what else may explain the lead of the best side over the first side that it beats.

    With one seed no lead is significant, so the first side that differs at all is taken.
    """
    if _list_leaders(standings):
        trailing = select_standings(standings, BEHIND)
    else:
        trailing = [tie for tie in select_standings(standings, *TIES) if tie.gap.difference.middle != 0]
    if not trailing:
        return ()
    return find_other_causes(judge, trailing[0].reference.label, trailing[0].side.label)


def _explain_all_leads(judge: Judge, standings: Sequence[Standing]) -> list[Caveat]:
    """Return what else may explain each difference to the reference that is decided, or that has only one seed."""
    causes: list[Caveat] = []
    for standing in standings:
        is_decided = standing.outcome in (AHEAD, BEHIND)
        is_untested = standing.outcome == INCONCLUSIVE and standing.gap.seeds == 1
        if is_decided or is_untested:
            leading, trailing = judge.rank_labels([standing.reference.label, standing.side.label])
            causes += find_other_causes(judge, leading, trailing)
    return list(dict.fromkeys(causes))


def _explain_no_outcome(
    finding: Finding, judge: Judge, standings: Sequence[Standing], wording: Wording, margin: float = 0.0
) -> Finding:
    """Complete a begun finding with the claim that says why no side has an outcome.

    That is the first refusal, which leaves no table and no basis. Without one it is failed runs or missing values.
    """
    for standing in standings:
        refusal = standing.ruling.refusal
        if refusal is not None and refusal.code in finding.unfair:  # its caveats stand before the claim
            caveats = drop_stated_caveats(finding.caveats)
            return Finding(claim=NO_WINNER, caveats=caveats, not_comparable=refusal.code, unfair=finding.unfair)
        if refusal is not None:
            return Finding(
                claim=f"Not comparable: {refusal.text}.",
                caveats=drop_stated_caveats(finding.caveats, refusal.code),
                not_comparable=refusal.code,
                unfair=finding.unfair,
            )
    claim = state_no_result(judge, _list_sides(standings), wording)
    return _add_table(finding._replace(claim=claim), standings, wording, margin)


def _list_savings(judge: Judge, rulings: Sequence[Ruling]) -> tuple[SavingCurve, ...]:
    """Return the tokens that the second side of each ruling saves against the first, where they are estimated."""
    labels = list(judge.sides)
    savings = []
    for ruling in rulings:
        gap = ruling.gap
        if gap.tokens_saved is not None:
            position = labels.index(gap.second.label)  # which gives a side one colour in all figures
            savings.append(gap.tokens_saved.swapped()._replace(position=position))
    return tuple(savings)


def _find_proviso(ruling: Ruling) -> str:
    """Return the code of the gravest caveat that qualifies a claim itself; "" for none, as `Finding.proviso` has it."""
    for caveat in ruling.caveats:
        if caveat.code in PROVISOS:
            return caveat.code
    return ""


def _add_table(finding: Finding, standings: Sequence[Standing], wording: Wording, margin: float = 0.0) -> Finding:
    """Complete a finding: add the table and its rows as lines, and sort and join the caveats by code."""
    full_table = tabulate(standings, wording, margin)
    table = drop_equal_costs(full_table, standings)
    return finding._replace(
        table=table,
        details=(*describe_rows(table, wording.unit), *finding.notes),
        caveats=drop_stated_caveats(sort_caveats(*finding.caveats)),
    )


def _state_basis(judge: Judge, rulings: Sequence[Ruling], wording: Wording) -> str:
    """Return the sentences below a table, on the seeds and the point that these rulings' differences rest on."""
    gaps = [ruling.gap for ruling in rulings]
    sentences = []
    if gaps:
        sentences.append(_state_seeds(judge, gaps))
    if judge.point is not None:
        sentences.append(CUT_SHORT)
        if not any(has_caveat(ruling.caveats, "schedule_stages") for ruling in rulings):  # which says the same
            sentences.append(OTHER_STAGES)
    if any(gap.faults_cost_tokens for gap in gaps):
        sentences.append(LOST_TOKENS)
    labels = dict.fromkeys(side.label for gap in gaps for side in (gap.first, gap.second))
    if topologies := state_topologies([judge.sides[label] for label in labels], judge.judged_as):
        sentences.append(topologies)
    if wording.remark:
        sentences.append(wording.remark)
    if not judge.criterion.better:
        sentences.append(NO_DIRECTION)
    return " ".join(sentences)


def _state_seeds(judge: Judge, gaps: Sequence[Gap]) -> str:
    """Return a sentence on the number of seeds of one or more gaps, and on what their ± means."""
    fewest_seeds = min(gap.seeds for gap in gaps)
    most_seeds = max(gap.seeds for gap in gaps)
    if most_seeds == 1:
        return ONE_SEED

    are_paired = all(gap.difference.method == PAIRED for gap in gaps if gap.seeds > 1)
    if not are_paired:
        seeds = f"at least {fewest_seeds} seeds of each configuration"
    elif fewest_seeds == most_seeds:
        seeds = f"{most_seeds} paired seeds"
    else:
        seeds = f"{fewest_seeds} to {most_seeds} paired seeds"

    sentence = f"± is the {100 * judge.criterion.level:.4g} % confidence interval over {seeds}"
    comparisons = judge.criterion.pairs
    if comparisons > 1:
        return f"{sentence}, Bonferroni-corrected for {comparisons} comparisons."
    return f"{sentence}."
