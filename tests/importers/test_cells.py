"""Numbers, durations and dates as people write them: read right, or refused with their line."""

import gzip
import json
import math
import tracemalloc

import numpy as np
import pytest

import workbench as wb
from workbench.cli.main import main
from workbench.importers import detect_fields, parsers, validate
from workbench.importers.cells import CellError
from workbench.importers.dates import DateReader
from workbench.importers.detect_fields import recognise
from workbench.importers.numbers import NumberColumn, parse_cell
from workbench.importers.ordering import LogLines
from workbench.importers.parsers import open_log
from workbench.tape import TapeError


def read_column(texts, **options):
    """Return the numbers of cells in lines 1, 2, …."""
    column = NumberColumn("a number", **options)
    return column.read([parse_cell(text) for text in texts], range(1, len(texts) + 1)).tolist()


@pytest.mark.parametrize(
    ("texts", "options", "numbers"),
    [
        (["2,5", "1,250", "1.234,5", "−8,64E+04"], {}, [2.5, 1.25, 1234.5, -86_400]),
        (["86,400", "1,209,600", "1,72,800"], {}, [86_400, 1_209_600, 172_800]),
        (["86.400", "1.209.600"], {}, [86_400, 1_209_600]),
        (["86 400", "86\u202f400,5", "86’400"], {}, [86_400, 86_400.5, 86_400]),
        (["3.125", "2.500"], {}, [3.125, 2.5]),
        (["3.125", "2.5"], {"decimal_commas_likely": True}, [3.125, 2.5]),
        (["3.125", "2.5"], {"decimal": ","}, [3.125, 2.5]),
        (["1,000", "2,000"], {"is_whole": True}, [1000, 2000]),
        (["1.000", "1.500"], {"is_whole": True, "decimal_commas_likely": True}, [1000, 1500]),
        (["2", "1,5 H", "1h 30m", "90 s", "2 days, 3 hours"], {"unit_s": 60}, [2, 90, 90, 1.5, 3060]),
        (["1:30:00", "1-00:00:30", "1 days 00:01:00", "P1DT1M"], {"unit_s": 60}, [90, 1440.5, 1441, 1441]),
    ],
)
def test_a_number_is_read_as_its_cell_or_its_column_shows(texts, options, numbers):
    assert read_column(texts, **options) == numbers


@pytest.mark.parametrize(
    ("texts", "options", "with_point", "with_comma"),
    [
        (["300", "86.400"], {"decimal_commas_likely": True}, 86.4, 86_400),
        (["2,5", "86.400"], {}, 86.4, 86_400),
        (["300", "86,400"], {}, 86_400, 86.4),
        (["1", "2.000"], {"is_whole": True}, 2, 2000),
        (["1", "2,000"], {"is_whole": True, "decimal_commas_likely": True}, 2000, 2),
    ],
)
def test_a_number_that_its_column_leaves_open_needs_the_decimal_mark(texts, options, with_point, with_comma):
    with pytest.raises(CellError) as caught:
        read_column(texts, **options)
    assert (caught.value.note.line, caught.value.note.option) == (2, "decimal")
    assert [read_column(texts, **options, decimal=mark)[1] for mark in ".,"] == [with_point, with_comma]


@pytest.mark.parametrize(
    "texts",
    [
        ["86,400"],
        ["2.5", "2,345"],
        ["2,5", "1,209,600", "86,400"],
        ["5", "1,234 s"],
        *(["5", text] for text in ("1:30", "1,2,3", "12,34.5", "5 kg", "1h 30", "P1M", "#VALUE!", "~5")),
    ],
    ids=str,
)
def test_a_number_that_has_no_reading_or_two_is_refused(texts):
    with pytest.raises(CellError) as caught:
        read_column(texts, unit_s=1)
    assert caught.value.note[:2] == (len(texts), texts[-1])


def test_a_later_block_that_refutes_the_decimal_mark_is_refused():
    refuted = NumberColumn("a number", decimal=".")
    assert refuted.read([300, "86,400"], [1, 2]).tolist() == [300, 86_400]
    with pytest.raises(CellError) as caught:
        refuted.read(["2,5"], [3])
    assert caught.value.note.line == 2


