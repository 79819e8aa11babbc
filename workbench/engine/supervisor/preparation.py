"""Facts about a run from the process that prepares its folder."""

from pathlib import Path

import msgspec

from workbench.engine.processes import child
from workbench.engine.supervisor.coordinators import ResumeInfo
from workbench.protocol.details import Detail
from workbench.supervisor.messages import PreparedMessage

CRASHES = ("exit 1", "exit 3", "SIGABRT")
"""Ends of a process that has printed their cause. XLA ends it without an exception, as for an unknown flag."""


def explain_crash(log: Path, how: str) -> str:
    """Return a line with the error in the log of a preparing process that has reported none; "" without any."""
    try:
        error = child.find_last_error(log.read_text(encoding="utf-8", errors="replace")) if how in CRASHES else ""
    except OSError:
        return ""
    return f"the run could not be prepared: {error}; see logs/{log.name}" if error else ""


class Preparation:
    """Answer of the preparing process. Until it comes, the texts are empty: so they are sent in a status."""

    def __init__(self) -> None:
        self.run_id = ""
        self.fingerprint: dict[str, str] = {}
        self.skipped_files = ""  # a line on files that are not trained on
        self.model_note = ""  # a line on variables that are not among the weights
        self.resumed: ResumeInfo | None = None  # None for a new run
        self.is_resuming = False  # whether the next syncer begins the epoch of a resumed run
        self.downtime: Detail = {}  # what came before a resume, until the next syncer's start has recorded it
        self.failover_s: float | None = None  # length of that downtime, if this supervisor was a standby

    def note_answer(self, answer: PreparedMessage) -> None:
        self.run_id = answer["run_id"]
        self.fingerprint = answer["prepared"]
        self.skipped_files = answer["skipped_files"]
        self.model_note = answer.get("model_note", "")
        if (resumed := answer.get("resumed")) is not None:
            self.resumed = msgspec.convert(resumed, ResumeInfo)
            self.is_resuming = True

    def note_downtime(self, off_clock_ns: int, is_failover: bool) -> None:
        """Note for how long the run's clock stood still before this resume."""
        self.downtime = {"off_clock_ns": off_clock_ns, "failover": int(is_failover)}
        if is_failover:
            self.failover_s = off_clock_ns / 1e9

    def finish_resume(self) -> None:
        """Note that a syncer is up, so that one which is restarted does not resume the run again."""
        self.is_resuming = False
