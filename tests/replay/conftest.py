from pathlib import Path

import pytest

from tests.replay import checkpointed
from tests.shared_runs import SharedRuns


@pytest.fixture(scope="session")
def late_run(corpus_path: Path, shared_runs: SharedRuns) -> Path:
    """Run with checkpoints, a kill, late merges and error feedback."""
    return shared_runs.copy("late", lambda out: checkpointed.train(corpus_path, out / "run", checkpointed.LATE)) / "run"


@pytest.fixture(scope="session")
def resumed_run(corpus_path: Path, shared_runs: SharedRuns) -> Path:
    """Run that returned to a checkpoint. Its checkpoints have no history, like those of earlier releases."""
    return shared_runs.copy("resumed", lambda out: checkpointed.train_and_go_back(corpus_path, out / "run")) / "run"
