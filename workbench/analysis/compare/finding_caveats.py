"""The caveats of a finding: those of its pairs of sides, each once, and with the sides that it concerns."""

from collections.abc import Iterable, Sequence
from typing import Any

from workbench.analysis.compare.caveats import drop_caveats, select_caveats, sort_caveats
from workbench.analysis.compare.fairness import FAIRNESS_CODES
from workbench.analysis.compare.judge import Judge, Ruling
from workbench.analysis.compare.side_caveats import SIDE_CODES, check_sides
from workbench.analysis.compare.side_tables import SideTables
from workbench.analysis.compare.tuning_caveats import check_tuned_edges
from workbench.reporting.caveat import Caveat
from workbench.utils.formatting import listed

SELF_NAMING_CODES = ("grid_edge", "custom_fold", "emulated_costs", "within_tuning_error")
"""Codes of the caveats whose texts name the side that they concern."""


def collect_caveats(judge: Judge, rulings: Sequence[Ruling]) -> tuple[Caveat, ...]:
    """Return the caveats of rulings that have the same first side, the reference, without repeats.

    Checks that can word one caveat for any number of sides are run again on all of them. Each other caveat is given
    once, and names the pairs that have it unless all do.
    """
    if len(rulings) == 1:
        return tuple(_list_pair_caveats(rulings[0]))

    reference = rulings[0].gap.first
    labels = [reference.label, *(ruling.gap.second.label for ruling in rulings)]
    tables = {judge.sides[label].name: judge.sides[label].table for label in labels}
    caveats_by_rival = {ruling.gap.second.name: _list_pair_caveats(ruling) for ruling in rulings}
    pair_codes = {caveat.code for caveats in caveats_by_rival.values() for caveat in caveats}
    joint_caveats = _check_all_sides(judge, labels, tables, pair_codes)
    covered_codes = {caveat.code for caveat in joint_caveats} & {*SIDE_CODES, *FAIRNESS_CODES}

    rivals_by_caveat: dict[Caveat, list[str]] = {}
    for rival, caveats in caveats_by_rival.items():
        # The joint caveats cover the edges of tuned grids, but not those of swept grids, which have the same code.
        covered_edges = list(check_tuned_edges({name: tables[name] for name in (reference.name, rival)}))
        for caveat in dict.fromkeys(caveats):
            if caveat.code not in covered_codes and caveat not in covered_edges:
                representative = _choose_representative(caveat, rivals_by_caveat)
                rivals_by_caveat.setdefault(representative, []).append(rival)

    pair_caveats = []
    for caveat, rivals in rivals_by_caveat.items():
        if len(rivals) < len(rulings) and caveat.code not in SELF_NAMING_CODES:
            flaw, *further_clauses = caveat.clauses
            pairs = f"{listed(rivals)} vs {reference.name}"
            pair_caveats.append(Caveat.from_clauses(caveat.code, f"{pairs}: {flaw}", *further_clauses))
        else:
            pair_caveats.append(caveat)
    return sort_caveats(*joint_caveats, *pair_caveats)


def _list_pair_caveats(ruling: Ruling) -> list[Caveat]:
    """Return the caveats of a ruling, without that of the tokens which a fault costs: the table has those."""
    if ruling.gap.faults_cost_tokens:
        return drop_caveats(ruling.caveats, "unequal_tokens")
    return list(ruling.caveats)


def _check_all_sides(judge: Judge, labels: Sequence[Any], tables: SideTables, pair_codes: set[str]) -> list[Caveat]:
    """Return the caveats that are worded for all sides at once, given the labels and the tables of these sides.

    Only codes that some pair with the reference has, the ``pair_codes``, are given. The exceptions are the
    `Fairness.accidents`, such as unequal tokens that nobody asked for: they count between two other sides too.
    """
    caveats: list[Caveat] = []
    if "grid_edge" in pair_codes:
        caveats += check_tuned_edges(tables)
    if side_codes := pair_codes & SIDE_CODES:
        caveats += select_caveats(check_sides(tables, judge.criterion.variable), *side_codes)
    fairness = judge.check_fairness(labels)
    fairness_codes = pair_codes.intersection(FAIRNESS_CODES)
    caveats += select_caveats(fairness.caveats, *fairness_codes, *fairness.accidents)
    return caveats


def _choose_representative(caveat: Caveat, earlier_caveats: Iterable[Caveat]) -> Caveat:
    """Return the caveat itself, except that the first on coarse curves stands for all: only their advice differs."""
    if caveat.code != "coarse_curves":
        return caveat
    return select_caveats([*earlier_caveats, caveat], "coarse_curves")[0]
