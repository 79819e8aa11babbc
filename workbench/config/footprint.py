"""The memory and disk that work on a run takes over its whole life; nothing here loads JAX.

`estimate_footprint` is the expected peak, by which pools are sized and users are warned. `least_footprint` is the part
of it that is certain, by which work is refused. ``python -m tests.benchmarks.bench_life`` measures both on a CPU.
"""

from __future__ import annotations

import math
from enum import StrEnum
from typing import NamedTuple

from workbench.config.checkpoint_schedule import (
    OLDER_MAX,
    autosave_interval_s,
    has_preset_checkpoints,
    late_checkpoints,
)
from workbench.config.groups import UntilConfig
from workbench.config.length import is_limit
from workbench.config.requirements import has_rows
from workbench.config.schema import RunConfig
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
    Work.EFFECT: _Overhead(450_000_000, 10, 4, 1),
}
LEARNER_BYTES = 110_000_000
"""Memory of a learner's process beside what it shares with the others and what grows with the model."""
SCRIPT_BYTES = 300_000_000
"""Assumed memory of a script's process without its model."""
JOURNAL_RESERVE_BYTES = 2_000_000
"""Disk space that checkpoints leave free for the next writes of journal and tape."""
CHECKPOINTS_MIN = 2
"""Checkpoints that a disk must hold: older ones make room for the next, but never the last."""
WITH_MOMENTUM = ("nesterov", "heavy_ball", "momentum_lookahead")
"""Outer optimisers with a vector of state; their own table would load numba."""
TRAINING = (Work.REAL, Work.SYNCER, Work.VIRTUAL)
"""Work that keeps the merged weights and the checkpoints of a run."""


