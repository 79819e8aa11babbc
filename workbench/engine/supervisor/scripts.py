"""Supervision of a run with a script: copies that cannot go on, and the one that runs the code after the loop.

A learner whose script fails five times in a row without a step is removed. The run ends with an error if that would
leave fewer learners than ``quorum``, if all copies fail before their first step, or if the first evaluation fails.

A standalone learner exits when its copy fails. An evaluation and the code after the loop may each take up to
``script.startup_limit_s``.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from workbench.protocol.syncer.budget import REACHED
from workbench.supervisor.events import REMOVED, ManagedProcess, RunAborted
from workbench.supervisor.machine import AGAINST, DONE, UNFINISHED, WRONG, Supervisor
from workbench.supervisor.messages import FromProcess, SyncerAnswer
from workbench.training.script import errors

if TYPE_CHECKING:
    from workbench.engine.supervisor.syncer_client import SyncerClient

SCRIPT_MESSAGES = frozenset({"script_error", "offers_finish", "finish_begun", "finish_done", "finish_failed"})
WHO = "script"
"""Name under which the tape records the removal of a learner whose script cannot go on."""


class ScriptCoordinator:
    """Handler of the `SCRIPT_MESSAGES` about a script. ``finisher`` is the process whose copy leaves its loop.

    ``hand_over(learner, finisher)`` gives the finisher a learner's process, and reports the learner's end.
    ``start_finisher(finisher)`` gives it a new process instead.
    """

    def __init__(
        self,
        machine: Supervisor,
        *,
        has_script: bool,
        syncer_client: SyncerClient,
        start_finisher: Callable[[ManagedProcess], None],
        hand_over: Callable[[ManagedProcess, ManagedProcess], None],
        dispatch: Callable[[object], None],
    ) -> None:
        self._machine = machine
        self._has_script = has_script
        self._syncer_client = syncer_client
        self._start_finisher = start_finisher
        self._hand_over = hand_over
        self._dispatch = dispatch
        self.finisher = ManagedProcess("finisher", "finisher")
        self.is_finishing = False
        self._has_begun = False  # whether the finisher may have left its loop, so that no other must
        self._failures: dict[str, str] = {}  # code of the last one, by the label of its process

    def on_message(self, managed: ManagedProcess, message: FromProcess) -> None:
        if "finish_begun" in message:
            self._has_begun = True
        elif "finish_done" in message:
            self.finisher.has_answered = True
        elif "finish_failed" in message:
            self.finisher.line = message["finish_failed"]
        elif "offers_finish" in message:
            self._take_offer(managed)
        elif "script_error" in message:
            self._failures[managed.label] = message["script_error"]

    def ended(self, managed: ManagedProcess) -> None:
        """Handle the end of a process, after the machine has. One whose script raised or hung is restarted."""
        code = self._failures.get(managed.label)
        if code is None or managed.line_of != managed.number or self._machine.ending.finished:
            return
        if code in (errors.DIFFERS, errors.REFUSED) or self._never_works(managed):
            self._abort(managed.line)
        elif managed.learner >= 0 and (code == errors.ENDED or managed.state == "failed"):
            self._remove(managed)
        elif managed.state == "failed":
            self._abort(managed.line)

    def _never_works(self, managed: ManagedProcess) -> bool:
        """Return whether the script has failed at its first evaluation, or in all learners before their first step."""
        if managed.learner < 0:
            return not managed.proven
        learners = [learner for learner in self._machine.learners if learner.state != REMOVED]
        return all(learner.label in self._failures and not learner.proven for learner in learners)

    def _remove(self, learner: ManagedProcess) -> None:
        """Take a learner off the roster, so that no round waits for it; end the run if it cannot do without."""
        if not self._syncer_client.ask({"remove": learner.learner, "who": WHO}, partial(self._answered, learner)):
            self._abort(learner.line)

    def _answered(self, learner: ManagedProcess, answer: SyncerAnswer) -> None:
        if answer["why_not"] is not None and not self._machine.ending.finished:
            self._abort(learner.line)

    def _abort(self, line: str) -> None:
        self._dispatch(RunAborted(WRONG, line))

    def _take_offer(self, learner: ManagedProcess) -> None:
        """Keep the process of the first learner that has left at the planned end; for the run it has ended."""
        if self.finisher.link is not None or not learner.pid:  # its end may be known before its last message
            learner.send({"close": True})
            return
        self.finisher.link = learner.link
        self.finisher.alive = True
        self._hand_over(learner, self.finisher)

    def finisher_ended(self, how: str) -> None:
        self.finisher.alive = False
        if not self._has_begun:  # the learner was killed before it could take over
            self.is_finishing = False
        elif how == "exit 0" and not self.finisher.has_answered:
            self.finisher.how = UNFINISHED
        else:
            self.finisher.how = how

    def is_finished(self) -> bool:
        """Return whether nothing is left to do for the script of a run that is over; else see that it is done."""
        ending = self._machine.ending
        if not self._has_script or ending.finished not in REACHED or ending.code != DONE or ending.hurry:
            return True
        if not self.is_finishing:
            self.is_finishing = True
            if self.finisher.alive:
                self.finisher.send({"finish": True})
            else:
                self.finisher.alive = self._has_begun = True
                self._start_finisher(self.finisher)
        return not self.finisher.alive

    def outcome(self, code: int, line: str) -> tuple[int, str]:
        """Return the run's exit code and last line, given those of its machine."""
        if code == DONE and self.finisher.how not in ("", "exit 0"):
            return AGAINST, self.finisher.line or f"the code after the script's loop did not run: {self.finisher.how}"
        return code, line
