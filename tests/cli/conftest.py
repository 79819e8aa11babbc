"""Stand-ins for the work behind the verbs, and one small real run that all tests share."""

import json
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from tests.shared_runs import SharedRuns
from workbench.cli.main import main

SMALL = (
    "model.layers=1",
    "model.width=16",
    "model.heads=2",
    "model.kv_heads=1",
    "model.mlp=32",
    "model.seq_len=16",
    "inner.batch_size=2",
    "sync_interval=6",
    "fragments=6",
    "eval_every=10",
    "eval_batches=1",
    "data.files=all",
)
SCENARIO = """
fault = [
    { kind = "kill", learner = 1, at_s = 1.5, down_s = 1.0 },
    { kind = "stall", learner = 2, at_s = 3.0, for_s = 1.5 },
    { kind = "nan", learner = 0, at_s = 4.0 },
    { kind = "kill", learner = 1, at_s = 1.8, down_s = 1.0 },
    { kind = "kill_syncer", at_s = 6.0, for_s = 0.5 },
]
"""


@pytest.fixture
def stand_in(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Put a module of the given names in the place of another."""

    def put(module: str, **names: Any) -> None:
        fake = ModuleType(module)
        vars(fake).update(names)
        monkeypatch.setitem(sys.modules, module, fake)

    return put


@pytest.fixture(scope="session")
def small_words(corpus_path: Path) -> list[str]:
    """Flags of a run that takes seconds: a tiny model on a text in which the next byte follows from the last."""
    return ["--clock", "virtual", *(word for key in SMALL for word in ("--set", key)), "--data", str(corpus_path)]


@pytest.fixture(scope="session")
def small_run(small_words: list[str], shared_runs: SharedRuns) -> Path:
    """Folder of a real run of three learners with faults of several kinds."""

    def train(folder: Path) -> None:
        faults = folder / "faults.toml"
        faults.write_text(SCENARIO, encoding="utf-8")
        words = ["--set", "learners=3", "--set", "quorum=2", "--set", "rounds=60", "--faults", str(faults)]
        assert main(["train", *small_words, *words, "--out", str(folder / "run")]) == 0

    return shared_runs.copy("small", train) / "run"


@pytest.fixture
def run_json(capsys: pytest.CaptureFixture[str]) -> Callable[..., dict[str, Any]]:
    """Run a verb with --json and return what it printed; its exit code must be as expected."""

    def run(*words: str, code: int = 0) -> dict[str, Any]:
        capsys.readouterr()
        assert main([*words, "--json"]) == code
        report: dict[str, Any] = json.loads(capsys.readouterr().out)
        return report

    return run
