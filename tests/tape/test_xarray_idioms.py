"""Idioms of xarray on a tape, against pandas on the stored rows."""

import json
import pickle
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pytest
import xarray as xr
import zarr
from matplotlib.figure import Figure

import workbench as wb
from tests.tapes import DEMO
from workbench.analysis import ACCESSORS
from workbench.protocol.records import Kind
from workbench.tape import reader
from workbench.tape.coordinates import DERIVED_VARIABLES, TABLE_COORDINATES
from workbench.tape.schema import GROUPS
from workbench.tape.store import repository
from workbench.tape.xarray_backend import TapeBackend


@pytest.fixture(scope="module")
def tape():
    return wb.open_tape(DEMO)


@pytest.fixture(scope="module")
def raw():
    """The stored rows as Zarr has them, with the coordinates computed by pandas."""
    root = zarr.open_group(repository.read_store(repository.open_repository(DEMO / "tape")), mode="r")
    frames = {}
    for table in ("events", "steps", "folds", "contributions", "merges", "evals"):
        rows = root.attrs["rows"][table]
        names = [column.name for column in GROUPS[table].variables if not column.axis and not column.added]
        frames[table] = pd.DataFrame({name: root[f"{table}/{name}"][:rows] for name in names})
    events = frames["events"]
    steps = frames["steps"]
    origin_ns = events.time_ns[events.kind == Kind.ROUNDS_BEGAN].iloc[0]
    events["event"] = events.index
    events["time_s"] = (events.time_ns - origin_ns) / 1e9
    events["tokens_processed"] = events.tokens.where(events.kind == Kind.STEP_ENDED, 0).cumsum()
    events["learner"] = (events.process.where(events.process >= 3, events.peer) - 3).clip(lower=-1)
    for table in ("steps", "folds", "contributions", "merges", "evals"):
        for name in TABLE_COORDINATES[table]:
            if name not in frames[table]:
                frames[table][name] = events[name].to_numpy()[frames[table].event]
    steps["step"] = steps.n
    steps["time_s"] = (steps.end_ns - origin_ns) / 1e9
    frames["evals"]["time_s"] = np.r_[0, frames["merges"].time_s][frames["evals"].merges]
    frames["evals"]["tokens_processed"] = np.r_[0, frames["merges"].tokens_processed][frames["evals"].merges]
    return SimpleNamespace(**frames)


def lines(column, **options):
    """The points of each line that ``plot`` draws, (2, point)."""
    drawn = column.plot(ax=Figure().subplots(), **options)
    return [line.get_xydata()[np.isfinite(line.get_xydata()).all(1)].T for line in drawn]


def by_learner(steps, x):
    return [rows[[x, "loss"]].to_numpy().T for _, rows in steps.groupby("learner")]


def difference_by_step(steps):
    losses = steps.pivot_table(index="n", columns="learner", values="loss")
    return (losses[0] - losses[3]).dropna()


