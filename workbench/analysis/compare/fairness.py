"""The check that the sides of a comparison received the same: tokens, learning rate schedule and last merges.

The facts are those of the tapes (`workbench.analysis.run_sets.received`). Settings only tell what the user asked for.
A side whose facts are unknown gets no caveat. Every tolerance is widened by `SPARE_STEPS` steps of the shorter run.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from itertools import combinations, permutations
from statistics import fmean
from typing import Any, NamedTuple

import xarray as xr

from workbench.analysis.compare.caveats import has_caveat
from workbench.analysis.compare.costs import OF_BYTES
from workbench.analysis.compare.point import (
    LENGTHS,
    TOKENS,
    are_ends_comparable,
    are_of_one_parent,
    differ_only_in_faults,
    find_varied_keys,
)
from workbench.analysis.compare.settings import SCRIPT_FILES, WITHIN
from workbench.analysis.compare.side_tables import AT_EQUAL_PLACES, mark_compared_runs, measures_quality
from workbench.analysis.compare.sides import Side, SideRun
from workbench.analysis.run_sets.figures import number
from workbench.analysis.run_sets.logged import LOGGED_AS, SUFFIXES
from workbench.analysis.run_sets.received import SAME_RATE, SPARE_STEPS, ReceivedTraining
from workbench.analysis.run_sets.sweep_files import FINISHED
from workbench.config.keys import COMMAND
from workbench.config.length import BUDGET_KEYS
from workbench.config.placeholders import BATCH_SCALE, STEPS, UNFITTED_SCHEDULE_CLAUSES
from workbench.reporting.caveat import Caveat
from workbench.utils.formatting import listed

FINAL_RATE_SHARE_WITHIN = 0.1
"""Difference in the share of tokens at the final learning rate. A fitted schedule ends in the last tenth of its run."""
END_RATE_WITHIN = 0.05
"""Difference in the last learning rate, as a share of the peak. A cosine is that far from its end at 85 %."""
UNMERGED_SHARE_WITHIN = 0.05
"""Difference in the share of tokens left unmerged. Streaming to a number of ``rounds`` always leaves about half a sync
interval, which stays below this in a run that has the ten merges of each fragment that `too_few_steps` asks for."""
UNKNOWN_STEP_SHARE = 0.05
"""Share of a run that is allowed for one step where a stored result does not count its steps: that of a run of 20."""
FAIRNESS_CODES = ("unequal_tokens", "schedule_stages", "unmerged_work")
"""Codes of the caveats that `judge_fairness` words for any number of sides."""

_LENGTH_KEYS = {*LENGTHS, "inner.decay_steps"}
"""Settings with which a user asks for another length, of a run or of its schedule."""
_FITTED_KEYS = {"inner.warmup_steps", STEPS, "checkpoint_every"}
"""Further settings that sweeps and budgets fit to a run's length."""
_SCHEDULE_KEYS = {
    "inner.lr_schedule",
    "inner.schedule_by",
    "inner.min_lr_ratio",
    "inner.decay_fraction",
    COMMAND,
    SCRIPT_FILES,
}
"""Settings with which a user asks for another schedule. A script holds its own."""


class Fairness(NamedTuple):
    """The differences in what some sides received.

    caveats: all differences
    accidents: codes of those that nobody asked for, which make the comparison unfair and leave it no winner
    """

    caveats: tuple[Caveat, ...] = ()
    accidents: tuple[str, ...] = ()


class _FinishedArm(NamedTuple):
    """A side whose runs have all finished, with the means of their tokens and of their other facts."""

    name: str
    runs: Sequence[SideRun]
    tokens: float
    received: ReceivedTraining

    @classmethod
    def from_side(cls, side: Side) -> _FinishedArm:
        runs = side.counted
        facts_by_run = [ReceivedTraining.from_figures(run.record.figures) for run in runs]
        mean_facts = [fmean(fact) for fact in zip(*facts_by_run, strict=True)]
        return cls(
            name=side.name,
            runs=runs,
            tokens=fmean(number(run.record.figures, "tokens") for run in runs),
            received=ReceivedTraining(*mean_facts),
        )

    @property
    def settings(self) -> dict[str, Any]:
        """The settings of its first run."""
        return self.runs[0].settings


