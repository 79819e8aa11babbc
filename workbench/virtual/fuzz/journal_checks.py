"""Invariants of docs/design/protocol.md that the journal alone shows, and liveness."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NoReturn

from workbench.faults.kinds import DELAY
from workbench.protocol import events as ev
from workbench.protocol.records import FOREVER, RENEWED, Kind, Record, label_of, learner_of
from workbench.protocol.settings import SECOND, MergeSettings
from workbench.protocol.syncer import admission, any_step_pace, loop_end
from workbench.protocol.syncer.guards import REFUSED
from workbench.protocol.syncer.state import Member, RoundState, SyncerState
from workbench.tape.ledger.incremental import Ledger
from workbench.virtual.backend import FRAGMENT_BYTES, merged_digest

if TYPE_CHECKING:
    from workbench.virtual.world import World


class InvariantBroken(AssertionError):
    """A broken invariant; the message names it and the values."""


def broken(what: str, values: Any) -> NoReturn:
    """Raise `InvariantBroken`."""
    raise InvariantBroken(f"{what}: {values}")


_METHODS: dict[int, str] = {kind: f"on_{kind.name.lower()}" for kind in Kind}


class JournalChecks:
    """Facts from the journal so far: versions, open rounds, own steps, incarnations, the token ledger.

    Records of a kind are checked by the method ``on_`` its name, if there is one.
    """

    def __init__(self, learners: int, fragments: int) -> None:
        self.seqs: dict[int, int] = {}
        self.steps: dict[int, int] = {}
        self.incarnations: dict[int, int] = {}
        self.versions = [0] * fragments
        self.committed = [0] * fragments
        self.open: dict[int, int] = {}
        self.merging: set[int] = set()
        self.opened_at: dict[int, MergeSettings] = {}
        self.pulls: set[tuple[int, int, int]] = set()
        self.ever_pulled: dict[int, set[int]] = {}
        self.arrived: set[tuple[int, int]] = set()
        self.refused: set[tuple[int, int]] = set()
        self.guarded: set[tuple[int, int]] = set()
        self.last_t = 0
        self.ledger = Ledger(learners, [1] * fragments)
        self.healed: dict[int, tuple[int, int]] = {}
        self.stamps: dict[int, list[int]] = {}
        self.epoch = 0
        self.injected: set[int] = set()
        self.asked: set[tuple[int, int, int]] = set()  # (learner, fragment, base) of all PULLs
        self.buffered: set[tuple[int, int]] = set()  # (learner, fragment)
        self.from_buffer: set[tuple[int, int]] = set()  # (round, learner)
        self.sent: dict[tuple[int, int], int] = {}  # version of the last UPDATE, by (learner, fragment)

    def take(self, world: World, record: Record) -> None:
        process = record.process
        if record.seq != self.seqs.get(process, 0) + 1:
            broken("6: journal skips or repeats", (label_of(process), self.seqs.get(process, 0), record.seq))
        self.seqs[process] = record.seq
        check = getattr(self, _METHODS[record.kind], None)
        if check is not None:
            check(world, record)
        self.ledger.apply(record)
        self.ledger.check_last()

    def catch_up(self, history: Sequence[Record], state: SyncerState) -> None:
        """Take from records that were checked elsewhere what outlasts a return to a checkpoint."""
        for record in history:
            self.seqs[record.process] = record.seq
            self.ledger.apply(record)
            if record.kind == Kind.LEARNER_JOINED:
                self.incarnations[learner_of(record.peer)] = record.version
        self.epoch = state.epoch
        self.steps = dict.fromkeys(state.members, 0)
        self.buffered = {(learner, p) for learner, member in state.members.items() for p in member.reserved}

    def on_syncer_started(self, world: World, record: Record) -> None:
        """Handle a syncer that returns to a checkpoint: later versions, rounds and own steps are undone."""
        cut = record.detail.get("cut")
        if record.epoch != self.epoch + bool(cut):
            broken("1: epoch", (self.epoch, record.epoch))
        self.epoch = record.epoch
        if not cut:
            return
        self.versions = list(cut["versions"])
        self.committed = list(cut["versions"])
        recorded = {int(m): n for m, n in cut["steps"].items()}
        self.steps = {m: recorded.get(m, 0) for m in self.steps}
        self.open = {}
        self.merging = set()
        self.opened_at = {}
        self.pulls = set()
        self.ever_pulled = {}
        self.arrived = set()
        self.refused = set()
        self.guarded = set()
        self.last_t = 0
        self.sent = {}

    def on_state_asked(self, world: World, record: Record) -> None:
        self.stamps[int(record.value)] = record.detail["stamp"]

    def on_snapshot_abandoned(self, world: World, record: Record) -> None:
        if record.reason == "inconsistent":
            broken("12: an inconsistent checkpoint", record.detail)

    def on_step_ended(self, world: World, record: Record) -> None:
        learner = learner_of(record.process)
        if record.step != self.steps.get(learner, 0) + 1:
            broken("8: own steps are not consecutive", (learner, self.steps.get(learner, 0), record.step))
        self.steps[learner] = record.step
        if record.value != record.value and record.process not in self.injected:
            broken("11 (section): a learner trains on another's corrupt numbers", (learner, record.step))

    def on_fault_applied(self, world: World, record: Record) -> None:
        if record.detail["round"] < 0:
            self.injected.add(record.process)

    def on_state_adopted(self, world: World, record: Record) -> None:
        """Handle an adoption: the learner holds the run's first weights, or the syncer's versions."""
        if record.reason in ("initial", RENEWED):
            self.injected.discard(record.process)

    def on_restored(self, world: World, record: Record) -> None:
        """Expect faults in a restored learner: the checkpoint may be from before it noticed them."""
        self.injected.add(record.process)

    def on_learner_joined(self, world: World, record: Record) -> None:
        learner = learner_of(record.peer)
        if record.version != self.incarnations.get(learner, 0) + 1:
            broken("incarnation is not the next", (learner, self.incarnations.get(learner, 0), record.version))
        self.incarnations[learner] = record.version

    def on_learner_lost(self, world: World, record: Record) -> None:
        """Check that a lost learner has no message waiting at the syncer."""
        if record.reason != "heartbeat":
            return
        member = world.syncer.machine.state.members[learner_of(record.peer)]
        for waiting in world.syncer.queue:
            if isinstance(waiting, ev.Received) and waiting.connection == member.connection:
                broken("10 (section): lost by heartbeat while its message waits", label_of(record.peer))

    def on_round_opened(self, world: World, record: Record) -> None:
        fixed = world.fixed
        if record.round <= self.last_t or fixed.offsets[record.fragment] != record.round % fixed.sync_interval:
            broken("rounds open in order of t, each with its fragment", (self.last_t, record.round, record.fragment))
        self.last_t = record.round
        self.open[record.round] = record.fragment
        self.opened_at[record.round] = world.syncer.machine.state.book.merge

    def on_round_skipped(self, world: World, record: Record) -> None:
        if record.reason == "backlog":
            if (int(record.value) - record.round) % world.fixed.sync_interval:
                broken("backlog is skipped by whole periods", (record.round, record.value))
            return
        self._forget_round(record.round)

    on_round_aborted = on_round_skipped

    def _forget_round(self, t: int) -> None:
        self.open.pop(t, None)
        self.from_buffer = {key for key in self.from_buffer if key[0] != t}
        self.arrived = {key for key in self.arrived if key[0] != t}
        self.merging.discard(t)
        self.opened_at.pop(t, None)

    def on_round_restarted(self, world: World, record: Record) -> None:
        self.merging.discard(record.round)
        self.from_buffer = {key for key in self.from_buffer if key[0] != record.round}
        self.arrived = {key for key in self.arrived if key[0] != record.round}
        self.refused = {key for key in self.refused if key[0] != record.round}
        self.guarded = {key for key in self.guarded if key[0] != record.round}

    def on_quorum_reached(self, world: World, record: Record) -> None:
        """Recount the learners that count toward K: healed and far enough, or with a fragment here or refused."""
        state = world.syncer.machine.state
        if state.closing:  # the last rounds of a budget need no quorum
            return
        count = 0
        due = min(record.round, loop_end.last_step(state))
        for learner, member in state.members.items():
            number, healed_since = self.healed.get(learner, (-1, 0))
            process = world.learners[learner]
            healed = number == member.process_number and healed_since > 0
            far = process.number != member.process_number or process.machine.state.g >= due
            if state.fixed.pace == any_step_pace.ANY_STEP:  # the learner itself does not know that
                far = any_step_pace.reached_round(state, member) >= record.round
            here = (record.round, learner) in self.arrived | self.guarded
            is_spent = loop_end.has_no_work_left(state, member, record.fragment)
            count += bool(here or is_spent or (healed and far and member.connected))
        if count < state.book.policy.quorum:
            broken("quorum without K ready learners", (record.round, count, state.book.policy.quorum))

    def on_pull_sent(self, world: World, record: Record) -> None:
        learner = learner_of(record.peer)
        self.asked.add((learner, record.fragment, record.base_version))
        if record.steps:  # an early one, which belongs to no round
            return
        key = (record.round, learner, self.incarnations[learner])
        if key in self.pulls or (record.round, learner) in self.arrived:
            broken("a second PULL of one round", key)
        self.pulls.add(key)
        self.ever_pulled.setdefault(record.round, set()).add(learner)

    def on_fragment_dropped(self, world: World, record: Record) -> None:
        """Handle a refused or dropped answer: the learner may be asked again."""
        learner = learner_of(record.peer)
        if "buffered_ns" in record.detail:
            self.buffered.remove((learner, record.fragment))
        if record.reason not in REFUSED:
            self.pulls.discard((record.round, learner, self.incarnations[learner]))
            return
        self.guarded.add((record.round, learner))
        if (record.round, learner) in self.arrived:
            self.refused.add((record.round, learner))

    on_refusal_arrived = on_fragment_dropped

    def on_fragment_arrived(self, world: World, record: Record) -> None:
        learner = learner_of(record.peer)
        if record.round not in self.open or record.round in self.merging:
            broken("a fragment of a closed or merging round is used", (record.round, learner))
        if record.detail["incarnation"] != self.incarnations[learner]:
            broken("a fragment of another incarnation is used", (record.round, learner, record.detail))
        if (record.round, learner) in self.arrived:
            broken("2: two fragments of one learner in a round", (record.round, learner))
        self.arrived.add((record.round, learner))
        if "buffered_ns" in record.detail:
            self.buffered.remove((learner, record.fragment))
            self.from_buffer.add((record.round, learner))
            age = self.versions[record.fragment] - record.base_version
            if age > world.syncer.machine.state.book.policy.max_staleness:
                broken("17: a contribution past the bound is merged", (learner, record.fragment, age))

    def on_fragment_buffered(self, world: World, record: Record) -> None:
        key = (learner_of(record.peer), record.fragment)
        if key in self.buffered:
            broken("17: two buffered contributions of one learner", key)
        if (*key, record.base_version) not in self.asked:
            broken("3: buffered without a PULL", key)
        self.buffered.add(key)

    def on_update_sent(self, world: World, record: Record) -> None:
        self.sent[learner_of(record.peer), record.fragment] = record.version

    def on_run_ended(self, world: World, record: Record) -> None:
        if self.buffered:
            broken("17: a buffered contribution has no fate", sorted(self.buffered))

    def on_merged(self, world: World, record: Record) -> None:
        p = record.fragment
        if record.version != self.versions[p] + 1:
            broken("1: version does not rise by one", (p, self.versions[p], record.version))
        here = sorted(m for t, m in self.arrived - self.refused if t == record.round)
        if record.detail["learners"] != here or record.digest != merged_digest(p, record.version, here):
            broken("11: not the merge of what arrived and was not refused", (record.detail["learners"], here))
        for learner, base in zip(here, record.detail["base_versions"], strict=True):
            if (record.round, learner) in self.from_buffer and self.sent.get((learner, p), base) > base:
                broken("15: merged after an UPDATE told its learner that it was not", (learner, p, base))
        self.versions[p] = record.version
        self._forget_round(record.round)

    def on_merge_committed(self, world: World, record: Record) -> None:
        if record.version != self.versions[record.fragment]:
            broken("5: commit of what is not merged", (record.fragment, record.version))
        self.committed[record.fragment] = record.version


class LivenessBroken(AssertionError):
    """A liveness property is broken; the message says which, and for how long."""


def bound_ns(state: SyncerState, now: int) -> int:
    """Return B = (ceil(H / P) + tau + 2) x s_K + grace cap + pull limit + 0.5 s, from the steps known now.

    s_K is the slowest of the K fastest clean learners' longest recent step.
    """
    fixed = state.fixed
    policy = state.book.policy
    longest = sorted(max(m.recent) for m in state.members.values() if m.connected and m.healed and m.recent)
    if len(longest) < policy.quorum:
        return FOREVER
    step = longest[policy.quorum - 1]
    if policy.grace == "all":
        return FOREVER
    cap = {"none": 0.0, "fixed": policy.grace_s * SECOND}.get(policy.grace, policy.grace_cap_steps * longest[-1])
    rounds = -(-fixed.sync_interval // fixed.fragments) + fixed.overlap + 2
    return int(rounds * step + cap + admission.pull_limit_ns(state, list(state.members.values())) + SECOND // 2)


def slow_links_ns(world: World) -> int:
    """Return the longest time that acting faults of links add to a PULL and its fragment [ns].

    The syncer learns of it only from the answer, so B does not have it yet.
    """
    acting = world.network.acting
    longest = 0
    for learner in acting.learners:
        delay = sum(a.fault.delay_ns + a.fault.jitter_ns for a in acting.of(learner) if a.has(DELAY))
        speed = acting.bytes_per_s(learner)
        longest = max(longest, 2 * delay + (int(FRAGMENT_BYTES / speed * SECOND) if speed else 0))
    # what a narrow link has queued, such as a peer's state, goes first, also after the fault has ended
    channels = (c.free_at for c in world.network.connections.values() if c.open)
    free_at = max((at for directions in channels for times in directions for at in times), default=0)
    return longest + max(free_at - world.now, 0)


class LivenessChecker:
    """Time for which the syncer has had everything that a merge needs."""

    def __init__(self, bound: bool) -> None:
        self.bound = bound
        self.since = -1
        self.limit = 0
        self.links = 0
        self.longest = 0.0
        self.merges = 0

    def merged(self) -> None:
        """Note a merge in the journal."""
        self.since = -1
        self.merges += 1

    def check_gap(self, world: World) -> None:
        """Measure the current gap between merges, and check it against its bound."""
        if not self.bound:
            return
        syncer = world.syncer
        if not syncer.alive or syncer.stops or not syncer.started or syncer.machine.state.ending:
            self.since = -1
            return
        state = syncer.machine.state
        if not state.rounds or state.closing or not self._enough(world, state):
            self.since = -1
            return
        if self.since < 0:
            self.since = world.now
            self.limit = bound_ns(state, world.now)
            self.links = 0
        self.links = max(self.links, slow_links_ns(world))
        limit = self.limit + self.links
        if world.now - self.since > limit:
            rounds = [(r.t, r.p, RoundState(r.state).name) for r in state.rounds.values()]
            raise LivenessBroken(
                f"no merge for {(world.now - self.since) / 1e9:.3f} s with K clean learners far enough; "
                f"B = {limit / 1e9:.3f} s; rounds {rounds}"
            )
        else:
            self.longest = max(self.longest, (world.now - self.since) / limit)

    @staticmethod
    def _enough(world: World, state: SyncerState) -> bool:
        oldest = min(state.rounds.values(), key=lambda r: r.t)
        ready = 0
        for member in state.members.values():
            ready += _truly_clean(world, state, member, oldest.p) and member.g >= oldest.t - 1
        return ready >= state.book.policy.quorum


def _truly_clean(world: World, state: SyncerState, member: Member, p: int) -> bool:
    """Return whether a learner is clean for the syncer, and its process really runs."""
    process = world.learners[member.learner]
    return (
        process.alive
        and not process.stops
        and process.number == member.process_number
        and admission.is_clean(state, member, p, world.now)
    )
