"""Records of the supervisor and the evaluator on their way to the journal, which only the syncer writes."""

from collections.abc import Callable
from typing import Unpack

from workbench.engine.supervisor.clock import RunClock
from workbench.engine.supervisor.coordinators import ResumeInfo
from workbench.protocol.records import EVALUATOR, SUPERVISOR, AuxiliaryProcess, Kind, RecordColumns
from workbench.supervisor.messages import ToSyncer


class RecordOutbox:
    """Records that the syncer has not acknowledged. A ``process`` is `SUPERVISOR` or `EVALUATOR`."""

    def __init__(self, clock: RunClock, send_to_syncer: Callable[[ToSyncer], bool]) -> None:
        self._clock = clock
        self._send_to_syncer = send_to_syncer
        self._auxiliary = {process: AuxiliaryProcess(process) for process in (SUPERVISOR, EVALUATOR)}

    def record(self, process: int, kind: Kind, **columns: Unpack[RecordColumns]) -> None:
        """Record an event that happens now, and send it with the unacknowledged records of its process."""
        self._auxiliary[process].record(self._clock.now(), kind, **columns)
        self._send_records(process)

    def resend_records(self) -> None:
        for process in self._auxiliary:
            self._send_records(process)

    def drop_acknowledged(self, process: int, seq: int) -> None:
        """Forget the records of a process up to and including this sequence number."""
        auxiliary = self._auxiliary[process]
        auxiliary.unsent = [record for record in auxiliary.unsent if record.seq > seq]

    def continue_from(self, resumed: ResumeInfo) -> None:
        """Number further records after those in the journal of a resumed run."""
        for process, auxiliary in self._auxiliary.items():
            last_seq = resumed.known.get(str(process), 0)
            auxiliary.begin_again(last_seq, resumed.epoch, tuple(resumed.clock))

    def _send_records(self, process: int) -> None:
        if records := self._auxiliary[process].unsent:
            self._send_to_syncer({"records": list(records), "process": process})
