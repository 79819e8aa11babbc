"""Assumptions of an answer where its parent's tape cannot tell (docs/analyse/replay.md, "The model of time")."""

from __future__ import annotations

from collections.abc import Iterator
from statistics import median

from workbench.config import RunConfig
from workbench.config.aliases import documented_key
from workbench.config.capabilities import sets_lr_schedule
from workbench.config.combinations import FIXED
from workbench.config.length import BUDGET_KEYS, RunLength, is_limit
from workbench.config.length.conversions import horizon_of, steps_of_rounds
from workbench.config.validate import SYNCER_BANDWIDTH
from workbench.faults.kinds import ENDING_KINDS, Fault
from workbench.protocol.settings import SECOND
from workbench.replay.what_if.changes import Changes, ChildFaults
from workbench.replay.what_if.length import follows_budget
from workbench.replay.what_if.measured import MeasuredRun
from workbench.replay.what_if.parent import ParentRun
from workbench.reporting.caveat import Caveat

NOTICEABLE = 0.05
"""Share of a step, or of a run, from which an uncertain time is worth a caveat."""
WORK_KEYS = ("global_batch", "accumulation_max", "work")
"""Keys that change the sequences of a step."""
COMPUTING_KEYS = (
    "codec",
    "update_codec",
    "merge",
    "outer",
    "correct",
    "trigger",
    "fragments",
    "inner.optimizer",
    "inner.payload",
)
"""Keys that change what real processes compute in a step, a capture or a merge."""


def assumptions(
    measured: MeasuredRun | None, parent: ParentRun, changes: Changes, faults: ChildFaults, time_s: float = 0.0
) -> tuple[Caveat, ...]:
    """Return the assumptions of an answer.

    Parameters
    ----------
    measured : MeasuredRun or None
        The parent's time; None if the answer kept the recorded schedule, and simulated nothing.
    parent : ParentRun
        The recorded run.
    changes, faults
        What the question changes.
    time_s : float
        Length of the longest answer, from the start of training [s].
    """
    parent_config = parent.config
    caveats = list(_learning_rates(parent, changes))
    if measured is not None:
        caveats += _learners(measured, changes.config, faults)
        caveats += _bandwidth(measured, parent_config, changes, faults)
        caveats += _chance(measured, parent_config, time_s)
        if measured.is_real:
            caveats += _real_processes(measured, changes, faults)
            caveats += _outlived_resume(parent)
            caveats += _syncer_link(measured, parent_config, changes)
    return tuple(caveats)


def _learning_rates(parent: ParentRun, changes: Changes) -> Iterator[Caveat]:
    config = changes.config
    if not sets_lr_schedule(config) or config.inner.lr_schedule == "constant" or follows_budget(config, parent.rules):
        return
    has_rounds = is_limit(config.rounds)
    if not has_rounds and not config.inner.decay_steps:  # the schedule has no end, as in the parent
        return

    kept_steps = horizon_of(config)
    length = RunLength.of(config)
    if length.has_budget and changes.values.keys() & BUDGET_KEYS:
        yield Caveat(
            "kept_lr_schedule",
            f"the learning rate keeps a schedule of {kept_steps:,} steps, whatever the budget; a run whose schedule "
            "ends with the new budget would reach a different loss",
        )
        return

    if "rounds" not in changes.values or not has_rounds:
        return
    steps = steps_of_rounds(config)
    if steps in (kept_steps, steps_of_rounds(parent.config)):
        return
    effect = "later merges run at the final learning rate" if steps > kept_steps else "the run ends before it does"
    yield Caveat(
        "kept_lr_schedule",
        f"the learning rate keeps the parent's schedule of {kept_steps:,} steps, so {effect}; a run with a schedule "
        f"of {steps:,} steps would reach a different loss",
    )


def _learners(measured: MeasuredRun, config: RunConfig, faults: ChildFaults) -> Iterator[Caveat]:
    planned = [*(kept.fault for kept in faults.kept if kept.effect), *faults.added]
    learners = config.learners + sum(fault.times for fault in planned if fault.kind == "add")
    stepped = {learner for epoch in measured.by_epoch for learner, _ in epoch.tables["step"]}
    linked = {learner for epoch in measured.by_epoch for learner, _ in epoch.links}
    gone = {kept.fault.learner for kept in faults.kept if _is_final(kept.fault)}
    if unknown := sorted(set(range(learners)) - (stepped & linked) - gone):
        names = ", ".join(f"L{learner}" for learner in unknown)
        yield Caveat("assumed_learner", f"the tape lacks the speed or link of {names}; the median learner's is assumed")


def _is_final(fault: Fault) -> bool:
    return fault.kind == "remove" or (fault.kind in ENDING_KINDS and not fault.for_ns)


