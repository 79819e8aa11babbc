"""Samples of what a release stores beside plain runs, and what its public functions read from them.

`freeze.py` calls `write` and the `READERS` with the release's code. `test_frozen_samples.py` calls the readers with
today's. Both work in the folder of the runs.
"""

import os
import shutil
import sys
from pathlib import Path
from unittest import mock

import workbench as wb

SCRIPT = Path(__file__).parents[1] / "scripts" / "regression.py"
KILL = [{"kind": "kill", "learner": 1, "at_merge": 3, "down_s": 0.1}]


def path_with_this_python():
    """Return a PATH on which the stored command's ``python`` is this interpreter."""
    return f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"


def tiny_slices():
    """Return a context in which a short tape has several slices, and so stores extents; a long one takes 5 MB."""
    return mock.patch("workbench.tape.slices.columns.rows_per_slice", return_value=97)


def write(small):
    """Write the samples beside the runs ``faults`` and ``update_codec``; return the names of those that replay."""
    shutil.copy(SCRIPT, "train.py")
    os.environ["PATH"] = path_with_this_python()
    settings = {"learners": 2, "fragments": 3, "sync_interval": 3, "rounds": 12, "checkpoint_every": 4}
    wb.train_virtual(out="script", script=["python", "train.py"], faults=KILL, **settings)
    wb.what_if("faults", {"merge": "mean"}, from_round=10, out="what_if_merge")
    wb.what_if("faults", without=["kill"], out="what_if_kill")
    wb.open_tape("update_codec").wb.usefulness(loss=True)
    wb.evaluate("update_codec", at=[9, 11])
    config = wb.RunConfig().set({**small, "rounds": 8, "data.files": "all"})
    wb.sweep({"merge": ["rda", "mean"]}, seeds=1, config=config, out="sweep")
    with tiny_slices():
        wb.simulate_tape(wb.Cluster(learners=2), "sliced", rounds=20)
    assert "extents" in wb.open_tape("sliced").encoding
    return ["script", "what_if_merge", "what_if_kill"]


def values_of(dataset):
    return {str(name): variable.values.tolist() for name, variable in dataset.variables.items()}


def read_what_if():
    tape = wb.open_tape("what_if_kill")
    return {"parent": tape.attrs["parent"], "marks": tape.wb.marks().values.tolist()}


READERS = {
    "what_if": read_what_if,
    "loss_gains": lambda: values_of(wb.open_tape("update_codec").wb.usefulness(loss=True)),
    "evaluations": lambda: values_of(wb.open_tape("update_codec").wb.validation_curve()),
    "sweep": lambda: values_of(wb.open_runs("sweep")),
}
