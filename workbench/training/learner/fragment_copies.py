"""Copies of a learner's fragments beside its params: published for pulls, encoded for the syncer, or received."""

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms.jit import aligned
from workbench.algorithms.logged.entries import LogEntry

NO_STEP = -1
"""The local step of a fragment that was never published."""


class HostCopy:
    """References to the tensors that pulls read, with their local step (docs/design/protocol.md, "Pulls").

    Publishing copies nothing, and the tensors may stay on a device. Only `fetch` and `read` copy a fragment.
    """

    def __init__(self, fragments: int) -> None:
        # Step and tensors are replaced as one tuple, so that another thread never reads a mixture.
        self._published: list[tuple[int, Sequence[Any]]] = [(NO_STEP, ())] * fragments

    def publish(self, fragment: int, tensors: Sequence[Any], step: int) -> None:
        """Let `read` return these values of a fragment from now on.

        Parameters
        ----------
        fragment
            Index of the fragment.
        tensors
            Its tensors in the order of its layout, on any device. They must never be written or donated.
        step
            The local step after which it has these values.
        """
        self._published[fragment] = (step, tensors)

    def fetch(self, fragment: int) -> None:
        """Wait until a fragment is in host memory."""
        _step, tensors = self._published[fragment]
        for tensor in tensors:
            np.asarray(tensor)  # a JAX array caches the result, so that `read` needs no transfer

    def get_step(self, fragment: int) -> int:
        """Return the local step as of which a fragment is published, or `NO_STEP`."""
        step, _tensors = self._published[fragment]
        return step

    def read(self, fragment: int, step: int, out: np.ndarray | None = None) -> np.ndarray:
        """Return a flat copy of a published fragment, float32 (size,).

        Parameters
        ----------
        fragment
            Index of the fragment.
        step
            The local step as of which the caller expects it. `LookupError` is raised if another one is published.
        out
            Array for the result, float32 (size,); by default a new one.
        """
        published_step, tensors = self._published[fragment]
        if published_step != step:
            raise LookupError(
                f"fragment {fragment} is published as of local step {published_step}, not {step}; "
                "publish after every step and capture with the step of the last publication"
            )
        flat_tensors = [np.asarray(tensor).reshape(-1) for tensor in tensors]
        return np.concatenate(flat_tensors, out=out)


class CapturedPayload(NamedTuple):
    """A contribution as it leaves the learner."""

    payload: Any  # the array that the codec has made
    digest: int  # xxh3-64 of the payload, before any fault that acts after the codec
    nbytes: int
    sound: bool  # whether the learner's own values are finite and below 2^63; a fault may have changed the encoded ones
    error: float = 0.0  # relative error of the codec
    logged: tuple[LogEntry, ...] = ()  # by the codec


class IncomingFragment(NamedTuple):
    """A fragment of the syncer, flat float32 (size,), in a copy that nobody writes."""

    theta: np.ndarray


def copy_incoming(theta: np.ndarray) -> IncomingFragment:
    """Copy a fragment of the syncer (size,) for a later fold; this touches no device."""
    values = np.asarray(theta, np.float32)
    return IncomingFragment(copy_aligned(values))


def copy_aligned(flat: np.ndarray) -> np.ndarray:
    """Return a copy in aligned memory, whose tensors a CPU device can use in place."""
    copy = aligned(flat.shape, flat.dtype, is_zeroed=False)
    copy[...] = flat
    return copy
