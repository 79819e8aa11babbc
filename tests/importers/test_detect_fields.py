"""Logs as trainers write them, imported without a map.  All values are made up for these tests."""

import gzip
import json
import struct
from compression import zstd
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from tensorboardX.proto.event_pb2 import Event

import workbench as wb
from workbench.importers.api import import_logs
from workbench.importers.detect_fields import recognise
from workbench.importers.field_map import format_map, map_of
from workbench.importers.ordering import LogLines
from workbench.importers.parsers import open_log
from workbench.importers.validate import read_log
from workbench.tape import TapeError

LOSSES = [4.0, 3.5, 3.25]


def json_lines(rows: list[dict[str, Any]]) -> str:
    return "".join(json.dumps(row) + "\n" for row in rows)


def field(number: int, kind: int, data: bytes) -> bytes:
    return bytes([number << 3 | kind]) + (bytes([len(data)]) if kind == 2 else b"") + data


def event_file() -> bytes:
    """Three steps: the loss of two as a plain number, of the last as a tensor, as newer writers have it."""
    made = b""
    for step, loss in enumerate(LOSSES):
        number = struct.pack("<f", loss)
        tensor = field(8, 2, field(1, 0, b"\x01") + field(4, 2, number))
        value = field(1, 2, b"train/loss") + (tensor if step == 2 else field(2, 5, number))
        event = (
            field(1, 1, struct.pack("<d", 1e9 + step)) + field(2, 0, bytes([step])) + field(5, 2, field(1, 2, value))
        )
        made += struct.pack("<QI", len(event), 0) + event + bytes(4)
    version = field(1, 1, struct.pack("<d", 1e9)) + field(3, 2, b"brain.Event:2")
    return struct.pack("<QI", len(version), 0) + version + bytes(4) + made


LOGS: dict[str, str | bytes] = {
    "hugging_face.json": json.dumps(
        {
            "global_step": 3,
            "log_history": [
                *({"epoch": 1.0, "step": n, "loss": loss} for n, loss in enumerate(LOSSES)),
                {"epoch": 1.0, "step": 2, "eval_loss": 3.5},
            ],
        },
        indent=2,
    ),
    "lightning.csv": "epoch,step,train_loss_step,val_loss\n0,0,4.0,\n0,1,3.5,\n0,2,3.25,\n0,2,,3.5\n",
    "excel.csv": "My run\n\nepoch;step;train_loss;val_loss\n0;0;4.0;\n0;1;3.5;\n0;2;3.25;\n0;2;;3.5\n",
    "mlflow.csv": "key,value,step,timestamp\n"
    + "".join(f"loss,{loss},{n},{1700000000000 + n}\n" for n, loss in enumerate(LOSSES))
    + "eval_loss,3.5,2,1700000000002\n",
    "wandb.jsonl": json_lines(
        [{"_step": n, "_timestamp": 1.7e9 + n, "train/loss": loss, "val/loss": None} for n, loss in enumerate(LOSSES)]
        + [{"_step": 2, "_timestamp": 1.7e9 + 3, "train/loss": None, "val/loss": 3.5}]
    ),
    "nemo.log": "".join(
        f"Training epoch 0, iteration {n}/3 | lr: 3e-05 | global_step: {n} | reduced_train_loss: {loss} | "
        f"train_step_timing in s: 0.5{' | val_loss: 3.5' if n == 2 else ''}\n"
        for n, loss in enumerate(LOSSES)
    )
    + "Training epoch 1, iteration 0/3 | global_step: 2 | val_loss: 3.5\n",
}


@pytest.mark.parametrize("name", LOGS)
def test_steps_losses_and_evaluations_of_a_log_without_a_map(name: str, tmp_path: Path) -> None:
    (tmp_path / name).write_text(LOGS[name], encoding="utf-8")
    report = import_logs([tmp_path / name], None, tmp_path / "run")
    tape = wb.open_tape(report.path)
    assert tape["steps"].dataset["loss"].values.tolist() == LOSSES
    assert (report.steps, report.syncs, report.torn, report.damaged) == (3, 0, 0, 0)
    assert set(tape["evals"].dataset["loss"].values.tolist()) == {3.5}
    assert tape["incarnations"].dataset["number"].values.max() == 1  # nobody was started again


