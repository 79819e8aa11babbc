"""Liveness, as in docs/design/protocol.md: once K clean learners are ready for a round, a merge follows within B.

K is the quorum, and B the time of `compute_bound_ns`. A learner is *clean* if its work may be pulled and merged now.
"""

import math

from workbench.faults.kinds import DELAY
from workbench.protocol.records import FOREVER
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer import admission, returning_learners
from workbench.protocol.syncer.state import RoundState, SyncerState
from workbench.virtual.backend import FRAGMENT_BYTES
from workbench.virtual.world import World


class LivenessBroken(AssertionError):
    """A merge is overdue; the message says for how long."""


class LivenessChecker:
    """Check that the syncer merges within the time B once it has everything that a merge needs.

    Parameters
    ----------
    bound
        Whether B holds for the run. If not, merges are only counted.

    Attributes
    ----------
    merges
        The number of merges so far.
    gap_share_max
        The longest wait for a merge so far, as a share of its limit.
    """

    def __init__(self, bound: bool) -> None:
        self.has_bound = bound
        self.merges = 0
        self.gap_share_max = 0.0
        self._ready_at: int | None = None  # since when the syncer has had everything for a merge [ns]
        self._bound_ns = 0  # B at that time
        self._link_delay_ns = 0  # the most that slow links have added since

    def note_merge(self) -> None:
        self._ready_at = None
        self.merges += 1

    def check_gap(self, world: World) -> None:
        """Raise `LivenessBroken` if the syncer has been ready for a merge for longer than its limit."""
        if not self.has_bound:
            return
        if not _is_ready_to_merge(world):
            self._ready_at = None
            return

        state = world.syncer.machine.state
        if self._ready_at is None:
            self._ready_at = world.now
            self._bound_ns = compute_bound_ns(state, world.now)
            self._link_delay_ns = 0
        self._link_delay_ns = max(self._link_delay_ns, compute_link_delay_ns(world))

        gap_ns = world.now - self._ready_at
        limit_ns = self._bound_ns + self._link_delay_ns
        if gap_ns > limit_ns:
            rounds = [(round_.t, round_.p, RoundState(round_.state).name) for round_ in state.rounds.values()]
            raise LivenessBroken(
                f"no merge for {gap_ns / 1e9:.3f} s with K clean learners far enough; "
                f"B = {limit_ns / 1e9:.3f} s; rounds {rounds}"
            )
        self.gap_share_max = max(self.gap_share_max, gap_ns / limit_ns)


def _is_ready_to_merge(world: World) -> bool:
    """Return whether the syncer runs, and a quorum of learners is within a step of its oldest round.

    A learner counts if its work on that round's fragment may be merged, and its process really runs. The result is
    False while no round is open, and once the run is ending or its budget is spent. It is also False while the
    learners get time to connect after an outage.
    """
    syncer = world.syncer
    if not syncer.alive or syncer.stops or not syncer.started:
        return False
    state = syncer.machine.state
    if state.ending or state.closing or not state.rounds:
        return False
    if returning_learners.is_waiting(state, world.now):
        return False

    oldest = state.rounds[min(state.rounds)]  # of fragment ``p``, with the number ``t``
    due_step = state.fixed.schedule.step_of(oldest.t)
    ready = 0
    for member in state.members.values():
        process = world.learners[member.learner]
        is_running = process.alive and not process.stops and process.number == member.process_number
        if is_running and admission.is_clean(state, member, oldest.p, world.now) and member.g >= due_step - 1:
            ready += 1
    return ready >= state.book.policy.quorum


def compute_bound_ns(state: SyncerState, now: int) -> int:
    """Return B = (ceil(H / P) + tau + 2) x s_K + grace cap + pull limit + 0.5 s, from the steps known so far.

    B is the longest allowed wait for a merge [ns]. H is the sync interval, P the number of fragments, tau the overlap
    and K the quorum. s_K is the K-th shortest of the healed learners' longest recent steps. Without K such learners,
    or with ``grace = all``, there is no bound, and the result is `FOREVER`.
    """
    fixed = state.fixed
    policy = state.book.policy
    members = list(state.members.values())
    longest_steps_ns = sorted(
        max(member.recent) for member in members if member.connected and member.healed and member.recent
    )
    if len(longest_steps_ns) < policy.quorum or policy.grace == "all":
        return FOREVER

    if policy.grace == "none":
        grace_cap_ns = 0.0
    elif policy.grace == "fixed":
        grace_cap_ns = policy.grace_s * SECOND
    else:
        grace_cap_ns = policy.grace_cap_steps * longest_steps_ns[-1]
    steps = math.ceil(fixed.sync_interval / fixed.fragments) + fixed.overlap + 2
    step_ns = longest_steps_ns[policy.quorum - 1]
    return int(steps * step_ns + grace_cap_ns + admission.pull_limit_ns(state, members) + SECOND // 2)


def compute_link_delay_ns(world: World) -> int:
    """Return the longest time that faults on links and queued bytes add to a PULL and its fragment [ns].

    The syncer learns of it only from the answer, so the bound B on the wait for a merge does not have it yet.
    """
    faults = world.network.active_faults
    delay_max_ns = 0
    for learner in faults.learners:
        round_trip_ns = 2 * sum(fault.delay_ns + fault.jitter_ns for fault in faults.select(learner, DELAY))
        bytes_per_s = faults.bytes_per_s(learner)
        if bytes_per_s:
            round_trip_ns += int(FRAGMENT_BYTES / bytes_per_s * SECOND)
        delay_max_ns = max(delay_max_ns, round_trip_ns)

    # What a narrow link has queued, such as a peer's state, goes first, also after the fault has ended.
    free_at = world.now
    for connection in world.network.connections.values():
        if connection.open:
            for free_at_by_channel in connection.free_at:  # one for each direction
                free_at = max(free_at, *free_at_by_channel)
    return delay_max_ns + free_at - world.now
