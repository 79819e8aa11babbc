"""A lookup by a released heading or row label still resolves."""

import pytest

from tests.released import headings, removed, surface
from tests.released.releases import FROZEN, NEWEST

READERS = headings.readers(surface.run_json)
MARKS = {"doctor": pytest.mark.slow}  # it compiles a training step
TOKENS_HEAD = "tokens to target"


@pytest.mark.usefixtures("among_its_runs")
@pytest.mark.parametrize("commit", [NEWEST])
@pytest.mark.parametrize("group", [pytest.param(group, marks=MARKS.get(group, ())) for group in READERS])
def test_the_headings_and_row_labels_of_the_newest_release_stay(commit, group):
    released = FROZEN[commit]["headings"][group]
    assert released
    lost = surface.missing(released, READERS[group]())
    assert [line for line in lost if not any(head in line for head in removed.HEADS)] == []


def test_the_token_ratio_is_in_the_table_and_in_its_json():
    verdict = headings.verdict_with_all_columns()
    curve = verdict.finding.tokens_saved[0]
    expected = f"{curve.ratio:.2f}× ({curve.ratio_low:.2f} to {curve.ratio_high:.2f})"

    heads, *rows = verdict.table
    (row,) = (row for row in rows if row[0] == curve.name)
    assert row[heads.index(TOKENS_HEAD)] == expected

    table = verdict.finding.to_json()["table"]
    (cells,) = (row["cells"] for row in table["rows"] if row["name"] == curve.name)
    assert cells[table["heads"].index(TOKENS_HEAD)] == expected