@pytest.mark.parametrize(
    ("name", "line", "duration_s"),
    [
        (
            "titan.log",
            "[rank0]:[titan] 2026-01-31 08:00:0{n},120 - root - INFO - step:  {n}  loss: {loss}  tps: 7,001",
            0,
        ),
        (
            "maxtext.log",
            "completed step: {n}, seconds: 2.500, Tokens/s/device: 80.0, total_weights: 64, loss: {loss}",
            2.5,
        ),
        (
            "megatron.log",
            " iteration   {n}/  25 | elapsed time per iteration (ms): 1500 | lm loss: {loss}E+00 |",
            1.5,
        ),
    ],
)
def test_console_logs_are_imported_without_a_map(name: str, line: str, duration_s: float, tmp_path: Path) -> None:
    text = "starting up\n" + "".join(line.format(n=n, loss=loss) + "\n" for n, loss in enumerate(LOSSES))
    (tmp_path / name).write_text("\x1b[32m" + text)
    report = import_logs([tmp_path / name], None, tmp_path / "run")
    steps = wb.open_tape(report.path)["steps"].dataset
    assert steps["loss"].values.tolist() == LOSSES and report.skipped == 1
    if duration_s:
        assert ((steps["end_ns"] - steps["start_ns"]).values / 1e9).tolist() == [duration_s] * 3


def test_event_files_of_tensorboard(tmp_path: Path) -> None:
    path = tmp_path / "events.out.tfevents.1.host"
    path.write_bytes(event_file() + b"\x40\0\0")  # a crash cut off the last record
    report = import_logs([path], None, tmp_path / "run")
    assert wb.open_tape(report.path)["steps"].dataset["loss"].values.tolist() == LOSSES


def test_a_damaged_event_is_refused_with_its_number(tmp_path: Path) -> None:
    (tmp_path / "events").write_bytes(event_file() + struct.pack("<QI", 3, 0) + b"\xff" * 3 + bytes(4))
    with pytest.raises(TapeError, match="record 5"):
        list(open_log(tmp_path / "events").rows())


def test_only_tensors_of_one_float_are_scalars(tmp_path: Path) -> None:
    event = Event(wall_time=1e9, step=7)
    event.summary.value.add(tag="zero", simple_value=0.0)
    event.summary.value.add(tag="float", tensor={"dtype": "DT_FLOAT", "float_val": [2.5]})
    event.summary.value.add(tag="double", tensor={"dtype": "DT_DOUBLE", "double_val": [0.1]})
    event.summary.value.add(tag="pair", tensor={"dtype": "DT_FLOAT", "tensor_content": bytes(8)})
    event.summary.value.add(tag="text", tensor={"dtype": "DT_STRING", "string_val": [b"note"]})
    record = event.SerializeToString()
    (tmp_path / "events").write_bytes(struct.pack("<QI", len(record), 0) + record + bytes(4))
    ((_, row),) = open_log(tmp_path / "events").rows()
    assert row == {"step": 7, "wall_time": 1e9, "zero": 0.0, "float": 2.5, "double": 0.1}


def test_commits_of_torchft_as_documents_in_a_row(tmp_path: Path) -> None:
    rows = [
        {"attributes": {"replica_id": f"train_{r}", "rank": 0, "step": n, "commit_result": n != 1}, "timestamp": t}
        for n in range(3)
        for r, t in ((0, f"2026-01-31T08:00:0{n}Z"), (1, f"2026-01-31T08:00:0{n}.5Z"))
    ]
    path = tmp_path / "otel.log"
    path.write_text("\n".join(json.dumps(row, indent=4) for row in rows))
    report = import_logs([path], None, tmp_path / "run")
    assert report.replicas == ("train_0", "train_1") and (report.steps, report.syncs) == (6, 2)


