"""Placement of runs, pools and single processes beside other work, on stand-in hosts."""

import os
import subprocess
import sys
from contextlib import ExitStack, closing
from unittest import mock

import pytest

from tests.engine.real_runs import tiny
from tests.engine.remote.test_ray_nodes import cluster
from tests.fake_memory import set_free_memory
from tests.training.devices.test_process_setup import host  # noqa: F401
from workbench.config import load, preset, to_toml
from workbench.config.footprint import Work
from workbench.config.sizes import ModelSizes
from workbench.engine.processes.device_slots import placed_run
from workbench.engine.remote.ray_nodes import task_needs
from workbench.errors import ConfigError
from workbench.host import accelerators, claims
from workbench.host.claims import Claim, Holder, Tenant
from workbench.host.worker_pool import WorkerPool
from workbench.replay.parallel import workers_that_fit
from workbench.sweeps.workers import SweepWorkers
from workbench.training.devices import scheduler
from workbench.training.devices.process_setup import process_variables
from workbench.training.devices.scheduler import DEVICES_BUSY, place, preview_run
from workbench.training.devices.workload import Workload
from workbench.training.script.devices import device_counts, device_variables

GB = 10**9
ABSENT_PID = 2**22 + 1
TINY = Workload(tiny(2), Work.EFFECT)


@pytest.fixture(autouse=True)
def machine(host, monkeypatch):  # noqa: F811
    host("cpu", 0)
    monkeypatch.setattr(scheduler, "usable_cores", lambda: 10)
    monkeypatch.setattr(scheduler, "RETRY_S", 0)
    set_free_memory(monkeypatch, 2000 * GB)
    return host


@pytest.fixture
def hold():
    with ExitStack() as stack:

        def claim_elsewhere(tenant, numbers=(), host_bytes=0):
            devices = frozenset(accelerators.installed()[number].id for number in numbers)
            claim = Claim(Holder(tenant, "other work", devices, host_bytes, ABSENT_PID))
            stack.callback(lambda: claim.release())
            return claim

        yield claim_elsewhere


@pytest.fixture
def script():
    return load(learners=4, script=["python", "train.py"])


def placed(workload, tenant=Tenant.POOL, on_wait=pytest.fail, **options):
    """Return the numbers of the devices of each group, and the number of workers."""
    placement = place([workload], tenant, "a test", tasks=10, on_wait=on_wait, **options)
    placement.release()
    return ["".join(device.number for device in group) for group in placement.groups], placement.workers


def placed_after(claim, workload, **options):
    """Return `placed` for work that must wait for a claim."""
    on_wait = mock.Mock(side_effect=lambda reason: claim.release())
    result = placed(workload, on_wait=on_wait, **options)
    assert on_wait.call_count == 1
    return result


@pytest.mark.parametrize(("kind", "count"), [("cuda", 8), ("cuda", 9), ("cuda", 2), ("tpu", 4)])
@pytest.mark.parametrize("is_recorded", [False, True])
def test_a_scripts_copies_have_the_devices_of_the_run_in_a_worker(
    machine, script, monkeypatch, kind, count, is_recorded
):
    machine(kind, count)
    counts = device_counts(script)
    in_run = [device_variables(script, counts, learner) for learner in range(4)]
    monkeypatch.setattr(WorkerPool, "run", lambda pool, function: pool.variables)
    with closing(SweepWorkers()) as workers:
        workers.place([Workload(script, Work.VIRTUAL, device_counts=tuple(counts) if is_recorded else ())], "a test")
        with mock.patch.dict(os.environ, workers.run_for(script, None)):
            assert device_counts(script) == counts
            assert [device_variables(script, counts, learner) for learner in range(4)] == in_run


@pytest.mark.parametrize(("kind", "count", "each"), [("cuda", 1, 2), ("cpu", 0, 2), ("tpu", 2, 1)])
def test_a_script_is_refused_on_too_few_devices(machine, script, kind, count, each):
    machine(kind, count)
    with pytest.raises(ConfigError) as refusal:
        placed(Workload(script, Work.EFFECT, device_counts=(each,) * 4))
    assert refusal.value.key == "machine.devices"


