"""Calls in a process whose ``JAX_PLATFORMS`` names a platform that JAX cannot start."""

import os
import subprocess
import sys

WORK_ON_THE_CPU = """
import jax
from workbench.config import RunConfig
from workbench.training.devices.environment import device_used
from workbench.training.devices.process_setup import REPLAY, prepare_process
from workbench.utils.call_scope import call_scope

with call_scope():
    prepare_process(RunConfig(), REPLAY, recorded=[{"device_kind": "cpu"}])
    print(jax.default_backend())

print(device_used())
"""


def test_a_run_of_the_cpu_is_replayed_there_and_leaves_no_backend():
    environment = os.environ | {"JAX_PLATFORMS": "cdua"}
    done = subprocess.run([sys.executable, "-c", WORK_ON_THE_CPU], env=environment, capture_output=True, text=True)
    assert done.stdout.split() == ["cpu", "False"], done.stderr
