"""Which records tell of a skipped merge or of a failed part, and a tally of them for a run that is under way.

`workbench.analysis.metrics.failures.find_failures` answers the same for a tape.
"""

from collections import Counter

from workbench.algorithms.trigger import SUMMARY_ERROR
from workbench.protocol.records import DECLINED, FOLD_ERROR, Kind, Record

ROUTINE_SKIPS = ("backlog", DECLINED)
"""Reasons of ROUND_SKIPPED that are no failure, since no merge was attempted."""
LINE_KINDS = (Kind.ROUND_SKIPPED, Kind.PULL_REFUSED, Kind.FRAGMENT_DROPPED, Kind.SETTING_REFUSED)
"""Kinds of record whose detail ``line`` is the error of a part."""
STEP_ERRORS = (FOLD_ERROR, SUMMARY_ERROR)
"""Measures of a step that hold the error of a part in its learner: a fold, or a trigger's ``summarize``."""


def split_error(line: str) -> tuple[str, str]:
    """Return the place and the error in a part's recorded line.

    >>> split_error("trimmed, line 3: IndexError: index 3 is out of bounds")
    ('trimmed, line 3', 'IndexError: index 3 is out of bounds')
    """
    place, _, error = line.partition(": ")
    return place, error


def read_part_errors(record: Record) -> list[str]:
    """Return the errors of parts that a record holds, each as a line with its place."""
    if record.kind == Kind.STEP_ENDED:
        measures = record.detail.get("measures", {})
        return [str(measures[key]) for key in STEP_ERRORS if key in measures]
    if record.kind in LINE_KINDS and "line" in record.detail:
        return [str(record.detail["line"])]
    return []


def is_skipped_merge(record: Record) -> bool:
    """Return whether a record is of a merge that was attempted, and skipped."""
    return record.kind == Kind.ROUND_SKIPPED and record.reason not in ROUTINE_SKIPS


class FailureTally:
    """The skipped merges and the failed parts in the records so far.

    Attributes
    ----------
    skipped_merges : Counter
        Number of skipped merges, by reason.
    """

    def __init__(self) -> None:
        self.skipped_merges: Counter[str] = Counter()
        self._error_by_place: dict[str, str] = {}

    @property
    def part_errors(self) -> list[str]:
        """The line of the last error at each place."""
        return list(self._error_by_place.values())

    def note(self, record: Record) -> None:
        """Take the next record."""
        if is_skipped_merge(record):
            self.skipped_merges[record.reason] += 1
        for line in read_part_errors(record):
            place, _error = split_error(line)
            self._error_by_place[place] = line