IDIOMS = {
    "tape.sel": (lambda t: t.sel(learner=1)["steps"]["loss"], lambda r: r.steps.query("learner == 1").loss),
    "table.sel": (lambda t: t["steps"].sel(learner=1)["loss"], lambda r: r.steps.query("learner == 1").loss),
    "dataset.sel": (lambda t: t["steps"].dataset.sel(learner=1).loss, lambda r: r.steps.query("learner == 1").loss),
    "column.sel, a list": (
        lambda t: t["steps"]["loss"].sel(learner=[2, 0]),
        lambda r: r.steps.query("learner in (0, 2)").loss,
    ),
    "the stored column": (lambda t: t["steps"]["learner"], lambda r: r.steps.learner),
    "column.groupby": (
        lambda t: t["steps"]["loss"].groupby("learner").mean(),
        lambda r: r.steps.groupby("learner").loss.mean(),
    ),
    "groupby step": (lambda t: t["steps"].loss.groupby("step").max(), lambda r: r.steps.groupby("n").loss.max()),
    "groupby_bins": (
        lambda t: t["steps"].loss.groupby_bins("time_s", [0, 5, 10]).mean(),
        lambda r: r.steps.groupby(pd.cut(r.steps.time_s, [0, 5, 10]), observed=True).loss.mean(),
    ),
    "plot, hue": (lambda t: lines(t["steps"]["loss"], hue="learner"), lambda r: by_learner(r.steps, "n")),
    "plot, x and hue": (
        lambda t: lines(t["steps"]["loss"], x="time_s", hue="learner"),
        lambda r: by_learner(r.steps, "time_s"),
    ),
    "slice of time": (
        lambda t: t["merges"].dataset.sel(time_s=slice(5, 10))["norm"],
        lambda r: r.merges.query("5 <= time_s <= 10").norm,
    ),
    "slice of unsorted times": (
        lambda t: t["steps"].dataset.sel(time_s=slice(5, 10))["loss"],
        lambda r: r.steps.query("5 <= time_s <= 10").loss,
    ),
    "slice of steps": (lambda t: t["steps"].loss.sel(step=slice(3, 7)), lambda r: r.steps.query("3 <= n <= 7").loss),
    "an open slice leaves out rows without a step": (
        lambda t: t["events"]["seq"].sel(step=slice(None, 2)),
        lambda r: r.events.query("0 <= step <= 2").seq,
    ),
    "several at once": (
        lambda t: t["contributions"].dataset.sel(learner=[0, 1], fragment=2, time_s=slice(3, None))["norm"],
        lambda r: r.contributions.query("learner < 2 and fragment == 2 and time_s >= 3").norm,
    ),
    "one after another": (
        lambda t: t["steps"].dataset.isel(step=slice(500)).sel(learner=[1, 2]).loss.sel(step=slice(9, 30)),
        lambda r: r.steps[:500].query("learner in (1, 2) and 9 <= n <= 30").loss,
    ),
    "nearest, of one learner": (
        lambda t: t["steps"].loss.sel(time_s=7.0, learner=2, method="nearest"),
        lambda r: r.steps.loss[[(r.steps.query("learner == 2").time_s - 7).abs().idxmin()]],
    ),
    "a unique label gives a scalar": (
        lambda t: float(t["merges"]["norm"].sel(time_s=7.0, method="nearest")),
        lambda r: r.merges.norm[(r.merges.time_s - 7).abs().idxmin()],
    ),
    "any column": (lambda t: t["contributions"].sel(merge=5)["norm"], lambda r: r.contributions.query("merge==5").norm),
    "where": (
        lambda t: t["steps"].loss.where(t["steps"].learner == 3, drop=True),
        lambda r: r.steps.query("learner == 3").loss,
    ),
    "learners align by step": (
        lambda t: t["steps"].loss.sel(learner=0) - t["steps"].loss.sel(learner=3),
        lambda r: difference_by_step(r.steps),
    ),
    "to_dataframe": (
        lambda t: t["steps"].to_dataset().to_dataframe().reset_index()[["learner", "step", "time_s", "loss"]],
        lambda r: r.steps[["learner", "n", "time_s", "loss"]],
    ),
    "concat along rows": (
        lambda t: xr.concat([t["steps"].loss.sel(learner=m) for m in (1, 0)], "step")["time_s"],
        lambda r: pd.concat([r.steps.query("learner == @m") for m in (1, 0)]).time_s,
    ),
    "efficiency over tokens": (
        lambda t: lines(t.wb.efficiency().loss, x="tokens_processed"),
        lambda r: [r.evals[["tokens_processed", "loss"]].to_numpy().T],
    ),
    "a metric's sel": (
        lambda t: t.wb.staleness()["steps"].sel(learner=1, tokens_processed=slice(50_000, None)),
        lambda r: r.contributions.query("learner == 1 and tokens_processed >= 50_000").c_steps,
    ),
    "a metric of some contributions": (
        lambda t: t.wb.usefulness()["time_s"],
        lambda r: r.contributions.query("merge >= 0").time_s,
    ),
    "two metrics align": (
        lambda t: t.wb.staleness()["steps"] + t.wb.usefulness()["steps"],
        lambda r: 2 * r.contributions.query("merge >= 0").c_steps,
    ),
    "a metric by merge and learner": (
        lambda t: t.wb.geometry()["norm"].sel(learner=3, fragment=1).dropna("merge"),
        lambda r: r.contributions.query("learner == 3 and fragment == 1 and merge >= 0").norm,
    ),
    "open_datatree": (
        lambda t: xr.open_datatree(DEMO).sel(learner=1)["steps"]["loss"],
        lambda r: r.steps.query("learner == 1").loss,
    ),
    "open_dataset": (
        lambda t: xr.open_dataset(DEMO, engine=TapeBackend, group="merges").sel(fragment=[1, 2])["norm"],
        lambda r: r.merges.query("fragment in (1, 2)").norm,
    ),
}


