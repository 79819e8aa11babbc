"""Several runs of a sweep on one GPU, with stand-ins for the host and its workers."""

import threading
from collections import Counter
from contextlib import closing

import pytest

from tests.engine.real_runs import tiny
from tests.fake_memory import set_free_memory
from tests.training.devices.test_process_setup import host  # noqa: F401
from workbench.analysis.run_sets.sweep_files import CRASHED, outcome_of
from workbench.config import from_toml
from workbench.config.footprint import Work
from workbench.config.sizes import ModelSizes
from workbench.host import worker_pool
from workbench.sweeps import workers
from workbench.sweeps.run_cache import train_all
from workbench.sweeps.training import axis_of, cells_of, check_run, order_of, store_crash, train
from workbench.training.devices import scheduler
from workbench.training.devices.process_setup import FRACTION
from workbench.training.devices.workload import DEVICE_SHARE, Workload
from workbench.training.inner_step.step import TrainStep

GUARD_S = 60
GPUS = ("GPU-0abc", "GPU-1abc")
FINISHED = {"val_loss": 1.0}
LIMIT = 60 * 10**9
WORKLOAD = Workload(tiny(2), Work.VIRTUAL, ModelSizes(1000, step_bytes=2 * 10**9))


@pytest.fixture(autouse=True)
def ample_memory(monkeypatch):
    set_free_memory(monkeypatch, 10**12)


def runs_per_group(runs, device_limit=LIMIT):
    with closing(workers.SweepWorkers()) as pool:
        pool.place([WORKLOAD._replace(device_limit=device_limit)], "a sweep", tasks=runs)
        return pool.runs_per_group


@pytest.fixture
def cells(tmp_path):
    (tmp_path / "text.txt").write_text("one two three four five six seven " * 900)
    config = tiny(2, rounds=6, **{"data.source": "path", "data.path": str(tmp_path / "text.txt")})
    return cells_of(config, {}, [axis_of("inner.batch_size", [2, 4])], range(6))


@pytest.fixture
def sweep(cells, monkeypatch, tmp_path):
    """Function that trains twelve runs by ``train_with(variables, order)``; ``fit`` says how many fit, by batch."""

    def run_sweep(train_with, fit, cores=16):
        def run(pool, function, order, *_):
            if function is check_run:
                assert FRACTION not in pool.variables
                run_bytes = int(DEVICE_SHARE * LIMIT / (fit[from_toml(order.toml).inner.batch_size] + 0.5))
                return ModelSizes(1000, step_bytes=run_bytes - scheduler.CONTEXT_BYTES), LIMIT
            return train_with(pool.variables, order) if function is train else None

        monkeypatch.setattr(worker_pool.WorkerPool, "run", run)
        monkeypatch.setattr(scheduler, "usable_cores", lambda: cores)
        trained, _ = train_all(cells, tmp_path / "runs")
        return [result for _, result in trained.values()]

    return run_sweep


@pytest.mark.parametrize(
    ("fit", "cores", "runs_per_gpu", "fraction"),
    [({2: 9, 4: 3}, 16, 3, "0.250"), ({2: 9, 4: 9}, 5, 2, "0.375"), ({2: 1, 4: 9}, 16, 1, None)],
    ids=["the largest run decides", "each needs a core", "one fills the memory"],
)
def test_runs_train_at_the_same_time_with_equal_parts_of_a_gpu(host, sweep, fit, cores, runs_per_gpu, fraction):  # noqa: F811
    host("cuda", 2)
    together = threading.Barrier(2 * runs_per_gpu, timeout=GUARD_S)
    seen = []

    def train_with(variables, _):
        together.wait()
        seen.append((variables["CUDA_VISIBLE_DEVICES"], variables.get(FRACTION)))
        return FINISHED

    assert sweep(train_with, fit, cores) == [FINISHED] * 12
    assert Counter(seen) == {(gpu, fraction): 6 for gpu in GPUS}


@pytest.mark.parametrize(
    ("kind", "variable", "runs", "expected"),
    [
        ("cuda", "", 100, 4),
        ("mig", "", 100, 4),
        ("cuda", "", 3, 2),
        ("cuda", "", 2, 1),
        ("cuda", "XLA_PYTHON_CLIENT_MEM_FRACTION", 100, 1),
        ("tpu", "", 100, 1),
    ],
)
def test_the_most_runs_that_share_a_device(host, monkeypatch, kind, variable, runs, expected):  # noqa: F811
    host(kind, 2)
    monkeypatch.setattr(scheduler, "usable_cores", lambda: 64)
    if variable:
        monkeypatch.setenv(variable, "0.5")
    assert runs_per_group(runs) == expected


def test_a_run_that_crashes_on_a_shared_gpu_gets_one_more_try_alone(host, cells, sweep):  # noqa: F811
    host("cuda", 2)
    alone = []

    def train_with(variables, order):
        config = from_toml(order.toml)
        if FRACTION not in variables:
            alone.append((config.inner.batch_size, config.seed))
        if config.inner.batch_size == 4 and (FRACTION in variables or config.seed == 0):
            return store_crash(order, "RESOURCE_EXHAUSTED")
        return FINISHED

    results = sweep(train_with, {2: 4, 4: 4})
    assert sorted(alone) == [(4, seed) for seed in range(6)]
    assert [outcome_of(result) == CRASHED for result in results] == [
        (cell.config.inner.batch_size, cell.config.seed) == (4, 0) for cell in cells
    ]


@pytest.mark.parametrize(("device_gb", "on_host", "expected"), [(10, 99, 3), (10, 4, 2), (1, 99, 1)])
def test_runs_fit_on_the_device_and_on_the_host(host, monkeypatch, device_gb, on_host, expected):  # noqa: F811
    """A run has 2 GB for its step and a context of 0.6 GB, beside arrays that hardly count."""
    host("cuda", 2)
    monkeypatch.setattr(scheduler, "usable_cores", lambda: 64)
    set_free_memory(monkeypatch, on_host * WORKLOAD.footprint(1).host_bytes)
    assert runs_per_group(100, device_gb * 10**9) == expected


def test_the_check_of_a_run_reports_the_compilers_count(cells, monkeypatch, tmp_path):
    monkeypatch.setattr("workbench.training.preflight.memory.device_memory", lambda: LIMIT)
    monkeypatch.setattr(TrainStep, "measure_memory", lambda *_: 2 * 10**9)
    monkeypatch.setattr("workbench.virtual.train.prepare_process", lambda *_: None)  # this process has its threads
    sizes, limit = check_run(order_of(cells[0], tmp_path, ""))
    assert (sizes.step_bytes, limit) == (2 * 10**9, LIMIT)
