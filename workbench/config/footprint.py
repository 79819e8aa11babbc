"""The memory and disk that work on a run takes over its whole life; nothing here loads JAX.

`estimate_footprint` is the expected peak, by which pools are sized and users are warned. `least_footprint` is the part
of it that is certain, by which work is refused. ``python -m tests.benchmarks.bench_life`` measures both on a CPU.
"""

import math
from enum import StrEnum
from functools import partial
from typing import NamedTuple

from workbench.config.checkpoint_schedule import (
    OLDER_MAX,
    autosave_interval_s,
    has_preset_checkpoints,
    late_checkpoints,
)
from workbench.config.groups import UntilConfig
from workbench.config.layouts import has_unequal_layouts, list_uniform_runs, make_all_like
from workbench.config.length import is_limit
from workbench.config.requirements import has_rows
from workbench.config.schema import WITH_MOMENTUM, RunConfig
from workbench.config.sizes import ModelSizes, activation_bytes, opt_state_bytes, sizes_of, slots_needed
from workbench.host.cores import MODEL, parse_mesh, size_of


class Work(StrEnum):
    """A kind of work on one machine; `SYNCER` and `LEARNER` are the standalone ones."""

    REAL = "run"
    SYNCER = "syncer"
    LEARNER = "learner"
    VIRTUAL = "virtual run"
    REPLAY = "replay"
    WHAT_IF = "what-if"
    EFFECT = "effect"
    """One worker of an effect."""


class Footprint(NamedTuple):
    """Peaks of one piece of work [bytes].

    Attributes
    ----------
    host_bytes
        Memory of all its processes, without mapped files, which the system can drop.
    device_bytes
        Memory that one of its processes takes on each of its accelerators; 0 on a CPU.
    disk_bytes
        Room for its weights, all kept checkpoints and the one being written, without journal and tape.
        Work other than `TRAINING` has only temporary files, which stay in memory if they find no room.
    """

    host_bytes: int
    device_bytes: int
    disk_bytes: int


class _Overhead(NamedTuple):
    """Host memory beside the learners' states and steps, as measured with jaxlib 0.10."""

    fixed_bytes: int  # interpreters, libraries and compiled programs
    copies: float  # of the params in float32: at the syncer and the evaluator, and what the allocator keeps
    copies_per_learner: float  # bases, contributions, and a state on its way to the disk
    fragments_per_learner: float  # buffers for contributions, which count if there are few fragments


OVERHEADS = {
    Work.REAL: _Overhead(450_000_000, 5, 5.5, 6),
    Work.SYNCER: _Overhead(450_000_000, 5, 0, 2),
    Work.LEARNER: _Overhead(150_000_000, 0, 5.5, 2),
    Work.VIRTUAL: _Overhead(350_000_000, 5, 2, 1),
    Work.REPLAY: _Overhead(400_000_000, 10, 3, 1),
    Work.WHAT_IF: _Overhead(400_000_000, 10, 4, 1),
    Work.EFFECT: _Overhead(550_000_000, 8, 4, 1),
}
LEARNER_BYTES = 110_000_000
"""Memory of a learner's process beside what it shares with the others and what grows with the model."""
SHARD_BYTES = 65_000_000
"""Memory of a shard's process beside what grows with the model."""
SCRIPT_BYTES = 300_000_000
"""Assumed memory of a script's process without its model."""
JOURNAL_RESERVE_BYTES = 2_000_000
"""Disk space that checkpoints leave free for the next writes of journal and tape."""
CHECKPOINTS_MIN = 2
"""Checkpoints that a disk must hold: older ones make room for the next, but never the last."""
TRAINING = (Work.REAL, Work.SYNCER, Work.VIRTUAL)
"""Work that keeps the merged weights and the checkpoints of a run."""


