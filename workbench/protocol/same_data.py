"""Detection of copies of a script that train on the same data, as they do if a loader has a seed of its own.

Such a run looks healthy and learns what one learner would. Like `workbench.protocol.divergence`, this reads the
journal, and a driver ends the run.
"""

from collections import defaultdict
from collections.abc import Iterable

from workbench.config import RunConfig
from workbench.config.capabilities import steps_in_process
from workbench.config.shared_data import LEARNERS, SHARED_KEY, shares
from workbench.protocol.records import Kind, Record

SAME_DATA = "same_data"
"""Reason of RUN_ENDED."""
DISTINCT_DATA_ADVICE = (
    "read the loader through learner.batches, or draw batches with the global generators, learner.seed or "
    "learner.indices"
)
SAME_DATA_ADVICE = (
    f"two learners read the same data: their first batches or losses are equal; {DISTINCT_DATA_ADVICE}; if that is "
    f"meant, set {SHARED_KEY}={LEARNERS}"
)
BATCH_DIGEST = "batch_digest"
"""Name of the digest of a script's batch among the measures of a step."""
DIGESTED_STEPS = 2
"""First steps of a learner with a digest; one batch alone may have been drawn before ``join``."""
COMPARED_STEPS = 8


def watches_same_data(config: RunConfig) -> bool:
    """Return whether a run needs a `SameDataDetector`. A data function is checked before it."""
    return not steps_in_process(config) and not shares(config, LEARNERS)


class SameDataDetector:
    """First steps of all learners. ``has_found`` becomes true when those of two are equal."""

    def __init__(self) -> None:
        self.has_found = False
        self._losses: defaultdict[int, list[float]] = defaultdict(list)
        self._digests: defaultdict[int, list[object]] = defaultdict(list)

    def observe(self, records: Iterable[Record]) -> None:
        """Compare the steps among new records of the journal."""
        for record in records:
            if record.kind != Kind.STEP_ENDED or record.step > COMPARED_STEPS:
                continue
            process = record.process
            if record.step != len(self._losses[process]) + 1:
                continue
            self._losses[process].append(record.value)
            if digest := record.detail.get("measures", {}).get(BATCH_DIGEST):
                self._digests[process].append(digest)
            self.has_found |= any(self._are_equal(process, other) for other in self._losses if other != process)

    def _are_equal(self, process: int, other: int) -> bool:
        digests = self._digests[process]
        if digests:
            return len(digests) == DIGESTED_STEPS and digests == self._digests[other]
        # A head of zeros gives one loss for any data, and a warm-up keeps it for some steps: the loss must have moved.
        losses = self._losses[process]
        return len(set(losses)) > 1 and losses == self._losses[other][: len(losses)]
