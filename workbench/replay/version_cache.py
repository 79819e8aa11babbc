"""Cache of the fragments that a replay has merged, which gives earlier weights without recomputing them."""

from typing import NamedTuple

import numpy as np

from workbench.algorithms.eval_memory import select_eval_params
from workbench.protocol.records import SYNCER, Kind
from workbench.replay.program import Programs, ProgramStep
from workbench.training.checkpoints.states import SyncerArrays

KEPT_BYTES = 1 << 30
"""Default size of the cache [bytes]."""
START_KEY = -1
"""Key of the weights from which the replay starts."""


class KeptVersion(NamedTuple):
    """One version of a fragment.

    Attributes
    ----------
    params : array (size,), float32
        The global params from which training continues.
    eval_params : array (size,), float32
        The params that are evaluated. This is the same array as ``params``, unless the outer optimiser averages.
    """

    params: np.ndarray
    eval_params: np.ndarray

    @property
    def nbytes(self) -> int:
        if self.eval_params is self.params:
            return self.params.nbytes
        return self.params.nbytes + self.eval_params.nbytes


class VersionCache:
    """Versions of fragments: those that a replay starts from, the newest of each, and older ones up to a size.

    Each version has an integer key. If the replay merged it, the key is the event of that merge on the tape. Versions
    that were loaded have negative keys: `START_KEY` at the start, and ``START_KEY - N`` from checkpoint N.

    Parameters
    ----------
    initial : list of arrays (size,), float32
        Initial params by fragment. They are not used if ``programs`` start at a checkpoint.
    programs : Programs
        The recorded operations that are replayed.
    limit_bytes : int
        Total size of merged versions beyond which the oldest are evicted [bytes].
    """

    def __init__(self, initial: list[np.ndarray], programs: Programs, limit_bytes: int = KEPT_BYTES) -> None:
        self._limit_bytes = limit_bytes
        self._first_merge = programs.first_merge
        self._syncer_steps = programs.steps.get(SYNCER, [])
        self._loaded_by_key = _load_start_versions(initial, programs)

        self._merged_by_event: dict[int, KeptVersion] = {}  # oldest first
        self._merged_bytes = 0
        self._newest_event_by_fragment: dict[int, int] = {}

    def add_version(self, merge_step: ProgramStep, params: np.ndarray, eval_params: np.ndarray | None = None) -> None:
        """Cache the result of a merge, and evict old versions if the cache is then too large.

        Parameters
        ----------
        merge_step : ProgramStep
            The syncer's step that merged.
        params : array (size,), float32
            New params of the fragment. They are copied, because later merges overwrite the syncer's array.
        eval_params : array (size,), float32, optional
            Evaluation params, if they differ. This array is kept, and made read-only.
        """
        replaced = self._merged_by_event.pop(merge_step.event, None)
        if replaced is not None:
            self._merged_bytes -= replaced.nbytes

        params = params.copy()
        if eval_params is None:
            eval_params = params
        # Callers get these very arrays.
        params.setflags(write=False)
        eval_params.setflags(write=False)
        version = KeptVersion(params=params, eval_params=eval_params)

        self._merged_by_event[merge_step.event] = version
        self._merged_bytes += version.nbytes
        self._newest_event_by_fragment[merge_step.record.fragment] = merge_step.event
        if self._merged_bytes > self._limit_bytes:
            self._evict_oldest()

    def find_versions(self, merge: int) -> list[KeptVersion] | None:
        """Return the version of each fragment just after a merge (a row of /merges); None if any is not cached."""
        versions = []
        for fragment, key in enumerate(self._trace_version_keys(merge)):
            if key in self._loaded_by_key:
                versions.append(self._loaded_by_key[key][fragment])
            elif key in self._merged_by_event:
                versions.append(self._merged_by_event[key])
            else:
                return None
        return versions

    def _evict_oldest(self) -> None:
        """Drop the oldest versions until the cache fits its limit, but never the newest version of a fragment."""
        newest_events = set(self._newest_event_by_fragment.values())
        older_events = [event for event in self._merged_by_event if event not in newest_events]
        for event in older_events:
            if self._merged_bytes <= self._limit_bytes:
                return
            self._merged_bytes -= self._merged_by_event.pop(event).nbytes

    def _trace_version_keys(self, merge: int) -> list[int]:
        """Return the cache key of each fragment's version just after a merge (a row of /merges).

        This follows the syncer's steps from the start of the replay, through any rollbacks to checkpoints.
        """
        fragment_count = len(self._loaded_by_key[START_KEY])
        keys_by_checkpoint: dict[float, list[int]] = {}
        for key in self._loaded_by_key:
            checkpoint = START_KEY - key
            keys_by_checkpoint[checkpoint] = [key] * fragment_count

        keys = [START_KEY] * fragment_count
        next_merge = self._first_merge
        for step in self._syncer_steps:
            record = step.record
            if record.kind == Kind.MERGED:
                keys[record.fragment] = step.event
                if next_merge == merge:
                    break
                next_merge += 1
            elif record.kind == Kind.CHECKPOINT_RECORDED:  # here and below, the value is the checkpoint's number
                keys_by_checkpoint[record.value] = list(keys)
            elif record.kind == Kind.RESTORED and record.value in keys_by_checkpoint:
                keys = list(keys_by_checkpoint[record.value])
        return keys


def _load_start_versions(initial: list[np.ndarray], programs: Programs) -> dict[int, list[KeptVersion]]:
    """Return the versions that a replay has without merging, by cache key and then by fragment.

    These are the ``initial`` params, or those of the checkpoint where it starts and of others that it has loaded.
    """
    start = programs.start
    if start is None:
        return {START_KEY: [KeptVersion(params=params, eval_params=params) for params in initial]}

    versions_by_key = {START_KEY: _read_versions(start.syncer.part)}
    for checkpoint, stored in start.syncers.items():
        versions_by_key[START_KEY - checkpoint] = _read_versions(stored.part)
    return versions_by_key


def _read_versions(arrays: SyncerArrays) -> list[KeptVersion]:
    """Return the version of each fragment in the syncer's part of a checkpoint."""
    versions = []
    for params, outer_state in zip(arrays.thetas, arrays.outers, strict=True):
        eval_params = select_eval_params(params, outer_state.memory)
        versions.append(KeptVersion(params=params, eval_params=eval_params))
    return versions
