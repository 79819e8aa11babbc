"""The table of merges by learners, against `why`, the token ledger and the records."""

import pickle

import numpy as np
import pytest
import xarray as xr
from matplotlib.figure import Figure

import workbench as wb
from tests.analysis.runs import CONFIG, EVERY_FAULT, SECOND, simulated
from tests.analysis.tapes import taped
from tests.messages import assert_mentions
from tests.tape import virtual_runs
from tests.tape.test_slices import rolled_back_run, run_named
from tests.tapes import DEMO
from workbench.analysis import merge_learner
from workbench.analysis.metrics.ledger import by_learner, ledger_of
from workbench.analysis.tables import tables_of
from workbench.dashboard.live.history import RunHistory
from workbench.dashboard.live.tracks import explain_absences
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind, learner_of
from workbench.tape.causality.rollbacks import is_undone
from workbench.tape.ledger.by_merge import FATES
from workbench.views.timeline import picture
from workbench.views.timeline.explanation import explain_merge
from workbench.views.timeline.tracks import timeline_data

SLOW = (Fault("slow", SECOND, learner=2, for_ns=300 * SECOND, factor=3.0),)


def straggler_records(early_pull=True):
    return simulated(SLOW, CONFIG.set(grace="none", early_pull=early_pull, rounds=30), drops_late_work=False)


@pytest.fixture(scope="module")
def straggler(tmp_path_factory):
    return taped(tmp_path_factory.mktemp("straggler") / "run", straggler_records())


@pytest.fixture(scope="module")
def demo():
    return wb.open_tape(DEMO)


def assert_agrees_with_why(tape, table):
    cells = table.to_dataframe()
    explanations = tape.wb.why()
    assert explanations.merges == table["merge"].values.tolist()
    for explanation in explanations:
        rows = cells.loc[explanation.merge]
        assert rows.index[rows["missed"]].tolist() == [absence.learner for absence in explanation.missed]
        assert tuple(rows.index[rows["reason"] == "pulled_early"]) == explanation.pulled_early
        for absence in explanation.missed:
            row = rows.loc[absence.learner]
            assert row["reason"] == absence.reason and row["why"] in explanation.sentence_of(absence)
            np.testing.assert_equal(row["late_s"], absence.by_s)
        for taken in explanation.taken:
            row = rows.loc[taken.learner]
            assert row["included"]
            if taken.base_version >= 0:
                assert row["staleness"] == explanation.version - 1 - taken.base_version
            np.testing.assert_allclose([row["weight_share"], row["lag_s"]], [taken.weight, taken.lag_s])


def assert_tokens_balance(tape, table):
    totals = tape.wb.ledger()
    accounts = by_learner(ledger_of(tables_of(tape)))
    for fate in FATES:
        tokens = table[f"tokens_{fate}"]
        assert (tokens >= 0).all()
        assert float(tokens.sum()) == pytest.approx(totals[f"tokens_{fate}"])
        np.testing.assert_allclose(tokens.sum("merge"), [account["fates"][fate] for account in accounts])
    assert float(table["tokens_total"].sum()) == pytest.approx(tape["steps"]["tokens"].values.sum())
    np.testing.assert_allclose(
        table["merged_share"], table["tokens_merged"].sum("merge") / table["tokens_total"].sum("merge")
    )

    # Work counts at the merge that took it, unless a resume has undone that merge.
    sizes = np.array(tables_of(tape).sizes)
    shares = xr.DataArray(sizes[table["fragment"].values] / sizes.sum(), dims="merge")
    contributed = (table["c_tokens"] * shares).where(table["included"] & ~table["missed"], 0)
    is_equal = np.isclose(table["tokens_merged"], contributed)
    is_undone = (table["tokens_merged"].values == 0) & tape["events"]["epoch"].values.any()
    assert (is_equal | is_undone).all()


@pytest.mark.parametrize("seed", [1, 5])
def test_random_runs_agree_with_why_and_the_ledger(seed, tmp_path):
    tape = virtual_runs.taped(seed, tmp_path / "run", every=10**9).tape
    table = tape.wb.merge_learner()
    assert_agrees_with_why(tape, table)
    assert_tokens_balance(tape, table)


