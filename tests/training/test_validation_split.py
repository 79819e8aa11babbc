"""Examples in memory come with a validation split of their own, all of which is evaluated."""

import shutil

import jax
import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb
from tests.config.test_stored_as_passed import rule_of
from workbench.cli.main import main
from workbench.config import from_toml, load, to_toml
from workbench.config.custom_code import array_files, sources
from workbench.config.idle_settings import idle_in
from workbench.datasets import corpus_of, identify_validation_set
from workbench.training.batches.custom_data import CustomLoader
from workbench.training.batches.token_counts import resolve_epochs
from workbench.training.program import TrainingProgram

IDS = np.arange(100)
SPLIT_IDS = np.arange(1000, 1803)
X = np.random.default_rng(0).standard_normal((121, 4), np.float32)
Y = X.sum(axis=1)
TRAIN = X[:100], Y[:100]
SPLIT = X[100:], 3 * Y[100:]  # 21 examples, so the last batch is short
SETTINGS = {"learners": 2, "inner.batch_size": 5, "fragments": 1, "sync_interval": 3, "rounds": 2}
ROWS = """
class Rows:
    def __len__(self):
        return 21
    def __getitem__(self, i):
        return {'id': i}
rule = Rows()
"""


def model():
    def loss(params, batch):
        x, y = batch
        errors = x @ params["w"] - y
        return jnp.mean(errors**2), {"accuracy": jnp.mean(jnp.abs(errors) < 2), "errors": errors[:1]}

    return lambda key: {"w": jnp.zeros(4)}, loss


def model_with_a_loop():
    def loss(params, batch):
        x, y = batch
        total, _ = jax.lax.scan(lambda total, error: (total + error**2, None), 0.0, x @ params["w"] - y)
        return total / len(y)

    return lambda key: {"w": jnp.zeros(4)}, loss


def config_of(data, split, **settings):
    return load(model=model, data=data, validation=split, **SETTINGS | settings)


def validated(config):
    return np.concatenate(CustomLoader(config).validation_batches()).tolist()


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    return wb.train_virtual(config_of(TRAIN, SPLIT), tmp_path_factory.mktemp("split") / "run")


def test_no_example_is_held_out_and_an_epoch_counts_all():
    config = config_of(IDS, SPLIT_IDS)
    loader = CustomLoader(config)
    trained = np.concatenate([loader.batch(learner, n) for learner in (0, 1) for n in range(1, 11)])
    assert sorted(trained) == IDS.tolist()
    assert resolve_epochs(config_of(TRAIN, SPLIT).ending_at(epochs=3)).until.tokens == 300


def test_the_whole_split_is_evaluated_unless_the_user_limits_it():
    whole = config_of(IDS, SPLIT_IDS)
    stored = from_toml(to_toml(whole))
    for config in (whole, whole.set(eval_batch=2), stored.set(eval_batch=2), config_of(IDS, SPLIT_IDS, preset="lab-4")):
        assert validated(config) == SPLIT_IDS.tolist()
    assert validated(config_of(IDS, SPLIT_IDS[:3], eval_batches=4)) == SPLIT_IDS[:3].tolist()

    limited = config_of(IDS, SPLIT_IDS, eval_batches=96)  # the default, but given
    for config in (limited, from_toml(to_toml(limited)).set(seed=1)):
        assert len(set(validated(config))) == 768
        assert max(validated(config)) > SPLIT_IDS[768], "a split may be sorted by class"


def test_every_spelling_gives_the_same_split(tmp_path):
    split = {"id": SPLIT_IDS}
    (tmp_path / "rows.py").write_text("import numpy as np\nSPLIT = {'id': np.arange(1000, 1803)}\n")
    (tmp_path / "run.toml").write_text(f"[data]\nvalidation = '{tmp_path}/rows.py:SPLIT'\n")
    configs = [
        load(validation_data=split),
        load(**{"data.validation": split}),
        load(data={"custom": {"id": IDS}, "validation": split}),
        load().set(data={"validation": split}),
        load(sets=[f"data.validation={tmp_path}/rows.py:SPLIT"]),
        load(toml=tmp_path / "run.toml", trust=True),
    ]
    expected = load(validation=split)
    assert {(config.data.validation, config.eval_batches) for config in configs} == {(expected.data.validation, 101)}
    assert expected.set(validation=None).data.validation == ""
    with pytest.raises(wb.ConfigError):  # a text from a form or a tape runs no file
        expected.set(validation=f"{tmp_path}/rows.py:SPLIT")


