"""A run whose outer optimiser averages is judged, loaded and questioned at its evaluation params."""

import shutil

import numpy as np
import pytest
from safetensors.numpy import load_file

import workbench as wb
from tests.replay import checkpointed
from tests.replay.runs import config_of, live, replayed
from tests.replay.what_if.test_from_checkpoint import both
from workbench.algorithms.flat_tensors import flatten
from workbench.analysis.leave_one_out import merge_losses
from workbench.analysis.metrics.shared_evaluations import count_common_merges
from workbench.datasets import open_text
from workbench.engine.processes.evaluator import Evaluator
from workbench.protocol.records import Kind
from workbench.protocol.syncer import merging
from workbench.tape import TapeError
from workbench.tape.checkpoints.resume_point import resumable, slots_are_whole
from workbench.tape.checkpoints.warm_start import resolve_pretrained
from workbench.tape.checkpoints.weights import run_weights
from workbench.training.program import TrainingProgram

ROUNDS = 24


def with_average(theta, delta, state, *, decay=0.5):
    """SGD, judged at a moving average that training never reads."""
    average = theta if state is None else state["eval_params"]
    theta = theta - delta
    return theta, {"eval_params": decay * average + (1 - decay) * theta}


@pytest.fixture(scope="module")
def config(corpus_path):
    return config_of(corpus_path).set(checkpointed.CHECKPOINTS).set(outer=with_average, rounds=ROUNDS)


@pytest.fixture(scope="module")
def run(config, tmp_path_factory):
    restart = {"kind": "kill_syncer", "at_merge": 10, "down_s": 0.2}
    return wb.train_virtual(config, tmp_path_factory.mktemp("averaged") / "run", [restart]).path


@pytest.fixture(scope="module")
def loss_of(config):
    program = TrainingProgram(config, open_text(config.data))
    return lambda params: program.scores([flatten(params, layout) for layout in program.fragmentation.layouts()]).loss


def last_loss(tape):
    return tape.wb.validation_curve()["loss"].values[-1]


def assert_equal(params, expected):
    assert params.keys() == expected.keys()
    assert all(np.array_equal(params[name], expected[name]) for name in expected)


def test_the_stored_weights_are_the_average_of_a_plain_loop_and_have_the_last_loss(run, loss_of):
    tape = wb.open_tape(run)
    session = wb.replay(run)
    assert session.verify().bit_exact
    averages = TrainingProgram(config := wb.load_weights(run).config, open_text(config.data)).initial_weights(config)
    for merge, p in enumerate(tape["merges"]["fragment"].values):
        averages[p] = 0.5 * averages[p] + 0.5 * session.flat_weights(merge)[p]
    weights = wb.load_weights(run)
    trained = wb.load_weights(run, averaged=False)
    assert_equal(weights.params, run_weights(tape.attrs, averages, ROUNDS).params)
    assert loss_of(weights.params) == last_loss(tape) != loss_of(trained.params)
    assert weights.digest == trained.digest == f"{session.final_digest:016x}"
    for params in (session.weights(), session.weights(ROUNDS - 1), tape.wb.weights()):
        assert_equal(params, weights.params)


def test_recomputed_and_exported_weights_and_a_warm_start_are_the_stored_ones(run, config, tmp_path):
    expected = wb.load_weights(run).params
    assert_equal(wb.load_weights(run, recompute=True).params, expected)
    wb.export(run, "safetensors", tmp_path / "model.safetensors")
    assert_equal(load_file(tmp_path / "model.safetensors"), expected)
    assert_equal(load_file(resolve_pretrained(config.set({"model.pretrained": str(run)})).model.pretrained), expected)


def test_a_checkpoint_a_later_evaluation_and_the_loss_gain_agree(run, loss_of, tmp_path):
    run = shutil.copytree(run, tmp_path / "run")
    weights = wb.load_weights(run, checkpoint=2)
    merges = weights.merges
    tape = wb.open_tape(run)
    assert_equal(wb.replay(run).weights(merges - 1), weights.params)
    curve = wb.evaluate(run, merges)
    assert curve["loss"].values[curve["merges"].values == merges].tolist() == [loss_of(weights.params)]
    assert merge_losses(tape, [merges - 1], False, None, None)[merges - 1].after == loss_of(weights.params)


def test_the_evaluator_process_reads_them(run):
    answer = Evaluator(run).answer({"evaluate": 1, "versions": [ROUNDS // 4] * 4, "tokens": 0})
    assert answer["loss"] == last_loss(wb.open_tape(run))


def test_a_what_if_sees_a_change_of_only_the_average(run, loss_of, tmp_path):
    answer = both(run, tmp_path, from_round=ROUNDS, **{"outer.decay": 0.9})
    parent = wb.open_tape(run)
    assert answer.start.checkpoint > 0 and not answer.equal_weights
    assert answer.tape["merges"]["digest"].values.tolist() == parent["merges"]["digest"].values.tolist()
    assert count_common_merges(parent, answer.tape) == (parent["merges"]["round"] < ROUNDS).sum()
    assert loss_of(answer.tape.wb.weights()) == last_loss(answer.tape) != last_loss(parent)


def test_damaged_ones_are_refused_and_send_a_resume_back(run, tmp_path):
    run = shutil.copytree(run, tmp_path / "run")
    assert slots_are_whole(resumable(run))
    shutil.rmtree(run / "memory")
    assert not slots_are_whole(resumable(run))
    with pytest.raises(TapeError):
        wb.load_weights(run)
    assert wb.load_weights(run, averaged=False).merges == ROUNDS


def test_they_survive_a_return_to_a_checkpoint_and_follow_a_live_change(corpus_path, tmp_path):
    config = config_of(corpus_path, eval_every=4).set(outer="optax(name='schedule_free_sgd', rate=0.5)")
    run = live(
        config, changes=[(2.0, {"outer": "sgd"})], checkpoints=tmp_path, wanted=[0.95], losses=[(1.3, 0.2, True)]
    )
    merged = [record for record in run.records if record.kind == Kind.MERGED]
    kinds = {(r.epoch, r.detail["outer"] == "sgd", "eval_digest" in r.detail) for r in merged}
    assert kinds == {(0, False, True), (1, False, True), (1, True, False)}
    assert replayed(run).bit_exact


def test_an_old_run_is_judged_at_its_training_params(config, monkeypatch):
    build = merging._build_merge_settings
    monkeypatch.setattr(merging, "_build_merge_settings", lambda *given: build(*given) | {"keeps_eval_params": False})
    run = live(config.set(rounds=6, checkpoint_every=0))
    last = [record for record in run.records if record.kind == Kind.EVALUATED][-1]
    assert last.value == run.program.scores(run.params).loss
    assert replayed(run).bit_exact


def test_the_offsets_of_an_inner_optimiser_are_added_or_left_out(run):
    tensor = {"shape": [1], "dtype": "float32", "kind": "vector", "fragment": 0}
    manifest = {"bias": tensor, "eval_offset:bias": tensor | {"kind": "statistic"}}
    header = {**wb.open_tape(run).attrs, "manifest": manifest}
    theta = np.float32([1.0, 0.5])
    judged = np.float32([2.0, 0.5])
    assert run_weights(header, [theta], 1, judged=[judged]).params == {"bias": 2.5}
    assert run_weights(header, [theta], 1).params == {"bias": 1.0}
