"""Staleness of work that is not merged: against the syncer's own versions, and on every surface."""

import holoviews as hv
import numpy as np
import pytest
import xarray as xr

import workbench as wb
from tests.analysis.runs import CONFIG, EVERY_FAULT, SECOND, rec
from tests.analysis.tapes import taped
from workbench import views
from workbench.analysis.metrics.contribution_staleness import measure_contributions, summarize_learners
from workbench.analysis.reports import overview
from workbench.analysis.tables import tables_of, tables_of_records
from workbench.dashboard.live.history import RunHistory
from workbench.dashboard.live.tracks import live_tracks
from workbench.faults.kinds import Fault, FaultPlan
from workbench.protocol.records import Kind, process_of
from workbench.protocol.syncer.state import SyncerCore
from workbench.views.palette import LIGHT
from workbench.views.staleness_text import NOTHING_ARRIVED, format_staleness
from workbench.views.summary_table import summary_rows
from workbench.views.timeline import timeline_data
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.world import World

FOUR = CONFIG.set(learners=4, sync_interval=12, rounds=48)
DELAYS = (
    Fault("delay", 3 * SECOND, learner=1, delay_ns=700_000_000),
    Fault("delay", 3 * SECOND, learner=2, delay_ns=1_500_000_000),
)
CUT = Fault("cut", 3 * SECOND, learner=3, for_ns=1000 * SECOND)


def simulate(config, faults):
    world = World(config, SymbolicBackend(config.fragments), FaultPlan(faults))
    world.run(until_ns=300 * SECOND)
    return world.records


def follow(records, learners):
    history = RunHistory(learners)
    for record in records:
        history.note(record)
    return history


@pytest.fixture(scope="module")
def records():
    return simulate(FOUR, (*DELAYS, CUT))


@pytest.fixture(scope="module")
def tape(records, tmp_path_factory):
    folder = tmp_path_factory.mktemp("delays") / "run"
    taped(folder, records, FOUR)
    return wb.open_tape(folder)


@pytest.mark.parametrize(
    ("settings", "faults"),
    [
        ({}, DELAYS),
        ({"max_staleness": 0}, DELAYS),
        ({"anchor": "base"}, (*DELAYS, *EVERY_FAULT)),
        ({"virtual.merge_s": 0.5}, (*DELAYS, *EVERY_FAULT)),
    ],
)
def test_staleness_is_what_the_syncer_saw(settings, faults, monkeypatch):
    seen = {}
    record = SyncerCore.record

    def spy(core, kind, **fields):
        result = record(core, kind, **fields)
        if kind in (Kind.FRAGMENT_ARRIVED, Kind.FRAGMENT_DROPPED):
            seen[core.state.seq] = core.state.versions[fields["fragment"]] - fields["base_version"]
        return result

    monkeypatch.setattr(SyncerCore, "record", spy)
    journal = simulate(FOUR.set(settings), faults)
    tables = tables_of_records(journal)
    columns = measure_contributions(tables)
    assert columns["staleness_all"].tolist() == [seen[journal[event].seq] for event in tables["contributions"]["event"]]
    assert columns["staleness_all"][~columns["merged"]].max() > 0
    np.testing.assert_array_equal(columns["versions"], np.where(columns["merged"], columns["staleness_all"], np.nan))
    live = follow(journal, 4).staleness.collect_work([], (0, np.inf), 0.0)
    assert sorted(live.staleness) == sorted(columns["staleness_all"][~columns["merged"]])


def test_a_rollback_takes_the_version_back():
    def dropped(base):
        return rec(Kind.FRAGMENT_DROPPED, peer=process_of(0), fragment=0, round=1, base_version=base, reason="late")

    rollback = rec(Kind.SYNCER_STARTED, reason="resume", detail={"cut": {"versions": [3], "snapshot": 1}})
    journal = [rec(Kind.MERGED, fragment=0, version=7), dropped(2), rollback, dropped(2), dropped(6)]
    np.testing.assert_array_equal(measure_contributions(tables_of_records(journal))["staleness_all"], [5, 1, np.nan])
    live = follow(journal[2:], 1).staleness.collect_work([], (0, np.inf), 0.0)
    np.testing.assert_array_equal(live.staleness, [1, np.nan])


