"""The manual's figures for UPDATEs that wait for their fold (docs/design/protocol.md, "Updates and re-sending")."""

from __future__ import annotations

import pytest

from tests.virtual.worlds import SECOND, of_kind
from workbench.config import RunConfig
from workbench.faults.kinds import FaultPlan
from workbench.protocol.records import Kind
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.world import World


@pytest.mark.parametrize(
    ("sync_interval", "fragments", "overlap", "sends_per_version"),
    [(24, 8, 1, 1.0), (24, 8, 2, 1.0), (24, 8, 5, 1.5), (100, 4, 20, 4.1)],
)
def test_streaming_diloco_repeats_updates_at_a_long_overlap(sync_interval, fragments, overlap, sends_per_version):
    config = RunConfig(learners=4, rounds=80, period=sync_interval, fragments=fragments, overlap=overlap, eval_every=0)
    config = config.set({"virtual.step_s": 0.1}, method="streaming_diloco")
    world = World(config, SymbolicBackend(fragments), FaultPlan(()))
    world.run(until_ns=1000 * SECOND)
    assert world.finished

    updates = [(record.peer, record.fragment, record.version) for record in of_kind(world, Kind.UPDATE_SENT)]
    assert round(len(updates) / len(set(updates)), 1) == sends_per_version
