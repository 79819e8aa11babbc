"""A lookup by a released heading or row label still resolves, and people see each column once."""

import pytest

from tests.released import headings, surface
from tests.released.releases import FROZEN
from workbench.reporting.result_table import RELEASED_HEADS

WITH_HEADINGS = {commit: frozen["headings"] for commit, frozen in FROZEN.items() if "headings" in frozen}
READERS = headings.readers(surface.run_json)
MARKS = {"doctor": pytest.mark.slow}  # it compiles a training step
OLD_HEAD = "tokens to reach a loss"
NEW_HEAD = "tokens to target"


@pytest.fixture(scope="module")
def verdict():
    return headings.verdict_with_all_columns()


@pytest.mark.usefixtures("among_its_runs")
@pytest.mark.parametrize("commit", ["cc42f4fa"])
@pytest.mark.parametrize("group", [pytest.param(group, marks=MARKS.get(group, ())) for group in READERS])
def test_the_headings_and_row_labels_of_every_release_stay(commit, group):
    released = {release: groups[group] for release, groups in WITH_HEADINGS.items()}
    assert released[commit]
    assert surface.missing(released, dict.fromkeys(released, READERS[group]())) == []


def test_the_frozen_headings_have_both_heads_of_the_token_ratio():
    assert OLD_HEAD in WITH_HEADINGS["c42e15c8"]["verdict"]["heads"]
    assert NEW_HEAD in WITH_HEADINGS["cc42f4fa"]["verdict"]["heads"]


def test_both_heads_give_the_token_ratio_in_the_form_of_their_release(verdict):
    curve = verdict.finding.tokens_saved[0]
    interval = f"({curve.ratio_low:.2f} to {curve.ratio_high:.2f})"
    expected = {OLD_HEAD: f"{curve.ratio:.2f} times {interval}", NEW_HEAD: f"{curve.ratio:.2f}× {interval}"}

    heads, *rows = verdict.table
    (row,) = (row for row in rows if row[0] == curve.name)
    assert {head: row[heads.index(head)] for head in expected} == expected

    table = verdict.finding.to_json()["table"]
    (cells,) = (row["cells"] for row in table["rows"] if row["name"] == curve.name)
    assert {head: cells[table["heads"].index(head)] for head in expected} == expected


def test_people_see_no_column_of_an_earlier_release(verdict):
    for shown in (str(verdict), verdict._repr_html_(), " ".join(verdict.finding.details)):
        assert shown.count("×") == len(verdict.finding.tokens_saved) > 0
        assert " times " not in shown and not any(head in shown for head in RELEASED_HEADS)
