"""Tables in a narrow terminal keep every number and word whole."""

import io
import random

import xarray as xr
from rich.console import Console

from workbench.cli import output, sweep


def printed(parts, width=80):
    console = Console(file=io.StringIO(), width=width, markup=False)
    for part in parts:
        console.print(part)
    return console.file.getvalue().splitlines()


def test_every_number_stands_whole_on_the_line_of_its_label():
    rng = random.Random(0)
    for _ in range(60):
        count = rng.randint(1, 12)
        width = rng.randint(40, 120)
        heads = ["arm", *(f">tuned participation{column}" for column in range(count)), "note"]
        rows = [
            [f"row{row}", *(f"{rng.randrange(10 ** rng.randint(1, 9)):,} ± 3" for _ in range(count)), "wrapped " * 9]
            for row in range(3)
        ]
        lines = printed([output.draw_table("", heads, rows)], width)
        words = " ".join(lines).split()
        assert max(map(len, lines)) <= width
        assert words.count("wrapped") == 27 and all(f"participation{column}" in words for column in range(count))
        for label, *numbers, _ in rows:
            own = "\n".join(line for line in lines if line.startswith(label))
            assert all(f" {number}" in own for number in numbers)


def test_a_word_wider_than_the_terminal_loses_nothing():
    assert "".join("".join(printed([output.draw_pairs("", [("path", "x" * 200)])])).split()) == "path" + "x" * 200


def test_a_long_path_does_not_wrap_the_labels():
    assert printed([output.draw_pairs("", [("write speed", "x" * 75)])])[0].startswith("write speed  x")


def test_a_tuned_sweep_has_whole_numbers_under_documented_names():
    means = {"val_loss": 2.5, "tokens": 1_401_635, "merged_share": 0.9, "participation_of_possible": 0.9}
    means |= {
        "staleness_all": 0.1,
        "tuned outer_learning_rate": 0.7,
        "tuned inner.learning_rate": 0.00125,
        "failure": "",
    }
    results = xr.Dataset(means).expand_dims(arm=["data-parallel"], chaos=["mtbi=40s,kinds=kill"], seed=[0, 1])
    words = " ".join(printed(sweep._render_summary(results))).split()
    assert {"1,401,635", "0.00125", "participation", "outer_learning_rate", "mtbi=40s,kinds=kill"} <= set(words)