@pytest.mark.parametrize(
    ("texts", "days", "order"),
    [
        (["01/01/2024", "01/02/2024"], ["2024-01-01", "2024-01-02"], "mdy"),
        (["01/02/2024", "13/02/2024"], ["2024-02-01", "2024-02-13"], None),
        (["1/2/24 1:05 PM", "13/2/24 1:05 PM"], ["2024-02-01", "2024-02-13"], None),
        (["01.02.24", "02.02.24"], ["2024-02-01", "2024-02-02"], None),
        (["2024/02/01", "2024/02/03"], ["2024-02-01", "2024-02-03"], None),
        (["2024. 2. 1. 10:00", "2024. 2. 3. 10:00"], ["2024-02-01", "2024-02-03"], None),
        (["May 31, 2024", "Jun 1, 2024"], ["2024-05-31", "2024-06-01"], None),
        (["24/02/01", "24/02/03"], ["2024-02-01", "2024-02-03"], "ymd"),
        (["01/01/2024", "01/02/2024"], ["2024-01-01", "2024-02-01"], "dmy"),
        (["12/31/25", "01/01/26"], ["2025-12-31", "2026-01-01"], None),
    ],
)
def test_the_order_of_dates_is_proven_or_given(texts, days, order):
    reader = DateReader(order)
    assert reader.read(texts, [1, 2]).dt.strftime("%Y-%m-%d").tolist() == days
    assert reader.find_open_date() is None
    if order is not None:
        reader = DateReader()
        reader.read(texts, [1, 2])
        assert reader.find_open_date().option == "date_order"


def test_a_date_that_contradicts_the_given_order_is_refused():
    with pytest.raises(CellError) as caught:
        DateReader("mdy").read(["01/02/2024", "13/02/2024"], [1, 2])
    assert caught.value.note.line == 2


@pytest.mark.parametrize(
    "texts", [["13/02/24", "02/13/24"], ["2024-02-01", "2024-13-02"], ["2024-02-01", "now"], ["1.2.24", "2024-02-03"]]
)
def test_a_date_that_does_not_fit_the_others_is_refused(texts):
    with pytest.raises(CellError) as caught:
        DateReader().read([texts[0]] * 4 + [texts[1], texts[0]], range(1, 7))
    assert caught.value.note[:2] == (5, texts[1])


def read_log(text, tmp_path):
    """Return the columns and the remarks of a trainer's log."""
    (tmp_path / "log").write_text(text, encoding="utf-8")
    log = open_log(tmp_path / "log")
    lines = LogLines()
    counts = validate.read_log(log, 0, recognise(log).log_map, "a", lines)
    lines.close()
    return {name: column.tolist() for name, column in lines.columns.items()}, counts.notes


@pytest.mark.parametrize(
    "text",
    [
        "step;loss;seconds;time\n500;2,5;0,25;10,5\n1.000;2,125;1,5;20\n1.500;2;90;200\n",
        'step,loss,seconds,elapsed_time\n500,2.5,250 ms,10.5s\n"1,000",2.125,1.5,20s\n"1,500",2,1m 30s,3m 20s\n',
        "step 500 | loss: 2,5 | dt: 250ms\nstep: 1,000, loss: 2,125, dt: 1.5s\nstep 1500 | loss: 2 | dt: 1.5 min\n",
    ],
    ids=["semicolons", "typed units", "console"],
)
def test_a_trainers_log_in_another_spelling_says_the_same(text, tmp_path):
    columns, notes = read_log(text, tmp_path)
    assert (columns["step"], columns["loss"], notes) == ([500, 1000, 1500], [2.5, 2.125, 2], ())
    assert columns["duration_ns"] == [0.25e9, 1.5e9, 90e9]


@pytest.mark.parametrize(
    ("text", "column", "values"),
    [
        ("step;key;value\n1;loss;2,5\n2;loss;2\n", "loss", [2.5, 2]),
        ("step,split,loss\n1,train,2.5\n1,Val,3\n", "val_loss", [math.nan, 3]),
        ("step,outer_step\n1,n/a\n2,1\n", "sync", [-1, 1]),
        ("step,committed\n1,NaN\n2,true\n", "sync", [-1, 2]),
        ("step 1 | tokens: 12M\nstep 2 | tokens: 1.5B\n", "tokens", [12e6, 1.5e9]),
        ("step 1 | loss: 2.5 min loss: 2.1\n", "loss", [2.5]),
    ],
)
def test_no_cell_of_a_trainers_log_falls_back_to_a_default(text, column, values, tmp_path):
    np.testing.assert_array_equal(read_log(text, tmp_path)[0][column], values)


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("step,time\n1,01/02/2024 10:00\n2,01/02/2024 10:01\n", "line 2: time is '01/02/2024 10:00'"),
        ("step,time\n1,46082.4\n2,46083.5\n", "time_unit"),
        ("step 1 | loss: 2,345\n", "line 1: loss is '2,345'"),
        ("step,tokens\n" + "1,5\n" * 30 + "2,86,400\n", "line 32: "),
        ("step,time\n1,2024-02-01T10:00+02:00\n2,2024-02-01T10:01\n", "line 3: time is '2024-02-01T10:01'"),
    ],
    ids=["date", "day numbers", "number", "unquoted comma", "zone"],
)
def test_a_cell_of_a_trainers_log_with_two_readings_is_refused(text, named, tmp_path):
    with pytest.raises(TapeError) as caught:
        read_log(text, tmp_path)
    assert named in str(caught.value)


