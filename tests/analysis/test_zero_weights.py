"""Work of weight 0 does not count as merged, in a stored run and in a live one."""

import msgspec
import numpy as np
import pytest

import workbench as wb
from tests.analysis.tapes import taped
from tests.engine.real_runs import tiny
from tests.health.worlds import CountingBackend, even_config, fault_at
from tests.virtual.worlds import of_kind
from workbench.analysis.compare.forks import locate_merges
from workbench.analysis.metrics import participation, staleness
from workbench.analysis.metrics.evaluations import read_evaluations
from workbench.analysis.metrics.ledger import by_learner, ledger_of
from workbench.analysis.metrics.lost_work import lost_work
from workbench.analysis.tables import tables_of, tables_of_records
from workbench.config import flatten
from workbench.dashboard.live.history import RunHistory
from workbench.dashboard.start.run_list import summary
from workbench.faults.kinds import FaultPlan
from workbench.health.diagnosis import lost_work as diagnose_window
from workbench.health.injected_limits import InjectedLimits
from workbench.health.window import WINDOW_KINDS, measure
from workbench.protocol.records import Kind
from workbench.tape.checkpoints.history import empty_history
from workbench.tape.ledger.incremental import Ledger
from workbench.training.trainer import ValidationScores
from workbench.views.timeline import timeline_data
from workbench.virtual.world import World

SIZES = [2, 4, 6]  # of the manifest that `taped` writes
ROUNDS = 48
VALUES = {"learners": 3, "fragments": 3, "sync_interval": 12, "rounds": ROUNDS, "eval_every": 6}


def sampled(steps, tokens, age, ctx):
    """Take L0 always, L1 in every second merge of a fragment, and L2 never."""
    return tokens * (1, ctx.version % 2, 0)[ctx.learner]


class EvaluatingBackend(CountingBackend):
    def evaluate(self):
        return ValidationScores(loss=1.0)


def sampled_world(faults=(), **values):
    config = even_config(VALUES | values).set(weights=sampled)
    world = World(config, EvaluatingBackend(config), FaultPlan(tuple(faults)), sizes=SIZES)
    world.run()
    return world


def tokens_with_weight(merges):
    """Return the tokens that the records of some merges have with a weight, fragments counted by their sizes."""
    total = 0
    for merge in merges:
        weighted = np.array(merge.detail["c_tokens"])[np.array(merge.detail["weights"]) > 0]
        total += SIZES[merge.fragment] * weighted.sum()
    return total / sum(SIZES)


@pytest.fixture(scope="module")
def world():
    return sampled_world()


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("zero_weights") / "run"


@pytest.fixture(scope="module")
def tape(world, folder):
    return taped(folder, world.records, world.config)


@pytest.mark.parametrize("fold", ["overwrite", "blend", "delay_corrected"])
def test_the_ledger_adds_up_without_them(fold):
    world = sampled_world([fault_at("kill", 50, 1, 10), fault_at("kill_syncer", 100, -1, 5)], fold=fold)
    one_by_one = Ledger(3, SIZES)
    for record in world.records:
        one_by_one.apply(record)
        one_by_one.check_last()
    vectorized = ledger_of(tables_of(tables_of_records(world.records, world.config), sizes=SIZES))
    vectorized.check()

    assert (vectorized.counts(), vectorized.by_reason()) == (one_by_one.counts(), one_by_one.by_reason())
    assert vectorized.totals()["tokens_merged"] == pytest.approx(tokens_with_weight(of_kind(world, Kind.MERGED)))
    never_taken = by_learner(vectorized)[2]
    assert never_taken["merged_share"] == never_taken["fates"]["overwritten"] == 0
    if fold != "blend":
        assert vectorized.by_reason()["not_merged"]["zero_weight"] > never_taken["processed"]


