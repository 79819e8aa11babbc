"""Evaluations in a learner's process, on a host whose accelerators all have learners.

They run between two steps, where the merged params fit into the memory of the grads. They change nothing in the
learner's state, so a replay needs no record of them.
"""

import logging
import time
from collections import deque
from collections.abc import Callable

from workbench.engine.processes import child
from workbench.engine.processes.evaluation_backlog import EvaluationBacklog
from workbench.engine.processes.evaluator import Evaluator
from workbench.protocol.learner.state import LearnerState
from workbench.protocol.settings import SECOND
from workbench.supervisor.messages import FromLearner
from workbench.utils import work_marks

logger = logging.getLogger(__name__)

TIME_SHARE_MAX = 0.1
"""Most of its time that a learner spends on evaluations, so that they do not make it a straggler."""
STATE_LIMIT_SHARE = 0.25
"""Share of ``state_limit_s`` after which an evaluation gives way to a checkpoint or to a peer that joins."""


class _EvaluationInterrupted(Exception):
    """The learner has to reach its next boundary."""


class LearnerEvaluations:
    """The ``backlog`` of requests to a learner, and its ``answers`` for the supervisor.

    ``between_steps`` passes a function to the training thread. ``state`` is only read. ``clock`` gives seconds.
    """

    def __init__(
        self,
        evaluator: Evaluator,
        between_steps: Callable[[Callable[[], None]], None],
        state: LearnerState,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.backlog = EvaluationBacklog(evaluator.weights, 4 * sum(evaluator.sizes), clock)
        self.answers: deque[FromLearner] = deque()
        self._evaluator = evaluator
        self._between_steps = between_steps
        self._state = state
        self._clock = clock
        self._began_s = clock()
        self._due_s: float | None = clock()  # None while the training thread has one to do

    def start_if_due(self) -> None:
        """Hand the next request to the training thread, if that has trained long enough since the last."""
        if self._is_leaving():
            return
        if self.backlog and self._due_s is not None and self._clock() >= self._due_s:
            self._due_s = None
            self._between_steps(self._evaluate_next)

    def on_batch(self) -> None:
        """End the current evaluation if the learner is leaving, or if its state would otherwise be sent too late."""
        work_marks.advance()
        cut = self._state.cut
        is_state_awaited = bool(self._state.wanted) or (cut is not None and not cut.taken)
        patience_s = STATE_LIMIT_SHARE * self._state.fixed.state_limit_ns / SECOND
        if self._is_leaving() or (is_state_awaited and self._clock() - self._began_s >= patience_s):
            raise _EvaluationInterrupted

    def _is_leaving(self) -> bool:
        return self._state.stopping or bool(self._state.ending) or self._state.parting is not None

    def _evaluate_next(self) -> None:
        self._began_s = self._clock()
        waiting = self.backlog.take()
        assert waiting is not None
        try:
            with work_marks.working("evaluator", kind="evaluation"):
                self.answers.append(self._evaluator.answer(waiting.request, waiting.weights))
        except _EvaluationInterrupted:
            if not self._is_leaving():  # else the request stays open for whoever evaluates next
                self.answers.append({"missed": waiting.request["evaluate"]})
        except Exception as error:  # training does not depend on it
            logger.exception("the evaluation failed")
            self.answers.append({"evaluation_failed": child.last_line(error)})
        self._due_s = self._began_s + (self._clock() - self._began_s) / TIME_SHARE_MAX