@pytest.mark.parametrize("compress", [gzip.compress, zstd.compress], ids=["gzip", "zstd"])
def test_a_byte_order_mark_and_compression_change_nothing(compress: Any, tmp_path: Path) -> None:
    for at, name in enumerate(("wandb.jsonl", "lightning.csv", "hugging_face.json")):
        text = str(LOGS[name]).replace("\n", "\r\n")
        path = tmp_path / f"{name}.packed"
        path.write_bytes(compress(text.encode("utf-8-sig")))
        report = import_logs([path], None, tmp_path / str(at))
        assert wb.open_tape(report.path)["steps"].dataset["loss"].values.tolist() == LOSSES


def test_workers_are_named_by_what_differs_in_their_paths(tmp_path: Path) -> None:
    paths = []
    for worker in range(3):
        path = tmp_path / f"w{worker}" / "metrics.jsonl"
        path.parent.mkdir()
        path.write_text(json_lines([{"step": n, "time": worker + n, "loss": 3.0} for n in range(4)]))
        paths.append(path)
    assert import_logs(paths, None, tmp_path / "run").replicas == ("w0", "w1", "w2")
    copy = tmp_path / "copy of w1.jsonl"
    copy.write_bytes(paths[1].read_bytes())
    with pytest.raises(TapeError, match="copy of w1"):
        import_logs([*paths, copy], None, tmp_path / "other")


@pytest.mark.parametrize(("word", "syncs"), [("false", 1), ("False", 1), (0, 1), (" true ", 2), (1, 2), (True, 2)])
def test_committed_may_be_text(word: object, syncs: int, tmp_path: Path) -> None:
    rows = [{"t": 1, "n": 0}, {"t": 2, "sync": 0, "ok": True}, {"t": 3, "n": 1}, {"t": 4, "sync": 1, "ok": word}]
    (tmp_path / "log.jsonl").write_text(json_lines(rows))
    log_map = map_of('time = "t"\nstep = "n"\nsync = "sync"\ncommitted = "ok"')
    assert import_logs([tmp_path / "log.jsonl"], log_map, tmp_path / "run").syncs == syncs


def test_a_damaged_line_among_many_is_passed_over_and_named(tmp_path: Path) -> None:
    lines = json_lines([{"step": n, "time": n, "loss": 3.0} for n in range(100)]).splitlines()
    lines[50] = lines[50][:9]
    (tmp_path / "log.jsonl").write_text("\n".join(lines) + "\n")
    report = import_logs([tmp_path / "log.jsonl"], None, tmp_path / "run")
    assert (report.steps, report.damaged) == (100, 1) and any("line 51" in remark for remark in report.remarks)


def test_a_suggested_map_reads_what_was_recognised(tmp_path: Path) -> None:
    path = tmp_path / "log.jsonl"
    path.write_text(str(LOGS["wandb.jsonl"]))
    log_map = recognise(open_log(path)).log_map
    assert map_of(format_map(log_map)) == log_map


