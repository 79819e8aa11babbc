"""Measurement of a tape's durations and links.

It reads times and sizes, so runs of both clocks take the same path. Links come from the settings only where the
messages do not show them: under ``virtual.syncer_bandwidth``, and between peers in virtual time. The records may be the
tail of a tape, after the milestones of its past: any cause, and any earlier step, may be missing.
"""

from collections.abc import Sequence
from statistics import median, median_low

from workbench.config import flatten
from workbench.config.combinations import STAR
from workbench.config.exchanges import count_ring_learners
from workbench.errors import ConfigError
from workbench.faults.plan import decode_plan
from workbench.protocol.records import Kind
from workbench.protocol.rules import TRUE_COSTS, rules_of
from workbench.protocol.settings import SECOND
from workbench.replay.what_if.parent import ParentRun
from workbench.replay.what_if.timing.fault_spans import FaultSpans
from workbench.replay.what_if.timing.measured import MeasuredDurations, MeasuredRun, find_median_step_ns
from workbench.replay.what_if.timing.messages import PostedMessage, collect_mail, count_fragment_bytes
from workbench.replay.what_if.timing.operations import OperationMeter
from workbench.replay.what_if.timing.transfers import TransferMeter

PACED_STEP_MAX = 1.05
"""Longest step that still counts as paced, as a multiple of ``machine.min_step_s``."""


def measure_run(parent: ParentRun, mail: Sequence[PostedMessage] | None = None) -> MeasuredRun:
    """Measure the durations of a parent. ``mail`` has the messages that its syncer sent, if they are at hand."""
    if mail is None:
        mail = collect_mail(parent)
    by_epoch = _measure_epochs(parent, mail, peer_links_ns=None)

    # The parent may itself be a what-if (``generation`` above 0) about a real run. It then has a virtual clock, but
    # shows its origin by merges that do not all take the same time.
    merges_ns = {duration for epoch in by_epoch for duration in epoch.tables["merge"].values()}
    is_real = parent.has_real_clock or (parent.generation > 0 and len(merges_ns) > 1)
    modelled_ns = _find_start_of_cost_model(parent)
    if is_real:
        for epoch in by_epoch:
            _separate_compilation(epoch)
    elif modelled_ns is not None:
        if parent.config.topology != STAR:
            by_epoch = _measure_epochs(parent, mail, peer_links_ns=modelled_ns)
        if count_ring_learners(flatten(parent.config)):
            _separate_all_reduce(by_epoch)

    return MeasuredRun(
        by_epoch=by_epoch,
        is_real=is_real,
        shares_cores=is_real and _shares_cores(parent, by_epoch),
        model_bytes=count_fragment_bytes(parent).total(),
        time_s=parent.training_s,
        has_pending_faults=_has_pending_faults(parent),
        lacks_all_reduce=modelled_ns != 0,
    )


def _find_start_of_cost_model(parent: ParentRun) -> int | None:
    """Return from when on virtual time charged what peers or an all-reduce would take, and not the syncer's relay [ns].

    It is None if the whole tape has rules before `TRUE_COSTS`.
    """
    for index, start in enumerate(parent.select(Kind.SYNCER_STARTED)):
        if rules_of(start.detail) >= TRUE_COSTS:
            return start.time_ns if index else 0
    return None


def _measure_epochs(
    parent: ParentRun, mail: Sequence[PostedMessage], peer_links_ns: int | None
) -> list[MeasuredDurations]:
    """Measure each epoch by itself, since it repeats the local steps and rounds that are the keys of durations."""
    faults = FaultSpans.from_parent(parent)
    arrival_times_ns = {} if parent.has_earlier_rules else parent.arrival_times_ns  # by serials that no mail has
    by_epoch = []
    for epoch, part in enumerate(parent.by_epoch):
        transfers = TransferMeter(part, faults, peer_links_ns)
        transfers.measure([sent for sent in mail if sent.epoch == epoch], arrival_times_ns)
        OperationMeter(transfers).measure()
        by_epoch.append(transfers.measured)
    return by_epoch


def _separate_compilation(measured: MeasuredDurations) -> None:
    """Take out of each process's first step what it took beyond a usual one: that time moves with the restart."""
    steps_ns = measured.tables["step"]
    for (learner, step), number in measured.first_steps.items():
        usual_ns = int(median(measured.list_samples("step", learner))) + measured.tables["pause"][learner, step]
        compiling_ns = max(0, steps_ns[learner, step] - usual_ns)
        measured.compiling_ns[learner, number] = compiling_ns
        steps_ns[learner, step] -= compiling_ns


def _separate_all_reduce(by_epoch: Sequence[MeasuredDurations]) -> None:
    """Take the all-reduce out of the steps of data parallel: unlike them, it does not grow with a batch or a fault."""
    all_reduce_ns = max(median_low(epoch.tables["pause"].values() or [0]) for epoch in by_epoch)
    for epoch in by_epoch:
        epoch.all_reduce_ns = all_reduce_ns
        for name, pause_ns in epoch.tables["pause"].items():
            included_ns = min(pause_ns, all_reduce_ns)  # the first step of a tape's tail has no known pause
            epoch.tables["pause"][name] -= included_ns
            epoch.tables["step"][name] -= round(included_ns / epoch.work_factors[name])
        for kind, learner, key in epoch.lower_bounds_ns:
            if kind == "step":
                epoch.lower_bounds_ns[kind, learner, key] -= all_reduce_ns


def _shares_cores(parent: ParentRun, by_epoch: list[MeasuredDurations]) -> bool:
    """Return whether real learners were on one host with fewer cores, so that a free core would have sped them up.

    It would not have if ``machine.min_step_s`` set the length of their steps.
    """
    if any(epoch.standalone_numbers for epoch in by_epoch):  # such learners may be on other hosts
        return False
    if parent.cores is None or parent.cores >= parent.config.learners:
        return False
    step_ns = find_median_step_ns(by_epoch)
    return step_ns is None or step_ns >= PACED_STEP_MAX * parent.config.machine.min_step_s * SECOND


def _has_pending_faults(parent: ParentRun) -> bool:
    """Return whether the parent's plan would have injected more faults if the run had gone on."""
    try:
        plan = decode_plan(parent.header.get("faults") or {}, parent.config, str(parent.header.get("clock")))
    except ConfigError:
        return True  # a plan of another version, which may have some
    if plan.chaos or any(fault.every_ns and not fault.times for fault in plan.faults):
        return True  # random faults, and those that repeat with ``times`` of 0, go on as long as the run
    removed = len(parent.lineage.get("without", ()))  # by the what-if whose answer the parent is, if it is one
    injected = len(list(parent.select(Kind.FAULT_INJECTED)))
    return sum(fault.times for fault in plan.faults) > injected + removed
