"""Logs as people write them in their own scripts: tables of pandas, and validation losses apart from the others."""

import json

import numpy as np
import pandas as pd
import pytest
from tensorboardX import SummaryWriter

import workbench as wb
from workbench.importers.api import import_logs
from workbench.importers.detect_fields import recognise
from workbench.importers.field_map import find_logs
from workbench.importers.ordering import LogLines
from workbench.importers.parsers import open_log
from workbench.importers.validate import read_log
from workbench.tape import TapeError

TRAINING = {1: 4.0, 2: 3.5, 3: 3.25, 4: 3.0}
VALIDATION = {2: 5.0, 4: 4.5}
START_S = 1.79e9


def table(losses):
    return pd.DataFrame({"step": list(losses), "loss": list(losses.values())})


def read_losses(path):
    """Return the training losses and the validation losses of a log, by step."""
    log = open_log(path)
    lines = LogLines()
    read_log(log, 0, recognise(log).log_map, "a", lines)
    lines.close()
    columns = lines.columns
    return tuple(
        dict(zip(columns["step"][columns[has]].tolist(), columns[name][columns[has]].tolist(), strict=True))
        for name, has in (("loss", "has_loss"), ("val_loss", "evaluated"))
    )


def write_events(folder, tag, losses, suffix=""):
    with SummaryWriter(str(folder), filename_suffix=suffix) as writer:
        for step, loss in losses.items():
            writer.add_scalar(tag, loss, step, walltime=START_S + step + (losses is VALIDATION) / 2)


@pytest.mark.parametrize(
    "text",
    [
        table(TRAINING).to_csv(),
        table(TRAINING).to_csv(sep=";", decimal=","),
        ",Values\n" + table(TRAINING).to_csv(index=False),
        table(TRAINING)[:2].to_csv(index=False) + table(TRAINING)[2:].to_csv(index=False),
    ],
    ids=["index", "semicolons", "title", "appended"],
)
def test_a_table_of_pandas_is_read(tmp_path, text):
    (tmp_path / "log.csv").write_text(text)
    assert read_losses(tmp_path / "log.csv") == (TRAINING, {})


@pytest.mark.parametrize("name", ["eval", "val", "test"])
def test_a_loss_in_a_table_of_validation_is_no_training_loss(tmp_path, name):
    rows = [{"step": step, "metrics": {name: {"loss": loss}}} for step, loss in VALIDATION.items()]
    rows += [{"step": step, "metrics": {"train": {"loss": loss}}} for step, loss in TRAINING.items()]
    (tmp_path / "log.json").write_text(json.dumps(rows))
    assert read_losses(tmp_path / "log.json") == (TRAINING, VALIDATION)


@pytest.mark.parametrize("spell", [str.lower, str.title])
@pytest.mark.parametrize("marks", [{"test": VALIDATION}, {"dev": VALIDATION}, {"test": {4: 9.0}, "val": VALIDATION}])
def test_rows_of_another_split_are_no_training_losses(tmp_path, spell, marks):
    rows = pd.concat(table(losses).assign(split=mark) for mark, losses in {"train": TRAINING, **marks}.items())
    rows.rename(columns=spell).to_csv(tmp_path / "log.csv", index=False)
    assert read_losses(tmp_path / "log.csv") == (TRAINING, VALIDATION)


def test_a_test_loss_does_not_displace_those_of_validation(tmp_path):
    columns = {"train_loss_step": TRAINING, "test_loss": {4: 9.0}, "val_loss_epoch": VALIDATION}
    pd.DataFrame(columns).to_csv(tmp_path / "metrics.csv", index_label="step")
    assert read_losses(tmp_path / "metrics.csv") == (TRAINING, VALIDATION)


@pytest.mark.parametrize(("final_steps", "longest"), [(25, "."), (10, "checkpoint-20")])
def test_the_state_beside_checkpoints_counts_if_it_is_longer(tmp_path, final_steps, longest):
    (tmp_path / "checkpoint-20").mkdir()
    for folder, steps in ((".", final_steps), ("checkpoint-20", 20)):
        history = [{"step": step, "loss": 2.5} for step in range(steps)]
        (tmp_path / folder / "trainer_state.json").write_text(json.dumps({"log_history": history}))
    assert find_logs([tmp_path]) == [tmp_path / longest / "trainer_state.json"]


def write_two_tables(folder):
    folder.mkdir()
    for name, losses in {"train": TRAINING, "val": VALIDATION, "test": {4: 9.0}}.items():
        table(losses).to_csv(folder / f"{name}_log.csv")


def write_subfolders(folder):
    write_events(folder, "loss", {})  # as add_scalars leaves it
    write_events(folder / "loss_train", "loss", TRAINING)
    write_events(folder / "loss_val", "loss", VALIDATION)


def write_later_evaluation(folder):
    write_events(folder, "train/loss", TRAINING, ".0")
    write_events(folder, "eval/loss", VALIDATION, ".1")


def write_later_test(folder):
    write_later_evaluation(folder)
    write_events(folder, "test_loss", {4: 9.0}, ".2")


@pytest.mark.parametrize("write", [write_two_tables, write_subfolders, write_later_evaluation, write_later_test])
def test_a_file_of_evaluations_is_no_replica(tmp_path, write):
    write(tmp_path / "logs")
    imported = import_logs([tmp_path / "logs"], None, tmp_path / "run")
    assert (len(imported.replicas), imported.steps) == (1, len(TRAINING))

    curve = wb.open_tape(imported.path).wb.validation_curve()
    assert curve["loss"].values.tolist() == list(VALIDATION.values())
    assert np.diff(curve["time_s"]) == pytest.approx([2.0])


@pytest.mark.parametrize(
    ("head", "line"), [("epoch,step,loss\n", "{},{},2.5\n"), ("", "epoch {} | step {} | loss 2.5\n")]
)
def test_steps_that_begin_anew_with_each_epoch_are_no_restarts(tmp_path, head, line):
    log = tmp_path / "log"
    log.write_text(head + "".join(line.format(epoch, step) for epoch in (0, 1) for step in (1, 2, 3)))
    with pytest.raises(TapeError, match="step begins anew with each epoch"):
        read_losses(log)

    restarted = [(0, 1), (0, 2), (1, 3), (0, 2), (1, 3), (1, 4)]
    log.write_text(head + "".join(line.format(*pair) for pair in restarted))
    assert list(read_losses(log)[0]) == [1, 2, 3, 4]


def test_a_reversed_table_needs_times(tmp_path):
    rows = table(TRAINING)[::-1]
    rows.to_csv(tmp_path / "log.csv")
    with pytest.raises(TapeError, match="step falls from line to line"):
        read_losses(tmp_path / "log.csv")

    rows.assign(time=START_S + rows["step"]).to_csv(tmp_path / "log.csv")
    assert read_losses(tmp_path / "log.csv") == (TRAINING, {})
