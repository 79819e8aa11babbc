"""No worker outlives an effect whose process is killed."""

import subprocess
import sys
from contextlib import suppress

import psutil
import pytest

import workbench as wb
from tests.engine.real_runs import is_alive, tiny, until

# An arm that never ends: a worker that had finished its arm would leave anyway, since nobody takes the result.
ENDLESS_EFFECT = """
import importlib, os, pathlib, sys, time
import workbench as wb


def endless_merge(v, w, state):
    if os.environ["EFFECT_PID"] != str(os.getpid()):
        pathlib.Path("merging").touch()
        time.sleep(10**6)
    return w @ v, state


os.environ["EFFECT_PID"] = str(os.getpid())
for name in ("effects.workers", "host.worker_pool", "training.devices.scheduler"):
    importlib.import_module(f"workbench.{name}").usable_cores = lambda: 2  # on one core an effect has no workers
wb.effect("run", merge=endless_merge, pairs=2)
"""


@pytest.mark.usefixtures("real_processes")
def test_the_workers_of_an_effect_end_with_its_killed_process(tmp_path):
    wb.train_virtual(tiny(learners=2, rounds=6, eval_every=3, **{"machine.call_limit_s": 0}), tmp_path / "run")
    (tmp_path / "effect.py").write_text(ENDLESS_EFFECT)
    workers = []
    with subprocess.Popen([sys.executable, "effect.py"], cwd=tmp_path) as parent:
        try:
            until(lambda: (tmp_path / "merging").exists() or parent.poll() is not None, "a worker is in its arm")
            workers = psutil.Process(parent.pid).children(recursive=True)
            assert workers
            parent.kill()
            until(lambda: not any(is_alive(worker.pid) for worker in workers), "all workers have ended")
        finally:
            parent.kill()
            for worker in workers:
                with suppress(psutil.NoSuchProcess):
                    worker.kill()