def estimate_footprint(
    config: RunConfig,
    work: Work,
    sizes: ModelSizes | None = None,
    *,
    on_accelerator: bool = False,
    learners_per_device: int | None = None,
    learners: int | None = None,
    checkpoints_max: float = math.inf,
) -> Footprint:
    """Return the expected peaks of some work, including evaluations, checkpoints and recoveries.

    Parameters
    ----------
    config
        Settings of the run.
    work
        The kind of work.
    sizes
        By default those that follow from the settings, in which a custom model or a script has no parameters.
        `workbench.config.sizes.recorded_sizes` has those of a run.
    on_accelerator
        Whether learners keep their states and make their steps on accelerators.
    learners_per_device
        Most learners of one process that share an accelerator, by default all.
    learners
        Those whose states are on this machine, if not `learners_here`.
    checkpoints_max
        Most checkpoints to count, as on a disk that has no room for all.
    """
    if has_unequal_layouts(config):  # as if all were like the largest
        estimate = partial(
            estimate_footprint,
            on_accelerator=on_accelerator,
            learners_per_device=learners_per_device,
            learners=learners,
            checkpoints_max=checkpoints_max,
        )
        footprints = [estimate(uniform_run, work, sizes) for uniform_run in list_uniform_runs(config)]
        return Footprint(*map(max, zip(*footprints, strict=True)))

    config = make_all_like(config, learner=0)
    sizes = _add_estimates(config, sizes or sizes_of(config))
    least = least_footprint(
        config, work, sizes, on_accelerator=on_accelerator, learners_per_device=learners_per_device, learners=learners
    )
    overhead = OVERHEADS[work]
    learners = learners or learners_here(config, work)
    copies = overhead.copies + learners * overhead.copies_per_learner
    if work != Work.SYNCER or not config.shards:  # else no contribution reaches this machine
        copies += (learners or config.learners) * overhead.fragments_per_learner / config.fragments
    host_bytes = least.host_bytes + overhead.fixed_bytes + round(4 * sizes.params * copies) + 8 * sizes.frozen
    if work == Work.REAL:  # its shards are on this machine, and their buffers are counted above
        host_bytes += config.shards * estimate_shard_bytes(config, sizes.params)
    if config.script.command:
        host_bytes += (learners + 1) * SCRIPT_BYTES

    checkpoints = min(checkpoints_max, _count_checkpoints(config, work, sizes))
    states_bytes = round(checkpoints * checkpoint_bytes(config, sizes))
    disk_bytes = _weights_bytes(config, work, sizes) + states_bytes + _autosave_bytes(config, work, sizes)
    return Footprint(host_bytes, least.device_bytes, disk_bytes + JOURNAL_RESERVE_BYTES)


def least_footprint(
    config: RunConfig,
    work: Work,
    sizes: ModelSizes,
    *,
    on_accelerator: bool = False,
    learners_per_device: int | None = None,
    learners: int | None = None,
) -> Footprint:
    """Return what some work certainly takes.

    Parameters
    ----------
    config, work, sizes, on_accelerator, learners_per_device, learners
        As for `estimate_footprint`.
    """
    if has_unequal_layouts(config):  # as if all were like the smallest
        count = partial(
            least_footprint, on_accelerator=on_accelerator, learners_per_device=learners_per_device, learners=learners
        )
        footprints = [count(uniform_run, work, sizes) for uniform_run in list_uniform_runs(config)]
        return Footprint(*map(min, zip(*footprints, strict=True)))

    config = make_all_like(config, learner=0)
    learners = learners or learners_here(config, work)
    sizes = _keep_certain_sizes(config, sizes)
    devices = size_of(config.inner.mesh)
    params_bytes = 4 * sizes.params
    frozen_bytes = 4 * sizes.frozen
    state_bytes = sizes.device_state_bytes or (params_bytes + (sizes.opt_state_bytes or 0)) // devices
    device_bytes = sizes.step_bytes or state_bytes + (params_bytes + frozen_bytes) // devices

    if not learners:
        stepping = host_bytes = device_bytes = 0
    elif work in (Work.REAL, Work.LEARNER):  # each learner has a process
        stepping = learners
        host_bytes = learners * LEARNER_BYTES
    else:  # one makes a step, while the states of the others wait on the same devices
        stepping = 1
        host_bytes = 0
        if on_accelerator:
            learners = min(learners, learners_per_device or learners)
        device_bytes += (learners - 1) * state_bytes

    host_bytes += stepping * params_bytes
    if not on_accelerator:
        host_bytes += stepping * devices * device_bytes
        device_bytes = 0
    if work != Work.LEARNER:
        host_bytes += rows_bytes(config, sizes.params)
    host_bytes = max(host_bytes, 2 * params_bytes + frozen_bytes)  # initial weights, as tensors and as fragments

    states_bytes = _count_certain_checkpoints(config, work) * checkpoint_bytes(config, sizes)
    return Footprint(host_bytes, device_bytes, _weights_bytes(config, work, sizes) + states_bytes)


def estimate_shard_bytes(config: RunConfig, params: int) -> int:
    """Return the memory of one shard without buffers for contributions; 0 if the run has no shards.

    It copies the params and the outer state of its share of the model when the syncer collects them.
    """
    if not config.shards:
        return 0
    return SHARD_BYTES + 8 * params // config.shards


def learners_here(config: RunConfig, work: Work) -> int:
    """Return the number of learners whose states are on the machine of some work."""
    return {Work.SYNCER: 0, Work.LEARNER: 1}.get(work, config.learners)


