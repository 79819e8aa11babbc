"""Tapes as the sides of a comparison or of a what-if."""

import math
from collections.abc import Iterator, Mapping, Sequence
from statistics import fmean
from typing import TYPE_CHECKING, NamedTuple

import xarray as xr

from workbench.analysis.compare.caveats import check_no_effect, drop_caveats, has_caveat, select_caveats
from workbench.analysis.compare.conditions import label_what_if_and_parent
from workbench.analysis.compare.findings import PARENT, WHAT_IF, drop_stated_caveats, report_change
from workbench.analysis.compare.injected_faults import correct_fault_settings
from workbench.analysis.compare.judge import LAST_LOSS, Criterion, Judge
from workbench.analysis.compare.point import TOKENS
from workbench.analysis.compare.probes import add_probes
from workbench.analysis.compare.revisions import check_against_new_runs
from workbench.analysis.compare.setting_history import Settings
from workbench.analysis.compare.settings import choose_naming_settings, infer_methods, list_changed_keys
from workbench.analysis.compare.sides import Side, SideRun
from workbench.analysis.compare.tuning_caveats import check_tuning
from workbench.analysis.metrics.shared_evaluations import read_shared_curves
from workbench.analysis.run_sets.dataset import describe_outcome_and_flaws
from workbench.analysis.run_sets.figures import number
from workbench.analysis.run_sets.reading import read_record
from workbench.analysis.run_sets.records import RunRecord, differences_of_inputs
from workbench.analysis.run_sets.sweep_files import CHAOS, SweepPlace, read_place
from workbench.analysis.statistics import ConfidenceInterval
from workbench.analysis.tables import unit_of
from workbench.config.keys import SETTINGS, as_typed
from workbench.config.learning_rates import LEARNING_RATES
from workbench.reporting.caveat import Caveat
from workbench.reporting.finding import Finding
from workbench.tape.run_files import folder_of

if TYPE_CHECKING:  # it loads JAX
    from workbench.replay.what_if.result import WhatIf


class Contest(NamedTuple):
    """The groups of runs with the lowest and the next lowest mean validation loss.

    best, runner_up: numbers of the groups
    difference: best minus runner-up, paired by seed as in a verdict
    level: coverage of the interval, widened for all pairs of groups (Bonferroni)
    """

    best: int
    runner_up: int
    difference: ConfidenceInterval
    level: float


class _GroupLoss(NamedTuple):
    """The settings of a group's first run, and the mean last loss of all its runs."""

    settings: Settings | None
    mean_loss: float


class _HandTuning(NamedTuple):
    """Keys of the learning rates that the compared runs vary, and of those whose best value is an outermost one."""

    tuned: list[str]
    at_edge: list[str]


def make_sides(tapes: Sequence[xr.DataTree], groups: Mapping[str, Sequence[int]]) -> list[Side]:
    """Return groups of tapes as sides with the labels 0, 1, …, given the numbers of each side's tapes by its name."""
    records = [read_record(tape) for tape in tapes]
    runs = _make_side_runs(tapes, records)
    changed_keys = list_changed_keys([run.record.settings for run in runs])
    runs_by_name = {name: [runs[position] for position in group] for name, group in groups.items()}
    group_losses = [
        _GroupLoss(settings=members[0].record.settings, mean_loss=fmean(run.value for run in members))
        for members in runs_by_name.values()
    ]

    sides = []
    for label, (name, members) in enumerate(runs_by_name.items()):
        members.sort(key=lambda run: run.seed or 0)
        tuning = _find_hand_tuning(group_losses[label], group_losses)
        rows = [_make_table_row(run, records[0], changed_keys, tuning) for run in members]
        table = xr.Dataset({variable: ("seed", [row[variable] for row in rows]) for variable in rows[0]})
        sides.append(Side(label=label, name=name, table=table, runs=members))
    return sides


def make_judge(sides: Sequence[Side], axis: str = TOKENS) -> Judge:
    """Return the judge of the last loss of sides from `make_sides`, with intervals that hold for all pairs together."""
    criterion = Criterion(pairs=math.comb(len(sides), 2), axis=axis, setting_caveats=_check_settings)
    return Judge(sides, criterion)


def make_what_if_judge(parent: xr.DataTree, children: Sequence[xr.DataTree]) -> Judge:
    """Return the judge of a run and the answers to its what-if, as the sides `PARENT` and `WHAT_IF`."""
    tapes = [parent, *children]
    sides = make_sides(tapes, {"the parent": [0], "the what-if": range(1, len(tapes))})
    return make_judge(sides)


def report_what_if(parent: xr.DataTree, children: Sequence[xr.DataTree], answer: WhatIf) -> Finding:
    """Return what the change of a what-if did to the last validation loss.

    Parameters
    ----------
    parent : xarray.DataTree
        The tape of the original run.
    children : sequence of xarray.DataTree
        The tapes of the what-if, whose losses are averaged.
    answer : WhatIf
        Its changes, and the caveats of what it had to assume. These come before those of the judge.
    """
    judge = make_what_if_judge(parent, children)
    finding = report_change(judge, _label_conditions(answer), unit_of(parent))

    ruled_caveats = judge.rule(WHAT_IF, PARENT).caveats
    assumptions = [caveat for caveat in answer.caveats if caveat not in ruled_caveats]
    assumptions += check_against_new_runs(judge.sides[WHAT_IF])
    # Both may speak of tuning and of a reset. The what-if's text on a reset also says how to avoid it.
    if has_caveat(finding.caveats, "untuned"):
        assumptions = drop_caveats(assumptions, "untuned")
    finding_caveats = drop_stated_caveats(finding.caveats, "state_reset")
    finding = finding._replace(caveats=drop_stated_caveats([*assumptions, *finding_caveats]))
    return add_probes(finding, parent, children, answer.equal_weights)


