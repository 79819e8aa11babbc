"""The finding about a run and its what-if, together with the effect that is stored for the same question.

The two tapes are one draw of batches and timing, so their difference has no interval. An effect has several draws.
"""

from collections.abc import Mapping, Sequence
from itertools import permutations
from typing import Any

import xarray as xr

from workbench.analysis.compare.comparison import Comparison
from workbench.analysis.compare.finding_table import AHEAD, BEHIND
from workbench.analysis.compare.findings import ONE_SEED
from workbench.analysis.compare.injected_faults import ADDED
from workbench.analysis.compare.sides import Side
from workbench.analysis.compare.standings import make_named_judge, report_comparison
from workbench.analysis.tables import tables_of
from workbench.config.stored_keys import with_documented_keys
from workbench.effects.findings import EffectFinding, IncidentId, identify_new_settings
from workbench.faults.incident_name import IncidentName
from workbench.reporting.finding import Finding
from workbench.reporting.result_table import INCONCLUSIVE, ResultRow
from workbench.views.timeline.effects import read_tape_findings

ONE_PAIR = "one pair"
"""Outcome of the two runs' own difference, where a row of the effect stands below it."""
WHY_ONE_PAIR = (
    "The two runs are one pair: a single draw of batches and timing, which gives no interval. The effect that is "
    "stored with the original run repeats the comparison with other draws."
)
NAMED_TIME_S = 0.01
"""Precision of the time in an incident's name [s]."""

Lineage = Mapping[str, Any]
"""A what-if's parent, ``run_id``, and its question: the faults it is ``without``, its ``changes``, ``from_round``."""


def report_with_effect(comparison: Comparison, names: Sequence[str], *, against_first: bool = False) -> Finding:
    """Return the finding of a comparison, with any stored effect of the change between its two sides.

    An effect that reaches the end of the run becomes the claim, and gets a row. A shorter one measures something else
    than the runs' last losses, so it is a note. So is any effect while a run is still open, or if the finding has a
    caveat before its claim or finds the runs not comparable.

    Parameters
    ----------
    comparison
        The compared runs.
    names
        A name for each run.
    against_first
        Whether differences are taken to the side of the first run, and not to the best side.
    """
    finding = report_comparison(comparison, names, against_first=against_first)
    if len(comparison.sides) != 2 or ADDED in comparison.settings:  # a what-if's lineage omits added faults
        return finding

    sides = make_named_judge(comparison, names).sides.values()
    for parent, what_if in permutations(sides):
        lineage = _read_lineage(what_if)
        if lineage is None:
            continue
        effect = _find_effect(parent, lineage)
        if effect is None:
            continue

        have_ended = all(run["closed"] for run in comparison.runs)
        row = _make_effect_row(finding, effect, parent.name, parent_has_subject=bool(lineage["without"]))
        if row is None or not have_ended:
            return _add_notes(finding, effect, " ".join([WHY_ONE_PAIR, effect.sentence, *effect.notes, effect.basis]))
        return _make_effect_the_claim(finding, effect, row)
    return finding


def _read_lineage(side: Side) -> Lineage | None:
    """Return the lineage that all runs of a side share; None unless they are what-ifs of one parent and question.

    A side is one of the compared groups of runs. The result is None too if a run has no tape.
    """
    lineages = []
    for run in side.runs:
        if run.tape is None:
            return None
        stored = run.tape.attrs.get("parent") or {}
        lineages.append({key: stored.get(key) for key in ("run_id", "without", "changes", "from_round")})
    first, *others = lineages
    if not first["run_id"] or any(other != first for other in others):
        return None
    return first


def _find_effect(parent: Side, lineage: Lineage) -> EffectFinding | None:
    """Return the effect that is stored beside the run of ``parent`` for a what-if's question.

    The result is None unless that side is the single run from which the what-if descends. An effect that is outdated
    does not count, nor does one with a single pair, which has no interval.
    """
    tape = parent.runs[0].tape
    if len(parent.runs) != 1 or tape is None or lineage["run_id"] != tape.attrs.get("run_id"):
        return None
    for effect in read_tape_findings(tape):
        if effect.pairs > 1 and not effect.is_outdated and _is_same_question(effect, lineage, tape):
            return effect
    return None


def _is_same_question(effect: EffectFinding, lineage: Lineage, parent_tape: xr.DataTree) -> bool:
    """Return whether an effect answers a what-if's question: new settings alone, or one incident left out."""
    removed = lineage["without"]
    if not removed:
        return effect.incident == identify_new_settings(
            with_documented_keys(lineage["changes"] or {}), lineage["from_round"]
        )
    if lineage["changes"] or len(removed) > 1:
        return False
    name = IncidentName.read(removed[0])
    if name is None or name.short != effect.name:
        return False
    # The short name has only kind and target, so the time tells two such incidents apart.
    time_s = tables_of(parent_tape).since_began(IncidentId.read(effect.incident).time_ns)
    return bool(abs(time_s - name.time_s) <= NAMED_TIME_S)  # a name has a rounded time


def _make_effect_row(
    finding: Finding, effect: EffectFinding, parent_name: str, parent_has_subject: bool
) -> ResultRow | None:
    """Return the effect as a difference to the table's reference; None if it does not fit into that table.

    It fits if it is measured at the end of the run and has an interval. The table must hold a reference and one other
    side, which are comparable, and no caveat may stand before the finding's claim.

    An effect is the loss with its subject minus the loss without it. The parent has the subject if that is a fault
    which the what-if removes. If it is new settings, the what-if has it.
    """
    rows = finding.table.rows
    if len(rows) != 2 or not rows[0].is_reference or finding.not_comparable or finding.first_caveats:
        return None
    if not effect.is_whole or not effect.rows:
        return None
    cost, low, high = effect.rows[-1].interval
    if cost is None or low is None or high is None:
        return None
    is_parent_reference = rows[0].name == parent_name
    if is_parent_reference == parent_has_subject:  # the reference has the subject, so the table subtracts the other way
        cost, low, high = -cost, -high, -low

    outcome = INCONCLUSIVE
    if high < 0:
        outcome = AHEAD
    elif low > 0:
        outcome = BEHIND
    return ResultRow(name=f"the same, over {effect.pairs} pairs", outcome=outcome, difference=cost, low=low, high=high)


def _make_effect_the_claim(finding: Finding, effect: EffectFinding, effect_row: ResultRow) -> Finding:
    """Return a finding that claims what the effect says, with the effect's row below the two runs' own."""
    reference_row, pair_row = finding.table.rows
    if pair_row.outcome == INCONCLUSIVE:
        pair_row = pair_row._replace(outcome=ONE_PAIR)
    finding = finding._replace(
        claim=effect.sentence,
        table=finding.table._replace(rows=(reference_row, pair_row, effect_row)),
        basis=finding.basis.removeprefix(ONE_SEED).strip(),
    )
    return _add_notes(finding, effect, *effect.notes, f"{WHY_ONE_PAIR} {effect.basis}")


def _add_notes(finding: Finding, effect: EffectFinding, *notes: str) -> Finding:
    """Return a finding with further notes, followed by the caveats of the effect."""
    notes += tuple(f"Caveat of the effect: {caveat}" for caveat in effect.caveats)
    return finding._replace(notes=(*finding.notes, *notes), details=(*finding.details, *notes))
