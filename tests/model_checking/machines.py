"""Machines of the breadth-first search as pure functions of numbered states, each computed once.

A state, a message, a batch of records or a contribution has the number of its canonical bytes. One call of a machine
maps (number of its state, event) to (number of the next state, effects), and worlds that differ elsewhere share it.
Within a call the driver does at once what the virtual-time driver does at the same instant: it encodes a capture,
adopts a state, hands an UPDATE to the transport.
"""

from collections.abc import Callable
from typing import Any

from tests.model_checking import canonical_forms, invariants
from tests.model_checking.canonical_forms import NOW
from tests.model_checking.journals import TOKENS, Event, IncarnationState, Journals, Outcome, Tables
from workbench.config import RunConfig
from workbench.protocol import actions as act
from workbench.protocol import events as ev
from workbench.protocol.learner import state as learner_state
from workbench.protocol.learner.machine import LearnerMachine
from workbench.protocol.messages import Pull, Update
from workbench.protocol.records import SUPERVISOR, Kind, Record, process_of
from workbench.protocol.settings import FixedSettings, LearnerSettings, fixed_settings_of, learner_settings_of
from workbench.protocol.syncer import machine as syncer
from workbench.protocol.syncer.machine import SyncerMachine
from workbench.protocol.syncer.state import SyncerState
from workbench.virtual.backend import SymbolicBackend, SymbolicContribution
from workbench.virtual.world import settings_book_of


class Machines:
    """Results of all machine calls, by number.

    Parameters
    ----------
    config : RunConfig
        The run.
    """

    def __init__(self, config: RunConfig) -> None:
        self.config = config
        self.fixed = fixed_settings_of(config)
        self.tables = Tables()
        self.journals = Journals(self.tables, self.fixed, lambda: settings_book_of(config))
        self._known: dict[tuple[Any, ...], Any] = {}
        self.first_journal = self.journals.put(())

    def once(self, key: tuple[Any, ...], compute: Callable[..., Any], *arguments: Any) -> Any:
        """Return the result of ``compute``, computed once for each key."""
        result = self._known.get(key)
        if result is None:
            result = self._known[key] = compute(*arguments)
        return result

    def learner(self, incarnation: int, event: Event) -> Outcome:
        """Let a learner handle an input."""
        return self.once(("learner", incarnation, event), self._learner, incarnation, event)

    def _learner(self, incarnation: int, event: Event) -> Outcome:
        return LearnerRun(self.tables, self.tables.incarnations.get(incarnation)).take(event)

    def first_incarnation(self, learner: int, number: int) -> Outcome:
        """Carry out the first actions of a learner's new process."""
        return self.once(("life", learner, number), self._first_incarnation, learner, number)

    def _first_incarnation(self, learner: int, number: int) -> Outcome:
        incarnation = new_incarnation(learner, number, self.fixed, learner_settings_of(self.config))
        return LearnerRun(self.tables, incarnation).take(("start",))

    def syncer(self, state: int, event: Event) -> Outcome:
        """Let the syncer handle an input."""
        return self.once(("syncer", state, event), take, self.tables, state, event)

    def first_syncer(self) -> Outcome:
        """Carry out the first actions of the run's first syncer."""
        return start(self.tables, syncer.new_state(self.fixed, settings_book_of(self.config)), "new", [])

    def restarted_syncer(self, journal: int) -> Outcome:
        """Carry out the first actions of a syncer that has read a journal."""
        return self.once(("restart", journal), self._restarted, journal)

    def _restarted(self, journal: int) -> Outcome:
        restored = self.tables.journals.get(journal)
        return start(self.tables, restored.state, "restart", restored.uncommitted)

    def append(self, journal: int, batch: int) -> int:
        """Append a batch of records to a journal."""
        return self.once(("append", journal, batch), self.journals.append, journal, batch)


def new_incarnation(learner: int, number: int, fixed: FixedSettings, settings: LearnerSettings) -> IncarnationState:
    """Return a process that has not started."""
    places = range(fixed.fragments)
    state = learner_state.new_state(learner, number, fixed, settings)
    return IncarnationState(number, state, [[] for _ in places], [-1 for _ in places], [[] for _ in places])


