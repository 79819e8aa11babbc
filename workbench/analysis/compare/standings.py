"""The finding of a `Comparison`: about its groups of seeds, its single runs, or a what-if and its parent."""

from collections.abc import Sequence

from workbench.analysis.compare.caveats import has_caveat, select_caveats
from workbench.analysis.compare.compared_runs import ComparedRun
from workbench.analysis.compare.comparison import Comparison, list_runs_by_side
from workbench.analysis.compare.conditions import label_what_if_and_parent
from workbench.analysis.compare.contest import make_judge
from workbench.analysis.compare.finding_table import Wording
from workbench.analysis.compare.findings import (
    as_subject,
    drop_stated_caveats,
    report_against_reference,
    report_change,
    report_ranking,
)
from workbench.analysis.compare.injected_faults import ADDED, WITHOUT
from workbench.analysis.compare.judge import Judge
from workbench.analysis.compare.setting_history import describe_new_value
from workbench.analysis.compare.settings import NEUTRAL_KEYS, drop_keys
from workbench.config.keys import as_typed
from workbench.reporting.caveat import NOT_COMPARABLE
from workbench.reporting.finding import Finding
from workbench.utils.formatting import two_digits

UNKNOWN_VALIDATION_SETS = "Their validation sets were not recorded, and may differ."


def make_named_judge(comparison: Comparison, names: Sequence[str]) -> Judge:
    """Return a judge of a comparison's sides that calls them by names, given one for each run, and not by letters."""
    runs_by_side = list_runs_by_side(comparison.groups, len(names))
    sides = [side._replace(name=_name_side(runs_by_side[side.label], names)) for side in comparison.sides]
    return make_judge(sides, comparison.axis)


def _name_side(runs: Sequence[int], names: Sequence[str]) -> str:
    """Return the name of a side's first run as a subject, with that run's number if a run outside it has that name."""
    name = names[runs[0]]
    other_names = [other for run, other in enumerate(names) if run not in runs]
    if name in other_names:
        name = f"{name} (run {runs[0] + 1})"
    return as_subject(name)


def report_comparison(comparison: Comparison, names: Sequence[str], *, against_first: bool = False) -> Finding:
    """Return which runs of a comparison are ahead, and by how much. Its ``leading`` and ``behind`` hold names.

    Parameters
    ----------
    comparison : Comparison
        The result of `compare`.
    names : sequence of str
        A name for each run; the runs of a group may share theirs.
    against_first : bool
        Whether differences are taken to the side of the first run, and not to the best side. It is ignored if all
        later runs answer one what-if of the first, and a label can name its change: they are set against that parent.
    """
    judge = make_named_judge(comparison, names)
    wording = Wording(unit=comparison.unit)
    if what_if_and_parent_labels := _label_single_what_if(comparison):
        finding = report_change(judge, what_if_and_parent_labels, comparison.unit)
    elif against_first:
        finding = report_against_reference(judge, wording, reference=comparison.sides[0].label)
    else:
        finding = report_ranking(judge, wording)

    if claim := _state_nothing_to_rank(comparison):
        finding = Finding(claim=claim, caveats=finding.caveats)
    elif not any(comparison.validation_sets):  # no run has recorded its validation set, as with imports
        sentences = [sentence for sentence in (finding.basis, UNKNOWN_VALIDATION_SETS) if sentence]
        finding = finding._replace(basis=" ".join(sentences))

    unjudged_caveats = select_caveats(comparison.caveats, "not_data_parallel", "approximate")  # no ruling has these
    return finding._replace(
        caveats=drop_stated_caveats([*finding.caveats, *unjudged_caveats]),
        leading=tuple(judge.sides[label].name for label in finding.leading),
        behind=tuple(judge.sides[label].name for label in finding.behind),
    )


def _state_nothing_to_rank(comparison: Comparison) -> str | None:
    """Return the claim that the runs are identical, or differ only in their seeds; None if there is more to say."""
    if has_caveat(comparison.caveats, "failed_seeds", *NOT_COMPARABLE):
        return None
    if not any(comparison.divergences) and not any(comparison.incomparable):
        return "No difference: the runs are identical, bit for bit."
    losses = [run.value for side in comparison.sides for run in side.counted]
    if len(comparison.groups) > 1 or not losses:
        return None
    spread = two_digits(max(losses) - min(losses))
    return f"The runs differ only in their seeds, which move the validation loss by up to {spread} {comparison.unit}."


def _label_single_what_if(comparison: Comparison) -> tuple[str, str] | None:
    """Return the labels of a what-if and of its parent, if all runs after the first answer one what-if of the first.

    They are such as "without the kill of L3" and "with it". Return None for any other comparison, and wherever the
    runs differ in more than such labels would say.
    """
    differences = drop_keys(comparison.settings, [*NEUTRAL_KEYS, "clock"])
    if len(comparison.groups) != 2 or not differences:
        return None

    new_faults: dict[str, list[str]] = {WITHOUT: [], ADDED: []}
    changes = []
    for key, (parent_value, value, *further_values) in differences.items():
        if any(further != value for further in further_values):
            return None
        if key in new_faults:
            inherited_faults = parent_value or ()
            new_faults[key] = [fault for fault in value or () if fault not in inherited_faults]
            if not new_faults[key]:  # the lists differ in a fault that only the parent's has
                return None
        else:
            new_value = describe_new_value(parent_value, as_typed(key, value))
            if new_value is None:
                return None
            changes.append(f"{key} = {new_value}")

    removed = new_faults[WITHOUT]
    added = new_faults[ADDED]
    if not _are_what_ifs_of_first(comparison.runs, extra_faults=len(added) - len(removed)):
        return None
    return label_what_if_and_parent(changes, removed, added)


def _are_what_ifs_of_first(runs: Sequence[ComparedRun], extra_faults: int) -> bool:
    """Return whether all later runs are what-ifs of the first, and had just ``extra_faults`` more faults than it."""
    parent, *children = runs
    expected_faults = len(parent["faults"]) + extra_faults  # a run that ended before a fault has fewer
    return all(child["parent"] == parent["label"] and len(child["faults"]) == expected_faults for child in children)
