"""The loss decides, not the merged share: `lab-4` over five paired seeds. With ``-s`` the losses are printed."""

import random
from statistics import fmean

import pytest

import workbench as wb
from workbench.analysis.reports import overview

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

SEEDS = range(5)
COMMON = {"virtual.jitter": 0.01, "eval_every": 10**6, "eval_batches": 8, "checkpoint_every": 0}
NARROW_LINKS = [
    {"kind": "bandwidth", "learner": learner, "at_s": 0, "for_s": 0, "bytes_per_s": 60_000} for learner in (2, 3)
]
"""Two links with 70 % of the bandwidth that they need."""


def train(folder, values, faults=()):
    """Return the mean validation loss over the seeds, and the advice of the last run."""
    losses = []
    for seed in SEEDS:
        config = wb.preset("lab-4").set(COMMON | values, seed=seed)
        rng = random.Random(seed)
        new_phases = [
            {"kind": "stall", "learner": learner, "at_s": 1, "for_s": rng.uniform(0.1, 0.4)}
            for learner in range(1, config.learners)
        ]
        tape = wb.train_virtual(config, folder / str(seed), [*new_phases, *faults]).tape
        losses.append(tape.wb.summary()["val_loss_last"])
    print(f"{folder.name}: {fmean(losses):.3f} with {values}")
    rows = overview(tape)["incidents"]["lost_work"]
    return fmean(losses), {key: value for row in rows for key, value in row["settings"].items()}


def test_four_learners_with_long_rounds_beat_two_with_short_ones(tmp_path):
    four, _ = train(tmp_path / "long rounds", {"virtual.delay_s": 0.017, "virtual.merge_s": 0.136})
    two, _ = train(tmp_path / "two learners", {"learners": 2})
    assert four < two


def test_the_advice_on_narrow_links_regains_the_loss(tmp_path):
    healthy, _ = train(tmp_path / "healthy", {})
    narrow, advice = train(tmp_path / "narrow", {}, NARROW_LINKS)
    advised, further_advice = train(tmp_path / "advised", advice, NARROW_LINKS)
    assert narrow - advised >= 0.8 * (narrow - healthy) > 0
    assert further_advice == {}


@pytest.mark.parametrize("far_s", [0.4, 1.4])
def test_the_advice_on_far_links_lowers_the_loss(tmp_path, far_s):
    values = {"virtual.far_s": (0, 0, far_s, far_s), "heartbeat_limit_s": 10}
    far, advice = train(tmp_path / "far", values)
    advised, _ = train(tmp_path / "advised", values | advice)
    assert advised < far
