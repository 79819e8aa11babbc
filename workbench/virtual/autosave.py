"""Autosave by wall time in a run in virtual time (docs/train/runs.md, "Autosave in virtual time").

A checkpoint would not do: its messages change the schedule, so the weights would depend on the machine's speed.

Each autosave replaces the last, and a run that reaches its end deletes it. On a full disk it gives way to a second
checkpoint. Runs of a sweep make none.

After a kill, a resume continues from the last merge, and each learner takes its opt_state from the autosave unless a
checkpoint has a newer one. The tape records this as checkpoint 0. Replays and what-ifs recompute that opt_state, so
they do not need the folder. ``--checkpoint`` cannot name an autosave.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterator
from time import monotonic

from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.protocol.syncer.fresh_opt_states import expects_opt_state
from workbench.protocol.syncer.state import RoundState, SyncerState
from workbench.tape.run_folder import RunFolder
from workbench.virtual.autosave_files import write_opt_state, write_weights
from workbench.virtual.world import World

logger = logging.getLogger(__name__)

PATIENCE_STEPS = 100
"""Steps of the fastest learner, beyond a sync interval, after which one that makes none is passed over."""


def autosaving(world: World, syncer: SyncerArithmetic, folder: RunFolder) -> Iterator[None]:
    """Save whenever ``machine.autosave_s`` have passed without a checkpoint; advance this after each event."""
    interval_s = world.config.machine.autosave_s or math.inf
    while True:
        checkpoint = _state(world).checkpoint_done
        due_s = monotonic() + interval_s
        yield
        while checkpoint == _state(world).checkpoint_done and (monotonic() < due_s or not _is_training(world)):
            yield
        if checkpoint != _state(world).checkpoint_done:
            continue
        try:
            yield from _save(world, syncer, folder)
        except OSError as error:
            logger.warning("the autosave failed, and the run goes on: %s", error.strerror or error)


def _save(world: World, syncer: SyncerArithmetic, folder: RunFolder) -> Iterator[None]:
    if expects_opt_state(world.fixed):
        for learner in sorted(world.learners):  # one at a time, so that memory does not grow with their number
            yield from _save_learner(world, learner, folder)
    # During a commit the journal has a version that the state lacks.
    while not world.syncer.alive or any(r.state == RoundState.COMMITTING for r in _state(world).rounds.values()):
        yield
    write_weights(folder, _state(world), syncer)


def _save_learner(world: World, learner: int, folder: RunFolder) -> Iterator[None]:
    """Write the opt_state after a learner's next step; one that is away keeps its earlier part."""
    saver = world.opt_states
    earlier = saver.saved.get(learner)
    saver.request(learner)
    until_step = _highest_step(world) + world.config.sync_interval + PATIENCE_STEPS
    while learner in saver.wanted or learner in saver.held:
        if not _takes_part(world, learner) or _highest_step(world) > until_step:
            break
        yield
    saver.cancel(learner)
    if saver.saved.get(learner) is not earlier:
        write_opt_state(folder, _state(world), learner, saver.saved.pop(learner))


def _highest_step(world: World) -> int:
    return max((member.last_step for member in _state(world).members.values()), default=0)


def _takes_part(world: World, learner: int) -> bool:
    member = _state(world).members.get(learner)
    return member is not None and member.connected


def _is_training(world: World) -> bool:
    return _state(world).rounds_done > 0 and not _state(world).ending


def _state(world: World) -> SyncerState:
    state: SyncerState = world.syncer.machine.state
    return state
