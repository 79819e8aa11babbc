"""Checks of two runs of one seed: their start, their loss function, and the past that they share."""

from collections.abc import Iterator
from typing import Any

from workbench.analysis.compare.forks import STORED_AXES, SharedPast, read_shared_past
from workbench.analysis.compare.point import TOKENS
from workbench.analysis.compare.settings import SCRIPT_FILES
from workbench.analysis.compare.sides import Side, SideRun
from workbench.analysis.run_sets.collecting import may_have_other_loss, may_share_past
from workbench.analysis.run_sets.run_entries import RunEntry
from workbench.reporting.caveat import Caveat

_INITIALISATION_PREFIXES = ("seed", "model.", "script.command", SCRIPT_FILES)
"""Prefixes of the settings that decide the initial weights."""


def pair_runs(first: Side, second: Side) -> Iterator[tuple[SideRun, SideRun]]:
    """Yield a run of each side with the same seed. Several runs of one seed are paired in their order."""
    second_runs_by_seed = second.by_seed
    for seed, first_runs in first.by_seed.items():
        yield from zip(first_runs, second_runs_by_seed.get(seed, ()), strict=False)


def find_shared_past(run: SideRun, other: SideRun, axis: str = TOKENS) -> SharedPast | None:
    """Return the past of two runs, with their fork on ``axis``; None if it is unknown, or no more than their start."""
    if not may_share_past(run.entry, other.entry):
        return None
    return _look_up_past(run, other, axis)


def lacks_shared_past(run: SideRun, other: SideRun) -> bool:
    """Return whether the judge needs the past of two runs, and neither their Dataset nor their tapes have it."""
    is_needed = may_share_past(run.entry, other.entry) or may_have_other_loss(run.entry, other.entry)
    if not is_needed or run.entry.key == other.entry.key:
        return False
    return _look_up_past(run, other) is None


def _look_up_past(run: SideRun, other: SideRun, axis: str = TOKENS) -> SharedPast | None:
    """Return the past of two runs as their Dataset has saved it, or else from their tapes; None without either."""
    if run.saved is not None and other.saved is not None and axis in STORED_AXES:
        if run.saved.key == other.saved.key:  # one run under two labels never parts from itself
            return None
        if past := run.saved.pasts.get(other.saved.key):
            return past
        if past := other.saved.pasts.get(run.saved.key):
            return past.swap_runs()

    if run.tape is None or other.tape is None:
        return None
    axes = list(STORED_AXES)
    if axis not in axes:
        axes.append(axis)
    return read_shared_past(run.tape, other.tape, axes)


def check_same_start(run: SideRun, other: SideRun) -> Iterator[Caveat]:
    """Yield a caveat if one model and seed gave two sets of initial weights, or equal weights gave two losses."""
    digest = run.header.get("initial_digest")
    other_digest = other.header.get("initial_digest")
    if not digest or not other_digest:
        return
    if digest != other_digest and _should_start_alike(run, other):
        yield Caveat.from_clauses(
            "unequal_start",
            "runs of one model and seed started from different weights",
            "seed the initialisation, and let no run load a checkpoint that another one writes",
        )
    if digest == other_digest and _differ_in_loss_function(run, other):
        yield Caveat("loss_functions", "the same weights have different losses, so the loss functions differ")


def _should_start_alike(run: SideRun, other: SideRun) -> bool:
    """Return whether two runs agree in all that decides the digest of their initial weights."""
    # The origin covers the kind of machine, and the fragments, in whose order the digest takes the tensors.
    has_same_origin = run.header.get("origin") == other.header.get("origin")
    return has_same_origin and _select_initialisation_settings(run) == _select_initialisation_settings(other)


def _select_initialisation_settings(run: SideRun) -> dict[str, Any]:
    return {key: value for key, value in run.settings.items() if key.startswith(_INITIALISATION_PREFIXES)}


def _differ_in_loss_function(run: SideRun, other: SideRun) -> bool:
    """Return whether two runs report different losses, although their weights are equal until one of them ends."""
    # The compared curve may be that of a logged metric, and not the loss that ``run.entry`` has.
    entry = RunEntry(record=run.record, header=run.header)
    other_entry = RunEntry(record=other.record, header=other.header)
    if not may_have_other_loss(entry, other_entry):
        return False
    past = _look_up_past(run, other)
    if past is None:
        return False
    # Another architecture may start from the same weights too, but would not keep them equal.
    fewest_merges = min(run.record.figures["merges"] or 1, other.record.figures["merges"] or 1)
    return past.merges >= fewest_merges