@pytest.mark.parametrize("idiom", IDIOMS)
def test_idiom_equals_pandas_on_the_stored_rows(tape, raw, idiom):
    with_xarray, with_pandas = IDIOMS[idiom]
    actual = with_xarray(tape)
    expected = with_pandas(raw)
    pairs = zip(actual, expected, strict=True) if isinstance(expected, list) else [(actual, expected)]
    for values, wanted in pairs:
        assert np.size(wanted) and np.shape(values) == np.shape(wanted)
        np.testing.assert_allclose(np.asarray(values), np.asarray(wanted), rtol=1e-12)


@pytest.mark.parametrize("table", ["events", "steps", "folds", "contributions", "merges", "evals"])
def test_coordinates_equal_pandas(tape, raw, table):
    for name in TABLE_COORDINATES[table]:
        np.testing.assert_allclose(tape[table].coords[name], getattr(raw, table)[name], rtol=1e-12, err_msg=name)


@pytest.mark.parametrize(
    ("name", "low", "high"),
    [("learner", 1, 2), ("fragment", 0, 1), ("step", 20, 40), ("time_s", 5, 10), ("tokens_processed", 1e4, 9e4)],
)
def test_a_selection_cuts_every_table_that_has_the_coordinate(tape, name, low, high):
    selected = tape.sel({name: slice(low, high)})
    for table, whole in tape.children.items():
        if name in whole.variables:
            values = whole[name].values
            assert selected[table][name].values.tolist() == values[(low <= values) & (values <= high)].tolist(), table
        else:
            assert selected[table].sizes == whole.sizes


def test_a_learner_is_selected_on_the_axis_of_merges_too(tape):
    selected = tape.sel(learner=[1, 2]).sel(learner=2, fragment=3)
    merges = tape["merges"].to_dataset()
    assert selected["merges"]["included"].values.tolist() == merges.included.values[merges.fragment == 3, 2].tolist()
    assert selected["evals"]["versions"].values.tolist() == tape["evals"]["versions"].values[:, 3].tolist()
    assert "learner" not in tape.sel(learner=1, drop=True)["steps"].variables


@pytest.mark.parametrize(
    ("select", "error", "named"),
    [
        (lambda t: t.sel(learner=9), KeyError, "learner = 9"),
        (lambda t: t.sel(learner="L1"), KeyError, "L1"),
        (lambda t: t["steps"].loss.sel(learner=[0, 9]), KeyError, "learner = 9"),
        (lambda t: t["merges"].dataset.sel(time_s=5.0), KeyError, "nearest"),
        (lambda t: t.sel(tokens=slice(0, 9)), KeyError, "tokens_processed"),
        (lambda t: t.sel(merge=3), KeyError, "contributions"),
        (lambda t: t.sel(lerner=3), KeyError, "learner"),
        (lambda t: t["evals"].sel(learner=1), KeyError, "learner"),
        (lambda t: t.isel(learner=1), KeyError, "sel"),
        (lambda t: t.sel({"learner": 1}, fragment=0), ValueError, "sel"),
        (lambda t: t["steps"]["loss"].sel(1), ValueError, "sel"),
        (lambda t: t.sel(step=slice(0, 9, 2)), ValueError, "isel"),
        (lambda t: t["steps"]["loss"].plot(hue="incarnation"), ValueError, "set_coords"),
        (lambda t: t.sel(learner=1).wb, wb.TapeError, "learner=1"),
        (lambda t: t.isel(merge=slice(5)).wb, wb.TapeError, "merge="),
        (lambda t: xr.open_dataset(DEMO, engine=TapeBackend), wb.TapeError, "open_datatree"),
        (lambda t: xr.open_dataset(DEMO, engine=TapeBackend, group="step"), wb.TapeError, "steps"),
    ],
)
def test_what_cannot_be_right_is_refused_by_name(tape, select, error, named):
    with pytest.raises(error, match=named):
        select(tape)


def with_lowest_loss(steps):
    frame = steps.to_dataframe()
    return frame.loc[frame["loss"].idxmin(), "n"]


def of_learner(steps, learner):
    return steps.where(steps["learner"] == learner, drop=True)


BY_POSITION = {
    "difference of slices": lambda s: s["loss"][1:] - s["loss"][:-1],
    "the same for one learner": lambda s: of_learner(s, 0)["loss"][1:] - of_learner(s, 0)["loss"][:-1],
    "index of a frame": lambda s: s.to_dataframe().index,
    "index of a series": lambda s: of_learner(s, 1)["loss"].to_pandas().index,
    "a frame's loc": with_lowest_loss,
    "unstack": lambda s: s.set_index(step=["learner", "n"])["loss"].unstack(),
}