def judge_fairness(sides: Sequence[Side], variable: str, is_cut: bool) -> Fairness:
    """Return in what two or more sides were trained unequally, and which of it nobody asked for.

    Parameters
    ----------
    sides : sequence of Side
        Those with unfinished runs count only with their tokens, since they have a caveat of their own.
    variable : str
        The compared variable. Only a loss or a task score depends on the schedule, and only a last one on the last
        merges.
    is_cut : bool
        Whether the losses are taken where the shortest run ends.
    """
    table = sides[0].table
    depends_on_length = _depends_on_length(variable)
    token_caveats: list[Caveat] = []
    if depends_on_length:
        token_caveats += _check_tokens(sides)
    is_quality = measures_quality(table, variable)
    if not is_quality and not _grows_with_length(table, variable):
        return Fairness(caveats=tuple(token_caveats))

    arms = [_FinishedArm.from_side(side) for side in sides if _has_finished(side)]
    pairs = list(combinations(arms, 2))
    accidental_pairs = [pair for pair in pairs if _differ_in_tokens_by_accident(*pair)]
    accidents = list(token_caveats) if accidental_pairs else []
    if not is_quality:
        return Fairness(caveats=tuple(token_caveats), accidents=tuple(caveat.code for caveat in accidents))

    ending_caveats = list(_check_schedules(arms))
    if depends_on_length:
        ending_caveats += _check_unmerged_work(arms)
    caveats = [*token_caveats, *ending_caveats]
    accidents += ending_caveats  # their checks pass over what the user asked for

    if is_cut or not depends_on_length:  # the curves are read before their ends
        for first, second in pairs:
            stage_caveats = list(_check_schedules_at_cut(first, second))
            has_other_schedule = _differ_in_tokens(first, second) and not _end_by("until.loss", first, second)
            if is_cut or (has_other_schedule and not _differ_only_in_length(first, second)):
                caveats += stage_caveats
            if has_other_schedule:
                accidents += stage_caveats
    if any(_may_have_unfitted_script_schedule(first, second) for first, second in pairs):
        caveats.append(Caveat.from_clauses("schedule_stages", *UNFITTED_SCHEDULE_CLAUSES))

    return Fairness(
        caveats=tuple(dict.fromkeys(caveats)),
        accidents=tuple(code for code in FAIRNESS_CODES if has_caveat(accidents, code)),
    )


def differ_in_planned_tokens(sides: Sequence[Side]) -> bool:
    """Return whether some finished sides differ in their tokens, and these are no result of equal time or loss."""
    arms = [_FinishedArm.from_side(side) for side in sides if _has_finished(side)]
    return any(_differ_in_tokens(*pair) and not _are_tokens_a_result(*pair) for pair in combinations(arms, 2))


def _depends_on_length(variable: str) -> bool:
    """Return whether unequal tokens can bias a variable: it is not read at equal places, nor the token count itself."""
    is_logged_curve = variable.endswith(tuple(SUFFIXES.values()))
    return not is_logged_curve and variable not in ("tokens", *AT_EQUAL_PLACES)


def _grows_with_length(table: xr.Dataset, variable: str) -> bool:
    """Return whether a variable is a total of a run, or a logged mean over all of it."""
    return variable in ("time", *OF_BYTES) or LOGGED_AS in table[variable].attrs


def _end_by(key: str, *arms: _FinishedArm) -> bool:
    return all(arm.settings.get(key) for arm in arms)


def _are_tokens_a_result(first: _FinishedArm, second: _FinishedArm) -> bool:
    return _end_by("until.seconds", first, second) or _end_by("until.loss", first, second)


def _has_finished(side: Side) -> bool:
    """Return whether a side has runs that count, and all of them have finished and have a loss curve."""
    runs = side.counted
    return bool(runs) and all(run.record.outcome == FINISHED and run.has_curve(TOKENS) for run in runs)


def _check_tokens(sides: Sequence[Side]) -> Iterator[Caveat]:
    """Yield a caveat if the mean token counts in the sides' tables differ by more than `WITHIN`, asked for or not."""
    if not all("tokens" in side.table for side in sides):
        return
    tokens_by_side = [side.table["tokens"].values for side in sides]
    masks = mark_compared_runs(tokens_by_side)
    mean_tokens = {}
    for side, tokens, is_compared in zip(sides, tokens_by_side, masks, strict=True):
        if is_compared.any():
            mean_tokens[side.name] = tokens[is_compared].mean()

    if mean_tokens and min(mean_tokens.values()) < (1 - WITHIN) * max(mean_tokens.values()):
        counts = listed([f"{count:,.0f} for {name}" for name, count in mean_tokens.items()])
        yield Caveat.from_clauses("unequal_tokens", f"token counts differ: {counts}", _advise_on_tokens(sides))


