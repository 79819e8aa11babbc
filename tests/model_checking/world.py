"""Small world of the breadth-first search: the possible events in a state, and the states that follow."""

from collections.abc import Iterator, Sequence

from tests.model_checking import invariants
from tests.model_checking.canonical_forms import NOW
from tests.model_checking.driver import Draft
from tests.model_checking.machines import Machines
from tests.model_checking.node import (
    DEAD,
    LEARNERS,
    NO_LINK,
    SYNCER_INDEX,
    JournalFacts,
    LifeFacts,
    Move,
    Node,
    Small,
    SyncerFacts,
)
from workbench.protocol.actions import Merge
from workbench.protocol.records import SUPERVISOR, Kind
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer.state import RoundState


class SmallWorld:
    """Transitions between nodes.

    Parameters
    ----------
    small : Small
        Which world.
    """

    def __init__(self, small: Small) -> None:
        self.small = small
        config = small.config()
        self.machines = Machines(config)
        self.fragments = config.fragments

    # facts

    def incarnation(self, number: int) -> LifeFacts:
        """Facts of a learner's state."""
        return self.machines.once(("life facts", number), self._incarnation_facts, number)

    def _incarnation_facts(self, number: int) -> LifeFacts:
        incarnation = self.machines.tables.incarnations.get(number)
        state = incarnation.state
        return LifeFacts(state.connection, state.wake_at, incarnation.step, state.n, tuple(state.base))

    def syncer(self, number: int) -> SyncerFacts:
        """Facts of a syncer's state."""
        return self.machines.once(("syncer facts", number), self._syncer_facts, number)

    def _syncer_facts(self, number: int) -> SyncerFacts:
        state = self.machines.tables.syncers.get(number)
        rounds = tuple(RoundState(r.state).name for r in state.rounds.values())
        return SyncerFacts(state.wake_at, state.merges, rounds, invariants.journalled_view(state))

    def journal(self, number: int) -> JournalFacts:
        """Facts of a journal."""
        return self.machines.once(("journal facts", number), self._journal_facts, number)

    def _journal_facts(self, number: int) -> JournalFacts:
        state = self.machines.tables.journals.get(number).state
        exits = state.known_seq.get(SUPERVISOR, 0)
        return JournalFacts(exits, tuple(state.versions), invariants.journalled_view(state))

    def batch_merges(self, batch: int) -> tuple[int, ...]:
        """Rounds that the records of a batch merge."""
        return self.machines.once(("merges", batch), self._batch_merges, batch)

    def _batch_merges(self, batch: int) -> tuple[int, ...]:
        return tuple(r.round for r in self.machines.tables.batches.get(batch) if r.kind == Kind.MERGED)

    def order(self, number: int) -> Merge:
        """Return a merge order, which must not be changed."""
        return self.machines.once(("order", number), self.machines.tables.orders.get, number)

    def story(self, node: Node) -> str:
        """Return a node's state in words."""
        rounds = "the syncer is down"
        members = ""
        if node.syncer != DEAD:
            state = self.machines.tables.syncers.get(node.syncer)
            in_flight = [(r.t, r.p, RoundState(r.state).name, sorted(r.contributions)) for r in state.rounds.values()]
            rounds = f"rounds {in_flight}"
            members = f", members {[(m.learner, m.connected, m.g, m.base, m.c_steps) for m in state.members.values()]}"
        incarnations = [
            self.incarnation(incarnation) if incarnation != DEAD else "down" for incarnation in node.incarnations
        ]
        return (
            f"{rounds}{members}, learners {incarnations}, queues {[code for code, _ in node.queues]}, news {node.news}"
        )

    # what may happen

    def first(self) -> Node:
        """Return the start of the run: the syncer is up, the learners' processes are not yet."""
        small = self.small
        zero = (0,) * LEARNERS
        node = Node(
            DEAD,
            (DEAD,) * LEARNERS,
            zero,
            self.machines.first_journal,
            (),
            zero,
            (NO_LINK,) * LEARNERS,
            (),
            (),
            (0,) * self.fragments,
            (),
            (0,) * (LEARNERS * self.fragments),
            small.crashes,
            small.losses,
            small.ticks,
        )
        draft = Draft(self, node)
        draft.syncer_does(self.machines.first_syncer())
        return draft.node()

    def moves(self, node: Node, bounded: bool = True) -> Iterator[Move]:
        """Return all possible moves, faults last; ``bounded`` leaves out steps and times beyond the bounds."""
        up = node.syncer != DEAD
        for learner, incarnation in enumerate(node.incarnations):
            if incarnation == DEAD:
                yield ("start", learner)
                continue
            facts = self.incarnation(incarnation)
            if facts.step and (not bounded or facts.n < self.small.steps):
                yield ("step", learner)
        if not up:
            yield ("start", SYNCER_INDEX)
        for code, _ in node.queues:
            yield ("deliver", code)
        if node.work:
            yield (node.work[0], 0)
        yield from self._news(node)
        deadline, who = self.deadline(node)
        if deadline <= NOW or node.ticks > 0 or not bounded:
            for process in who:
                yield ("wake", process)
        yield from self._faults(node)

    def _news(self, node: Node) -> Iterator[Move]:
        exits = min((news[1] for news in node.news if news[0] == "exited"), default=0)
        for news in node.news:
            if news[0] != "exited":
                yield (news[0], news[1])
            elif news[1] == exits and node.syncer != DEAD:
                yield ("exited", exits)

    def _faults(self, node: Node) -> Iterator[Move]:
        if node.losses:
            for code, _ in node.queues:
                yield ("lose", code)
        if node.crashes:
            for learner, incarnation in enumerate(node.incarnations):
                if incarnation != DEAD:
                    yield ("kill", learner)
            if node.syncer != DEAD:
                yield ("kill", SYNCER_INDEX)

    def deadline(self, node: Node) -> tuple[int, list[int]]:
        """Return the earliest time at which a machine wants to be woken, and those machines."""
        wakes = {
            i: self.incarnation(incarnation).wake_at
            for i, incarnation in enumerate(node.incarnations)
            if incarnation != DEAD
        }
        if node.syncer != DEAD:
            wakes[SYNCER_INDEX] = self.syncer(node.syncer).wake_at
        wakes = {who: at for who, at in wakes.items() if at >= 0}
        earliest = min(wakes.values(), default=-1)
        return earliest, [who for who, at in wakes.items() if at == earliest]

    def after(self, node: Node, move: Move) -> Node:
        """Return the state after a move; raise `Broken` if an invariant breaks in it, or on the way."""
        draft = Draft(self, node)
        getattr(draft, "move_" + move[0])(move[1])
        made = draft.node()
        self._check(node, made)
        return made

    def _check(self, before: Node, node: Node) -> None:
        if node.incarnations != before.incarnations or node.committed != before.committed:
            for learner, incarnation in enumerate(node.incarnations):
                if incarnation != DEAD:
                    self._check_bases(before, node, learner)
        if node.syncer != DEAD and (node.syncer != before.syncer or node.journal != before.journal):
            self.machines.once(("agrees", node.syncer, node.journal), self._agrees, node.syncer, node.journal)

    def _check_bases(self, before: Node, node: Node, learner: int) -> None:
        base = self.incarnation(node.incarnations[learner]).base
        invariants.need(
            all(map(int.__le__, base, node.committed, strict=True)),
            "9: base above version",
            learner,
            base,
            node.committed,
        )
        if before.processes[learner] == node.processes[learner] and before.incarnations[learner] != DEAD:
            was = self.incarnation(before.incarnations[learner]).base
            invariants.need(all(map(int.__ge__, base, was, strict=True)), "9: base falls", learner, was, base)

    def _agrees(self, syncer: int, journal: int) -> bool:
        invariants.journal_agrees(self.syncer(syncer).view, self.journal(journal).view)
        return True


