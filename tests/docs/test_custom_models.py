"""The examples of docs/extend/custom-models.md train from notebook cells, and replay without them."""

import json
import re
import subprocess
import sys

import numpy as np
import pytest

import workbench as wb
from tests.docs.blocks import ROOT, blocks

PAGE = ROOT / "docs" / "extend" / "custom-models.md"
NOTEBOOK = """
import json, sys
from IPython.core.interactiveshell import InteractiveShell
shell = InteractiveShell.instance()
for cell in json.load(sys.stdin):
    shell.run_cell(cell).raise_error()
"""


def test_the_check_against_a_plain_loop_holds_as_it_is_written(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    first, *others = (block.text for block in blocks(PAGE))
    (check,) = (text for text in others if "def net_from_key_0" in text)
    script = tmp_path / "check.py"  # a run stores the source of its model
    script.write_text("\n".join([first, "import optax, workbench as wb", check]), encoding="utf-8")
    names = {}
    exec(compile(script.read_text(encoding="utf-8"), str(script), "exec"), names)
    assert names["n"] == 10


@pytest.mark.usefixtures("real_processes")
def test_classes_of_other_cells_are_stored_with_the_run(tmp_path, monkeypatch):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    texts = [block.text for block in blocks(PAGE) if "import equinox" not in block.text]  # it is no dependency
    cells = [re.sub(r'out="runs/\w+"', r"\g<0>, rounds=24", cell) for text in texts for cell in text.split("\n\n\n")]
    # As many steps as the bigram model makes with its three tensors.
    cells = [cell.replace('out="runs/classifier"', 'out="runs/classifier", fragments=3') for cell in cells]
    subprocess.run([sys.executable, "-c", NOTEBOOK], input=json.dumps(cells), text=True, cwd=tmp_path, check=True)
    for name in ("bigram", "classifier"):
        tape = wb.open_tape(tmp_path / "runs" / name)
        losses = tape["evals"]["loss"].values
        assert losses[-1] < 0.8 * losses[0]
        assert wb.replay(tape, trust=True).bit_exact
    base, tuned = (wb.load_weights(tmp_path / "runs" / name).params for name in ("bigram", "lora"))
    assert all(np.array_equal(tuned[name], tensor) for name, tensor in base.items())
    assert [sum(tensor.size for tensor in params.values()) for params in (base, tuned)] == [34_304 - 1_280, 34_304]
    losses = wb.open_tape(tmp_path / "runs" / "lora")["evals"]["loss"].values
    assert losses[-1] < losses[0]
