"""The values of a learner's fragments that a pull may read while the next step runs."""

from collections.abc import Iterable

import numpy as np

from workbench.algorithms.jit import aligned
from workbench.algorithms.round_schedule import RoundSchedule
from workbench.config import RunConfig
from workbench.config.capabilities import steps_in_process
from workbench.protocol.settings import captures_when_due
from workbench.training.learner.fragment_copies import HostCopy
from workbench.training.learner.params import LearnerParams
from workbench.training.script.buffers import RecycledBuffers


class FragmentPublisher:
    """Holder of the published tensors and, with ``capture_at = due``, of a copy of each fragment from when it was due.

    Other threads may call `fetch` and `read` at any moment, the rest only between steps.
    """

    def __init__(self, config: RunConfig, params: LearnerParams) -> None:
        self._params = params
        self._schedule = RoundSchedule.of(config)
        self._captures_when_due = captures_when_due(config)
        self._is_scripted = not steps_in_process(config)

        self._published = HostCopy(config.fragments)
        self._buffers = RecycledBuffers()  # for the captures of a script
        # By fragment, then by local step; see `keep_due`
        self._due_copies: list[dict[int, np.ndarray]] = [{} for _ in range(config.fragments)]

    def publish(self) -> None:
        """Let pulls read all fragments as they are now, also during the next step. This copies no values."""
        for fragment in range(len(self._params.layouts)):
            self.publish_fragment(fragment)

    def publish_fragment(self, fragment: int) -> None:
        """Let pulls read a fragment as it is now, also during the next step. This copies no values."""
        tensors_by_name = self._params.outgoing_tensors
        if not tensors_by_name:  # no gradient is pending
            self._published.publish(fragment, tensors=(), step=self._params.local_step)
            return
        tensors = [tensors_by_name[name] for name in self._params.layouts[fragment].names]
        self._published.publish(fragment, tensors, self._params.local_step)

    def fetch(self, fragment: int) -> None:
        """Bring a published fragment into host memory, so that `read` waits for no transfer."""
        if self._is_scripted or self._due_copies[fragment]:  # `copy_to_host` or `keep_due` makes these copies
            return
        self._published.fetch(fragment)

    def copy_to_host(self, fragments: Iterable[int]) -> None:
        """Copy fragments out of a user's training script between two steps, for pulls during the next one."""
        tensor_names: list[str] = []
        for fragment in fragments:
            tensor_names += self._params.layouts[fragment].names
        self._params.trainer.copy_to_host(tensor_names)

    def prefetch(self, fragment: int) -> None:
        """Let the trainer copy a fragment from its device, ahead of a pull."""
        if self._params.trainer.in_host_memory or self._is_scripted:  # for a script, the machine orders such copies
            return
        self._params.trainer.copy_to_host(self._params.layouts[fragment].names)

    def read(self, fragment: int, local_step: int) -> np.ndarray:
        """Return a fragment (size,) after a local step: from the published tensors, or else `keep_due`'s copy."""
        due_copies = self._due_copies[fragment]  # read once, since the training thread may replace the dict
        if local_step in due_copies and local_step != self._published.get_step(fragment):
            return due_copies[local_step]

        size = self._params.layouts[fragment].size
        buffer = self._buffers.take(size) if self._is_scripted else aligned((size,), is_zeroed=False)
        return self._published.read(fragment, local_step, out=buffer)

    def list_due_fragments(self, global_step: int) -> list[int]:
        """Return the fragments that have a round at this global step."""
        return self._schedule.fragments_at(global_step)

    def keep_due(self, global_step: int) -> None:
        """With ``capture_at = due``, copy the params of each fragment whose round is at ``global_step + 1``.

        A later pull can read the copy, until the fragment is replaced or its next round comes.
        """
        if not self._captures_when_due:
            return
        for fragment in self.list_due_fragments(global_step + 1):
            self._due_copies[fragment] = {self._params.local_step: self._params.read_fragment(fragment)}

    def drop_due_copies(self, fragment: int) -> None:
        self._due_copies[fragment] = {}  # a new dict, since another thread may be reading the old one

    def hold_due_copies(self) -> dict[tuple[int, int], np.ndarray]:
        """Return references to the copies (size,) of `keep_due` by (fragment, local step), for a checkpoint."""
        due_copies = {}
        for fragment, copies_by_step in enumerate(self._due_copies):
            for step, values in copies_by_step.items():
                due_copies[fragment, step] = values
        return due_copies

    def restore_due_copy(self, fragment: int, local_step: int, values: np.ndarray) -> None:
        """With ``capture_at = due``, let pulls read these values (size,) from a checkpoint."""
        if self._captures_when_due:
            self._due_copies[fragment][local_step] = values
