"""The tape tells work that a merge rule left out from work that it merged, and claims nothing for a silent rule."""

import numpy as np
import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from tests.tapes import DEMO
from workbench.algorithms import rule_weights
from workbench.algorithms.aggregators import median
from workbench.analysis.reports import overview
from workbench.analysis.tables import tables_of
from workbench.dashboard.live.history import RunHistory
from workbench.dashboard.live.tracks import live_tracks
from workbench.errors import ReplayDiffers
from workbench.protocol.records import Kind
from workbench.views.run_heading import build_heading
from workbench.views.timeline import timeline_data

ROUNDS = 8
FLIP = {"kind": "flip", "learner": 3, "at_s": 0, "count": 1000}


def drop_last(v, w, ctx):
    keep = ctx.learners != 3
    wb.report_weights(keep)
    return np.average(v[keep], axis=0, weights=w[keep])


def silent(v, w):
    return w[:3] @ v[:3]


def config_of(**values):
    return tiny().set(learners=4, quorum=4, rounds=ROUNDS, eval_every=0).set(**values)


def merge_records(tape):
    return [record for record in tape.wb.records() if record.kind == Kind.MERGED]


def follow_live(tape):
    history = RunHistory(4)
    for record in tape.wb.records():
        history.note(record)
    tracks = live_tracks(history, (0.0, history.end_s), history.end_s, dict.fromkeys(range(4), ""))
    return history, tracks["merges"]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("left_out") / "run"
    wb.train_virtual(config_of(merge=drop_last), folder)
    return folder


@pytest.fixture(scope="module")
def tape(folder):
    return wb.open_tape(folder)


def test_why_and_the_table_name_the_learner_and_released_fields_stay(tape):
    table = tape.wb.merge_learner()
    np.testing.assert_allclose(table["rule_weight"], np.tile([1 / 3, 1 / 3, 1 / 3, 0], (ROUNDS, 1)))
    assert table["included"].all() and (table["weight"] > 0).all()

    why = tape.wb.why(3)
    assert [row.learner for row in why.left_out] == [row["learner"] for row in why.to_dict()["left_out"]] == [3]
    assert [row.weight for row in why.taken] == pytest.approx([0.25] * 4)
    assert not why.missed and not why.is_rule_silent
    assert why.sentence.startswith("L3 ") and why.sentence.count("L3") == 1


def test_why_of_a_learner_counts_the_merges_that_the_rule_left_it_out_of(tape):
    explanations = tape.wb.why([1, -1], learner=3)
    assert (explanations.merges, explanations.left_out) == ([], (1, ROUNDS - 1))
    assert str(explanations) != str(tape.wb.why([1, -1], learner=2)).replace("L2", "L3")
    assert tape.wb.why(learner=2).left_out == ()


def test_the_left_out_share_is_all_that_was_merged_of_that_learner(tape):
    report = overview(tape)
    *kept, dropped = report["learners"]
    assert [row["left_out_share"] for row in kept] == [0, 0, 0]
    assert dropped["left_out_share"] == pytest.approx(dropped["merged_share"])
    assert tape.wb.left_out_share() == pytest.approx(tape.wb.merged_share() / 4)
    assert tape.wb.summary()["left_out_share"] == report["left_out_share"] == tape.wb.left_out_share() > 0
    assert "rule" in build_heading(report).figures[-1][2]


def test_the_live_page_agrees_with_the_replay_page(tape):
    stored = timeline_data(tape, with_shares=True)
    history, live = follow_live(tape)
    assert live["left_out"] == stored["merges"]["left_out"] == [[3]] * ROUNDS
    for key in ("rule", "taken"):
        assert [why[key] for why in live["why"]] == [why[key] for why in stored["merges"]["why"]]

    sizes = tables_of(tape).sizes
    assert history.left_out_shares(sizes) == pytest.approx(stored["left_out_shares"], abs=1e-4)
    assert history.left_out_share(sizes) == pytest.approx(tape.wb.left_out_share())


