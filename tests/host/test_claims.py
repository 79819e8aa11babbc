"""Claimed memory counts within its control groups, in SLURM's layouts of cgroup v1 and v2."""

import fcntl
import os
import socket
import sys
import tempfile
from types import SimpleNamespace

import psutil
import pytest

from tests.fake_accelerators import write
from workbench.host import cgroups, claims
from workbench.host.claims import Claim, Holder, Tenant, holders, memory_blockers, resident_bytes, unclaimed_memory
from workbench.host.file_systems import FileSystem

ABSENT_PID = 2**22 + 1
NODE_BYTES = 150
JOB_BYTES = 60
STEP_BYTES = 40


@pytest.fixture(params=["v1", "v2"])
def enter(request, tmp_path, monkeypatch):
    """Return a function that moves this process into a task of a job's step."""
    monkeypatch.setattr(cgroups, "MEMBERSHIP", tmp_path / "self")
    monkeypatch.setattr(cgroups, "MOUNT", tmp_path)
    monkeypatch.setattr(claims, "gettempdir", lambda: tmp_path)
    monkeypatch.setattr(psutil, "virtual_memory", lambda: SimpleNamespace(available=NODE_BYTES))

    def enter_v1(job, step=0):
        path = f"slurm/uid_1000/job_{job}/step_{step}/task_0"
        write(cgroups.MEMBERSHIP, f"4:memory:/{path}\n0::/\n")
        task = tmp_path / "memory" / path
        for folder, limit in {task: 2**63 - 4096, task.parent: STEP_BYTES, task.parents[1]: JOB_BYTES}.items():
            write(folder / "memory.limit_in_bytes", f"{limit}\n")

    def enter_v2(job, step=0):
        path = f"system.slice/slurmstepd.scope/job_{job}/step_{step}/user/task_0"
        write(cgroups.MEMBERSHIP, f"0::/{path}\n")
        task = tmp_path / path
        for folder, limit in {task: "max", task.parent: STEP_BYTES, task.parents[2]: JOB_BYTES}.items():
            write(folder / "memory.max", f"{limit}\n")

    return enter_v1 if request.param == "v1" else enter_v2


def claim_bytes(nbytes, pid=ABSENT_PID):
    return Claim(Holder(Tenant.POOL, "a sweep", host_bytes=nbytes, pid=pid))


@pytest.mark.parametrize(("job", "step", "free"), [(1, 0, STEP_BYTES - 35), (1, 1, JOB_BYTES - 35), (2, 0, STEP_BYTES)])
def test_a_claim_counts_in_its_step_and_its_job(enter, job, step, free):
    enter(job=1)
    claim = claim_bytes(35)
    enter(job, step)
    assert unclaimed_memory(holders()) == free
    assert memory_blockers(holders(), free, share=1) == []
    assert memory_blockers(holders(), free + 1, share=1) == ([claim.holder] if job == 1 else [])


def test_other_jobs_take_of_the_node_at_most_their_limits(enter):
    held = []
    for job in (1, 2, 3):
        enter(job)
        held.append(claim_bytes(1000, ABSENT_PID + job))
    enter(job=4)
    assert unclaimed_memory(holders()) == NODE_BYTES - 3 * STEP_BYTES
    assert len(memory_blockers(holders(), STEP_BYTES, share=1)) == 3


def test_the_claim_of_an_older_release_counts_in_every_group(enter, tmp_path):
    enter(job=1)
    path = tmp_path / f"workbench.claims.{os.getuid()}" / "old.json"
    write(path, '{"tenant":"pool","name":"a sweep","devices":[],"host_bytes":35,"pid":4194305}')
    with path.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        assert unclaimed_memory(holders()) == STEP_BYTES - 35


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
@pytest.mark.parametrize(("system", "counted"), [("tmpfs", 1), ("ext4", 0)])
def test_a_holder_has_taken_its_temporary_files_in_memory(system, counted, tmp_path, monkeypatch):
    size = 10**12  # of a sparse file, beside which the memory of this process vanishes
    # On an overlay, a file may have another device than its folder.
    folder = "/dev/shm" if os.access("/dev/shm", os.W_OK) else tmp_path
    monkeypatch.setattr(claims, "gettempdir", lambda: folder)
    monkeypatch.setattr(claims, "file_system_of", lambda path: FileSystem(system))
    with tempfile.TemporaryFile(dir=folder) as file:
        file.truncate(size)
        assert resident_bytes(os.getpid()) // size == counted


@pytest.mark.parametrize(("system", "is_one_machine"), [("nfs4", False), ("lustre", False), ("ext4", True)])
def test_a_claim_under_another_host_name_counts_only_on_a_local_disk(system, is_one_machine, tmp_path, monkeypatch):
    monkeypatch.setattr(claims, "gettempdir", lambda: tmp_path)
    monkeypatch.setattr(claims, "file_system_of", lambda path: FileSystem(system))
    monkeypatch.setattr(socket, "gethostname", lambda: "node-a")
    claim = claim_bytes(35)
    assert holders() == [claim.holder]
    monkeypatch.setattr(socket, "gethostname", lambda: "node-b")
    assert holders() == ([claim.holder] if is_one_machine else [])
