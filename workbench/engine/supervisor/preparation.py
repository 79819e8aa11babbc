"""Facts about a run from the process that prepares its folder."""

import msgspec

from workbench.engine.supervisor.coordinators import ResumeInfo
from workbench.supervisor.messages import PreparedMessage


class Preparation:
    """Answer of the preparing process. Until it comes, the texts are empty: so they are sent in a status."""

    def __init__(self) -> None:
        self.run_id = ""
        self.fingerprint: dict[str, str] = {}
        self.skipped_files = ""  # a line on files that are not trained on
        self.model_note = ""  # a line on variables that are not among the weights
        self.resumed: ResumeInfo | None = None  # None for a new run
        self.is_resuming = False  # whether the next syncer begins the epoch of a resumed run
        self.off_clock_ns = 0  # time before a resume, until the next syncer's start has recorded it

    def note_answer(self, answer: PreparedMessage) -> None:
        self.run_id = answer["run_id"]
        self.fingerprint = answer["prepared"]
        self.skipped_files = answer["skipped_files"]
        self.model_note = answer.get("model_note", "")
        if (resumed := answer.get("resumed")) is not None:
            self.resumed = msgspec.convert(resumed, ResumeInfo)
            self.is_resuming = True

    def finish_resume(self) -> None:
        """Note that a syncer is up, so that one which is restarted does not resume the run again."""
        self.is_resuming = False
