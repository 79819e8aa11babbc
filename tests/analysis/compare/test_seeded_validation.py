"""Custom validation batches that depend on the seed: runs of different seeds do not pass as evaluated alike."""

from pathlib import Path

import numpy as np
import pytest

import workbench as wb
from workbench.config import RunConfig, load
from workbench.training.batches.custom_data import CustomLoader
from workbench.virtual.train import train_virtual

SMALL = {"learners": 2, "rounds": 30, "sync_interval": 3, "fragments": 1, "eval_every": 30, "eval_batches": 2}


def linear():
    def loss(params, batch):
        return ((batch @ params["w"] - batch.sum(axis=1)) ** 2).mean()

    return lambda key: {"w": np.zeros(4, np.float32)}, loss


def seeded(seed, learner, n):
    return np.random.default_rng([seed, learner + 1, n]).standard_normal((8, 4), np.float32)


def fixed(seed, learner, n):
    return seeded(0 if learner == -1 else seed, learner, n)


def only_seed_7(seed, learner, n):
    return seeded({7: 0}[seed], learner, n)


def config_of(data: str, seed: int) -> RunConfig:
    return load(**SMALL, seed=seed, model=f"{__file__}:linear", data=f"{__file__}:{data}")


@pytest.fixture(scope="module")
def runs(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """Runs by arm and seed."""
    folder = tmp_path_factory.mktemp("seeded")
    return {
        f"{arm}{seed}": train_virtual(
            config_of("seeded", seed).set(outer_learning_rate=rate), folder / f"{arm}{seed}"
        ).path
        for arm, rate in (("a", 0.5), ("b", 0.2))
        for seed in (0, 1)
    }


@pytest.mark.parametrize(
    ("data", "seed", "depends"),
    [("fixed", 0, False), ("fixed", 3, False), ("seeded", 0, True), ("seeded", 3, True), ("only_seed_7", 7, True)],
)
def test_a_run_finds_out_whether_its_validation_batches_depend_on_the_seed(data, seed, depends) -> None:
    assert CustomLoader(config_of(data, seed)).validation_depends_on_seed() == depends


@pytest.mark.parametrize(
    ("names", "is_equal", "has_caveat"),
    [
        ("a1 b1", True, False),
        ("a0 b1", False, True),
        ("a0 a1", False, False),
        ("a0 a1 b1 b0", False, False),
        ("a0 a1 b1", False, False),  # only seed 1 counts
    ],
)
def test_configurations_compare_only_seed_by_seed(runs, names, is_equal, has_caveat) -> None:
    comparison = wb.compare(*(runs[name] for name in names.split()))
    assert comparison.held["yardstick"]["equal"] is is_equal
    assert ("validation_by_seed" in dict(comparison.caveats)) == has_caveat
    assert (comparison.contest is None) == (has_caveat or "b" not in names)
