"""Equivalents against runs that are planned shorter: a table of docs/results/what-if-errors.md.

``pytest -s`` prints it.
"""

import numpy as np
import pytest

import workbench as wb

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]

KILL = {"kind": "kill", "learner": 2, "at_s": 10, "down_s": 30}
# The calibration has none of these seeds, and none of the shorter lengths.
SEEDS = (1, 2, 3)
LENGTHS = (160, 140, 96)


def end_of(config, folder):
    curve = wb.train_virtual(config.set(eval_every=config.rounds), folder).tape.wb.efficiency()
    return curve["loss"].values[-1], curve["tokens_processed"].values[-1]


@pytest.mark.parametrize("schedule", ["cosine", "wsd"])
def test_an_equivalent_is_within_a_factor_of_the_truth(schedule, tmp_path, one_worker):
    config = wb.preset("lab-4").set({"inner.lr_schedule": schedule, "checkpoint_every": 0})
    run = wb.train_virtual(config, tmp_path / "killed", [KILL]).path
    effects = [wb.effect(run, without="kill"), wb.effect(run, grace="none", pairs=3)]
    print(*effects, sep="\n")
    ends = [
        [end_of(config.set(seed=seed, rounds=rounds), tmp_path / f"{seed}-{rounds}") for seed in SEEDS]
        for rounds in LENGTHS
    ]
    losses, tokens = np.mean(ends, axis=1).T
    for effect in effects:
        cost = abs(effect.interval[0])
        truth = tokens[0] - np.interp(losses[0] + cost, losses, tokens, right=np.nan)
        equivalent = abs(effect["equivalent_tokens"].item())
        on_the_curve = abs(effect["difference_in_tokens"].mean().item())
        shares = (f"{count / tokens[0]:.1%}" for count in (truth, equivalent, on_the_curve))
        print(schedule, effect["change"].item(), f"{cost:.3f}", *shares, sep=" | ")
        assert 1 / 1.5 < equivalent / truth < 1.5
        assert "equivalent" in repr(effect)
