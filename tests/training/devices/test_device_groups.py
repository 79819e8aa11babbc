"""Virtual learners on several devices, which XLA makes of one CPU in a new interpreter."""

import os
import subprocess
import sys
from pathlib import Path
from unittest import mock

import jax
import numpy as np
import pytest

import workbench as wb
from tests.replay.runs import FAULTS, SECOND, config_of
from workbench.faults.kinds import Fault, FaultPlan
from workbench.host.cores import size_of
from workbench.training.jax_trainer import JaxTrainer
from workbench.training.program import TrainingProgram

MESH = "data=2"


@pytest.mark.usefixtures("real_processes")
def test_learners_spread_over_the_devices_and_compute_the_same_bits(tmp_path):
    flags = f"{os.environ.get('XLA_FLAGS', '')} --xla_force_host_platform_device_count={2 * size_of(MESH)}"
    command = [sys.executable, "-m", "tests.training.devices.test_device_groups", str(tmp_path)]
    subprocess.run(command, env=os.environ | {"XLA_FLAGS": flags}, cwd=Path(__file__).parents[3], check=True)


def compare(folder):
    devices = jax.devices()
    size = size_of(MESH)
    (folder / "text.bin").write_bytes(np.arange(20_000).astype(np.uint8).tobytes())
    settings = {"inner.mesh": MESH, "inner.donate": "always", "rounds": 40, "checkpoint_every": 7}
    config = config_of(folder / "text.bin").set(settings)
    faults = FaultPlan((*FAULTS, Fault("scale", SECOND // 2, learner=1, factor=1.5, part="gradient")))
    places = set()
    step = JaxTrainer.step

    def watched_step(trainer, *arguments):
        result = step(trainer, *arguments)
        for leaf in jax.tree.leaves((trainer.params, trainer._opt_state)):
            places.add((trainer._learner, frozenset(leaf.devices())))
        return result

    def digests(out):
        run = wb.train_virtual(config, out / "run", faults)
        wb.what_if(run.path, outer_learning_rate=0.1, from_round=20, out=out / "child")
        return run.digest, wb.open_tape(out / "child")["merges"]["digest"].values.tolist()

    with mock.patch.object(TrainingProgram, "device_groups", [devices[:size]]):
        expected = digests(folder / "together")
    with mock.patch.object(JaxTrainer, "step", watched_step):
        assert digests(folder / "spread") == expected
        assert wb.replay(folder / "together" / "run").report.bit_exact
    assert places == {(0, frozenset(devices[:size])), (1, frozenset(devices[size:])), (2, frozenset(devices[:size]))}


if __name__ == "__main__":
    compare(Path(sys.argv[1]))
