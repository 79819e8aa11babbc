"""Tuning of optimisers and schedules that have a learning rate of their own, and of options that are momenta."""

from pathlib import Path
from typing import Any

import numpy as np
import optax
import pytest

import workbench as wb
from workbench.config import ConfigError
from workbench.sweeps.planning import plan_sweep
from workbench.sweeps.tuning import GridSearch

FACTORS = [0.5, 1.0, 2.0]


def with_option(*, lr=0.01):
    return optax.adam(lr)


def schedule(step):
    return 0.01 / (1 + step)


def outer_with_options(theta, delta, state, *, step_size=0.9, mu=0.9, beta=2.0):
    return theta - step_size * delta


def first_grids(tune: Any, **arguments: Any) -> list[dict[str, list[float]]]:
    searches = plan_sweep(tune=tune, seeds=1, **arguments).searches.values()
    return [search.grids for search in searches if isinstance(search, GridSearch)]


@pytest.mark.parametrize("tune", [True, ["inner.learning_rate"]], ids=str)
def test_each_arm_is_tuned_by_the_inner_rate_that_it_has(tune: Any) -> None:
    arms = {
        "built in": {"inner.learning_rate": 0.01},
        "finished": {"inner.optimizer": optax.adamw(3e-3)},
        "option": {"inner.optimizer": with_option},
        "schedule": {"inner.lr_schedule": schedule},
    }
    assert first_grids(tune, arms=arms, method="data_parallel") == [
        {"inner.learning_rate": [0.005, 0.01, 0.02]},
        {"inner.lr_scale": FACTORS},
        {"inner.optimizer.lr": [0.005, 0.01, 0.02]},
        {"inner.lr_scale": FACTORS},
    ]


def test_a_swept_factor_is_not_tuned_and_listed_rates_are_no_factors() -> None:
    finished = {"inner.optimizer": optax.adamw(3e-3)}
    grids = first_grids(True, settings={"inner.lr_scale": [0.1, 1.0]}, **finished)
    assert [list(side) for side in grids] == [["outer_learning_rate"]] * 2
    with pytest.raises(ConfigError):
        first_grids({"inner.learning_rate": [0.01, 0.1]}, settings={"merge": ["rda"]}, **finished)


@pytest.mark.parametrize(
    ("key", "settings", "grid"),
    [
        ("inner.beta1", {}, [0.8, 0.9, 0.95]),
        ("inner.optimizer.b1", {"inner.optimizer": "lion"}, [0.8, 0.9, 0.95]),
        ("codec.decay", {"codec": "chunk_topk"}, [0.9, 0.95, 0.975]),
        ("outer.momentum", {"outer": "delayed_nesterov"}, [0.0, 0.5, 0.75]),
        ("outer.mu", {"outer": outer_with_options}, [0.8, 0.9, 0.95]),
        ("outer.beta", {"outer": outer_with_options}, [1.0, 2.0, 4.0]),
        ("outer.step_size", {"outer": outer_with_options}, [0.45, 0.9, 1.8]),
    ],
)
def test_a_momentum_is_known_by_its_range(key: str, settings: dict[str, Any], grid: list[float]) -> None:
    assert first_grids([key], settings={"merge": ["rda"]}, **settings) == [{key: grid}]


def test_both_searches_keep_a_momentum_below_one() -> None:
    arguments: dict[str, Any] = {"tune": ["codec.decay"], "codec": "chunk_topk"}
    (grid,) = plan_sweep({"merge": ["rda"]}, **arguments).searches.values()
    (local,) = plan_sweep({"merge": ["rda"]}, search="local", **arguments).searches.values()
    for search in (grid, local):
        wider = search.widened({"codec.decay": 0.975})
        assert max(values["codec.decay"] for values, _ in wider.trials()) == 0.9875


def init(key):
    import jax

    return {"w": 0.1 * jax.random.normal(key, (8,))}


def loss(params, batch):
    inputs, targets = batch
    return ((inputs @ params["w"] - targets) ** 2).mean()


def regression(learning_rate: float) -> dict[str, Any]:
    """Return two methods on a linear regression. The outer momentum makes up for part of too low an inner rate."""
    random = np.random.default_rng(0)
    inputs = random.normal(size=(2048, 8)).astype(np.float32)
    targets = (inputs.sum(axis=1) + 0.5 * random.normal(size=2048)).astype(np.float32)
    arms = {
        "diloco": {"method": "diloco", "outer_learning_rate": 1.0, "outer_momentum": 0.4},
        "data parallel": {"method": "data_parallel"},
    }
    return {
        "arms": arms,
        "seeds": 3,
        "margin": 0.1,
        "model": (init, loss),
        "data": (inputs[:1536], targets[:1536]),
        "validation": (inputs[1536:], targets[1536:]),
        "inner.optimizer": optax.sgd(learning_rate),
        "learners": 2,
        "sync_interval": 4,
        "total_steps": 48,
        "tune": ["inner.learning_rate"],
    }


@pytest.mark.slow
@pytest.mark.usefixtures("one_worker")
def test_a_bad_rate_in_a_finished_optimiser_is_tuned_to_the_verdict_of_a_good_one(tmp_path: Path) -> None:
    bad_rate = 0.01
    good_rate = 0.05

    # An earlier release left such an optimiser alone. Its sweep still opens, and says what was not tuned.
    plan = plan_sweep(**regression(bad_rate))
    assert plan.released.searches == {}
    untuned = plan.released.run(tmp_path / "bad")
    stored = plan.read_results(tmp_path / "bad")
    np.testing.assert_array_equal(stored["val_loss"], untuned["val_loss"])
    assert stored["untuned"].sel(arm="data parallel").values.tolist() == ["inner.lr_scale"] * 3
    assert "untuned" in dict(wb.verdict(stored).caveats)

    from_bad = wb.sweep(out=tmp_path / "bad", **regression(bad_rate))
    from_good = wb.sweep(out=tmp_path / "good", **regression(good_rate))
    between = ("diloco", "data parallel")
    verdicts = [wb.verdict(results, between=between) for results in (untuned, from_bad, from_good)]
    assert verdicts[0].better == "diloco" and not verdicts[0].parity
    assert verdicts[1].parity and verdicts[2].parity
    assert verdicts[1].better == verdicts[2].better != "diloco"
    assert from_bad["untuned"].sel(arm="data parallel").values.tolist() == [""] * 3
    ratios = bad_rate * from_bad["tuned inner.lr_scale"] / (good_rate * from_good["tuned inner.lr_scale"])
    assert ratios.min() > 0.4 and ratios.max() < 2.5  # about one step of the grid
