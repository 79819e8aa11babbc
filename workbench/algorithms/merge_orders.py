"""The records that a driver exchanges with `workbench.algorithms.syncer_arithmetic`: checks, orders and outcomes."""

from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

import numpy as np

from workbench.algorithms.gathered_updates import ReceivedPayload
from workbench.algorithms.logged.entries import LogEntry, with_entries

FAR_OUT_SHARE = 0.5
"""Share of the params' norm above which a contribution could ruin them."""
FAR_OUT_VERSIONS = 3
"""Last version whose norm is measured for that. The first merges of a warm-up may have only norms of 0."""


class ContributionCheck(NamedTuple):
    """Result of checking a decoded contribution."""

    finite: bool  # neither NaN nor infinity
    digest: int  # xxh3-64 of its bytes
    norm: float  # ||Theta - theta_m||, where Theta is the current version, or the base of a stale contribution


class DecodedContribution(NamedTuple):
    """A contribution that is ready to be merged."""

    values: np.ndarray  # float32 (size,)
    digest: int  # xxh3-64 of the values
    payload: ReceivedPayload | None = None  # its encoded form, which an all-gather passes on to the learners


class PayloadCheck(NamedTuple):
    """Result of decoding and checking a contribution's payload."""

    finite: bool  # false if it decodes to NaN or infinity, or if ``norm`` reaches `sound_values.LARGEST`
    fits: bool  # false if its digest or size is wrong, or if the codec fails
    norm: float  # as in `ContributionCheck`; 0 if it was not decoded
    arrived: DecodedContribution | None  # None if it is unfit, or its base is gone
    trouble: str = ""  # error of a custom codec; empty without one, as in the event `Received`
    is_far_out: bool = False  # whether ``norm`` is large compared with that of the params, in their first versions

    @property
    def findings(self) -> tuple[bool, bool, float, str, bool]:
        """The fields that the event `Received` has too, in its order."""
        return self.finite, self.fits, self.norm, self.trouble, self.is_far_out

    @classmethod
    def unfit(cls, reason: str = "") -> PayloadCheck:
        """Return the result for a damaged payload, or for one on which the codec failed for this ``reason``."""
        return cls(finite=True, fits=False, norm=0.0, arrived=None, trouble=reason)


class MergeOrder(Protocol):
    """The fields of the state machine's action `Merge` that the arithmetic needs."""

    fragment: int
    version: int  # the version that the merge makes
    learners: list[int]
    weights: list[float]  # one for each learner, before normalisation
    base_versions: list[int]  # the version from which each learner trained
    settings: dict[str, Any]  # keys that are not in `MergeSettings` are ignored
    fresh_outer: bool  # whether to reset the outer state first
    round: int
    steps: list[int]  # local steps in each contribution; may be empty
    kept_bases: list[int]  # versions that later merges may need as the base of a stale contribution
    gathers: bool  # whether UPDATEs may carry these contributions in place of their result


class RowsOrder(Protocol):
    """The fields of the state machine's action `MergeRows` that the arithmetic needs."""

    round: int
    fragment: int
    version: int  # the version that will hold the rows
    learners: list[int]
    steps: list[int]  # local steps in each contribution
    sources: list[int]  # the learners whose last rows are the columns of the matrix for params
    settings: dict[str, Any]  # as in `MergeOrder`


class RowsOutcome(NamedTuple):
    """Result of a `RowsOrder`. Fields are ordered as in the event `RowsMerged`, and lists as the order's learners."""

    digests: list[int]  # xxh3-64 of each decoded contribution
    row_digests: list[int]  # `ReleasedRow.digest` of each row; empty after a failure
    mixed_share: float = 1.0  # of the params whose outer gradients were mixed
    trouble: str = ""  # error of the outer optimiser; empty without one


class MergeOutcome(NamedTuple):
    """Result of a `MergeOrder`. Fields are ordered as in the event `MergeDone`, and lists as the order's learners."""

    finite: bool  # whether Delta is finite; false after a failure
    digest: int  # xxh3-64 of the new Theta
    outer_digest: int  # digest of the new outer state
    norm: float  # ||Delta||
    norms: list[float]  # ||v_m||; 0 for a contribution of weight 0
    cosines: list[float]  # between v_m and the weighted sum of the others; 0 likewise
    digests: list[int]  # xxh3-64 of each decoded contribution
    resultant: float | None  # mean resultant length of the directions, if the merge rule measures it
    trouble: str = ""  # error of a part, in which case no version was made; empty without one
    # further metrics and logged values, for the merge's record
    measures: dict[str, Any] = {}  # noqa: RUF012

    @classmethod
    def failed(cls, reason: str, *, digests: Sequence[int] = (), logged: Sequence[LogEntry] = ()) -> MergeOutcome:
        """Return the outcome of a merge in which a part failed, so that no version was made.

        Parameters
        ----------
        reason : str
            The part's error message.
        digests : sequence of int
            The xxh3-64 of each contribution that was to be merged.
        logged : sequence of LogEntry
            The values that parts logged before the failure.
        """
        zeros = [0.0] * len(digests)
        return cls(
            finite=False,
            digest=0,
            outer_digest=0,
            norm=0.0,
            norms=zeros,
            cosines=zeros,
            digests=list(digests),
            resultant=None,
            trouble=reason,
            measures=with_entries({}, logged),
        )
