"""CPU quotas and memory limits, in the layouts of cgroup v1 and v2."""

from __future__ import annotations

import math
import os

import pytest

from tests.fake_accelerators import write
from workbench.config import RunConfig
from workbench.host import cgroups
from workbench.host.cores import free_memory, total_memory, usable_cores
from workbench.training.process_setup import process_variables

LAYOUTS = {
    "a SLURM step below its job, v2": {
        "self": "0::/slurm/job_7/step_0\n",
        "slurm/job_7/cpu.max": "250000 100000\n",
        "slurm/job_7/memory.max": "9000\n",
        "slurm/job_7/memory.current": "5000\n",
        "slurm/job_7/memory.stat": "anon 4000\ninactive_file 1000\n",
        "slurm/job_7/step_0/cpu.max": "max 100000\n",
        "slurm/job_7/step_0/memory.max": "max\n",
    },
    "a container that sees only its own group, v1": {
        "self": "4:memory:/docker/abc\n2:cpu,cpuacct:/docker/abc\n0::/\n",
        "cpu/cpu.cfs_quota_us": "250000\n",
        "cpu/cpu.cfs_period_us": "100000\n",
        "memory/memory.limit_in_bytes": "9000\n",
        "memory/memory.usage_in_bytes": "5000\n",
        "memory/memory.stat": "inactive_file 7\ntotal_inactive_file 1000\n",
    },
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_cores_threads_and_memory_stay_within_the_limits(layout, tmp_path, monkeypatch):
    monkeypatch.setattr(cgroups, "MEMBERSHIP", tmp_path / "self")
    monkeypatch.setattr(cgroups, "MOUNT", tmp_path)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(64)), raising=False)
    monkeypatch.delenv("PJRT_NPROC")
    assert (cgroups.cpu_quota(), cgroups.memory_limit(), usable_cores()) == (math.inf, math.inf, 64)
    for name, text in LAYOUTS[layout].items():
        write(tmp_path / name, text)
    assert (cgroups.cpu_quota(), usable_cores(), total_memory(), free_memory()) == (2.5, 3, 9000, 5000)
    threads = [process_variables(RunConfig(learners=3), role)["PJRT_NPROC"] for role in ("learner", "virtual")]
    assert threads == ["1", "3"]
