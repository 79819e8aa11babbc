"""The check that local tensors, which no merge reaches, stay as they were at ``join``."""

from __future__ import annotations

import math
import zlib
from collections.abc import Collection, Iterable

import numpy as np

from workbench_loop.state import ALL_ROWS, LoopRefusal, ScriptState

SAMPLED_VALUES = 1 << 16
"""After the trial only so many values of each tensor are compared, since a frozen model may have billions."""
CHECK_EVERY_STEPS = 1024


class LocalTensors:
    """Checksums of frozen tensors and buffers.

    Parameters
    ----------
    state
        Adapter of the script's tensors.
    unchecked
        Names of the tensors that may change.
    is_exact
        Whether all values are compared, and not only the first rows.
    """

    def __init__(self, state: ScriptState, unchecked: Collection[str], is_exact: bool) -> None:
        self._state = state
        self._is_exact = is_exact
        names = [name for name in sorted(state.listing.local) if name not in unchecked]
        self._checksums = {name: self._compute_checksum(name) for name in names}

    def find_changed(self) -> list[str]:
        """Return the names of the tensors that differ from their values at ``join``."""
        return [name for name, checksum in self._checksums.items() if self._compute_checksum(name) != checksum]

    def require_unchanged(self) -> None:
        names = self.find_changed()
        if names:
            raise LoopRefusal(
                "buffer_changed",
                f"training changes {names[0]}, which the first steps did not, so it is not merged; "
                f"join with statistics={names!r}",
            )

    def _compute_checksum(self, name: str) -> int:
        """Return the checksum of a tensor.

        Unless ``is_exact``, it covers only the first rows, with about `SAMPLED_VALUES` values.
        """
        shape, _dtype = self._state.listing.local[name]
        rows: object = ALL_ROWS
        if not self._is_exact and math.prod(shape) > SAMPLED_VALUES:
            rows = slice(0, max(1, SAMPLED_VALUES // math.prod(shape[1:])))
        return zlib.crc32(self._state.read_tensor(name, rows).tobytes())


def is_check_due(steps_made: int) -> bool:
    """Return whether a slow check is due: after 1, 2, 4, ... steps, and at every `CHECK_EVERY_STEPS`."""
    is_power_of_two = steps_made & (steps_made - 1) == 0
    return is_power_of_two or steps_made % CHECK_EVERY_STEPS == 0


def read_local_tensor(state: ScriptState, name: str) -> np.ndarray:
    """Return a tensor on the host; as float32 if a message cannot hold its dtype, such as bfloat16."""
    values = state.read_tensor(name)
    if values.dtype.kind in "biuf":
        return values
    return values.astype(np.float32)


def frozen_digest(tensors: Iterable[np.ndarray]) -> str:
    """Return the checksum of results of `read_local_tensor`, in the order of their names."""
    checksum = 0
    for values in tensors:
        checksum = zlib.crc32(values.tobytes(), checksum)
    return f"{checksum:08x}"
