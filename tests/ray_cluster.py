"""Ray clusters for tests that run only in a network namespace without other interfaces: ``make test-ray``."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psutil
import pytest

os.environ["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = "0"  # as on those systems, Ray then listens on loopback only
VARIABLES = {
    "RAY_USAGE_STATS_ENABLED": "0",
    "RAY_raylet_start_wait_time_s": "200",
    "RAY_agent_register_timeout_ms": "200000",
    "RAY_worker_register_timeout_seconds": "200",
    "PACED": "workbench.engine.processes.launchers",
}
"""The last lets learners on the nodes keep the pace of `tests/paced`."""
SETTINGS = {"worker_niceness": 0, "health_check_initial_delay_ms": 1000, "health_check_period_ms": 500}
"""Workers get their share of a busy machine, and a dead node is seen within seconds."""
NODE = {"num_cpus": 2, "include_dashboard": False}
"""A raylet aborts if its agent needs 15 s to start, which no setting changes: run nothing beside these tests."""


@contextmanager
def cluster_of_two() -> Iterator[tuple[Any, Any]]:
    """Two nodes with two places each: the cluster, and its second node."""
    if [name for name, stats in psutil.net_if_stats().items() if stats.isup] != ["lo"]:
        pytest.skip("Ray's servers have no authentication; make test-ray starts them where only loopback exists")
    pytest.importorskip("ray")
    from ray.cluster_utils import Cluster

    with pytest.MonkeyPatch.context() as patch:
        for name, value in VARIABLES.items():
            patch.setenv(name, value)
        cluster = Cluster(initialize_head=True, head_node_args={**NODE, "_system_config": SETTINGS})
        try:
            second = cluster.add_node(**NODE)
            patch.setenv("RAY_ADDRESS", cluster.address)
            yield cluster, second
        finally:
            cluster.shutdown()
