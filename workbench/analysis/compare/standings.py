"""The finding of a `Comparison`: about its groups of seeds, its single runs, or a what-if and its parent."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from statistics import fmean

import numpy as np

from workbench.analysis.compare.comparison import Comparison
from workbench.analysis.compare.conditions import what_if_conditions
from workbench.analysis.compare.findings import NOT_COMPARABLE, Wording, as_subject, change_finding, ranking, unstated
from workbench.analysis.compare.forks import BEFORE_FORK
from workbench.analysis.compare.gaps import Contender, Gap, contender_of, gap_between
from workbench.analysis.compare.injected_faults import ADDED, WITHOUT
from workbench.analysis.compare.setting_history import new_value_text
from workbench.analysis.compare.settings import LEVEL, NAMES_ONLY, SEEDS
from workbench.analysis.statistics import widened_level
from workbench.config.aliases import documented_key
from workbench.utils.caveat import Caveat
from workbench.utils.finding import Finding
from workbench.utils.formatting import two_digits


def comparison_finding(comparison: Comparison, names: Sequence[str]) -> Finding:
    """Return which runs are ahead and by how much, given a name for each; the runs of a group may share theirs."""
    caveats = _named_caveats(comparison, names)
    if reason := _why_no_winner(comparison, names):
        return Finding(reason, caveats=unstated(caveats))
    if conditions := _conditions(comparison):
        changed = _contender(comparison, conditions[0], range(1, len(names)))
        parent = _contender(comparison, conditions[1], [0])
        gap = gap_between(changed, parent, paired=False, fork_tokens=max(comparison.fork_tokens))
        finding = change_finding(gap, comparison.unit, caveats)
    else:
        finding = _of_groups(comparison, names, caveats)
    if None in comparison.yardsticks:
        unsure = "Whether their validation set is the same was not recorded."
        return finding._replace(basis=f"{finding.basis} {unsure}".lstrip())
    return finding


def _why_no_winner(comparison: Comparison, names: Sequence[str]) -> str:
    if comparison.failed:  # the last loss of such a run is of its last sound weights, and may even look good
        endings = " ".join(f"{_name(names, number)} {ending}." for number, ending in comparison.failed.items())
        has_others = len(comparison.runs) - len(comparison.failed) > 1
        return f"No winner. {endings}" + " For a verdict on the others, compare them alone." * has_others
    if not any(comparison.divergences) and not any(comparison.incomparable):
        return "No difference: bit for bit the same run."
    if len({(validation_set or {}).get("digest") for validation_set in comparison.yardsticks}) > 1:
        return NOT_COMPARABLE["validation_sets"]
    return NOT_COMPARABLE[BEFORE_FORK] if BEFORE_FORK in dict(comparison.caveats) else ""


def _named_caveats(comparison: Comparison, names: Sequence[str]) -> list[Caveat]:
    """Return the caveats with names in place of the letters of the two sides."""
    caveats = list(comparison.caveats[len(comparison.failed) :])
    if comparison.contest is None:
        return caveats
    groups = (comparison.groups[index]["runs"] for index in (comparison.contest.best, comparison.contest.runner_up))
    sides = {"+".join(chr(ord("A") + run) for run in runs): f"“{_name(names, *runs)}”" for runs in groups}
    letters = re.compile(rf"(?<![\w+/])({'|'.join(map(re.escape, sides))})(?![\w+/])")
    return [Caveat(code, letters.sub(lambda match: sides[match[1]], text)) for code, text in caveats]


def _conditions(comparison: Comparison) -> tuple[str, str] | None:
    """Return the names of one what-if and of its parent, the first run; None if more could explain a difference."""
    parent, *children = comparison.runs
    settings = {key: values for key, values in comparison.settings.items() if key not in (*SEEDS, *NAMES_ONLY, "clock")}
    if any(value != values[1] for values in settings.values() for value in values[2:]):
        return None
    faults = {key: settings.pop(key)[:2] for key in (WITHOUT, ADDED) if key in settings}
    new = {key: [name for name in after or () if name not in (before or ())] for key, (before, after) in faults.items()}
    removed, added = new.get(WITHOUT, []), new.get(ADDED, [])
    expected = len(parent["faults"]) - len(removed) + len(added)  # a run may have ended before a fault
    if not all(new.values()) or any(
        (run["parent"], len(run["faults"])) != (parent["label"], expected) for run in children
    ):
        return None
    changes = []
    for key, (before, after, *_) in settings.items():
        if (value := new_value_text(before, after)) is None:
            return None
        changes.append(f"{documented_key(key)} = {value}")
    return what_if_conditions(changes, removed, added) if changes or new else None


def _of_groups(comparison: Comparison, names: Sequence[str], caveats: Sequence[Caveat]) -> Finding:
    groups = {as_subject(_name(names, *row["runs"])): row["runs"] for row in comparison.groups}
    sides = [side for name, runs in groups.items() if (side := _contender(comparison, name, runs)).values]
    if len(groups) == len(sides) == 1:
        spread = f"{two_digits(float(np.ptp(list(sides[0].values.values()))))} {comparison.unit}"
        claim = f"The runs differ only in their seeds, which move the validation loss by up to {spread}."
        return Finding(claim, caveats=unstated(caveats))
    if len(sides) < 2:
        return Finding("Not comparable: a run has no validation loss.", caveats=unstated(caveats))
    wording = Wording(unit=comparison.unit, pairs=math.comb(len(sides), 2))
    # The last common place of a what-if may lie just after its fork, where the change has had no time to act.
    is_of_ends = comparison.held["tokens"]["equal"] or any(run["parent"] for run in comparison.runs)
    if not is_of_ends and all(len(runs) == 1 for runs in groups.values()):
        curves = comparison.curves
        points = np.flatnonzero(curves["told"].values.all(0) & np.isfinite(curves["loss"].values).all(0))
        if not len(points) or not (place := curves[comparison.axis].values[points[-1]]):
            return Finding("Not comparable: no evaluations lie close enough to each other.", caveats=unstated(caveats))
        loss = curves["loss"].values[:, points[-1]].tolist()
        sides = [side._replace(values=dict.fromkeys(side.values, loss[groups[side.name][0]])) for side in sides]
        where = f"{place:,.0f} processed tokens" if comparison.axis == "tokens_processed" else ""
        wording = wording._replace(remark=f"The losses are those at {where or f'{comparison.axis} = {place:g}'}.")
        caveats = unstated(caveats, "unequal_tokens") if where else caveats

    def gap_of(first: Contender, second: Contender) -> Gap:
        fork_tokens = max(comparison.fork_tokens[run] for side in (first, second) for run in groups[side.name])
        paired, level = first.values.keys() == second.values.keys(), widened_level(LEVEL, wording.pairs)
        return gap_between(first, second, paired=paired, level=level, fork_tokens=fork_tokens)

    return ranking(sorted(sides, key=lambda side: fmean(side.values.values())), gap_of, wording, caveats)


def _contender(comparison: Comparison, name: str, runs: Sequence[int]) -> Contender:
    """Return some runs as one side. The seeds of a what-if draw only durations, so their mean counts as one seed."""
    side = contender_of(
        name, runs, [comparison.figures[run] for run in runs], [comparison.token_curves[run] for run in runs]
    )
    seeds = comparison.settings.get("seed") or [0] * len(comparison.runs)
    by_seed = {seeds[run]: [other for other in side.values if seeds[other] == seeds[run]] for run in side.values}
    return side._replace(
        values={seed: fmean(side.values[run] for run in members) for seed, members in by_seed.items()},
        curves={seed: [comparison.token_curves[run] for run in members] for seed, members in by_seed.items()},
    )


def _name(names: Sequence[str], *numbers: int) -> str:
    """Return the name of a run, or of a group of seeds; the run's place tells it from others of that name."""
    name = names[numbers[0]]
    is_ambiguous = any(other == name for number, other in enumerate(names) if number not in numbers)
    return f"{name} (run {numbers[0] + 1})" if is_ambiguous else name
