"""Staleness, base age and merge lag of the contributions on a tape, as plain columns, and their means.

The base of a contribution is the version of its fragment that the learner had last folded (docs/analyse/metrics.md).
"""

import math
from typing import NamedTuple

import numpy as np

from workbench.algorithms.round_schedule import RoundSchedule
from workbench.analysis.metrics.held_versions import find_syncer_versions
from workbench.analysis.metrics.learner_staleness import (
    DecidedWork,
    LearnerStaleness,
    average_finite_values,
    summarize_by_learner,
)
from workbench.analysis.tables import NS, Tables, at_rows, last_before, once
from workbench.protocol.records import FIRST_LEARNER, Kind
from workbench.tape.schema import MERGED, OPEN
from workbench.tape.slices.merged_work import has_entered_merge
from workbench.utils.array_type import Array


class ContributionMetric(NamedTuple):
    """Name, definition and unit of a metric of a contribution."""

    name: str
    definition: str
    unit: str = "1"

    @property
    def meaning(self) -> str:
        """Long name of its variable in a Dataset, with the unit in brackets."""
        return f"{self.name}: {self.definition} [{self.unit}]"


DEFINITIONS = {
    "versions": ContributionMetric("staleness", "merges of the fragment between the base and the merge"),
    "steps": ContributionMetric("local steps", "steps of the learner in the contribution"),
    "rounds": ContributionMetric("base age in steps", "global steps from the round of the base to this round"),
    "seconds": ContributionMetric("base age", "from the fold of the base to the capture", unit="s"),
    "lag": ContributionMetric("merge lag", "from the capture to the merge", unit="s"),
}
"""Staleness and the metrics beside it, by their key in Datasets and reports."""
METRICS = {key: metric.meaning for key, metric in DEFINITIONS.items()}


@once
def measure_contributions(tables: Tables) -> dict[str, Array]:
    """Return the staleness and the related metrics of every contribution; NaN where one is undefined.

    Returns
    -------
    dict of arrays, each (contribution,)
        versions: staleness, if it entered a merge [versions]
        steps: steps of the learner in it
        rounds: from the round that made its base to its own round [global steps]; NaN for the initial weights
        seconds: its capture minus the fold of its base [s], both on the learner's clock
        lag: its merge minus its capture [s]; this assumes that the syncer's and the learner's clocks agree
        staleness_all: staleness, merged or not [versions]
        merged: whether it entered a merge, which work of weight 0 has not
        round, fragment, learner, merge, fate: as in /contributions
    """
    contributions = tables["contributions"]
    merge_rows = np.where(has_entered_merge(contributions), contributions["merge"], -1)
    is_merged = merge_rows >= 0
    staleness = measure_staleness(tables, rows=np.arange(len(merge_rows)))

    has_capture_time = contributions["captured_ns"] >= 0
    captured_ns = np.where(has_capture_time, contributions["captured_ns"], np.nan)
    folded_ns = _find_base_folds_ns(tables, captured_ns)
    merged_ns = at_rows(tables.merged_ns, merge_rows)
    schedule = RoundSchedule.of(tables.config)

    return {
        "versions": np.where(is_merged, staleness, np.nan),
        "steps": contributions["c_steps"].astype(float),
        "rounds": schedule.step_of(contributions["round"]) - schedule.step_of(_find_base_rounds(tables)),
        "seconds": (captured_ns - folded_ns) * NS,
        "lag": (merged_ns - captured_ns) * NS,
        "staleness_all": staleness,
        "merged": is_merged,
        "round": contributions["round"],
        "fragment": contributions["fragment"],
        "learner": contributions["learner"],
        "merge": contributions["merge"],
        "fate": contributions["fate"],
    }


def measure_staleness(tables: Tables, rows: Array) -> Array:
    """Return the staleness of some rows of /contributions, merged or not, (row,) [versions].

    It counts the merges of the fragment that the learner had not seen::

        staleness = the syncer's version of the fragment - the contribution's base version

    The syncer's version is taken just before the contribution's merge. Without a merge, it is taken when the syncer
    dropped the contribution or gave it to a round. The result is NaN if the base is unknown, or if it is ahead of the
    syncer because a rollback has discarded it.
    """
    contributions = tables.sliced["contributions"]
    has_merge = contributions["fate"][rows] == MERGED
    syncer_version = np.empty(len(rows))

    merge_rows = contributions["merge"][rows[has_merge]]
    version_after_merge = at_rows(tables.sliced["merges"]["version"], merge_rows)
    syncer_version[has_merge] = version_after_merge - 1

    unmerged_rows = rows[~has_merge]
    syncer_version[~has_merge] = find_syncer_versions(
        tables, fragments=contributions["fragment"][unmerged_rows], at=contributions["event"][unmerged_rows]
    )

    base_version = contributions["base_version"][rows]
    has_valid_base = (base_version >= 0) & (base_version <= syncer_version)
    return np.where(has_valid_base, syncer_version - base_version, np.nan)


