"""An epoch is one pass, and the unread and repeated shares are true, by a model that counts what it has seen."""

import json

import jax
import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from workbench.analysis.epochs import measure_coverage
from workbench.analysis.tables import config_of
from workbench.cli.main import main
from workbench.datasets import open_text
from workbench.datasets.prepare import count_shard_sequences

SIZE = 512
IDS = np.arange(SIZE, dtype=np.float32)[:, None]
SEQ_LEN = 2


def counter():
    """Model that logs how often each id, the first column of a row, is in a batch."""

    def loss(params, batch):
        seen = jax.nn.one_hot(batch[:, 0].astype(int), 512).sum(0)
        return (params["w"] ** 2).sum(), {"seen": seen}

    return (lambda key: {"w": jnp.ones(1)}), loss


COMMON = {"model": counter, "learners": 4, "fragments": 1, "sync_interval": 4, "until.epochs": 1, "eval_every": 0}
EXAMPLES = {**COMMON, "data": IDS, "validation": IDS[:4], "inner.batch_size": 4}
BY_TOKENS = {"until.epochs": 0, "until.tokens": SIZE}
TWO_LEAVE = [{"kind": "remove", "learner": learner, "at_s": 0.8} for learner in (2, 3)]
TWO_JOIN = [{"kind": "add", "at_s": 0.8}] * 2


def count_seen(tape):
    """Return how often each step (step, id) has had each id; a step logs the mean of its micro-batches."""
    seen = tape.wb.logged(per="step")["seen"].values
    return np.rint(seen * tape["steps"]["accumulation"].values[:, None])


def assert_shares_are_those_seen(tape, size=SIZE, seen=None):
    seen = (count_seen(tape) if seen is None else seen).sum(0)
    summary = tape.wb.summary()
    assert measure_coverage(tape).reads == seen.sum()
    assert summary["unread_share"] * size == pytest.approx(size - np.count_nonzero(seen))
    assert summary["repeated_share"] * size == pytest.approx(np.count_nonzero(seen > 1))
    return summary


def assert_each_is_seen(tape, times=1, size=SIZE, seen=None):
    assert np.bincount((count_seen(tape) if seen is None else seen).sum(0).astype(int))[times] == size
    summary = assert_shares_are_those_seen(tape, size, seen)
    assert summary["epochs"] == times


def assert_replays(run):
    assert main(["replay", str(run.path)]) == 0


SYNCER_DIES = [{"kind": "kill_syncer", "at_s": 0.5}, {"kind": "kill_syncer", "at_s": 3.2}]
CASES = {
    "healthy": {},
    "healthy, three epochs": {"until.epochs": 3},
    "two leave": {"faults": TWO_LEAVE},
    "two join": {"learners": 2, "faults": TWO_JOIN},
    "kill": {"faults": [{"kind": "kill", "learner": 1, "at_s": 0.5, "down_s": 1.5}]},
    "unequal speeds": {"virtual.slow": (1, 1, 2, 3), "quorum": 1},
    "two leave, two epochs": {"until.epochs": 2, "faults": TWO_LEAVE},
    "accumulation": {"inner.gradient_accumulation_steps": 2, "faults": TWO_LEAVE},
    "data parallel": {"method": "data_parallel", "sync_interval": 1},
}


@pytest.mark.parametrize("case", CASES)
def test_an_epoch_reads_each_example_once(case, tmp_path):
    settings = EXAMPLES | CASES[case]
    assert_each_is_seen(wb.train_virtual(out=tmp_path / "run", **settings).tape, times=settings["until.epochs"])


