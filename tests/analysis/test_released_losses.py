"""A run that the first release made: its losses stay what they were, and say what they were measured on.

``released.tar.xz`` holds its configuration, its journal and the figures that the release gave (``told.json``).
"""

import json
import tarfile
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import workbench as wb

BATCH = 4
BATCHES = 3


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Its folder, beside the text that it was trained on."""
    with tarfile.open(Path(__file__).parent / "released.tar.xz") as stored:
        stored.extractall(tmp_path, filter="data")
    (tmp_path / "counting.bin").write_bytes(np.arange(20_000, dtype=np.int64).astype(np.uint8).tobytes())
    monkeypatch.chdir(tmp_path)
    return tmp_path / "released"


def test_figures_that_were_right_are_the_same(run: Path) -> None:
    released: dict[str, Any] = json.loads((run / "told.json").read_text(encoding="utf-8"))
    tape = wb.open_tape(run)
    summary = tape.wb.summary()
    efficiency = tape.wb.efficiency()
    for name in ("merges", "rounds", "tokens_processed", "tokens_merged", "val_loss_first", "val_loss_last", "time_s"):
        assert summary[name] == pytest.approx(released["summary"][name]), name
    for name in ("loss", "tokens_processed", "tokens_merged", "merges", "rounds"):
        assert efficiency[name].values.tolist() == released["efficiency"][name], name
    validation_set = tape.wb.validation_set()
    assert (validation_set.sequences, validation_set.context, validation_set.text_bytes) == (BATCH * BATCHES, 16, 1000)