def _bandwidth(measured: MeasuredRun, parent: RunConfig, changes: Changes, faults: ChildFaults) -> Iterator[Caveat]:
    links = {name: link for epoch in measured.by_epoch for name, link in epoch.links.items()}
    changed_bytes = _changed_bytes(measured, parent, changes)
    narrowed = {kept.fault.learner for kept in faults.kept if kept.fault.kind == "bandwidth"}
    freed = {removed.fault.learner for removed in faults.removed if removed.fault.kind == "bandwidth"}
    unknown = {learner for (learner, _), link in links.items() if link.bytes_per_s is None} - narrowed
    if needed := sorted(unknown if changed_bytes else unknown & freed):
        names = ", ".join(f"L{learner}" for learner in needed)
        yield Caveat("assumed_bandwidth", f"the tape does not show the bandwidth of {names}; no limit is assumed")
        return
    # What a real fragment takes beyond a control message may be overhead, which would not follow its bytes.
    doubts_ns = (
        link.spread_ns_per_byte * changed_bytes + (link.sending_ns(changed_bytes) if measured.is_real else 0)
        for link in links.values()
    )
    doubt_ns = max(doubts_ns, default=0.0)
    if _is_noticeable(doubt_ns, measured):
        yield Caveat(
            "assumed_bandwidth",
            "transfer time beyond the latency is assumed to scale with bytes; at the new size a transfer "
            f"may be off by {doubt_ns / SECOND:.2g} s",
        )


def _syncer_link(measured: MeasuredRun, parent: RunConfig, changes: Changes) -> Iterator[Caveat]:
    """Yield a caveat if the time of real transfers cannot be divided between the syncer's link and the learners'."""
    if parent.virtual.syncer_bandwidth:
        yield Caveat("assumed_bandwidth", f"{SYNCER_BANDWIDTH} hides the learners' real links; ask the original run")
    elif SYNCER_BANDWIDTH in changes.values:
        links = (link for epoch in measured.by_epoch for link in epoch.links.values())
        transfer_ns = max((link.sending_ns(measured.model_bytes // parent.fragments) for link in links), default=0)
        if _is_noticeable(transfer_ns, measured):
            yield Caveat(
                "assumed_bandwidth",
                f"the recorded transfers count as limits of the learners' own links, which {SYNCER_BANDWIDTH} does "
                "not lift; to study a wider link of the syncer, sweep it in virtual time",
            )


def _outlived_resume(parent: ParentRun) -> Iterator[Caveat]:
    if parent.outlived_resume is not None:
        yield Caveat(
            "assumed_lost_learners",
            "the learners trained on while the syncer's host was down; in the simulation they are lost with it, and "
            "the downtime is only that on the run's clock",
        )


def _is_noticeable(duration_ns: float, measured: MeasuredRun) -> bool:
    steps_ns = [duration for epoch in measured.by_epoch for duration in epoch.tables["step"].values()]
    return duration_ns > NOTICEABLE * median(steps_ns or [0])


def _changed_bytes(measured: MeasuredRun, parent: RunConfig, changes: Changes) -> int:
    """Return about how much the size of a contribution or of an update changes, whichever changes more."""
    before, after = (measured.model_bytes / config.fragments for config in (parent, changes.config))
    if "topology" in changes.values:
        return int(after)
    shares = changes.contribution_shares, changes.update_shares
    return int(max(abs(after * new - before * recorded) for recorded, new in shares))


def _chance(measured: MeasuredRun, parent: RunConfig, time_s: float) -> Iterator[Caveat]:
    if parent.virtual.packet_loss:
        yield Caveat("assumed_packet_loss", "messages are lost at the parent's rate, but not the same ones")
    if measured.has_pending_faults and time_s > (1 + NOTICEABLE) * measured.time_s:
        yield Caveat(
            "assumed_no_later_faults",
            f"the parent's plan had faults left when its tape ended at {measured.time_s:.1f} s; the what-if runs to "
            f"{time_s:.1f} s without them",
        )


def _real_processes(measured: MeasuredRun, changes: Changes, faults: ChildFaults) -> Iterator[Caveat]:
    """Yield what holds in virtual time by definition, but need not hold on hardware."""
    config = changes.config
    keys = changes.values.keys()
    changed_faults = [*faults.added, *(removed.fault for removed in faults.removed)]
    shifts_work = bool(config.global_batch) and (faults.is_changed or "learners" in keys)
    if keys & WORK_KEYS or shifts_work or config.work != FIXED:
        yield Caveat("assumed_step_time", "step time is assumed to be proportional to batch size")
    elif any(fault.kind == "shrink" for fault in changed_faults):
        yield Caveat("assumed_step_time", "a step is assumed to take as long with a shrink as without it")
    if computing := [documented_key(key) for key in COMPUTING_KEYS if key in keys]:
        yield Caveat(
            "assumed_compute_time",
            f"steps, codecs and merges are assumed to take their recorded time per parameter, despite the change of "
            f"{', '.join(computing)}",
        )
    if "topology" in keys:
        yield Caveat("assumed_peer_links", "peers are assumed to reach each other as fast as they reached the syncer")
    restarts = [fault for fault in faults.added if fault.kind in (*ENDING_KINDS, "add") and not _is_final(fault)]
    has_recovered = any(epoch.tables["taken"] for epoch in measured.by_epoch)
    if any(fault.kind == "kill_syncer" or not has_recovered for fault in restarts):
        yield Caveat(
            "assumed_restart",
            "a new learner process is assumed to start as fast as the first ones and to load its state at once, and "
            "a new syncer to start at once",
        )
    if measured.shares_cores:
        yield Caveat(
            "assumed_own_cores",
            "learners are assumed to keep their recorded speeds, although they shared cores and would speed up "
            "while one of them waits or is down",
        )
