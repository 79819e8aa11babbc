"""CPU quotas and memory limits, in the layouts of cgroup v1 and v2."""

import math
import os

import pytest

from tests.fake_accelerators import write
from workbench.config import RunConfig
from workbench.host import cgroups
from workbench.host.cores import free_memory, total_memory, usable_cores
from workbench.training.devices.process_setup import process_variables

LAYOUTS = {
    "a SLURM step below its job, v2": {
        "self": "0::/slurm/job_7/step_0\n",
        "slurm/job_7/cpu.max": "250000 100000\n",
        "slurm/job_7/memory.max": "9000\n",
        "slurm/job_7/memory.current": "5000\n",
        "slurm/job_7/memory.stat": "file 1900\nshmem 1000\ninactive_file 200\nactive_file 700\nslab_reclaimable 100\n",
        "slurm/job_7/step_0/cpu.max": "max 100000\n",
        "slurm/job_7/step_0/memory.max": "max\n",
    },
    "a container that sees only its own group, v1": {
        "self": "4:memory:/docker/abc\n2:cpu,cpuacct:/docker/abc\n0::/\n",
        "cpu/cpu.cfs_quota_us": "250000\n",
        "cpu/cpu.cfs_period_us": "100000\n",
        "memory/memory.limit_in_bytes": "9000\n",
        "memory/memory.usage_in_bytes": "5000\n",
        "memory/memory.stat": "inactive_file 7\ntotal_cache 2000\ntotal_inactive_file 300\ntotal_active_file 700\n",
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


@pytest.mark.parametrize(
    ("files", "total"),
    [
        ({"self": "0::/\n", "memory.max": "9000\n", "memory.high": "6000\n"}, 9000),
        (
            {
                "self": "4:memory:/\n",
                "memory/memory.limit_in_bytes": "9000\n",
                "memory/memory.stat": "hierarchical_memory_limit 6000\n",
            },
            6000,
        ),
    ],
)
def test_a_throttle_lowers_the_free_memory_and_a_hidden_parent_also_the_total(files, total, tmp_path, monkeypatch):
    monkeypatch.setattr(cgroups, "MEMBERSHIP", tmp_path / "self")
    monkeypatch.setattr(cgroups, "MOUNT", tmp_path)
    for name, text in files.items():
        write(tmp_path / name, text)
    assert (total_memory(), free_memory()) == (total, 6000)
