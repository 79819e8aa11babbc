"""Second run of the machines on their recorded inputs, which must make the same records.

So every real run tests the machine: its decisions, not only the sums that follow from them (docs/design/protocol.md,
"Invariants").
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from copy import deepcopy
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import xarray as xr

from workbench.algorithms.fragments import FragmentLayout
from workbench.algorithms.logged.entries import read_values
from workbench.config import RunConfig, from_toml
from workbench.config.custom_code.loading import discard_instances
from workbench.protocol.actions import Action, Append, Send
from workbench.protocol.details import CheckpointCut
from workbench.protocol.events import Received
from workbench.protocol.learner.input_log import first_number
from workbench.protocol.messages import StateCopy
from workbench.protocol.records import (
    FIRST_LEARNER,
    SYNCER,
    Kind,
    Record,
    first_unlike,
    label_of,
    learner_of,
)
from workbench.protocol.rules import recorded_rules
from workbench.protocol.settings import fixed_settings_of, settings_book_of
from workbench.protocol.syncer import machine as syncer
from workbench.protocol.syncer import restart
from workbench.tape import Input, TapeError, open_tape
from workbench.tape.checkpoints.machine_states import MachineStates
from workbench.tape.journal.rerun import MAIL_KEPT, LearnerRerun, decode_syncer_input
from workbench.tape.newer_release import check_tape_is_known
from workbench.tape.run_files import layouts_of_header
from workbench.tape.saved_tables import decode_export

_record = msgspec.msgpack.Decoder(Record).decode
_encode = msgspec.msgpack.Encoder().encode


class MachinesReport(NamedTuple):
    """Outcome of the machines' second run."""

    equal: bool  # whether they made exactly the records of the tape
    inputs: int  # taken
    records: int  # on the tape
    compared: int  # records that the syncer's machine made and are equal
    lives: int  # starts of the syncer
    first_difference: str | None  # one line about the first record that differs


class MachineDiffers(Exception):
    """A record of the machine that differs from the tape's."""


def rerun_machines(run: str | Path | xr.DataTree) -> MachinesReport:
    """Run the machines again on the inputs of a tape and compare their records column by column.

    Records of learners, supervisor and evaluator enter the journal through the syncer's machine, so the whole journal
    is compared. A killed syncer starts again from the records before its restart. Further records of the input at its
    death are not missed. Learners run again too, unless the tape is from before their inputs were recorded.

    Parameters
    ----------
    run : path or xarray.DataTree
        Run folder, tape, or an open tape.

    Raises
    ------
    TapeError
        There is no tape, it is damaged, or it holds records but no inputs.
    """
    tape = decode_export(run) if isinstance(run, xr.DataTree) else open_tape(run)
    if not tape.attrs.get("config"):
        raise TapeError(f"{tape.name} holds no configuration; expected the tape of a training run")
    check_tape_is_known(tape, str(tape.name))
    records = tape.wb.records()
    inputs = tape.wb.inputs()
    if records and not inputs:
        raise TapeError(f"{tape.name} holds no inputs of machines; expected those of its syncer")
    discard_instances()
    config = from_toml(tape.attrs["config"])
    rerun = Rerun(config, records, bool(tape.attrs["closed"]), layouts_of_header(tape.attrs, config.fragments))
    return rerun.run(inputs)