@pytest.mark.parametrize("idiom", BY_POSITION)
def test_steps_combine_as_in_a_table_without_coordinates(tape, raw, idiom):
    plain = xr.Dataset({name: ("step", raw.steps[name].to_numpy()) for name in ("learner", "n", "loss")})
    actual, expected = (np.asarray(BY_POSITION[idiom](steps)) for steps in (tape["steps"].dataset, plain))
    assert actual.shape == expected.shape
    np.testing.assert_array_equal(actual, expected)


def test_selected_steps_align_by_local_step_and_others_need_one_length(tape):
    loss = tape["steps"]["loss"]
    steps = tape["steps"].dataset
    early = loss.sel(learner=0, step=slice(1, 5))
    late = tape.sel(learner=1, step=slice(3, 7))["steps"]["loss"]
    assert (early - late).to_series().index.tolist() == [3, 4, 5]
    with pytest.raises(xr.AlignmentError):
        of_learner(steps, 0)["loss"] - of_learner(steps, 1)["loss"][:9]


DERIVED_TREES = {
    "filter": lambda t: t.filter(lambda node: node.name in ("steps", "merges")),
    "match": lambda t: t.match("*s"),
    "prune": lambda t: t.prune(),
    "arithmetic": lambda t: t.match("[sm][te]*") * 1,
    "map_over_datasets": lambda t: t.map_over_datasets(lambda table: table),
    "isel": lambda t: t.isel(step=slice(None)),
}


@pytest.mark.parametrize("route", DERIVED_TREES)
def test_a_tree_made_from_a_tape_selects_in_every_table(tape, raw, route):
    selected = DERIVED_TREES[route](tape).sel(learner=1)
    assert selected["steps"]["loss"].values.tolist() == raw.steps.query("learner == 1").loss.tolist()


def test_a_computed_column_is_drawn_by_learner(tape, raw):
    loss = tape["steps"]["loss"]
    for column in (np.log(loss), loss.where(loss < 5)):
        assert len(lines(column, hue="learner")) == raw.steps.learner.nunique()


@pytest.mark.parametrize("name", ACCESSORS)
def test_every_metric_over_the_run_has_time_and_tokens(tape, name):
    result = getattr(tape.wb, name)()
    rows = {"merge", "contribution", "eval", "event", "fold", "step", "row", "bin", "gap", "fault"}
    for dim in rows & set(getattr(result, "dims", ())):
        assert result.coords["time_s"].dims == result.coords["tokens_processed"].dims == (dim,)
        assert result.sel(time_s=slice(5, 10)).sizes[dim] == ((result.time_s >= 5) & (result.time_s <= 10)).sum()


def test_a_tape_without_coordinates_as_in_an_old_export_has_metrics(tape):
    tables = {
        name: xr.Dataset({key: column for key, column in table.variables.items() if key not in derived_in(name)})
        for name, table in tape.children.items()
    }
    exported = xr.DataTree.from_dict({"/": xr.Dataset(attrs=tape.attrs), **tables})
    for metric in ("goodput_over_time", "effective_period", "rounds"):
        for name, column in getattr(exported.wb, metric)().items():
            np.testing.assert_array_equal(column, getattr(tape.wb, metric)()[name])


def derived_in(table):
    names = {*TABLE_COORDINATES[table], *DERIVED_VARIABLES.get(table, ())}
    return names - {column.name for column in GROUPS[table].variables}


def test_opening_reads_no_column(monkeypatch):
    monkeypatch.setattr(reader._TapeArray, "_read", lambda *_: pytest.fail("a column was read"))
    assert "time_s" in wb.open_tape(DEMO)["steps"].coords


def test_columns_can_be_copied_and_pickled(tape):
    for data in (tape["steps"]["loss"].sel(learner=1), tape.wb.staleness(), tape["merges"].dataset):
        xr.testing.assert_identical(data.copy(deep=True), pickle.loads(pickle.dumps(data.compute())))


def test_the_backend_gives_a_whole_tape(tape):
    opened = xr.open_datatree(DEMO, engine=TapeBackend)
    assert opened.name == tape.name and opened.encoding["source"] == tape.encoding["source"]
    assert opened.wb.summary() == tape.wb.summary()
    assert "loss" not in xr.open_datatree(DEMO, engine=TapeBackend, drop_variables="loss")["steps"].variables


def test_the_backend_claims_only_runs(tmp_path):
    shutil.copy(DEMO / "config.toml", tmp_path)
    candidates = [DEMO, str(DEMO), DEMO / "tape", tmp_path, DEMO / "config.toml", "s3://bucket/run", b"bytes"]
    assert [TapeBackend().guess_can_open(path) for path in candidates] == [True] * 3 + [False] * 4