def test_half_an_epoch_reads_half_of_the_examples(tmp_path):
    tape = wb.train_virtual(out=tmp_path / "run", **EXAMPLES | {"until.epochs": 0.5}, faults=TWO_LEAVE).tape
    assert np.bincount(count_seen(tape).sum(0).astype(int)).tolist() == [SIZE // 2, SIZE // 2]


@pytest.mark.parametrize("change", [{}, {"global_batch": 20}], ids=str)
def test_a_budget_of_tokens_leaves_each_learner_its_part(change, tmp_path):
    tape = wb.train_virtual(out=tmp_path / "run", **EXAMPLES | BY_TOKENS | change, faults=TWO_LEAVE).tape
    assert assert_shares_are_those_seen(tape)["unread_share"] > 0.05
    assert not any("sequences" in record.detail for record in tape.wb.records())


def test_learners_in_lock_step_read_what_they_read_under_a_budget_of_tokens(tmp_path):
    settings = EXAMPLES | {
        "method": "elastic_data_parallel",
        "sync_interval": 1,
        "global_batch": 20,
        "virtual.slow": (1, 3),
    }
    seen = []
    for name, length in {"epochs": {}, "tokens": BY_TOKENS}.items():
        tape = wb.train_virtual(out=tmp_path / name, **settings | length).tape
        seen.append(count_seen(tape)[np.lexsort([tape["steps"]["n"], tape["steps"]["learner"]])])
    np.testing.assert_array_equal(*seen)


def test_an_epoch_outlasts_restarts_of_the_syncer_and_replays(tmp_path):
    run = wb.train_virtual(out=tmp_path / "run", **EXAMPLES, slow=(1, 1, 1, 4), faults=SYNCER_DIES)
    assert assert_shares_are_those_seen(run.tape)["unread_share"] == 0
    assert_replays(run)


def test_an_epoch_on_real_processes(real_processes, tmp_path):
    faults = [{"kind": "kill", "learner": 1, "at_s": 0.3, "down_s": 60}]
    settings = EXAMPLES | {"learners": 2, "quorum": 1, "until.epochs": 0.5}
    with wb.launch(out=tmp_path / "run", **settings, faults=faults) as run:
        run.wait()
    assert np.bincount(count_seen(run.tape).sum(0).astype(int)).tolist() == [SIZE // 2, SIZE // 2]
    assert_replays(run)


def test_steps_that_a_resume_has_rolled_back_do_not_count(tmp_path):
    run = wb.train_virtual(out=tmp_path / "run", **EXAMPLES, checkpoint_every=3, faults=TWO_LEAVE)
    tape = wb.resume(run.path, checkpoint=min(int(path.name) for path in run.path.glob("snapshots/[1-9]*"))).tape
    steps = tape["steps"].dataset.reset_coords().to_dataframe()
    first_repeated = steps[steps["epoch"] == 1].groupby("learner")["n"].min()
    is_undone = (steps["epoch"] == 0) & (steps["n"] >= steps["learner"].map(first_repeated))
    assert is_undone.sum() > 4
    assert_each_is_seen(tape, seen=count_seen(tape)[~is_undone.to_numpy()])


@pytest.fixture
def corpus_settings(tmp_path):
    """Settings for shards of tokens in which no id comes twice."""
    folder = tmp_path / "corpus"
    folder.mkdir()
    for number, ids in enumerate(np.split(np.arange(SIZE, dtype=np.uint16), [101, 250, 320, 421, 470])):
        np.save(folder / f"train-{number}.npy", ids)
    np.save(folder / "val.npy", np.arange(40, dtype=np.uint16)[::-1])
    return {**COMMON, "data": str(folder), "model.seq_len": SEQ_LEN, "model.vocab": SIZE, "inner.batch_size": 2}


CORPUS_CASES = {
    "two leave": {"faults": TWO_LEAVE},
    "shrinking batch": {"faults": [{"kind": "shrink", "learner": 1, "at_s": 0.5, "share": 0.5, "for_s": 0}]},
    "file shards, two join": {**BY_TOKENS, "data.shards": "file", "learners": 2, "faults": TWO_JOIN},
    "data parallel": {"method": "data_parallel", "sync_interval": 1},
}


@pytest.mark.parametrize("case", CORPUS_CASES)
def test_a_corpus(case, corpus_settings, tmp_path):
    tape = wb.train_virtual(out=tmp_path / "run", **(corpus_settings | CORPUS_CASES[case])).tape
    config = config_of(tape)
    corpus = open_text(config.data)
    shards = [corpus.shard(learner, 2) for learner in (0, 1)] if config.data.shards == "file" else [corpus.train]
    size = sum(len(range(0, shard.choices(SEQ_LEN), SEQ_LEN)) for shard in shards)
    summary = assert_shares_are_those_seen(tape, size)
    assert (summary["unread_share"] == 0) == (config.data.shards == "iid")


@pytest.mark.parametrize("change", [{"global_batch": 12}, {"learners": 3}, {"quorum": 1}], ids=str)
def test_the_answer_to_a_what_if(change, corpus_settings, tmp_path):
    run = wb.train_virtual(out=tmp_path / "run", **corpus_settings, slow=(1, 3))
    answer = wb.what_if(run.path, change, out=tmp_path / "answer")
    assert assert_shares_are_those_seen(answer.tape, size=(SIZE - 1) // SEQ_LEN)["unread_share"] == 0


def test_the_size_of_a_set_of_images_is_their_number():
    config = wb.RunConfig().set(model="vit")
    images = open_text(config.data)
    assert count_shard_sequences(config, images.manifest) == [images.train.choices(0)]


def test_the_commands_report_the_shares(tmp_path, capsys):
    run = wb.train_virtual(out=tmp_path / "run", **EXAMPLES | BY_TOKENS, faults=TWO_LEAVE)
    summary = run.tape.wb.summary()
    capsys.readouterr()
    assert main(["inspect", str(run.path), "--json"]) == 0
    report = json.loads(capsys.readouterr().out)
    shares = {key: summary[key] for key in ("unread_share", "repeated_share")}
    assert {key: report[key] for key in shares} == shares
    for command in (["inspect", str(run.path)], ["compare", str(run.path), str(run.path)]):
        assert main(command) == 0
        assert f"{100 * summary['unread_share']:.1f}" in capsys.readouterr().out


def test_nothing_is_said_where_it_cannot_be_known(tmp_path):
    def draw(seed, learner, n):
        return IDS[:4]

    with_replacement = wb.train_virtual(tiny(rounds=3), tmp_path / "stdlib")
    settings = COMMON | {"data": draw, "data.shared": "all", "until.epochs": 0, "until.tokens": 200}
    from_function = wb.train_virtual(out=tmp_path / "function", **settings, faults=TWO_LEAVE)
    for run in (with_replacement, from_function):
        summary = run.tape.wb.summary()
        assert (summary["unread_share"], summary["repeated_share"]) == (None, None)
