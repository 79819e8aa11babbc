"""A run small enough to compile in a second, and what is built from it."""

from pathlib import Path

import numpy as np
import pytest

from workbench.config import DataConfig, InnerConfig, ModelConfig, RunConfig
from workbench.datasets import Corpus, open_text
from workbench.training.learner_arithmetic import LearnerArithmetic
from workbench.training.program import TrainingProgram
from workbench.training.tensors.initial_weights import initial_weights

SMALL = ModelConfig(layers=1, width=16, heads=2, kv_heads=1, mlp=32, seq_len=16)


@pytest.fixture(scope="session")
def corpus_path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """File in which the next byte follows from the one before it."""
    path = tmp_path_factory.mktemp("text") / "counting.bin"
    path.write_bytes(np.arange(20_000, dtype=np.int64).astype(np.uint8).tobytes())
    return path


@pytest.fixture(scope="session")
def config(corpus_path: Path) -> RunConfig:
    return RunConfig(
        learners=2,
        rounds=40,
        sync_interval=4,
        fragments=4,
        eval_batches=2,
        model=SMALL,
        data=DataConfig(source="path", path=str(corpus_path), files="all"),
        inner=InnerConfig(batch_size=2, warmup_steps=5, learning_rate=1e-2),
    )


@pytest.fixture(scope="session")
def corpus(config: RunConfig) -> Corpus:
    return open_text(config.data)


@pytest.fixture(scope="session")
def program(config: RunConfig, corpus: Corpus) -> TrainingProgram:
    return TrainingProgram(config, corpus)


@pytest.fixture
def arithmetic(config: RunConfig, program: TrainingProgram) -> LearnerArithmetic:
    learner = LearnerArithmetic(config, 0, program, program.fragmentation)
    learner.state.load(initial_weights(config))
    return learner