def test_every_library_orders_the_learners_by_their_delay(tape):
    staleness = tape.wb.staleness()
    means = tape.wb.staleness_by_learner()["staleness_all"].values
    assert 0 == means[0] < means[1] < means[2]
    assert np.isnan(means[3])  # it is cut off
    for grouped in (
        staleness.groupby("learner").mean(),
        staleness.to_dataframe().groupby("learner").mean(),
        hv.Dataset(staleness, "learner", "staleness_all").aggregate(function=np.mean),
        hv.Dataset(staleness["staleness_all"], "learner").aggregate(function=np.mean),
        hv.Dataset(staleness).aggregate("learner", np.mean),
        wb.open_runs([tape], table="staleness_by_learner").sel(learner=[0, 1, 2, 3]).squeeze(),
    ):
        np.testing.assert_allclose(np.asarray(grouped["staleness_all"])[:3], means[:3])
    assert len(hv.Dataset(staleness).select(learner=2)) == (staleness["learner"] == 2).sum()
    dropped = staleness["staleness_all"].sel(merged=False).mean()
    assert tape.wb.summary()["staleness_dropped"] == wb.open_runs([tape])["staleness_dropped"].item() == dropped


def test_holoviews_gives_a_table_the_dimensions_of_any_xarray_object(tape):
    staleness = tape.wb.staleness()
    plain = xr.Dataset(staleness.data_vars, staleness.coords)
    for draw in (
        lambda table: hv.Curve(table["lag"], "round"),
        lambda table: hv.Dataset(table["lag"]).to(hv.Curve),
        lambda table: hv.Dataset(table).to(hv.Curve, "contribution", "lag"),
    ):
        assert draw(staleness).dimensions() == draw(plain).dimensions()
    assert hv.Dataset(plain).interface.datatype == "xarray"
    assert len(hv.Dataset(staleness).to(hv.Scatter, "round", "staleness_all", groupby="learner")) == 4


def test_work_that_stops_arriving_is_not_shown_as_fresh(tape, records):
    rows = summarize_learners(tables_of(tape))
    assert [row["absent_since_s"] for row in rows] == [None, None, None, pytest.approx(3, abs=1)]
    assert "0.00" not in format_staleness(rows[3])
    ranking = summary_rows(overview(tape))["stalest_learners"].value
    assert [entry.split()[0] for entry in ranking.split(", ")] == ["L3", "L2", "L1", "L0"]
    history = follow(records, 4)
    near, far, farthest, cut = history.summarize_staleness(history.end_s)
    assert near["staleness_all"] < far["staleness_all"] < farthest["staleness_all"]
    assert cut["staleness_all"] is None and format_staleness(cut) == NOTHING_ARRIVED


def test_far_learners_that_are_no_longer_pulled_are_absent():
    journal = simulate(FOUR.set(max_staleness=0, early_pull=False), DELAYS)
    rows = summarize_learners(tables_of_records(journal))
    assert [row["learner"] for row in rows if row["absent_since_s"] is not None] == [1, 2]


def test_timelines_have_the_means_of_the_table_live_and_thinned(tape, records):
    live = live_tracks(follow(records, 4), (0, 300), 300, dict.fromkeys(range(4), ""))
    for data in (live, timeline_data(tape, explained=0), timeline_data(tape, explained=0, merges_max=8)):
        for lane, row in zip(data["lanes"], summarize_learners(tables_of(tape)), strict=True):
            assert lane["staleness"]["absent_since"] == pytest.approx(row["absent_since_s"])
            for outcome in ("merged", "dropped"):
                marks = lane["staleness"][outcome]
                values = np.repeat(marks["y"], marks.get("count", 1))
                assert len(values) == row[outcome]
                if len(values):
                    assert values.mean() == pytest.approx(row[f"staleness_{outcome}"], abs=1e-3)


def test_windows_of_a_timeline_share_out_all_dropped_work(tape):
    def dropped(*window):
        return timeline_data(tape, *window, explained=0)["lanes"][2]["staleness"]["dropped"]["y"]

    assert [*dropped(0, 6.5), *dropped(6.5, 12), *dropped(12, None)] == dropped()


def test_figures_tell_dropped_work_from_merged_work(tape):
    staleness = tape.wb.staleness()["staleness_all"]
    bars = views.ages(tape).Rectangles
    assert (bars.Dropped["top"] - bars.Dropped["contributions"]).sum() == (~staleness["merged"]).sum()
    cells = views.staleness(tape)
    np.testing.assert_array_equal(np.nanmax(cells.Image.I.data, 1), staleness.groupby("learner").max())
    assert len(cells.Rectangles.Dropped) and cells.Labels.I["rows"].tolist() == [0]
    lanes = views.swimlanes(tape)
    (boxes,) = (layer for layer in lanes.traverse(specs=[hv.Rectangles]) if layer.label == "not merged")
    assert boxes.opts.get().kwargs["color"] not in LIGHT.lines
