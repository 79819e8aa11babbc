"""Test and validation files beside training files whose names have no split word."""

import pytest

from tests.datasets.corpora import JSONL, config_of, opened, write
from workbench.config import ConfigError
from workbench.datasets.prepare import prepare_data


def corpus_folder(folder, large, small):
    contents = {name: JSONL if "jsonl" in name else b"word " * 99 for name in (*large, *small)}
    return write(folder, {name: content * (5 if name in large else 1) for name, content in contents.items()})


@pytest.mark.parametrize(
    ("train", "validation", "unread"),
    [
        ("corpus.jsonl", "test.jsonl", ""),
        ("corpus.jsonl", "dev.jsonl", "test.jsonl"),
        ("corpus.jsonl", "corpus_test.jsonl", ""),
        ("corpus.txt", "test.txt", ""),
        ("corpus.txt prepare.py", "eval.txt", ""),
        ("corpus.de corpus.en", "valid.de valid.en", ""),
        ("00.jsonl 01.jsonl", "test-00000-of-00001.jsonl", ""),
        ("pile_00.txt pile_01.txt", "pile_eval.txt", ""),
        ("books.jsonl web.jsonl", "test.jsonl", ""),
        ("articles/Bread.txt articles/Milk.txt", "test/Salt.txt", ""),
        ("de/wiki.jsonl en/wiki.jsonl", "de/test.jsonl en/test.jsonl", ""),
    ],
)
def test_held_out_files_are_not_trained_on(train, validation, unread, tmp_path):
    large = [name for name in train.split() if name != "prepare.py"]
    corpus = opened(corpus_folder(tmp_path, large, f"{train} {validation} {unread}".split()))
    assert (corpus.train.files.names, corpus.heldout.files.names) == (train.split(), validation.split())
    assert [line.split()[0] for line in corpus.warnings] == unread.split()
    assert not corpus.notes


@pytest.mark.parametrize(
    ("large", "small", "noted"),
    [
        ("corpus.jsonl", "my_test.jsonl", "my_test.jsonl"),
        ("corpus.jsonl", "holdout.jsonl", "holdout.jsonl"),
        ("corpus.txt", "testset.txt", "testset.txt"),
        ("Bread.txt Milk.txt", "Test.txt", "Test.txt"),
        ("2020/Bread.txt 2021/Milk.txt", "2021/Test.txt", "2021/Test.txt"),
        ("cooking.jsonl travel.jsonl", "dev.jsonl", "dev.jsonl"),
        ("test.jsonl", "corpus.jsonl", "test.jsonl"),
        ("test.jsonl", "", ""),
        ("model.py", "notes.txt test.txt", ""),
        ("src/model.py", "test/model.py", ""),
        ("model.py", "test_model.py", ""),
        ("corpus.md", "test.py", ""),
    ],
)
def test_other_files_are_trained_on_with_a_note_if_doubtful(large, small, noted, tmp_path):
    corpus = opened(corpus_folder(tmp_path, large.split(), small.split()))
    assert corpus.train.files.names == sorted(f"{large} {small}".split())
    assert [note.split()[0] for note in corpus.notes] == noted.split()


@pytest.mark.parametrize("settings", [{"revision": 1}, {"validation": "none"}])
def test_released_runs_and_ignored_names_train_on_both(settings, tmp_path):
    corpus = opened(corpus_folder(tmp_path, ["corpus.jsonl"], ["test.jsonl"]), **settings)
    assert corpus.train.files.names == corpus.heldout.files.names == ["corpus.jsonl", "test.jsonl"]
    assert not corpus.notes


def test_a_test_file_below_one_sequence_is_refused_by_name(tmp_path):
    write(tmp_path, {"corpus.txt": b"word " * 9999, "test.txt": b"word"})
    with pytest.raises(ConfigError, match=r"test\.txt"):
        prepare_data(config_of(tmp_path))
