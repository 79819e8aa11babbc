"""Failures that need not end a run: a last loss that is not finite, skipped merges, and failed parts."""

from collections import Counter
from typing import TypedDict

import numpy as np
import xarray as xr

from workbench.analysis.metrics.incident_rows import FailedFunction
from workbench.analysis.metrics.incidents import functions_failed
from workbench.analysis.tables import Tables, TableSource, has_kept_weights, once, tables_of
from workbench.protocol.failures import ROUTINE_SKIPS
from workbench.protocol.records import TOO_FEW, Kind
from workbench.utils.array_type import Array


class RunFailures(TypedDict):
    """The failures of a run. All three are empty if it had none.

    nonfinite_losses: ``validation`` and ``training``, each if that loss ends as NaN or infinity
    skipped_merges: their number by reason, the most frequent first
    failed_parts: one row for each place, in order of the first failure
    """

    nonfinite_losses: list[str]
    skipped_merges: dict[str, int]
    failed_parts: list[FailedFunction]


def find_failures(source: TableSource, *, since_resume: bool = False) -> RunFailures:
    """Return which parts failed in a run, which merges were skipped, and whether its last loss is not finite.

    Parameters
    ----------
    source : tape or tables
        The run.
    since_resume : bool
        Whether to leave out the parts and merges before the run's last resume.
    """
    tables = tables_of(source)
    first_event = _find_last_resume(tables) if since_resume else 0

    skips = find_skipped_merges(tables)
    skipped_merges = Counter(tables.events["reason"][skips[skips >= first_event]].tolist())

    nonfinite_losses = []
    if _ends_with_nonfinite_validation_loss(tables):
        nonfinite_losses.append("validation")
    is_imported = isinstance(source, xr.DataTree) and bool(source.attrs.get("imported"))
    if not is_imported and _ends_with_nonfinite_training_loss(tables):  # in a log, NaN also stands for no value
        nonfinite_losses.append("training")

    return {
        "nonfinite_losses": nonfinite_losses,
        "skipped_merges": dict(skipped_merges.most_common()),
        "failed_parts": functions_failed(tables, first_event),
    }


@once
def find_skipped_merges(tables: Tables) -> Array:
    """Return the events at which a merge was skipped, (skip,).

    Rounds that a trigger declined, or that the syncer passed over to catch up, do not count. Nor do last rounds with
    too few contributions, which unequal speeds often leave, unless the run has no merge at all.
    """
    reasons = tables.events["reason"]
    skips = tables.events_of(Kind.ROUND_SKIPPED)
    skips = skips[~np.isin(reasons[skips], ROUTINE_SKIPS)]
    if tables.sliced["merges"].count:
        return skips

    aborts = tables.events_of(Kind.ROUND_ABORTED)
    return np.union1d(skips, aborts[reasons[aborts] == TOO_FEW])


def _find_last_resume(tables: Tables) -> int:
    """Return the event at which the run was last resumed; 0 if it never was."""
    starts = tables.events_of(Kind.SYNCER_STARTED)
    resumes = starts[tables.events["reason"][starts] == "resume"]
    return int(resumes.max(initial=0))


def _ends_with_nonfinite_validation_loss(tables: Tables) -> bool:
    """Return whether the latest weights that were evaluated, and not rolled back, have no finite loss."""
    evals = tables["evals"]
    by_merges = np.argsort(evals["merges"], kind="stable")
    kept = by_merges[has_kept_weights(evals, tables)[by_merges]]
    return len(kept) > 0 and not np.isfinite(evals["loss"][kept[-1]])


def _ends_with_nonfinite_training_loss(tables: Tables) -> bool:
    """Return whether none of the run's last steps, as many as it has learners, has a finite loss.

    So one corrupt learner beside healthy ones does not count. The guards report it.
    """
    steps = tables["steps"]
    trained = np.flatnonzero(steps["tokens"] > 0)  # the step that ends a script's loop may have no loss
    last_losses = steps["loss"][trained[-max(tables.learners, 1) :]]
    return len(last_losses) > 0 and not np.isfinite(last_losses).any()
