"""`wb.effect` on small runs, held against fresh runs and against its own arms."""

import json
import shutil
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import psutil
import pytest
import xarray as xr

import workbench as wb
from tests.replay.runs import SECOND, config_of, live, tape_of
from workbench.analysis.metrics.faults import fault_spans
from workbench.analysis.tables import tables_of
from workbench.cli.main import main
from workbench.effects import api, arms, idle_workers, in_worker, workers
from workbench.effects.calibration import shorten_settings
from workbench.effects.draws import PairDraws
from workbench.effects.findings import read_findings
from workbench.effects.wording import summarize_cost
from workbench.faults.kinds import Fault
from workbench.views.timeline import timeline_data

KILL = Fault("kill", 16 * SECOND // 10, learner=1, for_ns=SECOND)
TOGGLE = (2.03, {"outer_learning_rate": 0.1})


@pytest.fixture(autouse=True)
def in_this_process(monkeypatch):
    monkeypatch.setattr(workers, "usable_cores", lambda: 1)
    yield
    idle_workers.close_idle_workers()


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    corpus = tmp_path_factory.mktemp("corpus") / "counting.bin"
    corpus.write_bytes(np.arange(20_000).astype(np.uint8).tobytes())
    return config_of(corpus, rounds=32, eval_every=4, checkpoint_every=12, checkpoints_kept=0)


@pytest.fixture(scope="module")
def recorded(config, tmp_path_factory):
    folder = tmp_path_factory.mktemp("recorded")
    checkpoints = folder / "files" / "snapshots"
    tape_of(live(config, [KILL], [TOGGLE], checkpoints), folder / "run")
    checkpoints.rename(folder / "run" / "snapshots")
    return folder / "run"


@pytest.fixture
def run(recorded, tmp_path):
    return shutil.copytree(recorded, tmp_path / "run")


def recorded_draws_first(fork, design, pair):
    """Give pair 0 the run's own batches and draws."""
    if pair == 0:
        return SimpleNamespace(fresh_data=None, reseed_at_fork=lambda world: None)
    return PairDraws(fork, design, pair)


def test_on_the_recorded_data_the_arms_are_the_run_and_a_fresh_run_without_the_toggle(
    run, config, tmp_path, monkeypatch
):
    monkeypatch.setattr(arms, "PairDraws", recorded_draws_first)
    effect = wb.effect(run, without="outer_learning_rate", pairs=1).isel(pair=0)
    fresh = tape_of(live(config, [KILL], checkpoints=tmp_path / "files" / "snapshots"), tmp_path / "fresh")
    for arm, tape in (("unchanged", wb.open_tape(run)), ("changed", fresh)):
        merges, losses = (tape["evals"][name].values[-3:] for name in ("merges", "loss"))
        assert effect["loss"].sel(arm=arm, merge=merges).values.tolist() == losses.tolist()
        included = tape["merges"]["included"].values[effect["fork_merge"].item() :]
        assert effect["participation"].sel(arm=arm)[-1] == pytest.approx(included.mean())
    assert effect["merge"].min() > effect["fork_merge"]


@pytest.mark.parametrize("question", [{}, {"pairs": 0}, {"without": None}, {"merge": "rda", "from_round": 18}])
def test_a_question_without_a_change_stores_nothing_and_names_the_faults(run, question):
    with pytest.raises(wb.ConfigError, match='without="kill"') as refusal:
        wb.effect(run, **question)
    assert refusal.value.code == "conflict"
    assert not (run / "effects").exists()


@pytest.mark.parametrize("question", [{"moved": 3}, {"from_round": "3"}, {"without": 1.5}])
def test_an_argument_of_a_wrong_type_is_named(run, question):
    with pytest.raises(wb.ConfigError) as refusal:
        wb.effect(run, quorum=2, **question)
    assert (refusal.value.code, refusal.value.key) == ("wrong_type", *question)


def test_no_change_gives_exactly_zero_on_data_that_differs_between_pairs(run, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(api, "require_change", lambda planner, plan: None)  # as in earlier releases
        effect = wb.effect(run, pairs=2)
    xr.testing.assert_equal(wb.effect(run, pairs=0), effect)
    assert read_findings(run, epoch=0) == []
    for name in (name for name in effect if "difference" in name):
        assert not effect[name].values.any(), name
    assert effect.verdict == "no_difference" and not effect.caveats
    assert len(set(effect["loss"].sel(arm="unchanged", merge=32).values)) == 2


def test_the_staleness_of_an_arm_includes_dropped_work_as_on_a_tape(config, tmp_path, monkeypatch):
    monkeypatch.setattr(arms, "PairDraws", recorded_draws_first)
    far = config.set({"virtual.far_s": "0,0,0.45", "checkpoint_every": 0, "rounds": 64})
    tape = wb.train_virtual(far, tmp_path / "run").tape
    arm = wb.effect(tape, merge="mean", pairs=1).sel(arm="unchanged").isel(pair=0, merge=-1)
    assert arm["staleness"] < arm["staleness_all"]
    decided = tape["contributions"]["fate_event"].values
    is_in_arm = (decided >= 0) & (decided <= tape["merges"]["event"].values[-1])  # the run's end drops some more
    assert arm["staleness_all"].item() == pytest.approx(tape.wb.staleness()["staleness_all"].values[is_in_arm].mean())


def test_each_gives_a_row_for_every_fault_and_live_change(run):
    assert {row.outcome for row in wb.effect(run, without="each", pairs=0).finding.table.rows} == {"pending"}
    each = wb.effect(run, without="each", pairs=3)
    kill, toggle = each.rows
    assert (each.sizes["change"], toggle.verdict) == (2, "better")
    assert (toggle["difference_in_tokens"] < 0).all() and (toggle["difference_in_seconds"] < 0).all()
    tokens = kill["tokens_processed"].isel(merge=-1)
    assert (tokens.sel(arm="changed") > tokens.sel(arm="unchanged")).all()
    assert each["only_faults"].values.tolist() == [True, False]
    alone = wb.effect(run, without="kill", pairs=0)
    xr.testing.assert_equal(alone, kill)
    assert (alone.level, kill.level) == (0.95, 0.975)
    assert np.ptp(kill.interval) / np.ptp(alone.interval) == pytest.approx(6.205 / 4.303, rel=1e-3)
    assert len(each.sentence.splitlines()) == 2 and "<img" in each._repr_html_()
    assert [row.difference for row in each.finding.table.rows] == [-kill.interval[0], -toggle.interval[0]]
    assert_timeline_shows(run, [kill, toggle])
    assert_timeline_shows(run, [wb.effect(run, without="kill", pairs=2), toggle])


def assert_timeline_shows(run, effects):
    tracks = timeline_data(wb.open_tape(run), explained=0)["effects"]
    for track, effect in zip(tracks, effects, strict=True):
        assert track["sentence"].endswith(effect.sentence.partition(") ")[2])
        assert (track["summary"], track["level"]) == (summarize_cost(effect), effect.level)
        band_end = [-track["band"][name][-1] for name in ("mean", "high", "low")]
        assert band_end == pytest.approx(effect.interval, rel=1e-4)


def test_the_cost_while_it_lasted_ends_with_the_fault_or_at_the_next_intervention(run):
    merged_s = wb.open_tape(run)["merges"]["time_s"].values
    kill_s = timeline_data(wb.open_tape(run), explained=0)["faults"][0]["start"]
    for at_s, for_s, end_s, ends_at in ((0.05, 5.0, kill_s, "next_intervention"), (1.6, 1.2, 2.8, "end_of_subject")):
        slow = [{"kind": "slow", "learner": 0, "at_s": at_s, "for_s": for_s}]
        planned = wb.effect(run, added=slow, while_it_lasted=True, pairs=0)
        assert planned["merge"][-1] == (merged_s <= end_s).sum()
        assert planned["ends_at"] == ends_at and "later_intervention" not in dict(planned.caveats)
    effect = wb.effect(run, without="kill", while_it_lasted=True, pairs=2)
    lasting = wb.effect(run, without="kill", pairs=2)
    assert effect["horizon"] == 8  # the toggle comes sooner than two sync intervals
    assert effect["ends_at"] == "horizon" and "later_intervention" in dict(effect.caveats)
    assert effect.interval[0] == pytest.approx(effect["loss_difference"].mean())
    np.testing.assert_array_equal(*xr.align(effect["loss_difference"], lasting["loss_difference"]))
    (finding,) = read_findings(run, epoch=0)
    assert [row.interval[0] for row in finding.interim_rows + finding.rows] == [
        -effect.interval[0],
        -lasting.interval[0],
    ]
    assert finding.summary == summarize_cost(lasting)
    assert finding.interim.endswith(effect.sentence.partition(") ")[2])


def test_an_added_fault_is_averaged_for_as_long_as_it_lasts_in_a_what_if(run, tmp_path):
    added = [{"learner": 0, "at_s": 1.6, "kind": "scale", "factor": 1.5, "count": 10}]
    planned = wb.effect(run, added=added, while_it_lasted=True, pairs=0)
    tables = tables_of(wb.what_if(run, added=added, out=tmp_path / "child").tape)
    end_ns = fault_spans(tables)[-1].injection_end_ns
    assert planned["merge"][-1] == (tables_of(wb.open_tape(run)).merged_ns <= end_ns).sum() < 32
    assert planned["ends_at"] == "end_of_subject"


@pytest.fixture
def trained_arms(monkeypatch):
    """The pair and the name of each arm that this process has trained."""
    trained = []
    train = arms.ArmTrainer.train
    monkeypatch.setattr(arms.ArmTrainer, "train", lambda self, *arm: trained.append(arm) or train(self, *arm))
    return trained


LATE = {"merge": "mean", "from_round": 20}


@pytest.mark.parametrize(
    ("first", "second", "is_shared"),
    [
        ({"without": "kill", "horizon": 4}, {"moved": {1: 1.3}, "horizon": 4}, True),
        (LATE | {"horizon": 4}, LATE | {"from_round": 21, "horizon": 3}, False),
    ],
    ids=["faults", "other fork"],
)
def test_questions_at_one_fork_share_unchanged_arms_with_equal_bits(
    run, trained_arms, monkeypatch, first, second, is_shared
):
    trainers = {}  # as a worker keeps them between questions
    obtain_trainer = in_worker._obtain_trainer
    monkeypatch.setattr(in_worker, "_obtain_trainer", lambda job, _: obtain_trainer(job, trainers))
    wb.effect(run, pairs=1, **first)
    (first_trainer,) = trainers.values()
    trained_arms.clear()
    after_first = wb.effect(run, pairs=1, **second)
    assert trained_arms == [(0, "changed")] + ([] if is_shared else [(0, "unchanged")])
    is_same_late_fork = first.get("from_round") == second.get("from_round")
    assert (trainers.popitem()[1] is first_trainer) == is_same_late_fork
    if is_shared:
        stored = [path.read_bytes() for path in run.glob("effects/*/pair-0.json")]
        shutil.rmtree(run / "effects")
        xr.testing.assert_identical(wb.effect(run, pairs=1, **second), after_first)
        assert next(run.glob("effects/*/pair-0.json")).read_bytes() in stored


def test_a_run_is_calibrated_once_by_the_runs_that_one_would_train(run, config, tmp_path, monkeypatch):
    # The calibration has pairs 0 and 1. The first of them gets the recorded data, to be held against fresh runs.
    monkeypatch.setattr(arms, "PairDraws", recorded_draws_first)
    reports = []
    cheap = wb.effect(run, outer_learning_rate=0.6, pairs=3)
    assert np.isnan(cheap["equivalent_tokens"]) and "equivalent" not in repr(cheap)
    effect = wb.effect(run, outer_learning_rate=0.6, pairs=4, progress=lambda *counts: reports.append(counts))
    assert effect["equivalent_tokens"] * effect.interval[0] > 0 and "equivalent" in repr(effect)
    assert [finding.notes for finding in read_findings(run, epoch=0)] == [list(effect.finding.notes)]

    (stored,) = run.glob("effects/calibration-*/pair-0.json")
    for arm, length in (("unchanged", {}), ("changed", shorten_settings(config))):
        fresh = tape_of(live(config.set(length), checkpoints=tmp_path / f"files-{arm}" / "snapshots"), tmp_path / arm)
        loss = json.loads(stored.read_text())["arms"][arm]["points"][-1][6]
        # The durations of the steps that the kill prevented are drawn. The arms are 0.12 apart.
        assert loss == pytest.approx(fresh["evals"]["loss"].values[-1], abs=0.003)

    for pairs in (0, 2, 4):
        again = wb.effect(run, outer_learning_rate=0.6, pairs=pairs, progress=lambda *counts: reports.append(counts))
        assert np.isfinite(again["equivalent_tokens"])
    assert reports == [(4, 4), (5, 6), (6, 6)]
    assert np.isnan(wb.effect(run, outer_learning_rate=0.6, horizon=8, pairs=1)["equivalent_tokens"])


def test_ctrl_c_keeps_finished_pairs_and_more_pairs_add_to_them(run):
    def interrupt(done, total):
        raise KeyboardInterrupt

    assert wb.effect(run, without="kill", pairs=0).verdict == "pending"
    with pytest.raises(KeyboardInterrupt):
        wb.effect(run, without="kill", progress=interrupt)
    first = wb.effect(run, without="kill", pairs=0)
    reports = []
    assert (first.sizes["pair"], first.verdict) == (1, "undecided")
    more = wb.effect(run, without=[1], pairs=3, progress=lambda *counts: reports.append(counts))
    assert reports == [(2, 3), (3, 3)]
    xr.testing.assert_equal(more.isel(pair=[0]), first)
    next(run.glob("effects/*/pair-2.json")).write_text("{")
    xr.testing.assert_equal(wb.effect(run, without="kill", pairs=3), more)


def test_a_later_toggle_and_a_fault_beyond_the_horizon_are_named(run):
    late = [{"kind": "kill", "learner": 0, "at_s": 500}]
    effect = wb.effect(run, outer_learning_rate=0.9, added=late, pairs=1)
    assert {"changed_again", "after_the_horizon"} <= dict(effect.caveats).keys()


def test_a_change_acts_after_a_rollback_and_downtime_is_no_training(config, tmp_path):
    checkpoints = tmp_path / "files" / "snapshots"
    run = tmp_path / "run"
    tape_of(live(config, checkpoints=checkpoints, losses=[(2.2, 100, True)]), run)
    checkpoints.rename(run / "snapshots")
    after = wb.effect(run, outer_learning_rate=0.1, from_round=13, pairs=1)
    assert after["fork_merge"] == 12 and after["final_loss_difference"].item() > 0.1
    assert wb.effect(run, outer_learning_rate=0.1, from_round=4, pairs=1)["duration_s"].max() < 10


def magnified(v, w, state):
    return 1e4 * (w @ v), state


def test_a_diverged_arm_is_reported_and_spoils_every_mean(run, monkeypatch):
    read_tracker = Mock()
    monkeypatch.setattr("workbench.sweeps.recording.read_tracker", read_tracker)
    effect = wb.effect(run, merge=magnified, from_round=22, pairs=2)
    assert not read_tracker.called, "its audit hook would stay in this process"
    assert effect.verdict == "diverged"
    assert effect["outcome"].values.tolist() == [["diverged", "finished"]] * 2
    assert effect["final_loss_difference"].mean() == np.inf


def test_an_arm_without_a_quorum_is_reported_as_stalled(run):
    gone = [{"kind": "cut", "learner": learner, "at_s": 2.5, "for_s": 1e5} for learner in range(3)]
    assert wb.effect(run, added=gone, pairs=1)["outcome"].values.tolist() == [["stalled", "finished"]]


def halved(v, w, state):
    return 0.5 * (w @ v), state


def test_workers_train_what_this_process_does_and_stay_warm_if_small(run, monkeypatch):
    question = {"merge": halved, "from_round": 20, "horizon": 4}
    here = wb.effect(run, pairs=2, **question)
    shutil.rmtree(run / "effects")
    monkeypatch.setattr(workers, "usable_cores", lambda: 2)
    wb.effect(run, pairs=1, **question)
    ((first, _),) = idle_workers._idle.values()
    xr.testing.assert_equal(wb.effect(run, pairs=2, **question), here)
    assert [pool for pool, _ in idle_workers._idle.values()] == [first]

    pids = first.pids
    monkeypatch.setattr(idle_workers, "IDLE_PARAMS_MAX", 100)
    wb.effect(run, pairs=3, **question)
    assert pids and first.pids == pids and not any(map(psutil.pid_exists, pids))


def ramps(seed, learner, n):
    return (np.random.default_rng([learner + 1, n]).integers(0, 256, (2, 1)) + np.arange(17)) % 256


def one_token(seed, learner, n):
    return np.full((2, 17), seed % 256)


@pytest.mark.parametrize(("batches", "code"), [(ramps, "same_data"), (one_token, "unlike_recording")])
def test_custom_batches_that_misuse_the_seed_are_noticed_and_need_trust(config, tmp_path, monkeypatch, batches, code):
    config = config.set(rounds=16, checkpoint_every=0, data=batches, data_shared="all")
    run = wb.train_virtual(config, tmp_path / "run").path
    monkeypatch.setattr("workbench.config.custom_code.sources._sources", {})
    with pytest.raises(wb.ConfigError, match="trust"):
        wb.effect(run, merge="mean")
    assert code in dict(wb.effect(run, outer_learning_rate=0.1, pairs=2, trust=True).caveats)


def test_the_command_prints_the_stored_effect(run, capsys):
    assert main(["what-if", str(run), "--without", "kill", "--pairs", "2", "--horizon", "6", "--json"]) == 0
    (printed,) = json.loads(capsys.readouterr().out)["effects"]
    stored = wb.effect(run, without="kill", horizon=6, pairs=0)
    assert printed["loss_difference"] == stored["loss_difference"].values.tolist()


@pytest.mark.parametrize(
    "flags",
    [
        "--pairs 2 --set merge=mean --from-round 500",
        "--pairs 2 --without kill --horizon 0",
        "--pairs -1 --without kill",
        "--pairs 2 --without grace",
        "--pairs 2 --without each --set merge=mean",
        "--pairs 2 --without kill --seeds 2",
        "--without each",
        "--pairs 2 --set method=diloco --horizon 8",
    ],
)
def test_a_bad_question_is_refused_in_one_line(run, flags, capsys):
    assert main(["what-if", str(run), *flags.split()]) == 2
    assert len(capsys.readouterr().err.splitlines()) == 1 and not (run / "effects").exists()