@pytest.mark.parametrize("zones", [("+02:00", ""), ("", "Z"), ("+02:00", "Z"), ("", "")])
def test_all_files_of_an_import_name_their_zone_or_none(zones, tmp_path):
    files = [tmp_path / "a.csv", tmp_path / "b.csv"]
    for loss, (file, zone) in enumerate(zip(files, zones, strict=True)):
        file.write_text(f"step,time,loss\n1,2024-02-01T10:00{zone},{loss}\n2,2024-02-01T10:01{zone},{loss}\n")
    if zones.count("") == 1:
        with pytest.raises(TapeError, match=f"{files[zones.index('')].name}, line 2"):
            wb.import_logs(files, None, tmp_path / "run")
        assert not (tmp_path / "run").exists()
    else:
        assert wb.import_logs(files, None, tmp_path / "run").steps == 4


@pytest.mark.parametrize(
    ("times", "flags", "gap_s"),
    [(("01/02/2024", "02/02/2024"), ["--date-order", "dmy"], 86_400), (("900", "1.200"), ["--decimal", ","], 300)],
)
def test_an_import_takes_the_options_that_its_refusal_names(times, flags, gap_s, tmp_path, capsys):
    (tmp_path / "log").write_text("step;time;loss\n1;{};2\n2;{};1\n".format(*times))
    command = ["import", str(tmp_path / "log"), "--out", str(tmp_path / "run")]
    assert main(command) == 2
    assert " ".join(flags) in capsys.readouterr().err
    assert main([*command, *flags]) == 0
    assert np.diff(wb.open_tape(tmp_path / "run")["steps"]["end_ns"]).tolist() == [gap_s * 1e9]


def test_the_limit_on_logs_holds_after_decompression(tmp_path, monkeypatch):
    monkeypatch.setattr(validate, "FILE_BYTES_MAX", 10_000)
    (tmp_path / "log.gz").write_bytes(gzip.compress(b'{"step": 1}\n' * 1000))
    with pytest.raises(TapeError, match="up to 10,000"):
        wb.import_logs([tmp_path / "log.gz"], None, tmp_path / "run")


@pytest.mark.parametrize(
    "text",
    [
        json.dumps([{"text": "word " * 20}] * 20_000),
        (json.dumps({"text": "word " * 20}) + "\n") * 20_000,
        "name,text\n" + ("a," + "word " * 20 + "\n") * 20_000,
        ("word " * 20 + "\n") * 20_000,
        "Chapter: 1\n" + ("word " * 20 + "\n") * 20_000,
    ],
    ids=["document", "JSON lines", "CSV", "prose", "console"],
)
def test_a_foreign_file_is_refused_by_its_beginning(text, tmp_path, monkeypatch):
    for module in (parsers, detect_fields):
        monkeypatch.setattr(module, "PROBE_BYTES", 10_000)
    monkeypatch.setattr(detect_fields, "CONSOLE_SAMPLE_BYTES", 10_000)
    (tmp_path / "data").write_text(text)
    log = open_log(tmp_path / "data")
    with pytest.raises(TapeError):
        recognise(log)
    assert log.lines < 200


def test_a_console_may_print_much_before_its_first_step(tmp_path, monkeypatch):
    for name in ("PROBE_BYTES", "CONSOLE_SAMPLE_BYTES"):
        monkeypatch.setattr(detect_fields, name, 100)
    assert read_log("channels: 8\n" * 50 + "step 7 | loss: 2.5\n", tmp_path)[0]["step"] == [7]


def test_a_long_line_is_not_read_whole(tmp_path):
    (tmp_path / "log").write_text("step 1 | loss: 2.5\n" + "\x08" * (16 << 20) + "\nstep 2 | loss: 2\n")
    log = open_log(tmp_path / "log")
    tracemalloc.start()
    try:
        lengths = [len(line) for line in log.text_lines()]
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(lengths) == 3 and peak_bytes < 8 << 20


def test_names_of_workers_that_are_equal_as_numbers_stay_apart(tmp_path):
    rows = "".join(f"{worker},1,2.5\n" for worker in ("1", "01", "1.1", "1.10", "1.0"))
    columns, notes = read_log(f"worker,step,loss\n{rows}", tmp_path)
    assert columns["replica"] == [0, 1, 2, 3, 0] and not notes


def test_two_columns_of_one_name_are_refused_if_they_are_read_and_differ(tmp_path):
    with pytest.raises(TapeError, match=r"line 3.*named loss"):
        read_log("step,step,loss,loss,lr,lr\n1,1,2.5,2.5,1,2\n2,2,2.4,3.1,1,2\n", tmp_path)


def test_times_that_a_spreadsheet_rounded_are_refused(tmp_path):
    with pytest.raises(TapeError, match=r"line 3.*1.77236E"):
        read_log("step,time,loss\n1,1772350000,2.5\n2,1.77236E+09,1.5E+09\n", tmp_path)
