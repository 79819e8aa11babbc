"""The syncer's versions that a learner has folded last."""

from collections.abc import Mapping

import numpy as np

from workbench.config import RunConfig
from workbench.config.combinations import ALWAYS
from workbench.training.learner.fragment_copies import copy_aligned


class FragmentBases:
    """The base of each fragment, which is the syncer's version that was folded last.

    Only its methods change the attributes, and nobody writes their arrays (size,). Any thread may call `get`.

    Attributes
    ----------
    values
        The base by fragment; None before its first fold.
    versions
        The base's version by fragment; -1 without a base, as in the machine.
    last_received
        The base by fragment, or before the first fold what was adopted.
    last_updates
        The base minus the version before it, by fragment. Only a run with a trigger keeps these.
    """

    def __init__(self, config: RunConfig) -> None:
        self._has_trigger = config.trigger != ALWAYS
        self.values: list[np.ndarray | None] = [None] * config.fragments
        self.versions = [-1] * config.fragments
        self.last_received: dict[int, np.ndarray] = {}
        self.last_updates: dict[int, np.ndarray] = {}

    def get(self, fragment: int) -> tuple[np.ndarray, int] | None:
        """Return the values (size,) and the number of the version that was folded last; None before the first fold."""
        values = self.values[fragment]
        if values is None:
            return None
        return values, self.versions[fragment]

    def set_base(self, fragment: int, values: np.ndarray, version: int) -> None:
        """Keep the syncer's values (size,), which have just been folded, without a copy."""
        if self._has_trigger:
            self._remember_last_update(fragment, values, version)
        self.values[fragment] = values
        self.last_received[fragment] = values
        self.versions[fragment] = version

    def _remember_last_update(self, fragment: int, new_base: np.ndarray, new_version: int) -> None:
        """Keep the syncer's new params minus its previous ones, for the trigger's ``ctx.last_update``.

        A learner that has skipped a version keeps none, so that all learners that have one have the same.
        """
        old_base = self.values[fragment]
        old_version = self.versions[fragment]
        if old_base is not None and new_version == old_version + 1:
            self.last_updates[fragment] = new_base - old_base
        elif new_version != old_version:
            self.last_updates.pop(fragment, None)

    def keep_adopted(self, fragment: int, values: np.ndarray) -> None:
        """Keep values (size,) that are not from the syncer as the last received ones, without a copy."""
        self.last_received[fragment] = values

    def drop_base(self, fragment: int) -> None:
        """Leave a fragment without a base, as before its first fold."""
        self.values[fragment] = None
        self.versions[fragment] = -1
        self.last_updates.pop(fragment, None)

    def hold(self) -> dict[int, np.ndarray]:
        """Return references to the bases (size,) by fragment, for a checkpoint."""
        return {fragment: base for fragment, base in enumerate(self.values) if base is not None}

    def restore(self, stored_bases: Mapping[int, np.ndarray], versions: list[int]) -> None:
        """Copy the bases from a result of `hold`. ``versions`` has one for each fragment, -1 for no base."""
        bases = {fragment: copy_aligned(base) for fragment, base in stored_bases.items()}
        self.values = [bases.get(fragment) for fragment in range(len(self.values))]
        self.last_received |= bases
        self.versions = list(versions)
