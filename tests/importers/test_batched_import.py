"""Many lines at once give the same records as one line after the other."""

import json
import random
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import pytest

from workbench.importers import records as telling
from workbench.importers import validate
from workbench.importers.detect_fields import recognise
from workbench.importers.ordering import LogLines, build_history
from workbench.importers.parsers import open_log
from workbench.protocol.records import Record
from workbench.tape.store.batches import ColumnarRecords, StringTable, convert_to_columns


def log(path: Path, seed: int) -> Path:
    """Three replicas with syncs, evaluations, repeated and restarted steps; some values are missing or unusual."""
    chance = random.Random(seed)
    rows = list[dict[str, Any]]()
    ahead = [0, 0, 0]
    for n in range(1, 120):
        for replica in range(3):
            ahead[replica] -= chance.choice([1, 5]) if n > 9 and chance.random() < 0.02 else 0
            step: dict[str, Any] = {"ts": 1.77e9 + n + replica / 8, "rank": replica, "step": n + ahead[replica]}
            step |= {"loss": chance.random(), "tokens": 100, "took": chance.random()}
            if chance.random() < 0.1:
                step.pop(chance.choice(["loss", "tokens", "took"]))
            if chance.random() < 0.02:
                step |= chance.choice([{"eval_loss": 2.5}, {"step": float(step["step"])}, {"name": "lr", "value": 0.5}])
            rows.append(step)
        if n % 12 == 0:
            rows += [{"ts": 1.77e9 + n + 0.5, "rank": r, "sync": n} for r in range(3) if chance.random() < 0.8]
    path.write_text("".join(json.dumps(row) + "\n" for row in rows) + '{"ts": 17')
    return path


def records(path: Path) -> tuple[validate.LineCounts, ColumnarRecords]:
    opened = open_log(path)
    lines = LogLines()
    counts = validate.read_log(opened, 0, recognise(opened).log_map, "a", lines)
    lines.close()
    return counts, ColumnarRecords(list(telling.build_records(build_history(lines, [path]))))


@pytest.mark.parametrize("seed", range(5))
def test_many_lines_at_once_give_the_same_records(tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    path = log(tmp_path / "log.jsonl", seed)
    batched = records(path)
    monkeypatch.setattr(validate, "ROWS", 1)
    monkeypatch.setattr(telling, "BLOCK", 1)
    one_by_one = records(path)
    assert batched[0] == one_by_one[0] and batched[0].torn == 1
    assert list(map(str, batched[1])) == list(map(str, one_by_one[1])) and len(batched[1]) > 300


def test_columns_say_the_same_as_records(tmp_path: Path) -> None:
    bulk = records(log(tmp_path / "log.jsonl", 1))[1]
    listed = list(bulk)
    words = StringTable()
    assert [str(bulk[at]) for at in range(len(bulk))] == list(map(str, listed))
    actual = bulk.convert_to_columns(3, words)
    wanted = convert_to_columns(listed, 3, words)
    for name, column in wanted.columns.items():
        np.testing.assert_array_equal(actual.columns[name], column, name)
        assert actual.columns[name].dtype == column.dtype
    np.testing.assert_array_equal(actual.caused, wanted.caused)
    np.testing.assert_array_equal(actual.causes, wanted.causes)
    encode = msgspec.msgpack.Encoder().encode
    decode = msgspec.msgpack.Decoder(list[Record]).decode
    read = [record for payload in bulk.encode_payloads(encode) for record in decode(payload)]
    assert str(read) == str(decode(encode(listed)))