@pytest.mark.parametrize(
    ("raw", "cause"),
    [
        (b"JobID|State|Start\n1|FAILED|2026-01-31\n2|FAILED|2026-01-31\n", r"step .*JobID.*--map MAP"),
        (b"PK\x03\x04rest", "zip"),
        (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR", "not text"),
        (b"", "no values"),
    ],
)
def test_a_file_that_is_no_training_log_is_refused_with_the_cause(raw: bytes, cause: str, tmp_path: Path) -> None:
    (tmp_path / "log").write_bytes(raw)
    with pytest.raises(TapeError, match=cause):
        import_logs([tmp_path / "log"], None, tmp_path / "run")
    assert not (tmp_path / "run").exists()


def test_an_interrupted_import_leaves_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(*args: object, **more: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("workbench.importers.api.Recorder", interrupted)
    (tmp_path / "log.jsonl").write_text(str(LOGS["wandb.jsonl"]))
    with pytest.raises(KeyboardInterrupt):
        import_logs([tmp_path / "log.jsonl"], None, tmp_path / "run")
    assert not (tmp_path / "run").exists()


def test_times_of_a_log_without_any_rise(tmp_path: Path) -> None:
    (tmp_path / "log.csv").write_text(str(LOGS["lightning.csv"]))
    tape = wb.open_tape(import_logs([tmp_path / "log.csv"], None, tmp_path / "run").path)
    assert np.all(np.diff(tape["steps"].dataset["end_ns"].values) > 0) and "goodput" in tape.wb.unsupported


def test_a_log_of_failures_is_named_as_what_it_is(tmp_path: Path) -> None:
    (tmp_path / "my failures.csv").write_text("node;event;time\nn1;down;5\nn1;up;9\n")
    with pytest.raises(TapeError, match=r"log of failures.* workbench train --faults '.*/my failures.csv'"):
        recognise(open_log(tmp_path / "my failures.csv"))


CLEAN = [{"step": n, "loss": loss, "tokens": 100} for n, loss in enumerate(LOSSES)]
TABLE = "step,loss,tokens\n" + "".join(f"{n},{loss},100\n" for n, loss in enumerate(LOSSES))


def lines_of(path: Path) -> dict[str, list[Any]]:
    lines = LogLines()
    read_log(open_log(path), 0, recognise(open_log(path)).log_map, "a", lines)
    lines.close()
    return {name: lines.columns[name].tolist() for name in ("step", "loss", "tokens")}


@pytest.mark.parametrize(
    "text",
    [
        json.dumps({"epoch": 1, "log_history": CLEAN}),  # on one line, as many tools write it
        json.dumps({"log_history": CLEAN}, indent=1).replace("\n", "\r"),
        json_lines(CLEAN).replace("\n", "\r"),
        json_lines([{name: str(value) for name, value in row.items()} for row in CLEAN]),
        "A report,,\n,,\n" + TABLE,
        ",Values,\n" + TABLE,
    ],
)
def test_a_log_saved_again_by_other_tools_says_the_same(tmp_path: Path, text: str) -> None:
    (tmp_path / "log").write_bytes(text.encode())
    assert lines_of(tmp_path / "log") == {"step": [0, 1, 2], "loss": LOSSES, "tokens": [100] * 3}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("```json\n" + json_lines(CLEAN) + "```\n", "begins with ```"),
        ("step,loss,tokens\n", "holds no values"),
        ("\n", "holds no values"),
        (json_lines([{"step": 1, "loss": 2.5, "ts": 1e30}]), r"1e\+30.*time_unit"),
    ],
)
def test_a_log_that_cannot_be_read_is_refused_with_the_cause(tmp_path: Path, text: str, message: str) -> None:
    (tmp_path / "log").write_text(text)
    with pytest.raises(TapeError, match=message):
        lines_of(tmp_path / "log")


def test_the_logs_of_a_folder_are_found(tmp_path: Path) -> None:
    """A checkpoint's state has the history of those before it."""
    for step in (1, 2, 10):
        state = tmp_path / "hf" / f"checkpoint-{step}" / "trainer_state.json"
        state.parent.mkdir(parents=True)
        state.write_text(json.dumps({"log_history": [{"step": n, "loss": 4.0} for n in range(step)]}))
    assert import_logs([tmp_path / "hf"], None, tmp_path / "run").steps == 10
    for worker in ("w0", "w1"):
        (tmp_path / "workers" / worker).mkdir(parents=True)
        text = json_lines([{"step": n, "loss": loss, "worker": worker} for n, loss in enumerate(LOSSES)])
        (tmp_path / "workers" / worker / "metrics.jsonl").write_text(text)
    assert import_logs([tmp_path / "workers"], None, tmp_path / "both").replicas == ("w0", "w1")
    (tmp_path / "workers" / "more.csv").write_text("step,loss\n0,4\n")
    (tmp_path / "none").mkdir()
    for folder, message in (("workers", "several kinds"), ("none", "holds no log")):
        with pytest.raises(TapeError, match=message):
            import_logs([tmp_path / folder], None, tmp_path / "no")
