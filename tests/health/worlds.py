"""Runs of the real state machines without arrays, whose payloads have the sizes of their codecs.

A step takes 1 s and a fragment has 1 MB in float32, so times are in steps, and with P = H a link needs 1 MB/s.
"""

import random

import numpy as np

from tests.virtual.worlds import SECOND
from workbench.algorithms.codecs import bytes_per_param
from workbench.analysis.tables import tables_of, tables_of_records
from workbench.config import RunConfig
from workbench.faults.kinds import Fault, FaultPlan
from workbench.protocol.records import SYNCER
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.durations import ConfiguredDurations
from workbench.virtual.world import World

MB = 10**6
FRAGMENT_PARAMS = MB // 4
START_SPREAD_S = 4
EVEN_STEPS = {"virtual.step_s": 1.0, "virtual.jitter": 0.01, "eval_every": 0, "machine.autosave_s": 0}
PATIENT = {"heartbeat_limit_s": 100, "heartbeat_s": 10, "pull_limit_min_s": 5, "start_limit_s": 100}
"""Limits under which no distance in these tests counts as silence."""


class PhasedDurations(ConfiguredDurations):
    """Learners start at random times, which fixes the phases of their equal steps."""

    def begin_ns(self, process):
        draw = random.Random(f"{self.seed} {process}")
        return 0 if process == SYNCER else int(draw.uniform(0, START_SPREAD_S) * SECOND)


class CountingBackend(SymbolicBackend):
    """Backend that counts the steps which leave a learner's fragments at folds, independently of any record."""

    def __init__(self, config):
        is_compressed = config.update_codec != "f32"
        difference_bytes = int(FRAGMENT_PARAMS * bytes_per_param(config.update_codec)) if is_compressed else 0
        super().__init__(config.fragments, fragment_bytes=MB, difference_bytes=difference_bytes)
        self._in_merges = set()
        self.merged_steps = np.zeros(config.learners)
        self.settled_steps = np.zeros(config.learners)

    def capture(self, learner, fragment, step, codec, poison, time_s=None, elapsed=None):
        captured = super().capture(learner, fragment, step, codec, poison)
        return captured._replace(nbytes=int(FRAGMENT_PARAMS * bytes_per_param(codec)))

    def merge(self, order):
        for handle in order.handles:
            contribution = self.payloads[handle]
            self._in_merges.update((contribution.learner, order.fragment, step) for step in contribution.steps)
        return super().merge(order)

    def fold(self, learner, order):
        held = set(self.work[learner][order.fragment])
        super().fold(learner, order)
        for step in held.difference(self.work[learner][order.fragment]):
            self.settled_steps[learner] += 1
            self.merged_steps[learner] += (learner, order.fragment, step) in self._in_merges


def rounds_of(steps):
    """Return the settings for so many steps from a PULL to its UPDATE, a fifth of them on the links."""
    return {"virtual.delay_s": 0.1 * steps, "virtual.merge_s": 0.8 * steps}


def fault_at(kind, at_s, learner, for_s, **parameters):
    return Fault(kind, int(at_s * SECOND), learner, int(for_s * SECOND), **parameters)


def narrow(learner, megabytes_per_s):
    return fault_at("bandwidth", 0, learner, 10**6, bytes_per_s=megabytes_per_s * MB)


def even_config(values):
    return RunConfig().set(method=values.get("method", "decoupled")).set(EVEN_STEPS | values)


def phased_world(config, faults=()):
    durations = PhasedDurations(config.virtual, config.seed)
    return World(config, CountingBackend(config), FaultPlan(tuple(faults)), durations=durations)


def merged_shares(world, from_s, until_s):
    """Run a world, and return each learner's merged share of the steps that were settled in a time, (learner,)."""
    backend = world.arithmetic
    world.run(until_ns=int(from_s * SECOND))
    backend.merged_steps[:] = backend.settled_steps[:] = 0
    world.run(until_ns=int(until_s * SECOND))
    return backend.merged_steps / backend.settled_steps.clip(1)


def sizes_of(config):
    return [FRAGMENT_PARAMS] * config.fragments


def tables_of_world(world):
    return tables_of(tables_of_records(world.records, world.config), sizes=sizes_of(world.config))
