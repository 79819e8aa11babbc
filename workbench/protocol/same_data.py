"""Detection of copies of a script that train on the same data, as they do if a loader has a seed of its own.

Such a run looks healthy and learns what one learner would. Like `workbench.protocol.divergence`, this reads the
journal, and a driver ends the run.
"""

from collections import defaultdict
from collections.abc import Iterable

from workbench.protocol.records import Kind, Record

SAME_DATA = "same_data"
"""Reason of RUN_ENDED."""
SAME_DATA_ADVICE = (
    "two learners read the same data: their first batches or losses are equal; read the loader through "
    "learner.batches, or draw batches with the global generators, learner.seed or learner.indices"
)
BATCH_DIGEST = "batch_digest"
"""Name of the digest of a script's batch among the measures of a step."""
DIGESTED_STEPS = 2
"""First steps of a learner with a digest; one batch alone may have been drawn before ``join``."""
COMPARED_STEPS = 8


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
