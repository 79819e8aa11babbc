"""The second liveness bound of docs/design/protocol.md: after the last fault, each learner is merged in 2 H rounds."""

import random

import pytest

from tests.virtual.worlds import SECOND, config_of, finished, of_kind, world_of
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind

STEP_S = 0.1
SLOWEST = 1.5
"""Step time of the slowest learner, relative to the fastest; two such steps and a transfer fit into four fast ones."""
FAULTS_END_S = 6


def draw_fault(rng, learners):
    at_ns = int(rng.uniform(1, FAULTS_END_S - 2) * SECOND)
    for_ns = int(rng.uniform(0.1, 2) * SECOND)
    kind = rng.choice(("kill", "stall", "cut", "slow"))
    return Fault(kind, at_ns, learner=rng.randrange(learners), for_ns=for_ns, factor=4.0 if kind == "slow" else 1.0)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(
    "waiting",
    [{"eligibility": "paced"}, {"eligibility": "fresh", "grace": "fixed", "grace_s": 1.1 * SLOWEST * STEP_S}],
    ids=["paced", "fresh"],
)
def test_no_learner_misses_two_sync_intervals_of_rounds_after_the_last_fault(waiting, seed):
    rng = random.Random(seed)
    learners = rng.randint(2, 5)
    sync_interval = rng.randint(4, 8)
    slow = (1.0, *(rng.uniform(1.0, SLOWEST) for _ in range(learners - 1)))
    config = config_of(
        {"step_s": STEP_S, "step_model": "fixed", "slow": slow},
        learners=learners,
        quorum=rng.randint(1, learners),
        sync_interval=sync_interval,
        fragments=rng.randint(sync_interval // 2, sync_interval),
        overlap=rng.randint(1, 3),
        rounds=120,
        state_limit_s=1.0,  # a fault may swallow the request for a peer's state
        **waiting,
    )
    world = finished(world_of(config, [draw_fault(rng, learners) for _ in range(3)]))
    calm_ns = max(record.time_ns for record in of_kind(world, Kind.FAULT_ENDED, Kind.LEARNER_HEALED))
    merges = [record for record in of_kind(world, Kind.MERGED) if record.time_ns > calm_ns]
    assert len(merges) > 4 * sync_interval
    for learner in range(learners):
        missed = "".join(" " if learner in merge.detail["learners"] else "x" for merge in merges)
        assert max(map(len, missed.split()), default=0) < 2 * sync_interval, learner
