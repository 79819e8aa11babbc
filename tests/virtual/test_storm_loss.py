"""Cost of a storm in validation loss: three pairs of runs with real gradients, in virtual time."""

from pathlib import Path

import pytest

import workbench as wb
from tests import storm_checks
from workbench.config import RunConfig
from workbench.faults.kinds import NO_FAULTS, FaultPlan
from workbench.faults.scenario import load_faults
from workbench.protocol.records import Record
from workbench.tape.journal.file import read_journal
from workbench.virtual.train import train_virtual

PAIRS = 3
SHORT = {
    "model.layers": 1,
    "model.width": 32,
    "model.mlp": 64,
    "model.seq_len": 32,
    "inner.batch_size": 4,
    "virtual.step_s": 0.6,
    "rounds": 450,
    "eval_every": 25,
    "checkpoint_every_s": 0.0,
}
"""So that the five minutes of the storm are some 500 steps of each learner."""


def trained(folder: Path, config: RunConfig, plan: FaultPlan) -> list[Record]:
    return read_journal(train_virtual(config, folder, plan).path / "journal").records


@pytest.mark.slow
@pytest.mark.timeout(3600)
def test_at_equal_merged_tokens_a_storm_costs_no_more_loss_than_another_seed(tmp_path: Path) -> None:
    calm = []
    stormy = []
    for seed in range(PAIRS):
        config = wb.preset("storm").set({**SHORT, "seed": seed})
        calm.append(trained(tmp_path / f"calm-{seed}", config, NO_FAULTS))
        stormy.append(trained(tmp_path / f"storm-{seed}", config, load_faults(storm_checks.STORM, config)))
    loss_gap = storm_checks.losses_at_equal_tokens(calm, stormy)
    print(loss_gap)
    loss_gap.assert_storm_within_spread()