@pytest.mark.parametrize("steps", [1, 3])
def test_an_imported_tape_without_merges_has_coordinates(steps, tmp_path):
    rows = [{"time": 2.0 * n, "replica": m, "step": n, "loss": n + m / 2} for n in range(1, steps + 1) for m in (0, 1)]
    (tmp_path / "log.jsonl").write_text("\n".join(map(json.dumps, rows)))
    wb.import_logs([tmp_path / "log.jsonl"], None, tmp_path / "run")
    imported = xr.open_datatree(tmp_path / "run")
    selected = imported.sel(learner=1, time_s=slice(None)).compute()
    assert selected["steps"]["loss"].values.tolist() == [row["loss"] for row in rows if row["replica"] == 1]
    for name in ACCESSORS.keys() - imported.wb.unsupported.keys():
        if isinstance(result := getattr(imported.wb, name)(), xr.Dataset):
            result.compute()


HVPLOT = """
import json, sys
import hvplot.xarray, workbench as wb
steps = wb.open_tape(sys.argv[1])["steps"]
overlays = [source.hvplot.line(x="time_s", y="loss", by="learner") for source in (steps["loss"], steps.dataset)]
print(json.dumps([[line.array().T.tolist() for _, line in sorted(overlay.items())] for overlay in overlays]))
"""


def test_hvplot_draws_a_line_for_each_learner(raw, real_processes):
    # in a process of its own, because importing hvPlot changes the options of HoloViews
    ended = subprocess.run([sys.executable, "-c", HVPLOT, DEMO], capture_output=True, text=True, check=True)
    for overlay in json.loads(ended.stdout):
        for line, expected in zip(overlay, by_learner(raw.steps, "time_s"), strict=True):
            np.testing.assert_allclose(line, expected)


def test_a_selection_keeps_the_numbers_of_merges():
    tape = wb.open_tape(DEMO)
    numbers = np.flatnonzero(tape["merges"]["time_s"].values >= 25)
    later = {"time_s": slice(25, None)}
    for merges in (tape["merges"].dataset.sel(later), tape.sel(later)["merges"], tape.wb.participation().sel(later)):
        assert merges["merge"].values.tolist() == numbers.tolist() and numbers[0] > 0
    merge = tape["merges"].dataset.sel(later).sel(merge=numbers[1])
    assert int(merge["event"]) == int(tape["merges"]["event"][numbers[1]])


@pytest.mark.parametrize("decoder", ["decode_times", "decode_cf", "mask_and_scale", "decode_timedelta"])
def test_a_decoder_keyword_changes_nothing(tape, decoder):
    steps = xr.open_dataset(DEMO, engine=TapeBackend, group="steps", **{decoder: False})
    tree = xr.open_datatree(DEMO, engine=TapeBackend, **{decoder: False})
    xr.testing.assert_identical(steps["loss"], tape["steps"]["loss"])
    xr.testing.assert_identical(tree["steps"]["loss"], tape["steps"]["loss"])


def test_an_unknown_keyword_is_refused():
    with pytest.raises(TypeError, match="decode_time"):
        xr.open_dataset(DEMO, engine=TapeBackend, group="steps", decode_time=False)


def test_align_and_concat_go_by_position_after_isel_and_by_local_step_after_sel(tape):
    loss = tape["steps"]["loss"]
    rows = np.flatnonzero(loss["learner"].values == 0)
    by_position = [loss.isel(step=part).reset_coords(drop=True) for part in (rows[:5], rows[5:10])]
    assert xr.align(*by_position, join="exact")[1].values.tolist() == by_position[1].values.tolist()
    stacked = xr.concat(by_position, "part", coords="minimal", compat="override")
    assert stacked["step"].values.tolist() == [1, 2, 3, 4, 5]
    with pytest.raises(ValueError, match="step"):
        xr.concat(by_position, "part", coords="different", compat="equals")

    by_label = [loss.sel(learner=0, step=part).reset_coords(drop=True) for part in (slice(1, 5), slice(6, 10))]
    with pytest.raises(xr.AlignmentError):
        xr.align(*by_label, join="exact")
    assert xr.concat(by_label, "part", join="outer")["step"].values.tolist() == list(range(1, 11))


def test_contributions_have_their_staleness():
    tape = wb.open_tape(Path(wb.__file__).parent / "examples" / "demo-tape")
    expected = tape.wb.staleness()["staleness"]
    staleness = tape["contributions"]["staleness"]
    assert expected.max() > 0
    np.testing.assert_array_equal(staleness, expected)
    np.testing.assert_array_equal(staleness.sel(learner=1), expected.sel(learner=1))