class SyncerRerun:
    """The syncer's machine along the ``recorded`` journal of a run, through all restarts.

    It begins at ``origin``, if there is one. Of the records before that, ``recorded`` has only the milestones.
    """

    def __init__(
        self,
        config: RunConfig,
        recorded: Sequence[Record],
        origin: MachineStates | None = None,
        layouts: Sequence[FragmentLayout] = (),
    ) -> None:
        self._layouts = layouts
        self.config = config
        self.recorded = recorded
        self.origin = origin
        self.fixed = fixed_settings_of(config)
        self.starts = [i for i, r in enumerate(recorded) if r.process == SYNCER and r.kind == Kind.SYNCER_STARTED]
        began = syncer.new_state(self.fixed, settings_book_of(config), recorded_rules(recorded))
        self.machine = syncer.SyncerMachine(began, layouts)
        self.incarnation = 0  # starts so far
        self.number = 0  # of the last message in this incarnation
        if origin is not None:
            self.machine = syncer.SyncerMachine(deepcopy(origin.syncer), layouts)
            self.incarnation = sum(event < len(origin.milestones) for event in self.starts)
            self.number = origin.sent

    def start_up_to(self, incarnation: int) -> None:
        """Start the machine as often as the run had done by an incarnation."""
        for event in self.starts[self.incarnation : incarnation]:
            r = self.recorded[event]
            cut = r.detail.get("cut")
            uncommitted: list[tuple[int, int, int]] = []
            aborted: list[tuple[int, int]] = []
            if r.reason != "new":
                # The machine's state is rebuilt from the journal, as in the run, so that recovery is tested too.
                cut, recovered = self.restored(event, cut)
                self.machine = syncer.SyncerMachine(recovered.state, self._layouts)
                uncommitted = recovered.uncommitted
                aborted = recovered.aborted
            self.incarnation += 1
            self.number = 0
            ceiling = r.detail.get("staleness_ceiling")
            self.started(r.time_ns, self.machine.start(r.time_ns, r.reason, uncommitted, cut, aborted, ceiling))

    def restored(self, event: int, cut: CheckpointCut | None) -> tuple[CheckpointCut | None, restart.RecoveredSyncer]:
        """Return the syncer that starts at an event, and the cut to which it returns."""
        return cut, restart.finish(self.recovery_after(self.recorded[:event]), cut)

    def recovery_after(self, records: Sequence[Record]) -> restart.RecoveryState:
        """Return what a new syncer makes of a journal that begins as ``recorded`` does."""
        if self.origin is None:
            recovery = restart.begin(self.fixed, settings_book_of(self.config))
        else:
            recovery = deepcopy(self.origin.recovery)
            records = records[len(self.origin.milestones) :]
        restart.advance(recovery, records)
        return recovery

    def started(self, now: int, actions: list[Action]) -> None:
        """Take the first actions of a started machine."""
        raise NotImplementedError

    def count(self, message: Any) -> None:
        """Give a message of the syncer its number."""
        self.number += 1
        message.serial = first_number(self.machine.state.incarnation) + self.number