def _label_conditions(answer: WhatIf) -> tuple[str, str]:
    """Return the labels of a what-if and of its parent, such as "with merge = mean" and "in the original run"."""
    changes = []
    for key, value in answer.changes.items():
        change = f"{key} = {as_typed(key, value)}"
        if answer.from_round is not None:
            change += f" from round {answer.from_round}"
        changes.append(change)
    what_if_label, parent_label = label_what_if_and_parent(changes, answer.without, answer.added)
    return what_if_label or "with the change", parent_label


def _make_side_runs(tapes: Sequence[xr.DataTree], records: Sequence[RunRecord]) -> list[SideRun]:
    """Return each tape as a run whose value is its last loss.

    Its record gains what only the tapes together tell: the faults of a what-if, and the evaluations that runs share.
    """
    all_settings = correct_fault_settings([record.settings for record in records], open_run=lambda run: tapes[run])
    runs = []
    for tape, record, settings, columns in zip(tapes, records, all_settings, read_shared_curves(tapes), strict=True):
        curve = {name: values.tolist() for name, values in columns.items()}
        run = SideRun(
            seed=(settings or {}).get("seed"),
            value=number(record.figures, LAST_LOSS),
            record=record._replace(settings=settings, curve=curve),
            source=tape,
        )
        runs.append(run)
    return runs


def _find_hand_tuning(group: _GroupLoss, all_groups: Sequence[_GroupLoss]) -> _HandTuning:
    """Return the learning rates that count as tuned for a group, because the comparison has it at several values.

    The grid consists of the groups that have a finite loss, and differ from this one in learning rates at most.
    """
    tuning = _HandTuning(tuned=[], at_edge=[])
    if group.settings is None or math.isnan(group.mean_loss):
        return tuning
    grid = []
    losses = []
    for other in all_groups:
        if other.settings is None or not math.isfinite(other.mean_loss):
            continue
        if all(key in LEARNING_RATES for key in list_changed_keys([group.settings, other.settings])):
            grid.append(other.settings)
            losses.append(other.mean_loss)
    best_settings = grid[losses.index(min(losses))]

    for key in LEARNING_RATES:
        if not all(isinstance(settings.get(key), float) for settings in grid):
            continue  # absent, or changed during a run
        rates = {settings[key] for settings in grid}
        if len(rates) < 2:
            continue
        tuning.tuned.append(key)
        if best_settings[key] in (min(rates), max(rates)):
            tuning.at_edge.append(key)
    return tuning


def _make_table_row(
    run: SideRun, reference: RunRecord, changed_keys: Sequence[str], tuning: _HandTuning
) -> dict[str, float | str]:
    """Return those variables of `open_runs` that the judge reads, for one run.

    Its data is compared with that of ``reference``, and each of the ``changed_keys`` is checked for an effect. A
    learning rate counts as tuned if the run's sweep has tuned it, or if ``tuning`` has it.
    """
    place = None
    if run.tape is not None:
        place = read_place(folder_of(run.tape))
    if place is None:
        place = SweepPlace(values={}, seed=0, tuned=[], at_edge=[])
    place = place._replace(tuned=[*place.tuned, *tuning.tuned], at_edge=[*place.at_edge, *tuning.at_edge])

    figures = {name: number(run.record.figures, name) for name in (LAST_LOSS, "tokens", "time", "merged_share")}
    texts = describe_outcome_and_flaws(run.record, place, changed_keys)
    return {**figures, **texts, "incomparable": differences_of_inputs(run.record, reference)}


def _check_settings(first: Side, second: Side) -> Iterator[Caveat]:
    """Yield the caveats of the settings in which two sides differ: a change without effect, or a lack of tuning."""
    settings = [first.runs[0].record.settings, second.runs[0].record.settings]
    tables = {first.name: first.table, second.name: second.table}
    changed_keys = list_changed_keys(settings)
    if not changed_keys:
        return
    naming_keys = list(choose_naming_settings({key: [] for key in changed_keys}, infer_methods(settings)))
    subject = naming_keys[0] if len(naming_keys) == 1 else "the change"
    yield from check_no_effect(tables, LAST_LOSS, subject)

    configured_keys = {key for key in changed_keys if key in SETTINGS or key == CHAOS}  # and not single faults
    if configured_keys - set(LEARNING_RATES):
        yield from check_tuning(tables)
    elif configured_keys:  # the learning rates are what is compared, so only the better one's grid matters
        mean_losses = {name: table[LAST_LOSS].fillna(math.inf).values.mean() for name, table in tables.items()}
        best = min(mean_losses, key=lambda name: mean_losses[name])
        yield from select_caveats(check_tuning({best: tables[best]}), "grid_edge")