def checkpoint_bytes(config: RunConfig, sizes: ModelSizes) -> int:
    """Return the size of a checkpoint: the syncer's params and outer state; each learner's params, base, opt_state."""
    learner_bytes = 8 * sizes.params + (sizes.opt_state_bytes or 0)
    return 8 * sizes.params + rows_bytes(config, sizes.params) // 2 + config.learners * learner_bytes


def rows_bytes(config: RunConfig, params: int) -> int:
    """Return the memory for each learner's params and outer state under gossip, before and after a merge."""
    if not has_rows(config.topology):
        return 0
    row_bytes = 4 * params
    if config.outer in WITH_MOMENTUM:
        row_bytes *= 2
    return 2 * config.learners * row_bytes


def _keep_certain_sizes(config: RunConfig, sizes: ModelSizes) -> ModelSizes:
    """Return sizes with what the settings guarantee, and without what they do not."""
    if config.script.command:  # its frozen tensors may have any dtype
        return sizes._replace(frozen=0)
    if sizes.opt_state_bytes is None and config.inner.optimizer == "adamw" and config.inner.payload == "params":
        return sizes._replace(opt_state_bytes=8 * sizes.params)
    return sizes


def _add_estimates(config: RunConfig, sizes: ModelSizes) -> ModelSizes:
    """Return sizes in which what was neither traced nor compiled is estimated."""
    params, frozen, opt_bytes, state_bytes, step_bytes = sizes
    if opt_bytes is None:
        opt_bytes = opt_state_bytes(config.inner, params)
    devices = size_of(config.inner.mesh)
    shards = parse_mesh(config.inner.mesh).get(MODEL, 1)  # the axis data replicates params and grads
    if not state_bytes:
        state_bytes = 4 * params // shards + opt_bytes // devices
    if not step_bytes:  # params are never donated, so a step holds the new ones beside its grads
        step_bytes = state_bytes + (8 * params + 4 * frozen) // shards + activation_bytes(config) // devices
    return ModelSizes(params, frozen, opt_bytes, state_bytes, step_bytes)


def _weights_bytes(config: RunConfig, work: Work, sizes: ModelSizes) -> int:
    if work not in TRAINING:
        return 0
    copies = 2 * slots_needed(config.anchor, config.anchors_kept)  # a slot has params and outer state
    if work != Work.VIRTUAL:
        copies += 1  # the initial weights
    if work == Work.REAL and config.shards:  # the shards' slots, beside the syncer's copy
        copies += 2 * slots_needed(config.anchor, config.anchors_kept)
    return 4 * (copies * sizes.params + sizes.frozen)


def _autosave_bytes(config: RunConfig, work: Work, sizes: ModelSizes) -> int:
    """Return the size of a virtual run's autosave, which lies beside its checkpoints."""
    if work != Work.VIRTUAL or not config.machine.autosave_s:
        return 0
    return checkpoint_bytes(config, sizes) - config.learners * 8 * sizes.params


def _count_checkpoints(config: RunConfig, work: Work, sizes: ModelSizes) -> float:
    """Return the most checkpoints on disk at a time. One is deleted only once the next is complete."""
    if work == Work.LEARNER:
        return 2 / config.learners  # its own part, and a peer's state
    if work not in TRAINING:
        return 2  # recomputed ones, and a fork
    scheduled = _count_scheduled_checkpoints(config, work)
    if not config.checkpoints_kept:  # all are kept
        if scheduled == math.inf:  # without a known end there is no peak, so the first ones have to stand for it
            return OLDER_MAX
        return scheduled
    older = min(OLDER_MAX, config.machine.checkpoint_budget_gb * 1e9 // max(1, checkpoint_bytes(config, sizes)))
    return min(scheduled, config.checkpoints_kept + older + 1)


def _count_scheduled_checkpoints(config: RunConfig, work: Work) -> float:
    """Return how many checkpoints a run saves, with that of a stop; infinite if that depends on its duration."""
    autosaves = autosave_interval_s(config)
    if config.checkpoint_every_s or (autosaves and work != Work.VIRTUAL):
        return math.inf
    if config.checkpoint_every:
        if not is_limit(config.rounds):
            return math.inf
        count = (config.rounds - 1) // config.checkpoint_every
    else:
        count = len(late_checkpoints(config))
        if not count and not autosaves:
            return 0
    return max(CHECKPOINTS_MIN, count + 1)


def _count_certain_checkpoints(config: RunConfig, work: Work) -> int:
    """Return the checkpoints on disk that the user has asked for, and before which the run cannot end."""
    may_end_early = config.until != UntilConfig() or bool(config.script.command)
    if work not in TRAINING or not config.checkpoint_every or may_end_early or has_preset_checkpoints(config):
        return 0
    return min(CHECKPOINTS_MIN, (config.rounds - 1) // config.checkpoint_every)