@pytest.mark.parametrize("split", [[{"id": i} for i in range(21)], ROWS], ids=["list", "data set"])
def test_a_split_may_have_another_form_than_the_data(split):
    split = rule_of(split) if isinstance(split, str) else split
    batches = CustomLoader(config_of({"id": IDS.astype(np.int32)}, split)).validation_batches()
    assert np.concatenate([batch["id"] for batch in batches]).tolist() == list(range(21))


@pytest.mark.parametrize(
    ("split", "code"),
    [
        (SPLIT[0], "conflict"),
        ({"x": SPLIT[0], "y": SPLIT[1]}, "conflict"),
        ((SPLIT[0][:, :3], SPLIT[1]), "conflict"),
        ((SPLIT[0].astype(np.uint8), SPLIT[1]), "conflict"),
        ((SPLIT[0], SPLIT[1][:5]), "wrong_type"),
        ((X[:0], Y[:0]), "wrong_type"),
        ([], "wrong_type"),
        (0.2, "wrong_type"),
        (model, "wrong_type"),
    ],
)
def test_a_split_unlike_the_data_is_refused(split, code):
    with pytest.raises(wb.ConfigError) as refusal:
        CustomLoader(config_of(TRAIN, split))
    assert (refusal.value.key, refusal.value.code) == ("data.validation", code)


def test_both_splits_as_data_are_refused_with_the_setting_that_takes_one():
    with pytest.raises(wb.ConfigError, match=r"data\.validation"):
        load(data={"train": TRAIN, "test": SPLIT})


@pytest.mark.parametrize("data", ["workbench_manual", lambda seed, learner, n: TRAIN], ids=["corpus", "function"])
def test_a_split_beside_other_data_is_refused(data, tmp_path):
    with pytest.raises(wb.ConfigError) as refusal:
        wb.train_virtual(config_of(data, SPLIT), tmp_path / "run")
    assert refusal.value.key == "data.validation"
    assert not (tmp_path / "run").exists()


def test_only_the_share_to_hold_out_has_no_effect():
    assert idle_in(config_of(TRAIN, SPLIT), "virtual") == []
    assert len(idle_in(config_of(TRAIN, SPLIT, **{"data.holdout_every": 5}), "virtual")) == 1


def test_the_split_alone_identifies_the_validation_set():
    def identify(data, split, **settings):
        return identify_validation_set(config_of(data, split, **settings), manifest=[])

    expected = identify(TRAIN, SPLIT)
    assert expected.sequences == 21
    assert identify((X[:50], Y[:50]), SPLIT, eval_batch=4, seed=1) == expected
    others = [identify(TRAIN, (X[100:], Y[100:])), identify(TRAIN, SPLIT, eval_batches=2), identify(TRAIN, None)]
    assert len({expected.digest, *(other.digest for other in others)}) == 4


def test_loss_and_metrics_are_those_of_the_split_as_one_batch(run):
    loss, metrics = model()[1](wb.load_weights(run).params, SPLIT)
    summary = run.tape.wb.summary()
    assert summary["val_loss_last"] == pytest.approx(float(loss), rel=1e-6)
    assert summary["validation_accuracy"] == pytest.approx(float(metrics["accuracy"]), rel=1e-6)
    assert summary["epochs"] == pytest.approx(summary["tokens_processed"] / 100)


def test_a_short_batch_counts_by_its_examples_if_the_loss_shows_no_count():
    config = config_of(TRAIN, SPLIT).set(model=model_with_a_loop)
    scores = TrainingProgram(config, corpus_of(config)).scores([np.zeros(4, np.float32)])
    assert scores.loss == pytest.approx(np.mean(SPLIT[1] ** 2), rel=1e-6)


def test_summaries_show_the_scalar_metrics(run, capsys):
    summary = run.tape.wb.summary()
    assert [key for key in summary if key.startswith("validation_")] == ["validation_accuracy"]
    shown = f"accuracy {summary['validation_accuracy']:.4g}"
    assert shown in run._repr_html_()

    train = ["train", "--clock=virtual", f"--config={run.path}/config.toml", f"--out={run.path}-again"]
    for words in (["inspect", str(run.path)], ["inspect", str(run.path), "validation"], train):
        assert main(words) == 0
        assert shown in capsys.readouterr().out


def test_the_baseline_and_a_copy_of_the_run_have_the_split(run, tmp_path, monkeypatch):
    copied = shutil.copytree(run.path, tmp_path / "copied")
    assert identify_validation_set(wb.baseline(copied), manifest=[]) == run.tape.wb.validation_set()
    monkeypatch.setattr(array_files, "_folders", {})  # as in another process
    monkeypatch.setattr(sources, "_sources", {})
    with pytest.raises(wb.ConfigError, match="trust"):
        wb.replay(copied, trust=[model, TRAIN])
    assert wb.replay(copied, trust=[model, TRAIN, SPLIT]).verify().bit_exact
