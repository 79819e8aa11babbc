import io
import json
import sys

import numpy as np
import pytest

from workbench.cli import charts, output
from workbench.utils import formatting
from workbench.utils.progress import reporting


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (1234567, "1,234,567"),
        (0.123456, "0.1235"),
        (12345.678, "12,346"),
        (3.0, "3"),
        (float("nan"), "none"),
        (float("inf"), "inf"),
        (None, "none"),
        (True, "yes"),
        (np.int64(12), "12"),
        (np.float32(0.5), "0.5"),
        (np.bool_(False), "no"),
        ("L0", "L0"),
    ],
)
def test_numbers_are_written_for_people(value: object, text: str) -> None:
    assert formatting.number(value) == text


def test_json_is_standard_whatever_it_holds(capsys: pytest.CaptureFixture[str]) -> None:
    output.print_json({"a": np.float32(1.5), "b": np.arange(2), "c": float("inf"), "d": (np.bool_(True),), 5: None})
    assert json.loads(capsys.readouterr().out) == {"a": 1.5, "b": [0, 1], "c": None, "d": [True], "5": None}


def test_progress_without_a_terminal_is_a_line_now_and_then(capsys: pytest.CaptureFixture[str]) -> None:
    with reporting("merges") as report:
        for done in range(1, 101):
            report(done, 100, "x")
    captured = capsys.readouterr()
    assert captured.err == "merges 100/100 x\n"
    assert captured.out == ""


@pytest.mark.parametrize("is_terminal", [False, True])
@pytest.mark.parametrize(("total", "shown"), [(9, "7/9"), (None, "7/?")])
def test_progress_shows_a_total_only_if_it_is_known(capsys, monkeypatch, is_terminal, total, shown):
    monkeypatch.setattr("workbench.utils.progress.LINE_S", 0.0)
    monkeypatch.setattr("rich.console.Console.is_terminal", is_terminal)
    with reporting("merges") as report:
        report(7, total)
    assert shown in capsys.readouterr().err


def test_a_terminal_without_block_characters_shows_plain_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    raw = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(raw, encoding="ascii"))
    output.console().print("5.6 → 1.6 █▁▏ 語")
    sys.stdout.flush()
    assert raw.getvalue() == b"5.6 > 1.6 #.# ?\n"


def test_a_truncated_list_counts_the_omitted_rows() -> None:
    assert output.limit_rows([1, 2, 3], 3) == ([1, 2, 3], "")
    assert output.limit_rows(list(range(1003)), 2) == ([0, 1], "not shown: 1,001 more (--json has all)")


def test_no_line_of_a_table_ends_in_blanks(capsys: pytest.CaptureFixture[str]) -> None:
    screen = output.console()
    screen.print(
        output.draw_table("title", ("", ">n", "word"), [("a", "1", "x"), ("b", "22", "a longer one"), ("", "", "")])
    )
    screen.print(output.draw_pairs("", [("short", "y"), ("a long label", "a long value")]))
    screen.print("kept  blanks", end="  ")
    out = capsys.readouterr().out
    assert out.endswith("kept  blanks  ")
    lines = out.splitlines()[:-1]
    assert [line for line in lines if line != line.rstrip()] == [] and any("22  a longer one" in line for line in lines)


def test_styles_behind_trailing_blanks_stay() -> None:
    stream = io.StringIO()
    assert output._TrimmingStream(stream).write("\x1b[2mhead   \x1b[0m  \x1b[1m\x1b[0m\nnext \n")
    assert stream.getvalue() == "\x1b[2mhead   \x1b[0m\x1b[1m\x1b[0m\nnext\n"


@pytest.mark.parametrize(
    ("share", "drawn"),
    [(0.0, ""), (None, ""), (float("nan"), ""), (1e-9, "▏"), (0.5, "██"), (0.53, "██▏"), (1.0, "████"), (1.5, "████")],
)
def test_bar_draws_its_share(share: float | None, drawn: str) -> None:
    assert charts.draw_bar(share, 4) == drawn


def test_a_sparkline_tells_little_from_nothing_and_much_from_all() -> None:
    assert charts.draw_sparkline([0.0, 0.001, 0.5, 0.99, 0.9999, 1.0, None]) == " ▁▄▇██·"
    assert charts.draw_sparkline([1.0, 2.0, 3.0], 1.0, 3.0) == " ▄█"
    assert charts.draw_sparkline([2.0], 2.0, 2.0) == " "


def test_a_curve_falls_from_its_scale_to_its_axis() -> None:
    lines = charts.draw_curve([0, 50, 100], [4.0, 2.0, 2.0], 21, 3, ("0", "merges", "100"))
    assert len(lines) == 5
    assert [line[:9] for line in lines] == ["   4.00 ┤", "   3.00 ┤", "   2.00 ┤", "        └", "         "]
    heights = [sum(line[9 + column : 10 + column] not in ("", " ") for line in lines[:3]) for column in range(21)]
    assert heights == sorted(heights, reverse=True)
    assert (heights[0], heights[-1]) == (3, 1)
    assert lines[-1].split() == ["0", "merges", "100"]


def test_a_loss_that_is_not_finite_leaves_a_gap() -> None:
    nan, inf = float("nan"), float("inf")
    assert charts.draw_sparkline([1.0, nan, inf, 3.0], 1.0, 3.0) == " ··█"
    assert charts.draw_curve([0, 1, 2, 3, 4], [nan, 2.0, 1.0, inf, 2.0], 5, 1, ("", "", ""))[0] == "   2.00 ┤ █▁ █"
    assert charts.draw_curve([0, 1], [nan, nan], 5, 1, ("", "", "")) == []


def test_a_curve_of_equal_values_is_level() -> None:
    lines = charts.draw_curve([0, 10], [2.0, 2.0], 5, 2, ("0", "", "10"))
    assert [line[9:] for line in lines[:2]] == ["█████", "█████"]
    assert charts.draw_curve([3.0], [7.0], 4, 1, ("", "", ""))[0].endswith("┤████")


@pytest.mark.parametrize(
    ("value", "text"),
    [(None, "none"), (0.0, "0 s"), (1e-4, "100 µs"), (0.0125, "12.5 ms"), (59.94, "59.9 s"), (605.0, "10 min 5 s")],
)
def test_times_have_the_unit_that_suits_them(value: float | None, text: str) -> None:
    assert formatting.seconds(value) == text


def test_spreads_in_a_cell() -> None:
    spread = {"count": 3, "median": 0.0012, "p95": 0.5, "max": 2.0}
    assert formatting.median_p95_max(spread, formatting.seconds) == "1.2 ms / 500 ms / 2 s"
    assert formatting.median_p95_max(spread, formatting.milliseconds, "/") == "1.2/500/2,000"
    assert formatting.median_p95_max({"count": 0, "median": None, "p95": None, "max": None}) == "none"


def test_prints_of_custom_code_go_to_stderr(capsys: pytest.CaptureFixture[str]) -> None:
    with reporting("merges"):
        print("mine")
    output.print_json({})
    assert capsys.readouterr() == ("{}\n", "mine\n")