def test_a_run_with_every_fault_agrees_with_why_and_the_ledger(tmp_path):
    tape = taped(tmp_path / "run", simulated(EVERY_FAULT))
    table = tape.wb.merge_learner()
    assert_agrees_with_why(tape, table)
    assert_tokens_balance(tape, table)
    after_kill = table.sel(learner=1, time_s=slice(1.5, 3))
    assert after_kill["tokens_lost"].any() and after_kill["missed"].values[after_kill["tokens_lost"].values > 0].all()
    assert table["missed"].values[table["tokens_not_merged"].values > 0].all()

    dropped = table.to_dataframe().query("missed and staleness_all >= 0")
    assert "nonfinite" in dropped["reason"].tolist() and dropped["staleness"].isna().all()


def test_merges_that_a_resume_undid_have_no_merged_tokens(tmp_path):
    tape = rolled_back_run(tmp_path / "run")
    table = tape.wb.merge_learner()
    assert_tokens_balance(tape, table)
    undone = is_undone(tape["merges"]["event"].values, tables_of(tape).rollbacks)
    assert undone.any() and table["tokens_rolled_back"].any()
    assert (table["tokens_merged"].sum("learner").values == 0).tolist() == undone.tolist()


@pytest.mark.parametrize("name", ["imported", "noloco", "rolled back"])
def test_other_kinds_of_run_agree_with_why_and_the_ledger(name, tmp_path):
    tape = wb.open_tape(run_named(name, tmp_path))
    table = tape.wb.merge_learner()
    assert_agrees_with_why(tape, table)
    assert_tokens_balance(tape, table)


def test_the_picture_dates_the_end_of_a_learners_work(demo):
    data = timeline_data(demo, end_s=29.0, explained=0)
    last_work_s = data["lanes"][3]["staleness"]["absent_since"]
    track = Figure().subplots()
    picture._draw_staleness(track, data)
    assert_mentions(track.texts[-1].get_text(), "L3", f"{last_work_s:.1f} s")


def test_the_timeline_shows_the_shares_of_the_table(demo):
    table = demo.wb.merge_learner()
    assert_tokens_balance(demo, table)
    assert timeline_data(demo, explained=0)["merged_shares"] == table["merged_share"].round(4).values.tolist()


def test_an_early_pull_is_named_for_the_straggler_and_for_those_left_out(straggler):
    table = straggler.wb.merge_learner()
    assert_agrees_with_why(straggler, table)
    # The syncer takes an early answer from its buffer, and no other answer is late in this run.
    buffered = [r for r in straggler_records() if r.kind == Kind.FRAGMENT_ARRIVED and "buffered_ns" in r.detail]
    early = table.to_dataframe().query("reason == 'pulled_early'").reset_index()
    assert len(early) > 5
    assert list(zip(early["round"], early["learner"], strict=True)) == [(r.round, learner_of(r.peer)) for r in buffered]

    explanation = next(why for why in straggler.wb.why(early) if why.missed)
    assert explanation.pulled_early == (2,)
    assert "L2" in explanation.missed[0].said and "early" in explanation.missed[0].said


def test_the_live_and_the_replay_page_name_the_same_early_pulls(straggler):
    history = RunHistory(CONFIG.learners)
    for record in straggler_records():
        history.note(record)
    live_merges = list(history.merges.merges)
    assert [merge.pulled_early for merge in live_merges] == [why.pulled_early for why in straggler.wb.why()]
    last = live_merges[-1]
    line = explain_merge(straggler, last.row)["lines"][-1]
    assert line["learners"] == [2] and line == explain_absences(last, history.origin_s)["lines"][-1]


def test_no_early_pull_is_named_without_one(tmp_path):
    table = taped(tmp_path / "run", straggler_records(early_pull=False)).wb.merge_learner()
    assert not any("early" in text for text in (*table["why"].values.ravel(), *table["reason"].values.ravel()))


def test_a_long_table_explains_only_what_is_selected(demo, monkeypatch):
    whole = demo.wb.merge_learner()
    asked = []
    explain = merge_learner.explain_absences

    def explain_and_note(tape, merged, learners):
        asked.extend((merged.merge, learner) for learner in learners)
        return explain(tape, merged, learners)

    monkeypatch.setattr(merge_learner, "explain_absences", explain_and_note)
    monkeypatch.setattr(merge_learner, "EAGER_CELLS", 0)
    table = demo.wb.merge_learner()
    selection = {"merge": slice(55, 59), "learner": 3}
    xr.testing.assert_identical(table.sel(selection), whole.sel(selection))
    assert asked and set(asked) <= {(merge, 3) for merge in range(55, 60)}
    xr.testing.assert_identical(table.isel(merge=[57, 3, 57]), whole.isel(merge=[57, 3, 57]))
    xr.testing.assert_identical(pickle.loads(pickle.dumps(table)), whole)