def test_a_pool_takes_vacant_gpus_and_shares_a_busy_one_only_if_it_surely_fits(machine, hold, script, monkeypatch):
    machine("cuda", 4)
    monkeypatch.setattr(scheduler, "free_device_memory", lambda: {"GPU-0abc": 20 * GB, "GPU-3abc": GB // 10})
    hold(Tenant.RUN, [0])
    hold(Tenant.PROCESS, [1])
    assert placed(TINY) == (["2", "1"], 2)
    assert placed(TINY, Tenant.PROCESS)[0] == ["21"]
    sweep = hold(Tenant.POOL, [1, 2, 3])
    assert placed(TINY) == (["0"], 1)
    assert placed(TINY._replace(was_on_cpu=True)) == ([], 10)
    assert placed(TINY._replace(was_on_cpu=True), is_background=True) == ([], 5)
    assert placed_after(sweep, TINY, is_background=True) == (["2", "1"], 2)
    pair = Workload(script.set(learners=2), Work.EFFECT, device_counts=(1, 1))
    assert placed_after(hold(Tenant.RUN, [1, 2, 3]), pair) == (["12"], 1)


def test_free_memory_of_gpus_is_read_in_mib(machine, monkeypatch):
    machine("cuda", 2)
    accelerators.installed()
    monkeypatch.setattr(accelerators, "_nvidia_smi", lambda *_: (["GPU-0abc, 1024", "GPU-1abc, [N/A]"], ""))
    assert accelerators.free_device_memory() == {"GPU-0abc": 1 << 30}


def test_a_chip_is_awaited_from_a_run_but_not_from_a_notebook(machine, hold):
    machine("tpu", 4)
    hold(Tenant.RUN, [0])
    assert placed(TINY, Tenant.PROCESS)[0] == ["23"]
    assert placed_after(hold(Tenant.RUN, [1, 2, 3]), TINY) == (["1", "2", "3"], 3)
    hold(Tenant.PROCESS, [1, 2, 3])
    for tenant in (Tenant.POOL, Tenant.PROCESS, Tenant.RUN):
        with pytest.raises(ConfigError, match=str(ABSENT_PID)) as refusal:
            placed(TINY, tenant)
        assert refusal.value.code == DEVICES_BUSY


def test_a_process_that_holds_the_tpu_does_the_work_itself_and_launches_runs_on_the_cpu(machine, monkeypatch):
    machine("tpu", 2)
    monkeypatch.setattr(scheduler, "holds_accelerator", lambda: True)
    assert placed(TINY) == ([], 0)
    assert "CPU" in preview_run(tiny(4))
    with pytest.raises(ConfigError) as refusal:
        preview_run(tiny(2))
    assert refusal.value.code == DEVICES_BUSY


def test_a_second_run_takes_other_gpus_however_it_spells_them(machine, hold, tmp_path):
    machine("cuda", 4)
    hold(Tenant.RUN, [0, 1])
    (tmp_path / "config.toml").write_text(to_toml(tiny(2)))
    assert "L0 on GPU 2, L1 on GPU 3" in preview_run(tiny(2))
    with mock.patch.dict(os.environ, CUDA_VISIBLE_DEVICES="0,1,2,3"), placed_run(tmp_path):
        assert [process_variables(tiny(2), "learner", slot)["CUDA_VISIBLE_DEVICES"] for slot in (0, 1)] == ["2", "3"]
        assert {"GPU-2abc", "GPU-3abc"} in [holder.devices for holder in claims.holders()]
    assert len(claims.holders()) == 1


def test_a_worker_gets_as_many_gpus_as_its_learners_need(machine):
    machine("cuda", 8)
    workload = Workload(preset("llama-1b").set(learners=8), Work.EFFECT, ModelSizes(GB, step_bytes=30 * GB))
    assert placed(workload) == (["0123", "4567"], 2)


def test_pools_are_as_large_as_the_unclaimed_memory_allows(hold, monkeypatch):
    workload = Workload(tiny(4), Work.EFFECT, ModelSizes(135_000_000))
    each = workload.footprint(0).host_bytes
    assert workers_that_fit(workload, 4) == 4
    set_free_memory(monkeypatch, 3 * each)
    assert placed(workload) == ([], 3)
    starting = hold(Tenant.RUN, host_bytes=each)
    assert placed(workload) == ([], 2)
    set_free_memory(monkeypatch, each // 2)
    assert placed_after(starting, workload) == ([], 1)
    assert workers_that_fit(workload, 4) == 1


@pytest.mark.parametrize(("scratch", "forks", "workers"), [("ext4", 6, 5), ("ext4", 3.5, 4), ("tmpfs", 6, 2)])
def test_temporary_states_take_memory_on_a_tmpfs_and_beyond_a_full_disk(monkeypatch, scratch, forks, workers):
    workload = Workload(tiny(4), Work.EFFECT, ModelSizes(135_000_000))
    each = workload.footprint(0)
    set_free_memory(monkeypatch, 5 * each.host_bytes, scratch, forks * each.disk_bytes)
    assert placed(workload) == ([], workers)
    assert placed(workload._replace(work=Work.VIRTUAL))[1] >= 5


def test_small_work_waits_only_for_what_a_run_certainly_takes_and_counts_its_larger_claim(hold, monkeypatch):
    set_free_memory(monkeypatch, 22 * GB)
    hold(Tenant.RUN, host_bytes=8 * GB)
    with_model = hold(Tenant.RUN, host_bytes=30 * GB)
    assert placed(TINY) == ([], 1)
    assert placed_after(with_model, TINY, is_background=True) == ([], 5)


def test_work_in_virtual_time_prefers_the_gpus_that_no_other_process_holds(machine, hold):
    machine("cuda", 4)
    hold(Tenant.PROCESS, [0, 1])
    assert placed(TINY, Tenant.PROCESS)[0] == ["2301"]
    assert placed(TINY)[0] == ["2", "3", "0", "1"]


def test_the_claim_of_a_killed_process_ends(tmp_path):
    code = "from workbench.host.claims import *; claim = Claim(Holder(Tenant.RUN, 'a run')); input('claimed\\n')"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", code], env=os.environ | {"TMPDIR": str(tmp_path)}, **pipes) as process:
        process.stdout.readline()
        assert [holder.pid for holder in claims.holders()] == [process.pid]
        process.kill()
    assert claims.holders() == []


def test_a_task_on_ray_reserves_the_recorded_devices_and_its_memory(script):
    recorded = Workload(script, Work.EFFECT, device_counts=(2,) * 4)
    assert task_needs(recorded, cluster({}, CPU=8, GPU=8))["GPU"] == 8
    assert task_needs(recorded, cluster({}, nodes=2, CPU=8, GPU=8))["GPU"] == 4
    for ray in (cluster({}, nodes=8, CPU=8, GPU=8), cluster({}, CPU=8)):
        with pytest.raises(ConfigError):
            task_needs(recorded, ray)
    ray = cluster({}, CPU=8, GPU=8, memory=100 * GB)
    assert task_needs(TINY, ray)["GPU"] == 1
    assert task_needs(TINY._replace(was_on_cpu=True), ray) == {"CPU": 1, "memory": TINY.footprint(0).host_bytes}
