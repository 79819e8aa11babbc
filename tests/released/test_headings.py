"""A lookup by a released heading or row label still resolves."""

import pytest

from tests.released import headings, surface
from tests.released.releases import FROZEN, NEWEST

READERS = headings.readers(surface.run_json)
TOKENS_HEAD = "tokens to target"


@pytest.mark.usefixtures("among_its_runs")
@pytest.mark.parametrize("commit", [NEWEST])
@pytest.mark.parametrize("group", READERS)
def test_the_headings_and_row_labels_of_the_newest_release_stay(commit, group):
    released = FROZEN[commit]["headings"][group]
    assert released
    assert surface.missing(released, READERS[group]()) == []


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