def _find_base_rounds(tables: Tables) -> Array:
    """Return the round whose merge made each contribution's base, (contribution,); NaN if no merge made it."""
    contributions = tables["contributions"]
    merges = tables["merges"]
    # After a rollback the same version is made again, so the last merge before the contribution counts.
    merge_rows = last_before(
        keys=[merges["fragment"], merges["version"]],
        order=merges["event"],
        wanted=[contributions["fragment"], contributions["base_version"]],
        before=contributions["event"],
    )
    return at_rows(merges["round"], merge_rows)


def _find_base_folds_ns(tables: Tables, captured_ns: Array) -> Array:
    """Return when the learner folded each contribution's base, (contribution,) [ns]; NaN without such a fold.

    captured_ns: (contribution,), times of the captures; they are on the learner's clock, as the result is
    """
    contributions = tables["contributions"]
    events = tables.events
    folds = tables.events_of(Kind.UPDATE_FOLDED)
    folds_ns = events["time_ns"][folds]
    fold_keys = [events["process"][folds], events["fragment"][folds], events["version"][folds]]
    base_keys = [contributions["learner"] + FIRST_LEARNER, contributions["fragment"], contributions["base_version"]]
    fold_rows = last_before(keys=fold_keys, order=folds, wanted=base_keys, before=contributions["event"])

    # A learner may fold the same version again while its contribution travels. The fold before that one counts.
    is_after_capture = at_rows(folds_ns, fold_rows) > captured_ns
    if is_after_capture.any():
        repeated_folds = folds[fold_rows[is_after_capture]]
        repeated_keys = [column[is_after_capture] for column in base_keys]
        earlier_rows = last_before(keys=fold_keys, order=folds, wanted=repeated_keys, before=repeated_folds)
        fold_rows[is_after_capture] = earlier_rows
    return at_rows(folds_ns, fold_rows)


def read_decided_work(tables: Tables, rows: Array) -> DecidedWork:
    """Return the merged and the dropped work among some rows of /contributions; the rest still waits for its round."""
    contributions = tables.sliced["contributions"]
    decided_rows = rows[contributions["fate"][rows] != OPEN]
    decision_events = contributions["fate_event"][decided_rows]
    return DecidedWork(
        learner=contributions["learner"][decided_rows],
        time_s=tables.since_began(tables.events["time_ns"][decision_events]),
        staleness=measure_staleness(tables, decided_rows),
        is_merged=has_entered_merge(contributions, decided_rows),
    )


@once
def read_all_decided_work(tables: Tables) -> DecidedWork:
    """Return all contributions of a run that were merged or dropped."""
    all_rows = np.arange(tables.sliced["contributions"].count)
    return read_decided_work(tables, all_rows)


@once
def summarize_learners(tables: Tables) -> list[LearnerStaleness]:
    """Return the mean staleness of each learner over the whole run, and whether its work still arrives."""
    work = read_all_decided_work(tables)
    merges_s = tables.since_began(tables.merged_ns)
    fragments = len(tables.sizes)
    return summarize_by_learner(work, range(tables.learners), merges_s, fragments)


def average_contributions(tables: Tables) -> dict[str, float]:
    """Return a run's means over contributions. Each counts once, whatever its tokens; a mean of none is NaN.

    Returns
    -------
    dict
        staleness_versions, staleness_dropped, staleness_all: of merged work, of dropped work, and of both [versions]
        local_steps: steps of a learner in a merged contribution
    """
    work = read_all_decided_work(tables)
    merged_steps = tables["contributions"]["c_steps"][tables.merged_rows]
    return {
        "staleness_versions": _average_or_nan(work.merged_staleness),
        "staleness_dropped": _average_or_nan(work.dropped_staleness),
        "staleness_all": _average_or_nan(work.staleness),
        "local_steps": _average_or_nan(merged_steps),
    }


def _average_or_nan(values: Array) -> float:
    """Return the mean of the finite values; NaN without any."""
    mean = average_finite_values(values)
    if mean is None:
        return math.nan
    return mean
