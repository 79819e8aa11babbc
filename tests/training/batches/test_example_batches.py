"""Examples in memory give batches as a corpus does, and a run keeps them."""

import shutil

import jax.numpy as jnp
import numpy as np
import pandas as pd
import pytest

import workbench as wb
from tests.config.test_stored_as_passed import rule_of
from workbench.cli.main import main
from workbench.config import load, registry
from workbench.config.custom_code import array_files, sources
from workbench.datasets.sampling import FreshData
from workbench.training.batches.custom_data import CustomLoader

IDS = np.arange(400)
X = np.random.default_rng(0).standard_normal((400, 4), np.float32)
SETTINGS = {"learners": 2, "inner.batch_size": 5, "eval_batches": 4, "eval_batch": 5, "fragments": 1}
DATA_SET = """
class Rows:
    def __len__(self):
        return 400
    def __getitem__(self, i):
        return {}
rule = Rows()
"""


def model():
    return lambda key: {"w": jnp.zeros(4)}, lambda params, batch: jnp.mean((batch[0] @ params["w"] - batch[1]) ** 2)


def loader_of(data, **settings):
    return CustomLoader(load(model=model, data=data, **SETTINGS | settings))


def test_an_epoch_has_each_example_once_and_none_of_the_validation_set():
    loader = loader_of(IDS)
    other = loader_of(IDS, seed=1)
    trained = np.concatenate([loader.batch(learner, n) for learner in (0, 1) for n in range(1, 39)])
    held_out = np.concatenate(loader.validation_batches())
    assert sorted([*trained, *held_out]) == IDS.tolist()
    assert np.concatenate(other.validation_batches()).tolist() == held_out.tolist()
    assert other.batch(0, 1).tolist() != loader.batch(0, 1).tolist() == trained[:5].tolist()
    fresh = [loader.batch(0, n, fresh_data=FreshData(9, {0: 3})) for n in range(1, 39)]
    assert sorted(np.concatenate(fresh)) == sorted(trained[:190])
    assert np.concatenate(fresh).tolist() != trained[:190].tolist()


def test_a_data_parallel_arm_trains_on_the_rows_of_all_learners():
    apart, joint = (
        loader_of(IDS, **{"inner.gradient_accumulation_steps": 2}, method=name) for name in ("diloco", "data_parallel")
    )
    assert joint.batch(0, 3).shape == (2, 10)
    assert joint.batch(0, 3).tolist() == np.concatenate([apart.batch(0, 3), apart.batch(1, 3)], axis=1).tolist()


def test_arrays_lists_and_data_sets_give_the_same_batches():
    expected = loader_of(IDS).batch(1, 2)
    forms = (
        {"id": jnp.asarray(IDS), "pair": (IDS[:, None] * [1, 2], IDS.tolist())},
        [{"id": i, "pair": ([i, 2 * i], i)} for i in range(400)],
        rule_of(DATA_SET.format("{'id': i, 'pair': ([i, 2 * i], i)}")),
    )
    for data in forms:
        batch = loader_of(data).batch(1, 2)
        assert batch["id"].tolist() == batch["pair"][1].tolist() == expected.tolist()
        assert batch["pair"][0].tolist() == (expected[:, None] * [1, 2]).tolist()


def test_pandas_objects_are_read_by_rows_whatever_their_index():
    frame = pd.DataFrame(X, index=IDS[::-1])
    series = pd.Series(IDS, index=IDS[::-1])
    for data, arrays in ((frame, X), ((frame, series), (X, IDS)), ({"x": frame}, {"x": X})):
        loader = loader_of(data, validation=data)
        expected = loader_of(arrays, validation=arrays)
        np.testing.assert_equal(loader.batch(1, 2), expected.batch(1, 2))
        np.testing.assert_equal(loader.validation_batches(), expected.validation_batches())


@pytest.mark.parametrize("columns", [(X, IDS), (X, X)])
def test_a_list_of_columns_is_told_to_be_a_tuple(columns):
    with pytest.raises(wb.ConfigError, match="tuple"):
        loader_of(columns, validation=list(columns))
    assert len(loader_of(columns, validation=columns).validation_batches()) == 4


@pytest.mark.parametrize(
    ("data", "advised", "code"),
    [
        ((X, IDS[:9]), (X, IDS), "wrong_type"),
        ({"x": X, "text": IDS.astype(str)}, {"x": X}, "wrong_type"),
        ([[1], [1, 2]] * 200, [[1, 0], [1, 2]] * 200, "wrong_type"),
        (iter(X), list(X), "wrong_type"),
        ([X, X], (X, X), "conflict"),
        ("np.random.default_rng().random()", "np.random.default_rng(i).random()", "wrong_type"),
    ],
)
def test_examples_that_give_no_batches_are_refused_and_the_advice_works(data, advised, code):
    if isinstance(data, str):
        data = rule_of(DATA_SET.format(data))
        advised = rule_of(DATA_SET.format(advised))
    with pytest.raises(wb.ConfigError) as refusal:
        loader_of(data)
    assert refusal.value.code == code
    assert len(loader_of(advised).validation_batches()) == 4


def test_a_built_in_model_takes_rows_of_token_ids_within_its_vocabulary():
    ids = np.zeros(65 * 40 + 3, np.uint16)
    ids[70] = 300
    rows = ids[: len(ids) // 65 * 65].reshape(-1, 65)
    for data, key in ((ids, "data.custom"), (rows, "model.vocab")):
        with pytest.raises(wb.ConfigError) as refusal:
            CustomLoader(load(data=data)).validation_batches()
        assert refusal.value.key == key
    assert CustomLoader(load(data=rows, **{"model.vocab": 301})).validation_batches()[0].shape == (8, 65)


def test_a_file_names_the_same_examples_for_a_standalone_learner(tmp_path):
    (tmp_path / "rows.py").write_text("import numpy as np\nDATA = {'id': np.arange(400)}\n")
    assert load(sets=[f"data={tmp_path}/rows.py:DATA"]).data.custom == load(data={"id": IDS}).data.custom


def test_a_stored_config_trains_its_own_parts_again_only_with_trust(tmp_path, monkeypatch):
    config = load(model=model, data=(X, X.sum(axis=1)), rounds=2, sync_interval=3, **SETTINGS)
    run = wb.train_virtual(config, tmp_path / "run")
    monkeypatch.setattr(array_files, "_folders", {})  # as in another process
    monkeypatch.setattr(sources, "_sources", {})
    words = ["train", "--clock=virtual", f"--config={run.path}/config.toml", f"--out={tmp_path}/again"]
    assert main(words) == 2
    assert main([*words, "--trust"]) == 0
    np.testing.assert_array_equal(wb.open_tape(tmp_path / "again")["steps"]["loss"], run.tape["steps"]["loss"])


def test_a_run_replays_from_its_own_folder_wherever_that_is(tmp_path, monkeypatch):
    x = X.copy()
    config = load(model=model, data=(x, x.sum(axis=1)), rounds=4, sync_interval=3, **SETTINGS)
    x[:] = np.nan
    run = wb.train_virtual(config, tmp_path / "run")
    moved = shutil.move(run.path, tmp_path / "moved")
    monkeypatch.setattr(array_files, "_folders", {})  # as in another process
    monkeypatch.setattr(sources, "_sources", {})
    with pytest.raises(wb.ConfigError, match="trust"):
        wb.replay(moved)
    assert wb.replay(moved, trust=[model, (X, X.sum(axis=1))]).verify().bit_exact
    assert len(list((moved / registry.ARRAYS).iterdir())) == 2
    assert max(map(len, wb.open_tape(moved).attrs["parts"].values())) < 2000