class LearnerRun:
    """One call of a learner's machine: carries out its actions, and collects the effects outside the process.

    Parameters
    ----------
    tables : Tables
        Where messages and contributions get their numbers.
    incarnation : IncarnationState
        The process, changed in place.
    """

    def __init__(self, tables: Tables, incarnation: IncarnationState) -> None:
        self.tables = tables
        self.incarnation = incarnation
        self.learner = incarnation.state.learner
        self.machine = LearnerMachine(incarnation.state)
        self.effects: list[Event] = []
        self.ledger = SymbolicBackend(len(incarnation.base), TOKENS)
        self.ledger.work[self.learner] = incarnation.work
        self.ledger.base[self.learner] = incarnation.base
        self.ledger.host[self.learner] = [tuple(steps) for steps in incarnation.host]
        self.ledger.kept = {(self.learner, p, step): steps for p, step, steps in incarnation.kept}

    def take(self, event: Event) -> Outcome:
        """Handle an input (``("start",)`` for the first actions)."""
        if event[0] == "age":
            canonical_forms.age_learner(self.incarnation.state, event[1])
            return Outcome(self.tables.incarnations.put(self.incarnation), ())
        self._do(self.machine.start(NOW) if event[0] == "start" else self.machine.handle(NOW, self._input(event)))
        invariants.learner_rests(self.incarnation.state, self.ledger)
        self._close()
        return Outcome(self.tables.incarnations.put(self.incarnation), tuple(self.effects))

    def _input(self, event: Event) -> ev.LearnerInput:
        kind = event[0]
        if kind == "step":
            order = act.StartStep(self.incarnation.step, self.incarnation.state.g, 1, 1, 1.0)
            self.incarnation.step = 0
            return ev.StepEnded(*self.ledger.step(self.learner, order)[:4], start_ns=NOW)
        if kind == "got":
            return ev.Received(event[1], self.tables.down.get(event[2]))
        if kind == "connected":
            return ev.Connected(event[1])
        return ev.Disconnected(event[1]) if kind == "closed" else ev.Woken()

    def _do(self, todo: list[act.Action]) -> None:
        for action in todo:
            invariants.learner_acts(self.incarnation.state, self.ledger, action, self.tables.works)
            self._do_one(action)

    def _do_one(self, action: Any) -> None:
        kind = type(action)
        ledger = self.ledger
        learner = self.learner
        if kind is act.Send:
            number = self.tables.up.put(canonical_forms.tidy_message(action.message))
            self.effects.append(("send", action.connection, action.channel, number))
        elif kind is act.StartStep:
            self.incarnation.step = action.step
        elif kind is act.Publish:
            ledger.publish(learner, action.fragment)
        elif kind is act.Capture:
            self._capture(action)
        elif kind is act.Fold:
            ledger.fold(learner, action)
        elif kind is act.ForgetCapture:
            ledger.forget(learner, action.fragment, action.step)
        elif kind is act.Adopt:
            self._do(self.machine.handle(NOW, ev.Adopted(ledger.adopt(learner, action.source))))
        elif kind is act.Connect:
            self.effects.append(("connect",))
        elif kind is act.Leave:
            raise invariants.Broken(f"a learner leaves in the middle of a run: {action.reason}")

    def _capture(self, action: act.Capture) -> None:
        made = self.ledger.capture(self.learner, action.fragment, action.step, action.codec, None)
        work = self.ledger.payloads[made.handle]
        assert isinstance(work, SymbolicContribution)
        handle = self.tables.put_work(work)
        self._do(self.machine.handle(NOW, ev.Captured(action.round, action.fragment, 0, 1, handle)))

    def _close(self) -> None:
        """Store the books in the process, and bring its state into canonical form."""
        incarnation = self.incarnation
        learner = self.learner
        incarnation.work = self.ledger.work[learner]
        incarnation.base = self.ledger.base[learner]
        incarnation.host = [list(steps) for steps in self.ledger.host[learner]]
        incarnation.kept = sorted((p, step, steps) for (_, p, step), steps in self.ledger.kept.items())
        canonical_forms.tidy_learner(incarnation.state)


def start(tables: Tables, state: SyncerState, reason: str, uncommitted: list[tuple[int, int, int]]) -> Outcome:
    """First actions of a process."""
    machine = SyncerMachine(state)
    return _act(tables, machine, None, None, machine.start(NOW, reason, uncommitted))


def take(tables: Tables, number: int, event: Event) -> Outcome:
    """The syncer takes an input."""
    state = tables.syncers.get(number)
    if event[0] == "age":
        canonical_forms.age_syncer(state, event[1])
        canonical_forms.tidy_syncer(state)
        return Outcome(tables.syncers.put(state), ())
    machine = SyncerMachine(state)
    given = _input(tables, event)
    return _act(tables, machine, tables.syncers.get(number), given, machine.handle(NOW, given))


def _act(
    tables: Tables,
    machine: SyncerMachine,
    before: SyncerState | None,
    given: ev.SyncerInput | None,
    todo: list[act.Action],
) -> Outcome:
    """Hand each UPDATE to the transport at once, check the actions, and number the state."""
    done: list[act.Action] = []
    while todo:
        done += todo
        sent = [action for action in todo if type(action) is act.Send]
        todo = []
        for action in sent:
            if type(action.message) is Update:
                handed = ev.UpdateHandedOff(action.connection, action.message.fragment, action.message.version)
                todo += machine.handle(NOW, handed)
    invariants.syncer_acted(before, given, machine.state, done)
    effects = tuple(_effect(tables, action) for action in done if type(action) is not act.Release)
    canonical_forms.tidy_syncer(machine.state)
    return Outcome(tables.syncers.put(machine.state), effects)


def _input(tables: Tables, event: Event) -> ev.SyncerInput:
    kind = event[0]
    if kind == "got":
        return ev.Received(event[1], tables.up.get(event[2]))
    if kind == "closed":
        return ev.Disconnected(event[1])
    if kind == "exited":
        _, seq, learner, number = event
        ended = Record(Kind.PROCESS_ENDED, SUPERVISOR, 1, seq, 0, peer=process_of(learner), value=float(number))
        return ev.RecordsReceived(SUPERVISOR, [ended])
    if kind == "merged":
        order = tables.orders.get(event[1])
        ledger = SymbolicBackend(order.fragment + 1, TOKENS)
        ledger.payloads = {handle: tables.works[handle] for handle in order.handles}
        return ledger.merge(order)
    return ev.CommitDone(*event[1:]) if kind == "committed" else ev.Woken()


def _effect(tables: Tables, action: Any) -> Event:
    kind = type(action)
    if kind is act.Append:
        return ("append", tables.batches.put([canonical_forms.tidy_record(record) for record in action.records]))
    if kind is act.Send:
        message: Any = action.message
        number = tables.down.put(canonical_forms.tidy_message(message))
        if type(message) is Update:
            return ("send", action.connection, action.channel, number, "Update", message.fragment, message.version)
        t, p = (message.round, message.fragment) if type(message) is Pull else (-1, -1)
        return ("send", action.connection, action.channel, number, type(message).__name__, t, p)
    if kind is act.Merge:
        return ("merge", tables.orders.put(action))
    if kind is act.Commit:
        return ("commit", action.round, action.fragment, action.version)
    raise invariants.Broken(f"the syncer stops in the middle of a run: {action}")