def estimate_footprint(
    config: RunConfig,
    work: Work,
    sizes: ModelSizes | None = None,
    *,
    on_accelerator: bool = False,
    device_groups: int = 1,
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
    device_groups
        Groups of accelerators, each of one mesh, over which the learners of one process are spread.
    learners
        Those whose states are on this machine, if not `learners_here`.
    checkpoints_max
        Most checkpoints to count, as on a disk that has no room for all.
    """
    sizes = _with_guesses(config, sizes or sizes_of(config))
    least = least_footprint(
        config, work, sizes, on_accelerator=on_accelerator, device_groups=device_groups, learners=learners
    )
    overhead = OVERHEADS[work]
    learners = learners or learners_here(config, work)
    copies = overhead.copies + learners * overhead.copies_per_learner
    copies += (learners or config.learners) * overhead.fragments_per_learner / config.fragments
    host_bytes = least.host_bytes + overhead.fixed_bytes + round(4 * sizes.params * copies) + 8 * sizes.frozen
    if config.script.command:
        host_bytes += (learners + 1) * SCRIPT_BYTES
    checkpoints = min(checkpoints_max, _checkpoints(config, work, sizes))
    states_bytes = round(checkpoints * checkpoint_bytes(config, sizes))
    disk_bytes = _weights_on_disk(config, work, sizes) + states_bytes + _autosave_bytes(config, work, sizes)
    return Footprint(host_bytes, least.device_bytes, disk_bytes + JOURNAL_RESERVE_BYTES)


def least_footprint(
    config: RunConfig,
    work: Work,
    sizes: ModelSizes,
    *,
    on_accelerator: bool = False,
    device_groups: int = 1,
    learners: int | None = None,
) -> Footprint:
    """Return what some work certainly takes; the arguments are those of `estimate_footprint`."""
    learners = learners or learners_here(config, work)
    sizes = _with_certainties(config, sizes)
    processes = learners if work in (Work.REAL, Work.LEARNER) else 0
    stepping = processes or min(learners, 1)
    groups = device_groups if on_accelerator else 1
    waiting = 0 if processes else max(0, math.ceil(learners / groups) - 1)
    devices = size_of(config.inner.mesh)
    state_bytes = sizes.device_state_bytes or (4 * sizes.params + (sizes.opt_state_bytes or 0)) // devices
    step_bytes = sizes.step_bytes or state_bytes + 4 * (sizes.params + sizes.frozen) // devices
    device_bytes = step_bytes + waiting * state_bytes if learners else 0

    host_bytes = processes * LEARNER_BYTES + stepping * 4 * sizes.params
    if not on_accelerator:
        host_bytes += stepping * devices * device_bytes
    if work != Work.LEARNER:
        host_bytes += rows_bytes(config, sizes.params)
    host_bytes = max(host_bytes, 8 * sizes.params + 4 * sizes.frozen)  # initial weights, as tensors and as fragments
    checkpoints = _certain_checkpoints(config, work)
    disk_bytes = _weights_on_disk(config, work, sizes) + checkpoints * checkpoint_bytes(config, sizes)
    return Footprint(host_bytes, device_bytes if on_accelerator else 0, disk_bytes)


def learners_here(config: RunConfig, work: Work) -> int:
    """Return the number of learners whose states are on the machine of some work."""
    return {Work.SYNCER: 0, Work.LEARNER: 1}.get(work, config.learners)


def checkpoint_bytes(config: RunConfig, sizes: ModelSizes) -> int:
    """Return the size of a checkpoint: the syncer's params and outer state; each learner's params, base, opt_state."""
    learner_bytes = 8 * sizes.params + (sizes.opt_state_bytes or 0)
    return 8 * sizes.params + rows_bytes(config, sizes.params) // 2 + config.learners * learner_bytes


def rows_bytes(config: RunConfig, params: int) -> int:
    """Return the memory for each learner's params and outer state under gossip, before and after a merge."""
    vectors = 2 if config.outer in WITH_MOMENTUM else 1
    return 2 * config.learners * vectors * 4 * params if has_rows(config.topology) else 0


def _with_certainties(config: RunConfig, sizes: ModelSizes) -> ModelSizes:
    """Return sizes with what the settings guarantee, and without what they do not."""
    if config.script.command:  # its frozen tensors may have any dtype
        return sizes._replace(frozen=0)
    if sizes.opt_state_bytes is None and config.inner.optimizer == "adamw" and config.inner.payload == "params":
        return sizes._replace(opt_state_bytes=8 * sizes.params)
    return sizes


def _with_guesses(config: RunConfig, sizes: ModelSizes) -> ModelSizes:
    """Return sizes in which what was neither traced nor compiled is estimated."""
    opt_bytes = opt_state_bytes(config.inner, sizes.params) if sizes.opt_state_bytes is None else sizes.opt_state_bytes
    devices = size_of(config.inner.mesh)
    shards = parse_mesh(config.inner.mesh).get(MODEL, 1)  # the axis data replicates params and grads
    state_bytes = sizes.device_state_bytes or 4 * sizes.params // shards + opt_bytes // devices
    # Params are never donated, so a step holds the new ones beside its grads.
    step_bytes = state_bytes + (8 * sizes.params + 4 * sizes.frozen) // shards + activation_bytes(config) // devices
    return ModelSizes(sizes.params, sizes.frozen, opt_bytes, state_bytes, sizes.step_bytes or step_bytes)


def _weights_on_disk(config: RunConfig, work: Work, sizes: ModelSizes) -> int:
    if work not in TRAINING:
        return 0
    initial_bytes = 4 * sizes.params if work in (Work.REAL, Work.SYNCER) else 0
    return initial_bytes + slots_needed(config.anchor, config.anchors_kept) * 8 * sizes.params + 4 * sizes.frozen


def _autosave_bytes(config: RunConfig, work: Work, sizes: ModelSizes) -> int:
    """Return the size of a virtual run's autosave, which lies beside its checkpoints."""
    if work != Work.VIRTUAL or not config.machine.autosave_s:
        return 0
    return checkpoint_bytes(config, sizes) - config.learners * 8 * sizes.params


def _checkpoints(config: RunConfig, work: Work, sizes: ModelSizes) -> float:
    """Return the most checkpoints on disk at a time. One is deleted only once the next is complete."""
    if work == Work.LEARNER:
        return 2 / config.learners  # its own part, and a peer's state
    if work not in TRAINING:
        return 2  # recomputed ones, and a fork
    scheduled = _scheduled_checkpoints(config, work)
    if not config.checkpoints_kept:  # without a known end there is no peak, so the first ones have to stand for it
        return scheduled if scheduled < math.inf else OLDER_MAX
    older = min(OLDER_MAX, config.machine.checkpoint_budget_gb * 1e9 // max(1, checkpoint_bytes(config, sizes)))
    return min(scheduled, config.checkpoints_kept + older + 1)


def _scheduled_checkpoints(config: RunConfig, work: Work) -> float:
    """Return how many checkpoints a run saves, with that of a stop; infinite if that depends on its duration."""
    autosaves = bool(autosave_interval_s(config))
    if config.checkpoint_every_s or (autosaves and work != Work.VIRTUAL):
        return math.inf
    if config.checkpoint_every and not is_limit(config.rounds):
        return math.inf
    counted = (
        (config.rounds - 1) // config.checkpoint_every if config.checkpoint_every else len(late_checkpoints(config))
    )
    return max(CHECKPOINTS_MIN, counted + 1) if counted or config.checkpoint_every or autosaves else 0


def _certain_checkpoints(config: RunConfig, work: Work) -> int:
    """Return those of `_checkpoints` that the user has asked for, and before which the run cannot end."""
    may_end_early = config.until != UntilConfig() or bool(config.script.command)
    if work not in TRAINING or not config.checkpoint_every or may_end_early or has_preset_checkpoints(config):
        return 0
    return min(CHECKPOINTS_MIN, (config.rounds - 1) // config.checkpoint_every)
