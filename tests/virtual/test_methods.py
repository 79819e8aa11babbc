"""Methods by name: their limit cases give the same weights, with real gradients in virtual time."""

from functools import cache
from typing import Any

import numpy as np
import pytest

from tests.virtual.worlds import SECOND, contributors, finished, of_kind, world_of
from workbench.config import DataConfig, ModelConfig, RunConfig
from workbench.config.differences import diff
from workbench.config.keys import flatten
from workbench.config.load import load
from workbench.config.methods import METHODS, method_of
from workbench.datasets import open_text
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.training.program import TrainingProgram
from workbench.virtual.jax_backend import JaxBackend

TOLERANCE = 2e-6
SMALL: dict[str, Any] = {
    "learners": 3,
    "rounds": 24,
    "sync_interval": 4,
    "fragments": 4,
    "eval_every": 0,
    "model": ModelConfig(layers=1, width=16, heads=2, kv_heads=1, mlp=32, seq_len=16),
    "inner.batch_size": 2,
    "inner.warmup_steps": 2,
    "virtual.step_model": "fixed",
}
PLAIN = {
    "inner.optimizer": "sgd",
    "inner.learning_rate": 0.5,
    "inner.lr_schedule": "constant",
    "inner.max_grad_norm": 0.0,
}
"""Gradient descent without memory."""


@pytest.fixture(scope="module")
def base(tmp_path_factory: pytest.TempPathFactory) -> RunConfig:
    path = tmp_path_factory.mktemp("text") / "bytes.bin"
    path.write_bytes(np.random.default_rng(0).choice([32, 97, 101, 116], 20_000).astype(np.uint8).tobytes())
    return load(**SMALL).set(data=DataConfig(source="path", path=str(path)))


@cache
def weights(config: RunConfig) -> np.ndarray:
    """Committed weights at the end of a run, all of them in one row."""
    numbers = JaxBackend(config, TrainingProgram(config, open_text(config.data)))
    finished(world_of(config, arithmetic=numbers))
    return np.sort(np.concatenate(numbers.current))  # other fragments hold them in another order


def test_streaming_with_one_fragment_and_no_overlap_is_diloco(base: RunConfig) -> None:
    streaming = base.set(method="streaming_diloco", fragments=1, overlap=0)
    diloco = base.set(method="diloco")
    assert set(diff(streaming, diloco)) == {"fold_at", "capture_at"}
    assert (weights(streaming) == weights(diloco)).all()


def test_diloco_with_outer_rate_1_and_no_momentum_is_local_sgd(base: RunConfig) -> None:
    diloco = base.set(method="diloco", outer_learning_rate=1.0, outer_momentum=0.0)
    assert (weights(diloco) == weights(base.set(method="local_sgd"))).all()
    assert (weights(diloco) != weights(base.set(method="diloco"))).any()


@pytest.mark.parametrize("averaged", [{"method": "local_sgd", "sync_interval": 1}, {"method": "local_adam"}], ids=str)
def test_averaging_after_each_step_of_plain_descent_is_data_parallel(base: RunConfig, averaged: dict[str, Any]) -> None:
    config = base.set(PLAIN)
    parallel = weights(config.set(method="data_parallel"))
    assert np.abs(weights(config.set(averaged)) - parallel).max() < TOLERANCE
    assert np.abs(weights(config.set(method="local_sgd")) - parallel).max() > 100 * TOLERANCE


@pytest.mark.parametrize("overlap", [0, 1])
def test_decoupled_with_all_learners_equally_fast_is_streaming(base: RunConfig, overlap: int) -> None:
    """A lead makes them begin together; with an overlap of 1 it never delays them afterwards."""
    decoupled = base.set(method="decoupled", quorum=3, merge="mean", weights="uniform", overlap=overlap, lead=overlap)
    streaming = base.set(method="streaming_diloco", overlap=overlap, fold_alpha=0.0)
    assert (weights(decoupled) == weights(streaming)).all()


@pytest.mark.parametrize("name", METHODS)
def test_each_method_makes_as_many_steps_on_as_many_tokens(base: RunConfig, name: str) -> None:
    config = base.set(method=name)
    assert method_of(flatten(config)) == name
    merges = config.learners / config.quorum if config.pace == "arrivals" else 1
    rounding = config.sync_interval if merges % 1 else 0
    assert config.rounds * config.sync_interval / config.fragments == pytest.approx(base.rounds * merges, abs=rounding)
    assert config.learners * config.inner.batch_size == base.learners * base.inner.batch_size


def test_without_a_learner_a_baseline_goes_on_unless_its_quorum_is_all(base: RunConfig) -> None:
    killed = [Fault("kill", SECOND, learner=1, for_ns=SECOND)]
    names = ("elastic_data_parallel", "local_sgd", "diloco", "streaming_diloco", "muloco", "sparseloco")
    for settings in [*({"method": name} for name in names), {"method": "local_sgd", "quorum": 3}]:
        world = finished(world_of(base.set(settings, rounds=20), killed))
        times = [record.time_ns / SECOND for record in of_kind(world, Kind.MERGED)]
        goes_on = "quorum" not in settings
        assert ([0, 2] in contributors(world)) == goes_on, settings
        assert (max(np.diff(times)) < 1) == goes_on, settings


@pytest.mark.parametrize("name", ["diloco", "streaming_diloco"])
@pytest.mark.parametrize(
    "lag", [{"virtual.slow": (1, 1, 40)}, {"virtual.far_s": (0, 0, 0.3), "topology": "star"}], ids=str
)
def test_a_baseline_waits_for_a_slow_or_far_learner(base: RunConfig, name: str, lag: dict[str, Any]) -> None:
    world = finished(world_of(base.set(lag, method=name)))
    assert {tuple(learners) for learners in contributors(world)} == {(0, 1, 2)}
