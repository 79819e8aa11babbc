"""Sweeps in real worker processes: a failed run costs only itself."""

from pathlib import Path
from typing import Any

import pytest

import workbench as wb
from workbench.config import ConfigError

RULES = """
import os

def dies(v, w, state):
    os._exit(7)

def raises(v, w, state):
    raise ValueError("no")

def explodes(v, w, state):
    return 1e4 * (w @ v)
"""


@pytest.fixture
def small(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    monkeypatch.chdir(tmp_path)
    files = {"rules.py": RULES, "text.txt": "one two " * 4000}
    for name, text in files.items():
        Path(name).write_text(text, encoding="utf-8")
    return {
        "seeds": 1,
        "config": wb.RunConfig(learners=2, rounds=8, sync_interval=4, fragments=2, overlap=1, eval_batches=1),
        "model": {"layers": 1, "width": 16, "heads": 2, "kv_heads": 1, "mlp": 32, "context": 16},
        "inner.batch_size": 2,
        "data.path": "text.txt",
    }


def test_each_run_has_its_own_outcome(small: dict[str, Any]) -> None:
    rules = ["rules.py:dies", "rules.py:raises", "rules.py:explodes", "mean"]
    with pytest.warns(wb.PartFailedWarning, match="rules.py.*, in raises"):
        results = wb.sweep({"merge": rules}, **small).isel(seed=0)
    assert results["outcome"].values.tolist() == ["crashed", "crashed", "diverged", "finished"]
    assert results["val_loss"].notnull().values.tolist() == [False, False, False, True]
    assert wb.open_tape(results["run"].sel(merge="explodes").item()).wb.closed


def test_runs_without_an_end_refuse_the_sweep(small: dict[str, Any]) -> None:
    with pytest.raises(ConfigError) as refusal:
        wb.sweep({"merge": ["rda", "mean"]}, **{**small, "rounds": None})
    assert refusal.value.key == "rounds"


def test_a_run_that_cannot_start_refuses_the_sweep_before_any_trains(small: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match="100000"):
        wb.sweep({"model.seq_len": [16, 100_000]}, **small)
    assert not list(Path().glob("runs/sweep/*"))
