"""An open tape stays as it was while its recorder goes on and compacts it."""

import shutil
from collections.abc import Sequence
from copy import replace
from pathlib import Path

import numpy as np
import pytest
import xarray as xr

from tests.analysis.runs import simulated
from tests.analysis.tapes import taped
from tests.tape.test_slices import use_tiny_slices
from workbench.analysis.reports import overview
from workbench.protocol.records import Kind, Record
from workbench.tape import JournalWriter, Recorder, TapeError, open_tape, reader
from workbench.tape.schema import GROUPS, OPEN


def read_lazily(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treat a short tape like a long one."""
    monkeypatch.setattr(reader, "EAGER_BYTES", 0)
    monkeypatch.setattr(reader, "SMALL_BYTES", 0)
    use_tiny_slices(monkeypatch)


def records_around_an_open_round() -> tuple[list[Record], list[Record]]:
    records = simulated()
    cut = [event for event, record in enumerate(records) if record.kind == Kind.MERGED][20]
    return records[:cut], records[cut:]


def finish(folder: Path, records: Sequence[Record]) -> None:
    with JournalWriter(folder / "journal") as journal:
        journal.append(list(records))
    Recorder(folder).close()


def test_a_tape_of_a_running_run_keeps_its_values_after_a_compaction(tmp_path, monkeypatch) -> None:
    monkeypatch.setitem(GROUPS["events"].__dict__, "chunk", 256)  # so that closing rewrites the chunks
    first, rest = records_around_an_open_round()
    expected = taped(tmp_path / "run", first)
    assert OPEN in expected["contributions"]["fate"].values
    read_lazily(monkeypatch)
    asked = open_tape(tmp_path / "run")
    untouched = open_tape(tmp_path / "run")
    assert asked.wb.why(3).to_dict() == expected.wb.why(3).to_dict()

    finish(tmp_path / "run", rest)

    assert asked.wb.why(-1).to_dict() == expected.wb.why(-1).to_dict()
    np.testing.assert_equal(overview(asked), overview(expected))
    for table, name in (("events", "clock"), ("contributions", "fate"), ("merges", "included")):
        for rows in (-1, 0, slice(-5, None), slice(None, None, -3), [-1, 2]):
            np.testing.assert_array_equal(untouched[table][name][rows], expected[table][name][rows])
    xr.testing.assert_identical(untouched.load(), expected)


def test_a_closed_tape_keeps_the_columns_that_were_asked_for_after_a_resume(tmp_path, monkeypatch) -> None:
    first, rest = records_around_an_open_round()
    expected = taped(tmp_path / "run", first)["contributions"]["fate"].values
    finish(tmp_path / "run", [])
    read_lazily(monkeypatch)
    fate = open_tape(tmp_path / "run")["contributions"]["fate"]
    assert fate[0] == expected[0]

    finish(tmp_path / "run", rest)

    np.testing.assert_array_equal(fate, expected)


def test_rows_are_not_taken_from_another_run_in_the_same_folder(tmp_path, monkeypatch) -> None:
    first, rest = records_around_an_open_round()
    read_lazily(monkeypatch)
    tape = taped(tmp_path / "run", first)
    shutil.rmtree(tmp_path / "run")
    taped(tmp_path / "run", [replace(first[0], time_ns=first[0].time_ns + 1), *first[1:], *rest])
    with pytest.raises(TapeError):
        tape["events"]["time_ns"].load()