def test_participation_and_staleness_count_them_as_left_out(tape):
    report = participation.report(tape)
    assert [row["of_possible"] for row in report["by_learner"]] == [1, 0.5, 0]
    assert report["left_out"] == {"zero_weight": report["expected"] - report["included"]}
    assert staleness.report(tape)["contributions"] == 1.5 * ROUNDS
    assert tape.wb.geometry()["contributors"].values.mean() == 1.5

    lanes = timeline_data(tape, explained=0)["lanes"]
    assert [len(lane["merged"]) for lane in lanes] == [ROUNDS, ROUNDS / 2, 0]


def test_why_names_the_weight(world, tape):
    for row, merge in enumerate(of_kind(world, Kind.MERGED)[:6]):
        why = tape.wb.why(row)
        weightless = [learner for learner, weight in enumerate(merge.detail["weights"]) if not weight]
        assert [(missed.learner, missed.reason) for missed in why.missed] == [(m, "zero_weight") for m in weightless]
        assert len(why.taken) == 3 - len(weightless)


def test_curves_and_the_list_of_runs_count_tokens_with_a_weight(world, tape, folder):
    merges = of_kind(world, Kind.MERGED)
    curve = read_evaluations(tables_of(tape))
    expected = [tokens_with_weight(merges[:count]) for count in curve["merges"]]
    assert curve["tokens_merged"] == pytest.approx(expected, abs=1)
    assert summary(folder).tokens == pytest.approx(tokens_with_weight(merges), abs=1)


def test_the_status_counts_them_apart_also_after_a_restart(world):
    merges = of_kind(world, Kind.MERGED)
    history = empty_history(world.config, SIZES)
    history.advance(world.records)
    status = history.status
    assert status.tokens_merged() == int(tokens_with_weight(merges))
    assert status.tokens_listed() == of_kind(world, Kind.EVALUATED)[-1].tokens
    assert 2 not in status.last_merge["learners"]

    restarted = empty_history(world.config, SIZES).status
    restarted.restart_token_counts(history.recovered().fragments)
    assert (restarted.tokens_merged(), restarted.tokens_listed()) == (status.tokens_merged(), status.tokens_listed())
    assert b"weightless" not in msgspec.msgpack.encode(empty_history(world.config, SIZES))


def test_the_live_page_agrees_with_the_ledger(world, tape):
    history = RunHistory(3)
    for record in world.records:
        history.note(record)
    shares = [row["merged_share"] for row in by_learner(ledger_of(tables_of(tape)))]
    assert history.merged_shares(SIZES) == pytest.approx(shares, abs=1e-4)
    assert all(2 in [absence.learner for absence in merge.absences] for merge in history.merges.merges)


def test_health_names_the_weight_and_gives_no_advice(world, tape):
    values = flatten(world.config)
    records = [record for record in world.records if record.kind in WINDOW_KINDS]
    window = measure(records[len(records) // 2 :], SIZES, values, InjectedLimits())
    assert [work.merged_share for work in window.learners.values()] == pytest.approx([0.9, 0.45, 0], abs=0.1)

    for rows in (diagnose_window(window, values, sum(SIZES)), lost_work(tables_of(tape))):
        diagnoses = [(row["learner"], row["cause"], row["settings"]) for row in rows]
        assert diagnoses == [(1, "zero_weight", {}), (2, "zero_weight", {})]


def test_a_curve_agrees_with_the_ledger_after_a_return_to_a_checkpoint(tmp_path):
    config = tiny().set(learners=3, rounds=24, eval_every=4, checkpoint_every=8, weights=sampled)
    run = wb.train_virtual(config, out=tmp_path / "run")
    tape = wb.resume(run, checkpoint=1, trust=True).tape
    ledger = tape.wb.ledger()
    assert ledger["tokens_rolled_back"] > 0
    assert read_evaluations(tables_of(tape))["tokens_merged"][-1] == pytest.approx(ledger["tokens_merged"], abs=1)


def test_a_fork_is_placed_on_the_same_axis_as_the_curves(world, tape):
    places = locate_merges(tables_of(tape), "tokens_merged")
    assert places[-1] == pytest.approx(tokens_with_weight(of_kind(world, Kind.MERGED)), abs=1)
