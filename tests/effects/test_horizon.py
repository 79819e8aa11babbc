"""A short look can have the wrong sign: a table of docs/results/what-if-errors.md, which ``pytest -s`` prints."""

import pytest

import workbench as wb
from workbench.analysis.statistics import mean_interval
from workbench.sweeps.paper.corpus import DICTIONARY, write_corpus

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

MODEL = {"layers": 1, "width": 32, "heads": 2, "kv_heads": 1, "mlp": 64, "seq_len": 16, "vocab": 32}
TRAINING = {"learners": 4, "fragments": 4, "sync_interval": 12, "rounds": 200, "checkpoint_every": 50}
FORK = 60
HORIZONS = (4, 16, 32, 64, 140)


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    folder = tmp_path_factory.mktemp("horizon")
    write_corpus(DICTIONARY, folder / "corpus")
    config = wb.RunConfig().set({f"model.{key}": value for key, value in MODEL.items()} | TRAINING)
    config = config.set(learning_rate=0.01, warmup_steps=10, eval_every=4, eval_batches=4, eval_batch=64)
    return wb.train_virtual(config, folder / "run", data=folder / "corpus").path


@pytest.mark.parametrize(
    ("change", "signs"),
    [
        ({"grace": "none"}, {16: 1, 64: 1, 140: 1}),
        ({"merge": "mean"}, {4: -1, 16: -1, 140: 1}),
        ({"outer_learning_rate": 0.15}, {64: 1, 140: 1}),
    ],
)
def test_signs_over_the_horizon(run, change, signs):
    effect = wb.effect(run, change, from_round=3 * FORK)
    intervals = {n: mean_interval(effect["loss_difference"].sel(merge=FORK + n).values.tolist()) for n in HORIZONS}
    print(change, *(f"{mean:+.3f} ± {high - mean:.3f}" for mean, _, high in intervals.values()), effect, sep=" | ")
    assert {n: (intervals[n][1] > 0) - (intervals[n][2] < 0) for n in signs} == signs
