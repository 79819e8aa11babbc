"""Caveats of custom folds, which need not report how much of a learner's own work they keep."""

from collections.abc import Iterator, Sequence

from workbench.analysis.compare.sides import Side, SideRun
from workbench.config.custom_code.sources import list_custom_names
from workbench.config.fold_counts import fold_caveats
from workbench.protocol.records import KEPT_ALPHA, UNKNOWN_ALPHA
from workbench.reporting.caveat import Caveat


def may_understate_merged_share(side: Side) -> bool:
    """Return whether some run of a side has a custom fold that may have kept work without counting it."""
    custom_runs = (run for run in side.runs if list_custom_names(_get_fold(run)))
    return any(run.fold_marks is None or UNKNOWN_ALPHA in run.fold_marks for run in custom_runs)


def check_merged_shares(sides: Sequence[Side]) -> Iterator[Caveat]:
    """Yield a caveat for each side whose merged share is only a lower bound."""
    for side in sides:
        if may_understate_merged_share(side):
            yield Caveat("custom_fold", f"the merged share of {side.name} omits work that its custom fold has kept")


def check_custom_fold(run: SideRun, other: SideRun) -> Iterator[Caveat]:
    """Yield a caveat if the custom fold of ``run`` may train unlike that of ``other``, even if both compute alike."""

    def counts_kept_steps() -> bool:  # asked only if needed, since it may open the tape
        return KEPT_ALPHA in (run.fold_marks or ())

    yield from fold_caveats(_get_fold(run), _get_fold(other), counts_kept_steps)


def _get_fold(run: SideRun) -> str:
    return str(run.settings.get("fold", ""))
