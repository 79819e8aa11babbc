"""A learner's params as flat fragments."""

from collections.abc import Mapping
from typing import Any

import numpy as np
import xxhash

from workbench.algorithms.digest import digest
from workbench.algorithms.flat_tensors import flatten, unflatten
from workbench.algorithms.fragments import Fragmentation
from workbench.config import RunConfig
from workbench.training.inner_step.gradients import PendingGradient
from workbench.training.learner.part_contexts import find_protected_spans
from workbench.training.trainer import Trainer


class LearnerParams:
    """The present result of a learner's steps: its trainer's params, and any pending gradient.

    Attributes
    ----------
    trainer
        The holder of params and opt_state. Keep no other reference to it: suspending a script replaces it.
    layouts
        The tensors of each fragment.
    statistic_spans
        The places in each fragment that codecs and folds must spare.
    local_step
        The last step that has ended.
    sends_gradient
        Whether the learner contributes ``pending_gradient`` in place of its params.
    """

    def __init__(self, config: RunConfig, trainer: Trainer, fragmentation: Fragmentation) -> None:
        self.trainer = trainer
        self.layouts = [fragmentation.layout(fragment) for fragment in range(config.fragments)]
        self.statistic_spans = [find_protected_spans(config, layout) for layout in self.layouts]
        self.local_step = 0
        self.sends_gradient = config.inner.payload == "gradient"
        self.pending_gradient = PendingGradient(self.layouts[0].names)  # such a run has only one fragment

    @property
    def outgoing_tensors(self) -> Mapping[str, Any]:
        """Tensors that a contribution is made of, by name: the params, or the pending gradient."""
        if self.sends_gradient:
            return self.pending_gradient.tensors
        return self.trainer.params

    def read_fragment(self, fragment: int) -> np.ndarray:
        """Return a flat copy (size,) of a fragment's present params, which may wait for the device."""
        return flatten(self.trainer.params, self.layouts[fragment])

    def read_fragments(self) -> list[np.ndarray]:
        """Return the params as copies, flat float32 (size,) for each fragment."""
        return [self.read_fragment(fragment) for fragment in range(len(self.layouts))]

    def write_fragment(self, fragment: int, values: np.ndarray) -> None:
        """Replace a fragment's params by views of ``values`` (size,), which must never be written again."""
        tensors = unflatten(values, self.layouts[fragment])
        self.trainer.write(tensors)

    def digest(self) -> int:
        """Return the xxh3-64 of all fragments end to end, without a copy of the whole model."""
        hasher = xxhash.xxh3_64()
        for fragment in range(len(self.layouts)):
            hasher.update(self.read_fragment(fragment).data)
        return hasher.intdigest()

    def digest_tensors(self) -> list[int]:
        """Return a digest of every tensor of the params, or of the pending gradient, in the order of their names.

        An audit compares them to find the tensors that were computed wrongly.
        """
        digests = []
        for _name, tensor in sorted(self.outgoing_tensors.items()):
            digest_64_bits = digest(np.asarray(tensor))
            digests.append(digest_64_bits >> 16)  # 48 bits stay exact, even in a format that stores them as float64
        return digests
