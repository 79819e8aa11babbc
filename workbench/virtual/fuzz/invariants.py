"""Invariants of docs/design/protocol.md, checked after every event of a virtual run.

`InvariantChecker` sees every input, action and record. It has its own account of the truth (journalled records, open
rounds, steps in each learner's parameters) and trusts no counter of a machine.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from workbench.algorithms.custom_parts import weight_rule
from workbench.config.capabilities import steps_in_process
from workbench.protocol import actions as act
from workbench.protocol.events import CheckpointPartProgressed, StepEnded
from workbench.protocol.messages import Fragment, Metadata, StateCopy, Update
from workbench.protocol.records import SYNCER, Kind, Record, label_of, learner_of
from workbench.protocol.syncer import loop_end
from workbench.protocol.syncer.state import RoundState, SyncerState
from workbench.virtual.backend import SymbolicBackend, SymbolicContribution, SymbolicState
from workbench.virtual.fuzz.checkpoint_age import CheckpointAgeChecker
from workbench.virtual.fuzz.hung_steps import HangChecker
from workbench.virtual.fuzz.journal_checks import JournalChecks, LivenessChecker, broken
from workbench.virtual.fuzz.merge_gate import GateChecker
from workbench.virtual.fuzz.transfer_limits import TransferChecker
from workbench.virtual.world import World


class InvariantChecker:
    """Observer of a world that raises `InvariantBroken` at the event that breaks an invariant.

    Its world computes with the ``ledger``. The ``bound`` B on gaps between merges holds for schedules without lost
    messages.
    """

    def __init__(self, learners: int, ledger: SymbolicBackend, bound: bool = False) -> None:
        self.ledger = ledger
        self.fragments = ledger.fragments
        self.merged_steps: dict[tuple[int, int], set[int]] = {}
        self.bases: dict[int, tuple[int, list[int]]] = {}
        self.own_steps: dict[tuple[int, int], int] = {}
        self.touched: set[int] = set()
        self.merged_by: dict[tuple[int, int], list[tuple[int, tuple[int, ...]]]] = {}
        self.checkpoints: dict[int, tuple[list[int], dict[int, int]]] = {}
        self.kept_bases: dict[int, set[int]] = {}
        self.captured_on: dict[tuple[int, int, int], int] = {}  # base by (learner, fragment, own step)
        self.unfolded: dict[int, dict[int, int]] = {}  # by request and fragment: version in a waiting donor's inbox
        self.journal = JournalChecks(learners, ledger.fragments)
        self.liveness = LivenessChecker(bound)
        self.checkpoint_age = CheckpointAgeChecker()
        self.transfers = TransferChecker()
        self.hangs = HangChecker()
        self.gate = GateChecker()
        self.merged_rounds: dict[tuple[int, int], int] = {}  # by fragment and version
        self.joined_late: set[tuple[int, int]] = set()  # (learner, process) that only ever joined after a merge
        self.joined: set[tuple[int, int]] = set()
        self._checks: dict[type, Callable[[World, int, Any], None]] = {
            act.Append: self._appends,
            act.Send: self._sends,
            act.Merge: self._merges,
            act.Commit: self._commits,
            act.TakeCheckpoint: self._checkpoint_begins,
            act.KeepCheckpointPart: self._part_comes,
            act.StartStep: self._starts,
            act.Capture: self._captures,
            act.CopyState: self._copies,
            act.Fold: self._folds,
            act.Adopt: self._adopts,
        }

    def successor(self, ledger: SymbolicBackend, history: Sequence[Record], state: SyncerState) -> InvariantChecker:
        """Return the observer of another host, which is about to return to a checkpoint in a prefix of this journal.

        ``history`` is that prefix, ``state`` the syncer's at its end.
        """
        watch = InvariantChecker(state.fixed.learners, ledger)
        watch.merged_by = {key: list(merges) for key, merges in self.merged_by.items()}
        watch.merged_rounds = {(r.fragment, r.version): r.round for r in history if r.kind == Kind.MERGED}
        watch.journal.catch_up(history, state)
        return watch

    # the three hooks

    def on_input(self, world: World, process: int, event: Any) -> None:
        """Remember the process, whose state may change."""
        self.touched.add(process)
        if process == SYNCER and world.syncer.machine.state.flags.waits_while_bytes_flow:
            self.transfers.before_input(world)
        if type(event) is StepEnded:
            self.hangs.note_end_of_step(world, learner_of(process))
        elif type(event) is CheckpointPartProgressed:
            self.checkpoint_age.note_flow(world)

    def on_action(self, world: World, process: int, action: act.Action) -> None:
        """Check an action before it is carried out."""
        check = self._checks.get(type(action))
        if check is not None:
            check(world, process, action)

    def after_event(self, world: World) -> None:
        """Check the states of the processes with an input."""
        self.hangs.check(world)
        if not self.touched:
            return
        touched = self.touched
        self.touched = set()
        for process in touched:
            if process != SYNCER:
                learner = world.learners[learner_of(process)]
                if learner.alive and learner.started:
                    self._bases_rise(learner.learner, learner.number, learner.machine.state)
        if SYNCER in touched:
            self._syncer_state(world)
            if world.syncer.machine.state.flags.waits_while_bytes_flow:
                self.transfers.check(world)
        if SYNCER in touched or world.syncer.stops or not world.syncer.alive:  # its own suspension is no gap
            self.liveness.check_gap(world)
            if world.syncer.machine.state.flags.checkpoint_outlasts_late:
                self.checkpoint_age.check(world)

    def _syncer_state(self, world: World) -> None:
        syncer = world.syncer
        if syncer.alive and syncer.started:
            state = syncer.machine.state
            fragments = [r.p for r in state.rounds.values()]
            if len(fragments) > state.fixed.in_flight_max or len(set(fragments)) != len(fragments):
                broken("4: rounds in flight", [(r.t, r.p) for r in state.rounds.values()])
            unmerged = {t for t, r in state.rounds.items() if r.state != RoundState.COMMITTING}
            if unmerged != set(self.journal.open):
                broken("rounds of the machine and of the journal differ", (sorted(unmerged), sorted(self.journal.open)))
            for member in state.members.values():
                if len(member.pending) > self.fragments:
                    broken("10: updates that wait", member.pending)

    # both

    def _sends(self, world: World, process: int, action: act.Send) -> None:
        if process == SYNCER:
            self._syncer_sends(action.message)
        else:
            self._learner_sends(world, process, action.message)
            if world.syncer.machine.state.flags.waits_while_bytes_flow:
                self.transfers.note_send(world, action)

    # the syncer

    def _appends(self, world: World, process: int, action: act.Append) -> None:
        for record in action.records:
            self.journal.take(world, record)
            self.checkpoint_age.note(world, record)
            self.transfers.note(world, record)
            self.gate.check(world, record)
            if record.kind == Kind.MERGED:
                self.liveness.merged()
                self.merged_rounds[record.fragment, record.version] = record.round
            elif record.kind == Kind.LEARNER_JOINED:
                self._joins((learner_of(record.peer), int(record.value)))
            elif record.kind == Kind.SYNCER_STARTED and record.reason == "resume":
                self._resumed(record)

    def _joins(self, process: tuple[int, int]) -> None:
        if process not in self.joined and any(self.journal.committed):
            self.joined_late.add(process)
        self.joined.add(process)

    def _commits(self, world: World, process: int, order: act.Commit) -> None:
        if self.journal.versions[order.fragment] != order.version:
            broken("6: commit without its record in the journal", order)

    def _syncer_sends(self, message: Any) -> None:
        for process, seq in enumerate(message.clock):
            if seq > self.journal.seqs.get(process, 0):
                broken("6: an effect before its record", (type(message).__name__, label_of(process), seq))
        if type(message) is Update and message.version > self.journal.committed[message.fragment]:
            broken("5: UPDATE before its commit", (message.fragment, message.version))

    def _merges(self, world: World, process: int, order: act.Merge) -> None:
        state = world.syncer.machine.state
        round_ = state.rounds[order.round]
        if order.learners != sorted(set(order.learners)):
            broken("2: a learner twice in a merge", order.learners)
        quorum = 1 if state.closing else loop_end.required_quorum(state, round_)
        if len(round_.contributions) + len(round_.guarded) < quorum:
            broken("a merge of fewer than K", order.learners)
        expected = self.journal.opened_at[order.round]
        if any(
            order.settings[key] != getattr(expected, key) for key in ("merge", "outer", "outer_rate", "outer_momentum")
        ):
            broken("14: arithmetic of another revision than at OPEN", order.settings)
        self.journal.merging.add(order.round)
        for learner, handle, weight in zip(order.learners, order.handles, order.weights, strict=True):
            self._contribution(world, order, learner, handle, weight)
        at_hand = {order.version - 1, *self.kept_bases.get(order.fragment, ())}
        if not at_hand.issuperset(order.kept_bases):
            broken("17: a base is kept that is gone", (order.kept_bases, at_hand))
        self.kept_bases[order.fragment] = {*order.kept_bases, *(at_hand & set(order.base_versions))}

    def _contribution(self, world: World, order: act.Merge, learner: int, handle: int, weight: float) -> None:
        work = self.ledger.payloads[handle]
        assert isinstance(work, SymbolicContribution)
        counted = world.syncer.machine.state.rounds[order.round].contributions[learner]
        if work.learner != learner or work.fragment != order.fragment or work.foreign:
            broken("2: another learner's work", work)
        was_buffered = (order.round, learner) in self.journal.from_buffer
        if not was_buffered and learner not in self.journal.ever_pulled.get(order.round, ()):
            broken("3: merged without having been admitted", (order.round, learner))
        if not work.finite or not work.steps or counted.steps != len(work.steps) or counted.step != work.steps[-1]:
            broken("3: what is merged is not what was counted", (work, counted.steps, counted.step))
        behind = self.journal.versions[order.fragment] - work.base_version
        allowed = 0 if world.fixed.anchor == "current" else world.fixed.anchors_kept
        if was_buffered and work.base_version in self.kept_bases.get(order.fragment, ()):
            allowed = behind  # the journal's checks have the bound
        if not 0 <= behind <= allowed or order.version != self.journal.versions[order.fragment] + 1:
            broken("3: rests on another version", (work.base_version, self.journal.versions[order.fragment]))
        if self.journal.steps.get(learner, 0) < work.steps[-1]:
            broken("6: the sender's records are not complete", (learner, work.steps[-1]))
        rule = weight_rule(self.journal.opened_at[order.round].weights)
        if weight != rule(counted.steps, counted.tokens, behind):
            broken("weight is not that of the rule", (learner, weight))
        seen = self.merged_steps.setdefault((learner, order.fragment), set())
        if not seen.isdisjoint(work.steps):
            broken("2: a step is merged twice", (learner, order.fragment, sorted(seen & set(work.steps))))
        world.at(world.now + 1, self._note_merged, (world, order, learner, work.steps))

    def _note_merged(self, world: World, order: act.Merge, learner: int, steps: tuple[int, ...]) -> None:
        """Count steps as merged when their merge is in the journal."""
        if (order.round, learner) in self.journal.refused:
            return
        if self.journal.versions[order.fragment] >= order.version:
            self.merged_steps[learner, order.fragment].update(steps)
            self.merged_by.setdefault((learner, order.fragment), []).append((order.version, steps))
        elif order.round in self.journal.open and order.round in self.journal.merging and world.syncer.alive:
            world.at(world.now + 1_000_000, self._note_merged, (world, order, learner, steps))

    # checkpoints, and what follows from them

    def _checkpoint_begins(self, world: World, process: int, order: act.TakeCheckpoint) -> None:
        if order.versions != self.ledger.versions:
            broken("12: a checkpoint of other versions than the slots hold", (order.versions, self.ledger.versions))
        inside = {
            learner: max(
                (steps[-1] for (m, _), held in self.merged_by.items() if m == learner for _, steps in held), default=0
            )
            for learner in world.learners
        }
        self.checkpoints[order.checkpoint] = (list(order.versions), inside)

    def _part_comes(self, world: World, process: int, order: act.KeepCheckpointPart) -> None:
        """Check a checkpoint by what the learner's parameters contain, not by its counters."""
        held = self.ledger.payloads[order.handle]
        assert isinstance(held, SymbolicState)
        versions, inside = self.checkpoints[order.checkpoint]
        if held.learner != order.learner:
            broken("12: another learner's part", (order.learner, held.learner))
        if any(base > version for base, version in zip(held.base, versions, strict=True)):
            broken("12: a checkpoint with a base above its version", (order.learner, held.base, versions))
        part = world.syncer.machine.state.checkpoint.parts[order.learner]
        if inside.get(order.learner, 0) > part.step:
            broken("12: Theta holds work captured after the stored step", (order.learner, inside, part.step))

    def _adopts(self, world: World, process: int, order: act.Adopt) -> None:
        if order.source != "peer":
            return
        base = self.ledger.base[learner_of(process)]
        over = [p for p in order.fragments if base[p] >= 0]
        if over:
            broken("11 (section): a peer's parameters over fragments that the syncer has sent", (process, over, base))

    def _resumed(self, record: Record) -> None:
        """Note that all processes are new, and that merges after a cut are undone."""
        self.bases = {}
        self.own_steps = {}
        cut = record.detail.get("cut")
        if not cut:
            return
        for (_, p), held in self.merged_by.items():
            held[:] = [(version, steps) for version, steps in held if version <= cut["versions"][p]]
        self.merged_steps = {key: {n for _, steps in held for n in steps} for key, held in self.merged_by.items()}

    # learners

    def _learner_sends(self, world: World, process: int, message: Any) -> None:
        learner = learner_of(process)
        if type(message) is StateCopy:
            self._copy_leaves(world, process, message)
        work = self.ledger.work.get(learner)
        if type(message) is Metadata and work is not None:
            for p, steps in enumerate(work):
                are_empty = not (message.c_steps[p] or message.c_tokens[p])
                if message.c_steps[p] != len(steps) and (not are_empty or steps_in_process(world.config)):
                    broken("counters differ from the work since the last fold", (learner, p, message.c_steps[p], steps))
        elif type(message) is Fragment:
            payload = self.ledger.payloads[message.handle]
            assert isinstance(payload, SymbolicContribution)
            if message.steps != len(payload.steps) or message.base_version != payload.base_version:
                broken("counters captured with another copy", (learner, message.steps, payload))

    def _copies(self, world: World, process: int, order: act.CopyState) -> None:
        """Note the versions that a donor has received, but cannot fold while it waits for a round."""
        state = world.learners[learner_of(process)].machine.state
        if state.flags.donates_before_due_fold and not (order.is_checkpoint or state.stepping):
            self.unfolded[order.number] = {fragment: update.version for fragment, update in state.inbox.items()}

    def _copy_leaves(self, world: World, process: int, message: StateCopy) -> None:
        """Check that a state leaves only after its boundary is in the journal, and not before the stamp."""
        if self.journal.seqs.get(process, 0) < message.copied:
            broken("6: a state before the records of its boundary", (label_of(process), message.copied))
        stamp = self.journal.stamps.get(message.number, [])
        held = self.ledger.payloads[message.handle]
        assert isinstance(held, SymbolicState)
        if message.is_checkpoint:
            return
        unfolded = self.unfolded.pop(message.number, {})
        versions = [unfolded.get(fragment, base) for fragment, base in enumerate(held.base)]
        if any(version < least for version, least in zip(versions, stamp, strict=True)):
            broken("11 (section): a peer's state from before the stamp", (label_of(process), held.base, stamp))

    def _captures(self, world: World, process: int, order: act.Capture) -> None:
        state = world.learners[learner_of(process)].machine.state
        p = order.fragment
        if p in state.inbox:
            broken("3: captured while an UPDATE lies unfolded", (learner_of(process), p))
        if not self.ledger.host[learner_of(process)][p]:
            broken("3: captured without a step", (learner_of(process), p))
        self.captured_on[learner_of(process), p, order.step] = self.ledger.base[learner_of(process)][p]

    def _folds(self, world: World, process: int, order: act.Fold) -> None:
        """Check that what a fold keeps, the change since its reference, holds no earlier fold."""
        learner = learner_of(process)
        p = order.fragment
        if order.rule != "delay_corrected" or not world.learners[learner].machine.state.flags.adapts_fold_to_reference:
            return
        base = self.ledger.base[learner][p]
        if self.captured_on.get((learner, p, order.reference), base) != base:
            broken("16: an outer step is applied twice", (learner, p, order.reference, base))

    def _starts(self, world: World, process: int, order: act.StartStep) -> None:
        learner = learner_of(process)
        key = (learner, world.learners[learner].number)
        if order.step != self.own_steps.get(key, order.step - 1) + 1:
            broken("8: own step repeated or left out", (key, self.own_steps.get(key), order.step))
        self.own_steps[key] = order.step
        self.hangs.note_start_of_step(world, learner)
        flags = world.learners[learner].machine.state.flags
        if key in self.joined_late and flags.steps_on_received_weights and world.fixed.recovery != "fresh":
            self._has_received_weights(world, learner, order)

    def _has_received_weights(self, world: World, learner: int, order: act.StartStep) -> None:
        """Check a step of a process whose initial weights were outdated when it joined."""
        base = self.ledger.base[learner]
        if min(base) < 0:
            broken("18: a step on weights that the learner has not received", (learner, order.step, base))
        newest_round = max(self.merged_rounds.get(fragment_version, 0) for fragment_version in enumerate(base))
        if order.global_step < world.fixed.global_step(newest_round):
            broken("18: the schedule is behind the weights", (learner, order.global_step, newest_round))

    def _bases_rise(self, learner: int, number: int, state: Any) -> None:
        known = self.bases.get(learner)
        if known is None or known[0] != number or known[1] != state.base:
            before = known[1] if known is not None and known[0] == number else state.base
            if any(new < old for new, old in zip(state.base, before, strict=True)):
                broken("9: base falls", (learner, before, state.base))
            if any(base > version for base, version in zip(state.base, self.journal.committed, strict=True)):
                broken("9: base above version", (learner, state.base, self.journal.committed))
            self.bases[learner] = (number, list(state.base))
        if len(state.inbox) > self.fragments:
            broken("10: inbox", (learner, len(state.inbox)))
        if (state.has_state or state.restored >= 0) and self.journal.healed.get(learner, (-1, 0))[0] != number:
            self.journal.healed[learner] = (number, 0)
        if self.journal.healed.get(learner) == (number, 0) and min(state.base) >= 0:
            self.journal.healed[learner] = (number, state.n + 1)