def _advise_on_tokens(sides: Sequence[Side]) -> str:
    """Return why the token counts of some sides differ, or how to match them, as the end of a caveat."""
    runs = [run for side in sides for run in side.runs if run.record.figures]

    def is_set_in_all_runs(key: str) -> bool:
        return bool(runs) and all(run.settings.get(key) for run in runs)

    if is_set_in_all_runs("until.seconds") or all(side.table.attrs.get("budget") == "time" for side in sides):
        return "the runs are compared at equal time"
    if all("ended_by" in side.table["tokens"].attrs for side in sides):
        return "each run ends within about a step of its until.tokens"
    if is_set_in_all_runs("until.tokens"):
        return "to match them, give all runs the same until.tokens and no other limit"
    if any(run.record.settings is None for run in runs):  # an import has no such setting
        return "train them on the same number of tokens"
    return "to match them, set until.tokens instead of rounds"


def _compute_slack(first: _FinishedArm, second: _FinishedArm) -> float:
    """Return the share by which tolerances are widened: that of `SPARE_STEPS` steps in the arm with fewer steps."""
    return SPARE_STEPS * max(_get_step_share(first), _get_step_share(second))


def _get_step_share(arm: _FinishedArm) -> float:
    if math.isnan(arm.received.step_share):
        return UNKNOWN_STEP_SHARE
    return arm.received.step_share


def _differ_in_tokens(first: _FinishedArm, second: _FinishedArm) -> bool:
    """Return whether one arm's tokens fall short of the other's by more than `WITHIN`, even with some more steps."""
    fewer, more = sorted((first.tokens, second.tokens))
    return fewer * (1 + _compute_slack(first, second)) < (1 - WITHIN) * more


def _differ_only_in_length(first: _FinishedArm, second: _FinishedArm) -> bool:
    """Return whether the arms differ in a setting of their length, and otherwise only in what is fitted to it."""
    varied_keys = find_varied_keys([first.runs, second.runs])
    return bool(varied_keys & _LENGTH_KEYS) and varied_keys <= _LENGTH_KEYS | _FITTED_KEYS


def _is_length_compared(first: _FinishedArm, second: _FinishedArm) -> bool:
    """Return whether the user asked for two lengths, and not for one length in two spellings."""
    return _differ_in_tokens(first, second) and _differ_only_in_length(first, second)


def _differ_in_tokens_by_accident(first: _FinishedArm, second: _FinishedArm) -> bool:
    """Return whether the token counts differ, and neither budgets, faults nor a what-if's change are meant to do it."""
    if not _differ_in_tokens(first, second) or _differ_only_in_length(first, second):
        return False
    if differ_only_in_faults(first.runs, second.runs) or are_of_one_parent([first.runs, second.runs]):
        return False
    if _are_tokens_a_result(first, second):
        return False
    first_budgets = [first.settings.get(key) or 0 for key in BUDGET_KEYS]
    second_budgets = [second.settings.get(key) or 0 for key in BUDGET_KEYS]
    have_different_budgets = any(first_budgets) and any(second_budgets) and first_budgets != second_budgets
    return not have_different_budgets


def _check_schedules_at_cut(first: _FinishedArm, second: _FinishedArm) -> Iterator[Caveat]:
    """Yield a caveat if the schedule alone may put one of two arms ahead at the end of the shortest run."""
    if not any(_has_decayed(run) for run in (*first.runs, *second.runs)):
        return
    if are_ends_comparable([first.runs, second.runs]):  # only a third side has caused the cut
        return
    if _differ_only_in_length(first, second):
        yield Caveat("other_lengths", "the runs differ only in their length, and so in their learning rate schedules")
    else:
        text = "the runs are compared at different stages of their learning rate schedules, which can bias the ranking"
        yield Caveat.from_clauses("schedule_stages", text, "give them the same until.tokens")


def _has_decayed(run: SideRun) -> bool:
    """Return whether a run's learning rate fell; if its steps record none, whether its settings let it fall."""
    end_rate = ReceivedTraining.from_figures(run.record.figures).end_rate  # as a share of the peak
    if math.isnan(end_rate):
        return bool(run.settings.get("inner.lr_schedule", "constant") != "constant")
    return end_rate < 1 - SAME_RATE


def _is_schedule_asked_for(arm: _FinishedArm, other: _FinishedArm) -> bool:
    """Return whether it was the user's choice that the schedule of ``arm`` did not end as that of ``other``."""
    # has_chosen_decay is the share of the arm's runs in which the user set the schedule's length; NaN if unknown.
    if arm.received.has_chosen_decay > 0 or _is_length_compared(arm, other):
        return True
    learning_rates = [arm.settings.get("inner.learning_rate"), other.settings.get("inner.learning_rate")]
    if any(isinstance(rate, str) for rate in learning_rates):  # the history of a live change
        return True
    return bool(find_varied_keys([arm.runs, other.runs]) & _SCHEDULE_KEYS)


