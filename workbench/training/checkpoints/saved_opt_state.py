"""A learner's opt_state after one of its steps, as an autosave in virtual time holds it."""

from typing import NamedTuple

import numpy as np

from workbench.algorithms.digest import combine, digest


class SavedOptState(NamedTuple):
    """Leaves of opt_state after a local ``step``; they are never written."""

    step: int
    leaves: list[np.ndarray]

    @property
    def digest(self) -> int:
        """One digest of all leaves, in their order."""
        return combine(map(digest, self.leaves))