def test_the_run_replays_and_a_replay_compares_the_weights(folder, monkeypatch):
    assert wb.replay(folder, trust=True).verify().match == "bit"
    monkeypatch.setattr(rule_weights, "_normalize", np.ones_like)
    with pytest.raises(ReplayDiffers, match="rule_weights"):
        wb.replay(folder, trust=True).verify()


def test_a_robust_rule_that_was_recorded_without_weights_replays_and_claims_nothing(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(median, "is_built_in_asked", lambda: False)
        tape = wb.train_virtual(config_of(merge="median"), tmp_path / "run").tape
    assert tape.wb.why(3).is_rule_silent and tape.wb.left_out_share() is None
    assert wb.replay(tmp_path / "run").verify().match == "bit"


def test_a_what_if_has_the_weights_of_its_own_rule(folder, tmp_path):
    robust = wb.what_if(folder, merge="median", out=tmp_path / "median", trust=True).tape
    assert (robust.wb.merge_learner()["rule_weight"] > 0).all()
    assert robust.wb.left_out_share() == 0

    child = wb.what_if(folder, merge=silent, out=tmp_path / "silent", trust=True).tape
    why = child.wb.why(3)
    assert why.is_rule_silent and not why.left_out and "missing" not in why.sentence
    assert [row.rule_weight for row in why.taken] == [None] * 4
    assert child.wb.left_out_share() is None and "left_out_share" not in child.wb.summary()
    for merges in (timeline_data(child)["merges"], follow_live(child)[1]):
        assert "left_out" not in merges and merges["why"][3]["rule"] == "silent"


def test_a_rule_that_uses_everyone_and_an_export_without_the_column():
    demo = wb.open_tape(DEMO)
    assert not demo.wb.why(3).is_rule_silent and demo.wb.left_out_share() is None

    older = demo.copy()
    older["contributions"].dataset = older["contributions"].to_dataset().drop_vars("rule_weight")
    assert older.wb.why(3).sentence == demo.wb.why(3).sentence
    assert older.wb.summary() == demo.wb.summary()
    assert "rule_weight" not in older.wb.merge_learner()


def test_merges_that_were_rolled_back_do_not_count(tmp_path):
    run = wb.train_virtual(config_of(merge=drop_last, checkpoint_every=4, rounds=12), tmp_path / "run")
    tape = wb.resume(run, checkpoint=1, trust=True).tape
    assert tape.wb.ledger()["tokens_rolled_back"] > 0
    dropped = overview(tape)["learners"][3]
    assert dropped["left_out_share"] == pytest.approx(dropped["merged_share"])


def without_first(steps, tokens, age, ctx):
    return tokens * (ctx.learner != 0)


def test_a_contribution_of_weight_0_is_not_put_down_to_the_rule(tmp_path):
    tape = wb.train_virtual(config_of(merge=drop_last, weights=without_first), tmp_path / "run").tape
    why = tape.wb.why(3)
    assert [(row.learner, row.reason) for row in why.missed] == [(0, "zero_weight")]
    assert [row.learner for row in why.left_out] == [3]
    assert overview(tape)["learners"][0]["left_out_share"] == 0
    assert follow_live(tape)[1]["left_out"] == timeline_data(tape)["merges"]["left_out"] == [[3]] * ROUNDS


def test_a_merge_that_the_guard_repeats_has_the_weights_of_its_last_call(tmp_path):
    config = config_of(merge="median", quorum=3, learners=5, rounds=16, grace="all").set(guard_cosine=True)
    tape = wb.train_virtual(config, tmp_path / "run", faults=[FLIP]).tape
    refused_in = {record.round for record in tape.wb.records() if record.detail.get("guard") == "cosine"}
    repeated = [record.detail for record in merge_records(tape) if record.round in refused_in]
    assert repeated
    for detail in repeated:
        assert len(detail["rule_weights"]) == len(detail["learners"]) < 5
        assert sum(detail["rule_weights"]) == pytest.approx(1)