def _did_schedule_end_early(arm: _FinishedArm, other: _FinishedArm) -> bool:
    """Return whether ``arm`` spent a clearly larger share of its tokens at its final learning rate, unasked."""
    excess = arm.received.final_rate_share - other.received.final_rate_share
    tolerance = FINAL_RATE_SHARE_WITHIN + _compute_slack(arm, other)
    return excess > tolerance and not _is_schedule_asked_for(arm, other)


def _was_schedule_cut_off(arm: _FinishedArm, other: _FinishedArm) -> bool:
    """Return whether ``arm`` ended at a clearly higher share of its peak learning rate than ``other``, unasked."""
    # Of the last few steps, its lowest rate is set against the other's highest.
    excess = arm.received.end_rate - other.received.late_rate
    return excess > END_RATE_WITHIN and not _is_schedule_asked_for(arm, other)


def _has_left_more_unmerged(arm: _FinishedArm, other: _FinishedArm) -> bool:
    """Return whether ``arm`` left a clearly larger share unmerged, unless lengths or faults are what is compared."""
    excess = arm.received.unmerged_share - other.received.unmerged_share
    if excess > UNMERGED_SHARE_WITHIN + _compute_slack(arm, other):
        return not _is_length_compared(arm, other) and not differ_only_in_faults(arm.runs, other.runs)
    return False


def _find_unequal_arms(
    arms: Sequence[_FinishedArm], differs: Callable[[_FinishedArm, _FinishedArm], bool]
) -> list[_FinishedArm]:
    """Return both arms of every ordered pair for which ``differs`` holds; an arm may come several times."""
    unequal_arms = []
    for arm, other in permutations(arms, 2):
        if differs(arm, other):
            unequal_arms += [arm, other]
    return unequal_arms


def _format_shares(share_by_name: dict[str, float]) -> str:
    """Return shares as in "40 % for A and 5 % for B", with the highest first."""
    names = sorted(share_by_name, key=lambda name: -share_by_name[name])
    return listed([f"{100 * share_by_name[name]:.0f} % for {name}" for name in names])


def _check_schedules(arms: Sequence[_FinishedArm]) -> Iterator[Caveat]:
    """Yield one caveat if the learning rate schedule of some arms ended long before their runs, or was cut off."""
    texts = []
    if unequal_arms := _find_unequal_arms(arms, _did_schedule_end_early):
        shares = _format_shares({arm.name: arm.received.final_rate_share for arm in unequal_arms})
        texts.append(f"a learning rate schedule ended early: the share of tokens at the final rate is {shares}")
    if unequal_arms := _find_unequal_arms(arms, _was_schedule_cut_off):
        shares = _format_shares({arm.name: arm.received.end_rate for arm in unequal_arms})
        texts.append(f"a learning rate schedule was cut off: the last rate, as a share of the peak, is {shares}")
    if not texts:
        return

    if any(arm.settings.get(COMMAND) for arm in arms):
        advice = "write the length of the script's schedule as {steps} in its command"
    else:
        advice = "a new run with until.tokens and without inner.decay_steps fits the schedule to its tokens"
    yield Caveat.from_clauses("schedule_stages", *texts, advice)


def _check_unmerged_work(arms: Sequence[_FinishedArm]) -> Iterator[Caveat]:
    """Yield a caveat if some arms ended with clearly more of their tokens unmerged than others."""
    if unequal_arms := _find_unequal_arms(arms, _has_left_more_unmerged):
        shares = _format_shares({arm.name: arm.received.unmerged_share for arm in unequal_arms})
        advice = "a new run that ends by until.tokens merges its last work"
        yield Caveat.from_clauses("unmerged_work", f"the share of tokens left unmerged at the end is {shares}", advice)


def _may_have_unfitted_script_schedule(first: _FinishedArm, second: _FinishedArm) -> bool:
    """Return whether a time budget may have ended a script and its data-parallel arm at other stages of a schedule.

    Settings must tell this if a script records no learning rates. Both arms then have a time budget and no ``{steps}``
    to fit the schedule to, and they differ in the scale of their batches and in their tokens.
    """
    lacks_rates = math.isnan(first.received.end_rate) or math.isnan(second.received.end_rate)
    if not lacks_rates:
        return False
    for settings in (first.settings, second.settings):
        if not settings.get("until.seconds") or not settings.get(BATCH_SCALE) or settings.get(STEPS):
            return False
    return first.settings[BATCH_SCALE] != second.settings[BATCH_SCALE] and _differ_in_tokens(first, second)
