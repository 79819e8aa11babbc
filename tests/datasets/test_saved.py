"""Folders of ``save_to_disk`` give the rows that ``load_from_disk`` gives."""

import json
import subprocess

import pytest

from tests.datasets.corpora import config_of, opened, tokens_in, write
from tests.datasets.word_corpora import saved_dataset, texts, word_ids
from tests.reference_libraries import PYTHON, needs_reference
from workbench.config import ConfigError
from workbench.datasets.prepare import prepare_data, source_files

DOCUMENTS = texts(word_ids(60))
SAVE_AND_LOAD = """
import json, sys
from datasets import Dataset, DatasetDict, load_from_disk

def rows(name, count):
    return Dataset.from_dict({"text": [f"{name} {row} " * 9 for row in range(count)]})

def splits(**counts):
    return DatasetDict({name: rows(name, count) for name, count in counts.items()})

rows("old", 30).save_to_disk("twice", num_shards=3)
rows("new", 20).save_to_disk("twice", num_shards=2)
splits(train=30, validation=5, extra=9).save_to_disk("dict", num_shards=dict(train=3, validation=1, extra=1))
splits(train=20, test=4).save_to_disk("dict", num_shards=dict(train=2, test=2))
splits(train=30, validation=5).save_to_disk("both")
rows("new", 20).save_to_disk("both")
splits(train=20, test=20, unsupervised=50).save_to_disk("imdb")
splits(train_sft=20, test_sft=15).save_to_disk("suffixed")
loaded = {name: load_from_disk(name) for name in ("twice", "dict", "both", "imdb", "suffixed")}
loaded = {name: data if isinstance(data, DatasetDict) else {"": data} for name, data in loaded.items()}
print(json.dumps({name: {split: list(data[split]["text"]) for split in data} for name, data in loaded.items()}))
"""


def documents_in(*streams):
    return bytes(tokens_in(*streams)).decode().split("\n\n")[:-1]


@pytest.mark.usefixtures("real_processes")
@needs_reference
def test_rows_equal_those_of_load_from_disk(tmp_path):
    loaded = json.loads(subprocess.check_output([PYTHON, "-I", "-c", SAVE_AND_LOAD], cwd=tmp_path))
    for name in ("twice", "both"):
        text = opened(tmp_path / name, holdout="files" if name == "twice" else "tails")
        assert sorted(documents_in(text.train, text.heldout)) == sorted(loaded[name][""])
    for name in ("dict", "imdb", "suffixed"):
        text = opened(tmp_path / name)
        splits = loaded[name]
        assert documents_in(text.heldout) == splits.pop("test_sft" if name == "suffixed" else "test")
        assert documents_in(text.train) == [row for rows in splits.values() for row in rows]


@pytest.fixture
def twice(tmp_path):
    return write(tmp_path / "saved", saved_dataset(DOCUMENTS, 3) | saved_dataset(DOCUMENTS[:40], 2))


@pytest.mark.parametrize("path", ["", "*", ".."])
def test_only_listed_shards_are_read(path, twice):
    corpus = opened(twice / path, holdout="files")
    assert sorted(documents_in(corpus.train, corpus.heldout)) == sorted(DOCUMENTS[:40])
    assert (len(corpus.warnings), corpus.notes) == (3, ())


def test_a_node_gets_the_listed_shards(twice, tmp_path):
    files = {name: path.read_bytes() for name, path in source_files(config_of(twice).data).items()}
    assert opened(write(tmp_path / "node", files)).manifest == opened(twice).manifest


def test_two_totals_without_a_manifest_are_refused_for_a_new_run(twice):
    assert opened(twice / "*.arrow").train.size  # as a stored run opens them
    with pytest.raises(ConfigError, match=r"-of-00002.*-of-00003") as refusal:
        prepare_data(config_of(twice / "*.arrow"))
    assert (refusal.value.code, refusal.value.key) == ("conflict", "data.path")
    assert prepare_data(config_of(twice / "*-of-00003*"))


@pytest.mark.parametrize(
    "state",
    [
        b'{"_data_files": [{"filename": "lost.arrow"}]}',
        b'{"_data_files": [{"filen',
        b'{"_data_files": 3}',
        b'{"_data_files": [], "_indices_data_files": [{"filename": "indices.arrow"}]}',
    ],
)
def test_a_manifest_that_cannot_be_followed_is_refused(state, twice):
    with pytest.raises(ConfigError, match=r"state\.json"):
        opened(write(twice, {"state.json": state}))
