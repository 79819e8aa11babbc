"""Runs of the studies: they have the tokens, time, staleness and bytes that the page says."""

from dataclasses import replace

import numpy as np
import pytest

import workbench as wb
from docs.make.findings import design
from docs.make.findings.corpus import SYMBOLS, tokenize, write_corpus
from docs.make.findings.runs import DATA_PARALLEL, STEP_S, config_of_run, payload_bytes, schedule_of, train
from docs.make.findings.sides import PARAMS, Run, Side
from tests.engine.real_runs import tiny
from tests.virtual.worlds import finished, of_kind, world_of
from workbench.analysis.metrics.exchanges import report
from workbench.config.methods import step_tokens
from workbench.datasets import open_text
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.protocol.settings import SECOND
from workbench.training.program import TrainingProgram
from workbench.virtual.jax_backend import JaxBackend

SIDES = {side.name: side for sides in design.STUDIES.values() for side in sides}


def write_cycle(folder):
    """Write a corpus that is easy to learn: each token follows from the one before."""
    folder.mkdir()
    for name in ("train", "val"):
        np.save(folder / f"{name}.npy", (np.arange(2**16) % (31 if name == "train" else 29)).astype(np.uint16))
    return folder


@pytest.fixture(scope="module")
def corpus(tmp_path_factory):
    return write_cycle(tmp_path_factory.mktemp("findings") / "corpus")


def config_of(side, corpus=None):
    config = config_of_run(Run(side, {}, 0), schedule_of(side, 0))
    return config if corpus is None else config.set({"data.source": "path", "data.path": str(corpus)})


def trained(config, faults=()):
    backend = JaxBackend(config, TrainingProgram(config, open_text(config.data)))
    return backend, finished(world_of(config, faults, backend))


def test_markup_is_dropped_and_other_characters_are_one_space():
    tokens = tokenize("Abbey \\Ab\"bey\\, n. [OF. abaie.]\n  1. A monk's house;")
    assert "".join(SYMBOLS[token] for token in tokens) == "abbey , n. . a monk's house;"


@pytest.mark.parametrize("content", [None, b"no gzip", b"\x1f\x8b\x08" + bytes(7) + b"\x03" + bytes(9)])
def test_a_dictionary_that_is_missing_or_another_is_refused(content, tmp_path):
    if content is not None:
        (tmp_path / "gcide.dict.dz").write_bytes(content)
    with pytest.raises(SystemExit):
        write_corpus(tmp_path / "gcide.dict.dz", tmp_path / "corpus")
    assert not (tmp_path / "corpus").exists()


def test_every_side_has_its_own_name_its_batch_and_its_method():
    assert all(side == SIDES[side.name] for sides in design.STUDIES.values() for side in sides)
    for side in SIDES.values():
        config = config_of(side)
        assert (step_tokens(config), config.method) == (side.batch, side.method), side.name


def test_no_neighbour_waits_for_a_dead_learner():
    assert {config_of(side).quorum for side in design.STUDIES["methods"]} == {1}


def test_data_parallel_reads_the_sequences_of_all_learners_in_each_step(corpus):
    def sequences(learners):
        config = config_of(design.healthy(learners), corpus)
        program = TrainingProgram(config, open_text(config.data))
        assert sum(program.fragmentation.sizes) == PARAMS
        return np.concatenate([program.batch(learner, 3).ravel() for learner in range(config.learners)]).tolist()

    assert sequences(1) == sequences(2) == sequences(8)


@pytest.mark.parametrize("method", [DATA_PARALLEL, design.PAPER])
def test_a_run_under_failures_has_the_planned_time(method, corpus):
    side = Side("short", method, 2, 64, 96, (), {}, faults="chips", budget="time")
    result = train(Run(side, {}, 1), corpus)
    assert result["time_s"] == pytest.approx(96 * STEP_S, rel=0.04)
    assert 0.3 < result["tokens"] / side.tokens < 0.9
    assert result["curve"][-1] == result["val_loss"] < result["curve"][0]


def test_held_back_contributions_are_those_of_an_earlier_merge(corpus):
    """The mean of two, of which one is zero for two merges, makes half the step of the other alone."""
    settings = {"weights": "uniform", "merge": "mean", "outer": "sgd", "fragments": 1, "inner.lr_schedule": "constant"}
    side = Side("short", design.PAPER, 2, 64, 1000, (), {}, settings=settings, staleness=2)

    def params(side, rounds, **changes):
        return trained(config_of(side, corpus).set(rounds=rounds, **changes))[0].current[0]

    def first_only(v, w, state):
        return v[0] / 2

    def second_only(v, w, state):
        return v[1] / 2

    fresh = replace(side, staleness=0)
    np.testing.assert_allclose(params(side, 2), params(fresh, 2, merge=first_only), atol=1e-5)
    initial = trained(config_of(fresh, corpus).set(rounds=1))[0].initial[0]
    first_step_of_second = params(fresh, 1, merge=second_only) - initial
    third_merge = params(side, 3) - params(fresh, 3, merge=first_only)
    assert np.linalg.norm(third_merge - first_step_of_second) < 1e-2 * np.linalg.norm(first_step_of_second)


def test_all_contributions_of_the_staleness_study_have_eleven_steps_and_one_weight():
    merges = of_kind(finished(world_of(config_of(design.stale(0)).set(rounds=40))), Kind.MERGED)[4:]
    assert {(*merge.detail["c_steps"], *merge.detail["weights"]) for merge in merges} == {(11,) * 4 + (1,) * 4}


def test_one_process_with_a_shrinking_batch_stands_for_elastic_data_parallel(corpus):
    """A quarter of the sequences is missing from step 9 of 16 on."""
    elastic = config_of(Side("short", "elastic_data_parallel", 4, 256, 16, (), {}), corpus)
    elastic = elastic.set({"until.tokens": 0, "rounds": 16})
    joint = elastic.set(method=DATA_PARALLEL).set(rounds=16)
    shrinks = [Fault("shrink", round(7.5 * STEP_S * SECOND), learner, share=0.75) for learner in range(4)]
    backend, world = trained(joint, shrinks[:1])
    assert [sum(merge.detail["c_tokens"]) for merge in of_kind(world, Kind.MERGED)] == [256] * 8 + [192] * 8
    assert np.abs(backend.current[0] - trained(elastic, shrinks)[0].current[0]).max() < 1e-4


@pytest.mark.parametrize("method", ["noloco", "fda"])
def test_learners_send_the_bytes_that_the_tape_counts(method, tmp_path):
    config = tiny(rounds=12).set(method=method).set({"virtual.step_model": "fixed"})
    tape = wb.train_virtual(config, tmp_path / "run").tape
    up, down = payload_bytes(tape.wb.records(), config.topology, [100] * config.fragments)
    assert up == pytest.approx(report(tape)["bytes_sent"], abs=24)
    updates = sum(record.kind == Kind.UPDATE_SENT and record.version > 0 for record in tape.wb.records())
    assert down == (400 * updates if method == "fda" else 0)
