"""Merges, events and contributions keep their numbers, whatever is done to a table."""

import numpy as np
import pytest
import xarray as xr

import workbench as wb
from tests.tapes import DEMO
from workbench.analysis import ACCESSORS
from workbench.tape.row_numbers import NUMBERED


@pytest.fixture(scope="module")
def tape():
    return wb.open_tape(DEMO)


def assert_numbers_survive(table, dim):
    """Compare the numbers with those of a plain column that is cut along with them."""
    numbers = table[dim].values
    table = table.drop_dims(set(table.dims) - {dim}).assign(copy=(dim, numbers), is_odd=(dim, numbers % 2))
    selections = [
        table.sel({dim: slice(numbers[5], numbers[9])}),
        table.sel({dim: numbers[[9, 5]]}),
        table.isel({dim: slice(5, 9)}),
        table.where(table["copy"] > numbers[5], drop=True),
        table.sortby("copy", ascending=False),
        table.groupby("is_odd")[1],
        table["copy"][5:9].to_dataset(),
    ]
    for selected in selections:
        assert selected[dim].values.tolist() == selected["copy"].values.tolist() != list(range(selected.sizes[dim]))
        assert selected.to_dataframe().index.tolist() == selected["copy"].values.tolist()
    assert selections[0].sizes[dim] == 5


@pytest.mark.parametrize(("name", "dim"), [("merges", "merge"), ("events", "event"), ("contributions", "contribution")])
def test_tables_of_the_tape_keep_their_numbers(tape, name, dim):
    assert_numbers_survive(tape[name].dataset, dim)
    assert tape[name].isel({dim: slice(5, 7)})[dim].values.tolist() == [5, 6]
    assert tape[name].sel({dim: slice(5, 7)})[dim].values.tolist() == [5, 6, 7]
    assert tape[name].sel({dim: -1})[dim].values.tolist() == [tape[name].sizes[dim] - 1]


@pytest.mark.parametrize("name", [*ACCESSORS, "merge_learner", "events"])
def test_results_of_analyses_keep_their_numbers(tape, name):
    result = getattr(tape.wb, name)()
    for dim in NUMBERED.keys() & set(getattr(result, "dims", ())):
        assert_numbers_survive(result, dim)
    if "learner" in getattr(result, "dims", ()):
        assert result.isel(learner=[3, 1])["learner"].values.tolist() == [3, 1]


def test_an_export_without_numbers_gets_them(tape):
    tables = {name: table.to_dataset().drop_vars(NUMBERED.keys() & table.dims) for name, table in tape.children.items()}
    restored = wb.restore_selection(xr.DataTree.from_dict({"/": xr.Dataset(attrs=tape.attrs), **tables}))
    assert_numbers_survive(restored["merges"].dataset, "merge")
    assert_numbers_survive(restored.wb.participation(), "merge")


@pytest.mark.parametrize(
    "convert",
    [
        lambda norm: norm,
        lambda norm: norm.rolling(merge=1).mean(),
        lambda norm: xr.where(norm >= 0, norm, 0),
        lambda norm: norm.where(norm >= 0, drop=True),
        lambda norm: norm.astype("float64"),
    ],
)
def test_rows_align_by_their_numbers_whatever_has_made_the_array(tape, convert):
    norm = convert(tape["merges"]["norm"])
    assert (norm[1:5] - norm[3:7]).to_series().to_dict() == {3: 0, 4: 0}
    assert not (norm.sortby(norm) - norm).any()
    np.testing.assert_array_equal(norm.diff("merge"), np.diff(norm.values))


def test_argsort_gives_positions_to_select_by(tape):
    norm = tape["merges"]["norm"]
    assert norm[norm.argsort()[-3:]]["merge"].values.tolist() == norm.values.argsort()[-3:].tolist()


def test_the_group_without_a_merge_is_not_the_last_merge(tape):
    contributions = tape["contributions"].dataset
    counts = contributions["learner"].groupby(contributions["merge"]).count()
    assert counts.sel(merge=-1) == (contributions["merge"] == -1).sum() != counts[-1]


def test_a_range_of_numbers_does_not_depend_on_the_order_of_rows(tape):
    norm = tape["merges"]["norm"]
    assert sorted(norm.sortby(norm).sel(merge=slice(55, 59))["merge"].values) == [55, 56, 57, 58, 59]
    for source in (norm, norm.sortby(norm)):
        assert sorted(source.sel(merge=slice(-2, None))["merge"].values) == [norm.size - 2, norm.size - 1]


@pytest.mark.parametrize(
    ("select", "named"),
    [
        (lambda t: t.wb.participation().sel(merge=999), "merge = 999"),
        (lambda t: t.wb.participation().sel(merge=slice(55, 59)).sel(merge=0), "merge = 0"),
        (lambda t: t.wb.participation().sel(merge=slice(900, 950)), "merge from 900 to 950"),
        (lambda t: t["merges"].sel(merge=slice(900, 950)), "merge from 900 to 950"),
        (lambda t: t.wb.participation().sel(learner=[1, 9]), "learner = 9"),
        (lambda t: t.wb.goodput().sel(cause="<b>"), "cause = '<b>'"),
        (lambda t: t["contributions"].sel(learner=3, merge=56), "learner = 3 and merge = 56"),
        (lambda t: t.wb.staleness().sel(learner=3, merge=56), "learner = 3 and merge = 56"),
    ],
)
def test_a_selection_without_rows_names_the_label(tape, select, named):
    with pytest.raises(KeyError, match=named):
        select(tape)
