"""The state of a learner over two hosts: what of it travels."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack

import numpy as np
import pytest

from tests.engine.real_runs import GUARD_S
from tests.training.devices.test_mesh import SOON
from workbench.host.compile_cache import jax_settings
from workbench.training.checkpoints.checkpoint_files import write_checkpoint

pytestmark = pytest.mark.usefixtures("real_processes")


def report_of_two_hosts(port, folder):
    """Run `two_hosts`, each host with a compile cache of its own in the folder."""
    with ExitStack() as stack:
        processes = []
        for number in "01":
            words = [sys.executable, "-m", "tests.engine.remote.two_hosts", number, f"tcp://127.0.0.1:{port}", folder]
            cache = {name.upper(): str(value) for name, value in jax_settings(folder / f"cache-{number}").items()}
            process = subprocess.Popen(words, stdout=subprocess.PIPE, env={**os.environ, **cache, "XLA_FLAGS": SOON})
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        outputs = [process.communicate(timeout=2 * GUARD_S)[0] for process in processes]
    assert [process.returncode for process in processes] == [0, 0]
    return json.loads(outputs[0])


def test_a_host_gets_only_what_it_cannot_make_also_after_an_earlier_run_has_filled_a_compile_cache(port, tmp_path):
    write_checkpoint(tmp_path, 1, {"snapshot": 1}, {"L0": {"parameters/0": np.arange(3, dtype=np.float32)}})
    report = report_of_two_hosts(port, tmp_path)
    assert report_of_two_hosts(port, tmp_path) == report
    assert report["warm_up"] == report["steps"] == [0, 0]
    assert report["start"] == [report["params"], 0]
    assert report["adoption"] == [report["params"], report["matrices"] // 2 + report["vectors"]]
    assert report["same_bits"] == [False, True]
    assert report["read"] == [0, 1, 2]