STEP_NS = SECOND // 10
"""Interval at which every learner ends a step in a fair run [ns]."""
PATIENCE_S = 15.0
"""Time for a fair run: a lost PULL is noticed after two heartbeat limits, 4 s [s]."""
MOVES_AT_ONCE_MAX = 1_000
"""Most moves within one instant before a run counts as never at rest."""
_CHOSEN = ("step", "wake", "kill", "lose")


class Stuck(AssertionError):
    """A fair run that no longer merges some fragment, or never comes to rest."""


class FairRun:
    """Fair runs from nodes; known good ones are not repeated.

    Parameters
    ----------
    world : SmallWorld
        The world; its bounds do not hold here.
    """

    def __init__(self, world: SmallWorld) -> None:
        self.world = world
        self._goes_on: set[int] = set()

    def run(self, node: Node) -> None:
        """Run until every fragment has been merged again.

        Raises
        ------
        Stuck
            If that takes longer than `PATIENCE_S`.
        """
        node = node._replace(crashes=0, losses=0, ticks=0)
        passed: list[Node] = []
        for _ in range(int(PATIENCE_S * SECOND) // STEP_NS):
            node = self.settle(node)
            if hash(node) in self._goes_on or (passed and self._went_on(passed[0], node)):
                break
            passed.append(node)
            node = self._pass(self._steps(node), STEP_NS)
        else:
            raise Stuck(f"some fragment is not merged within {PATIENCE_S:g} s: {self.world.story(node)}")
        known = hash(node) in self._goes_on
        self._goes_on.update(hash(earlier) for earlier in passed if known or self._went_on(earlier, node))

    def _went_on(self, before: Node, now: Node) -> bool:
        """Return whether every fragment was merged (of every learner is not promised with K = 1 and H = 2)."""
        return all(map(int.__lt__, before.committed, now.committed, strict=True))

    def settle(self, node: Node, moves: list[Move] | None = None) -> Node:
        """Let everything happen that needs neither time nor a step."""
        for _ in range(MOVES_AT_ONCE_MAX):
            move = self._at_once(node)
            if move is None:
                return node
            if moves is not None:
                moves.append(move)
            node = self.world.after(node, move)
        raise Stuck(f"{MOVES_AT_ONCE_MAX} moves in one instant: {self.world.story(node)}")

    def _at_once(self, node: Node) -> Move | None:
        for move in self.world.moves(node, bounded=False):
            if move[0] not in _CHOSEN:
                return move
        deadline, who = self.world.deadline(node)
        return ("wake", who[0]) if who and deadline <= NOW else None

    def _steps(self, node: Node) -> Node:
        """End the step of every training learner."""
        for learner in range(LEARNERS):
            if ("step", learner) in self.world.moves(node, bounded=False):
                node = self.world.after(node, ("step", learner))
        return self.settle(node)

    def _pass(self, node: Node, left_ns: int) -> Node:
        """Let time pass, with every deadline on the way."""
        while True:
            deadline, who = self.world.deadline(node)
            if not who or deadline - NOW > left_ns:
                break
            left_ns -= max(deadline - NOW, 0)
            node = self.settle(self.world.after(node, ("wake", who[0]))._replace(ticks=0))
        draft = Draft(self.world, node)
        draft.pass_time(left_ns)
        return draft.node()

    def open(self, node: Node, steps: Sequence[int], moves: list[Move]) -> Node:
        """Start processes, then end these learners' steps in order, all in one instant; list the moves."""
        node = self.settle(node, moves)
        for learner in steps:
            moves.append(("step", learner))
            node = self.settle(self.world.after(node, moves[-1]), moves)
        return node
