"""Requests that wait for the evaluator, with copies of their weights: later merges overwrite the syncer's slots."""

import threading
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

import numpy as np

from workbench.supervisor.messages import EVALUATIONS_WAITING_MAX, EvaluateMessage

WAIT_MAX_S = 15.0
"""Age at which a request gives way to a newer one [s]. It bounds the lag of the losses, and the wait at the end."""
COPIED_BYTES_MAX = 256 << 20
"""Memory for the weights of waiting requests."""


class WaitingEvaluation(NamedTuple):
    """A request, the time of its arrival [s], and its fragments (size,) if they were copied then."""

    request: EvaluateMessage
    arrived_s: float
    weights: list[np.ndarray] | None


class EvaluationBacklog:
    """Bounded queue from the thread that receives requests to the one that evaluates; the newest is never skipped.

    ``read_weights`` copies the fragments of some versions, which take ``model_bytes``. ``clock`` gives seconds.
    """

    def __init__(
        self, read_weights: Callable[[list[int]], list[np.ndarray] | None], model_bytes: int, clock: Callable[[], float]
    ) -> None:
        self._read_weights = read_weights
        self._model_bytes = model_bytes
        self._clock = clock
        self._waiting: deque[WaitingEvaluation] = deque()
        self._changed = threading.Condition()
        self._is_closed = False

    def __len__(self) -> int:
        return len(self._waiting)

    def put(self, request: EvaluateMessage) -> None:
        with self._changed:
            if len(self._waiting) == EVALUATIONS_WAITING_MAX:
                del self._waiting[1]  # the first may be of the untrained model
            has_room = (len(self._waiting) + 1) * self._model_bytes <= COPIED_BYTES_MAX
            weights = self._read_weights(request["versions"]) if has_room else None
            self._waiting.append(WaitingEvaluation(request, self._clock(), weights))
            self._changed.notify()

    def take(self) -> WaitingEvaluation | None:
        """Wait for the next request; return None once the backlog is closed."""
        with self._changed:
            self._changed.wait_for(lambda: self._waiting or self._is_closed)
            if self._is_closed:
                return None
            while len(self._waiting) > 1 and self._clock() - self._waiting[0].arrived_s > WAIT_MAX_S:
                self._waiting.popleft()
            return self._waiting.popleft()

    def close(self) -> None:
        with self._changed:
            self._is_closed = True
            self._changed.notify()
