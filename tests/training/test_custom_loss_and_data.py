"""A model and batches of one's own, in virtual time and in replay."""

from pathlib import Path
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from tests.replay.runs import live, replayed
from workbench.config import ConfigError, InnerConfig, RunConfig, load
from workbench.faults.kinds import Fault
from workbench.models.building import initial_values, manifest
from workbench.protocol.records import Kind
from workbench.virtual.train import train_virtual

SECOND = 10**9


def net(*, width: int = 8) -> Any:
    def init(key: Any) -> Any:
        hidden_key, two = jax.random.split(key)
        return {
            "hidden": {"w": jax.random.normal(hidden_key, (4, width)), "b": jnp.zeros(width)},
            "out": jax.random.normal(two, (width,)),
        }

    def loss(params: Any, batch: Any) -> Any:
        x, y = batch
        hidden = jnp.tanh(x @ params["hidden"]["w"] + params["hidden"]["b"])
        error = jnp.mean((hidden @ params["out"] - y) ** 2)
        return error, {"error": error}

    return init, loss


def waves(seed: int, learner: int, n: int) -> Any:
    rng = np.random.default_rng([seed, learner + 1, n])
    x = rng.standard_normal((16, 4), np.float32)
    return x, np.sin(x.sum(1))


def init(key: Any) -> Any:
    return [jnp.ones(3)]


def loss(params: Any, batch: Any) -> Any:
    return jnp.sum(params[0] ** 2)


def config_of(**settings: Any) -> RunConfig:
    small: dict[str, Any] = {"learners": 2, "rounds": 60, "sync_interval": 3, "fragments": 3, "eval_every": 20}
    small |= {"eval_batches": 4, "inner": InnerConfig(learning_rate=0.05, warmup_steps=1, lr_schedule="constant")}
    return load(**{**small, **settings})


def test_a_custom_model_learns_and_replays_bit_for_bit(corpus_path: Path) -> None:
    config = config_of(model=net, data=waves, **{"model.custom.width": 16})
    assert [(t.name, t.shape) for t in manifest(config.model)] == [
        ("hidden.b", (16,)),
        ("hidden.w", (4, 16)),
        ("out", (16,)),
    ]
    run = live(config, [Fault("kill", SECOND, learner=1, for_ns=SECOND // 5)])
    losses = [record.value for record in run.records if record.kind == Kind.STEP_ENDED]
    assert np.mean(losses[-10:]) < 0.5 * np.mean(losses[:10])
    evaluated = [record.value for record in run.records if record.kind == Kind.EVALUATED]
    assert evaluated[-1] < 0.5 * evaluated[0]
    assert replayed(run).verify().final_digest == run.digest


def test_two_functions_are_a_model() -> None:
    config = config_of(model=(init, loss), fragments=1)
    assert {name: value.tolist() for name, value in initial_values(config.model, 1).items()} == {"0": [1.0, 1.0, 1.0]}


def test_a_model_that_begins_with_nan_is_refused_by_name(tmp_path: Path) -> None:
    def spoilt(*, width: int = 4) -> Any:
        return lambda key: {"w": jnp.ones(width)}, lambda params, batch: jnp.log(-params["w"]).sum()

    with pytest.raises(ConfigError, match=r"spoilt.*loss of nan"):
        train_virtual(config_of(model=spoilt, data=waves, fragments=1), tmp_path / "run")
    assert not (tmp_path / "run").exists()


def test_a_loss_or_data_that_fail_are_refused_by_name_and_line(tmp_path: Path) -> None:
    def unfit(*, width: int = 4) -> Any:
        def loss(params: Any, batch: Any) -> Any:
            x, _y, _z = batch
            return (params["w"] * x).sum()

        return lambda key: {"w": jnp.ones(width)}, loss

    def gone(seed: int, learner: int, n: int) -> Any:
        return {}["gone"]

    for data, message in (
        (waves, r"unfit, line \d+: ValueError: not enough values"),
        (gone, r"gone, line \d+: KeyError"),
    ):
        with pytest.raises(ConfigError, match=message):
            train_virtual(config_of(model=unfit, data=data, fragments=1), tmp_path / "run")


def test_a_function_that_gives_no_model_is_refused() -> None:
    with pytest.raises(ConfigError, match=r"waves.*not a model: TypeError"):
        manifest(config_of(model=waves).model)