class Rerun(SyncerRerun):
    """Second run of the machines, which may make more than a tape holds that is not closed."""

    def __init__(
        self, config: RunConfig, records: Sequence[Record], closed: bool = True, layouts: Sequence[FragmentLayout] = ()
    ) -> None:
        super().__init__(config, records, layouts=layouts)
        self.closed = closed
        self.compared = 0
        self.cut_off = ""
        self._mail: dict[int, Send] = {}
        self._facts: dict[tuple[int, int], dict[str, Any]] = {}
        self._own: dict[int, list[Record]] = defaultdict(list)
        self.learners: dict[int, LearnerRerun] = {}

    def run(self, inputs: Iterable[Input]) -> MachinesReport:
        """Handle all inputs; stop at the first record that differs."""
        taken = 0
        difference = None
        try:
            for item in inputs:
                if item.process != SYNCER:
                    self._learner(item)
                    taken += 1
                    continue
                self.start_up_to(item.incarnation)
                if self.cut_off:  # only a kill explains missing records, but this incarnation has another input
                    raise MachineDiffers(
                        f"event {self.compared}: the machine makes {self.cut_off} here, which the tape lacks"
                    )
                event = decode_syncer_input(item, taken)
                self._keep_facts(event)
                self._compare(self.machine.handle(item.time_ns, event))
                taken += 1
            self.start_up_to(len(self.starts))
            for learner in self.learners.values():
                self._compare_learner(learner)
            if self.compared < len(self.recorded):
                left = len(self.recorded) - self.compared
                name = _name(self.recorded[self.compared])
                raise MachineDiffers(
                    f"event {self.compared}: {name} and {left - 1} more are on the tape, "
                    "the machine makes no further record"
                )
        except MachineDiffers as error:
            difference = str(error)
        return MachinesReport(
            difference is None, taken, len(self.recorded), self.compared, self.incarnation, difference
        )

    def started(self, now: int, actions: list[Action]) -> None:
        self.cut_off = ""
        self._compare(actions)

    def _compare(self, actions: Iterable[Action]) -> None:
        for action in actions:
            if isinstance(action, Append):
                for record in action.records:
                    self._compare_record(_record(_encode(record)))
            elif isinstance(action, Send):
                self._send(action)

    def _compare_record(self, recomputed: Record) -> None:
        """Compare with the next record of the tape; ``recomputed`` has been through the journal's encoding.

        The records of one input may be several writes. So the tape may hold only the first of them for the last input
        before a kill.
        """
        restart_is_next = self.incarnation < len(self.starts) and self.starts[self.incarnation] == self.compared
        if self.cut_off or restart_is_next:
            self.cut_off = self.cut_off or _name(recomputed)
            return
        if self.compared == len(self.recorded):
            if self.closed:
                raise MachineDiffers(f"the machine makes {_name(recomputed)} after the last event of the tape")
            return
        recorded = self.recorded[self.compared]
        if first_unlike(recorded, recomputed):
            raise MachineDiffers(_difference(self.compared, recorded, recomputed))
        if recorded.process >= FIRST_LEARNER:
            self._own[recorded.process].append(recorded)
        self.compared += 1

    # learners

    def _send(self, action: Send) -> None:
        """Keep a message until its learner receives it; drop the oldest beyond a limit."""
        message: Any = action.message
        self.count(message)
        self._mail[message.serial] = action
        if len(self._mail) > MAIL_KEPT:
            del self._mail[next(iter(self._mail))]

    def _message(self, number: int) -> tuple[int, Any]:
        sent = self._mail.pop(number, None)
        if sent is None:
            raise MachineDiffers(f"event {self.compared}: a learner heard message {number}, which was not sent here")
        return sent.connection, sent.message

    def _keep_facts(self, event: Any) -> None:
        """Keep the counters in a learner's part of a checkpoint."""
        if isinstance(event, Received) and isinstance(event.message, StateCopy) and event.message.is_checkpoint:
            self._facts[event.message.number, event.message.learner] = event.message.facts

    def _learner(self, item: Input) -> None:
        if item.process not in self.learners:
            learner = learner_of(item.process)
            self.learners[item.process] = LearnerRerun(
                learner,
                self.config,
                self._own[item.process],
                self._message,
                lambda checkpoint: self._facts[checkpoint, learner],
            )
        self.learners[item.process].handle_input(item)
        self._compare_learner(self.learners[item.process])

    def _compare_learner(self, learner: LearnerRerun) -> None:
        mismatch = learner.compare_records()
        if mismatch is not None:
            event = next(i for i, record in enumerate(self.recorded) if record is mismatch[0])
            raise MachineDiffers(_difference(event, *mismatch))


def _difference(event: int, recorded: Record, recomputed: Record) -> str:
    column = first_unlike(recorded, recomputed)
    on_tape = getattr(recorded, column)
    here = getattr(recomputed, column)
    logged_here = read_values(recomputed.detail)
    for name, value in read_values(recorded.detail).items():
        if column == "detail" and repr(value) != repr(logged_here.get(name)):
            column = f"logged value {name!r}"
            on_tape = value
            here = logged_here.get(name)
    return f"event {event}: {_name(recorded)}: {column} is {on_tape!r} on the tape, {here!r} here"


def _name(record: Record) -> str:
    where = "".join(f", {k} {v}" for k, v in (("round", record.round), ("fragment", record.fragment)) if v >= 0)
    return f"{Kind(record.kind).name.lower()} of {label_of(record.process)}{where}"