SELECTIONS = {
    "table": lambda table: table.sel(merge=slice(55, 57)),
    "column": lambda table: table["norm"].isel(merge=slice(55, 58)),
    "labels": lambda table: table["merge"].where((table["merge"] >= 55) & (table["merge"] <= 57)),
    "mask": lambda table: table["merge"].isin([55, 56, 57]).rename("chosen"),
    "mask of numbers": lambda table: table["merge"].isin([55, 56, 57]),
    "numpy mask": lambda table: np.isin(table["merge"], [55, 56, 57]),
    "frame": lambda table: table.to_dataframe().query("55 <= merge <= 57"),
    "index": lambda table: table.to_dataframe().query("55 <= merge <= 57").index,
    "slice": lambda table: slice(55, 57),
    "list": lambda table: [55, np.int32(56), table["merge"][57]],
}


@pytest.mark.parametrize("selection", SELECTIONS)
def test_why_takes_a_selection_of_merges(demo, selection):
    explanations = demo.wb.why(SELECTIONS[selection](demo.wb.participation().assign(norm=demo["merges"]["norm"])))
    assert explanations.sentences == [demo.wb.why(merge).sentence for merge in (55, 56, 57)]


def test_why_lists_the_merges_that_a_learner_missed(demo):
    included = demo.wb.participation()["included"].sel(learner=1)
    missed = np.flatnonzero(~included.values).tolist()
    for learner in (1, "L1", included["learner"]):
        assert demo.wb.why(learner=learner).merges == missed
    assert len(str(demo.wb.why(learner=1)).splitlines()) == len(missed) == 10
    assert demo.wb.why(range(57), learner=1).merges == [merge for merge in missed if merge < 57]


def test_analyses_take_scalars_of_tables(demo):
    merge = demo["merges"].dataset.sel(merge=56)
    assert demo.wb.why(merge).merge == demo.wb.why(merge["merge"] * 1.0).merge == 56
    assert demo.wb.critical_path(merge["merge"]) == demo.wb.critical_path(56)
    assert demo.wb.at(merge["event"]).event == int(merge["event"])
    xr.testing.assert_identical(demo.wb.within(0, merge["time_s"]), demo.wb.within(0, float(merge["time_s"])))
    events = demo["merges"]["event"][3:5]
    xr.testing.assert_identical(demo.wb.behind(events), demo.wb.behind(events.values.tolist()))
    assert wb.views.swimlanes(demo, start_s=merge["time_s"], learners=merge["learner"][:2]) is not None


@pytest.mark.parametrize(
    ("ask", "named"),
    [
        (lambda tape: tape.wb.why([3, 999]), "999"),
        (lambda tape: tape.wb.why(slice(900, 950)), "900"),
        (lambda tape: tape.wb.why(learner="L9"), "L9"),
        (lambda tape: tape.wb.why(tape.wb.participation().merge), r'\["merge"\]'),
        (lambda tape: tape.wb.why(tape.wb.goodput()), "names no merges"),
        (lambda tape: tape.wb.why(tape["merges"]["norm"].argsort()[-3:]), ".values"),
        (lambda tape: tape.wb.why(slice(25, 27.5)), "27.5"),
        (lambda tape: tape.wb.why(slice(5, 0, -1)), "step"),
        (lambda tape: tape.wb.why(learner=np.array([1, 2])), "learner"),
        (lambda tape: tape.wb.at(tape["merges"]["merge"][56]), "event"),
        (lambda tape: tape.wb.why([True, False]), "mask"),
        (lambda tape: tape.wb.why(np.float64(2.5)), "2.5"),
        (lambda tape: tape.wb.why(tape["contributions"]["merge"].min()), "-1"),
    ],
)
def test_why_refuses_what_names_no_merge(demo, ask, named):
    with pytest.raises(wb.TapeError, match=named):
        ask(demo)
