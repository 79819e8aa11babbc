"""Splits of text files with other suffixes than ``.txt``, and notes on held-out files with unusual names."""

import pytest

from workbench.datasets.sources import SourceFile
from workbench.datasets.split_layout import splits_by_layout


def splits_of(names):
    files = [SourceFile(name, name, 1000 if "train" in name else 100, format="text") for name in names.split()]
    return splits_by_layout(files)


@pytest.mark.parametrize(
    ("names", "validation", "test"),
    [
        ("train.en valid.en test.en", {"valid.en"}, {"test.en"}),
        ("train.de train.en dev.de dev.en", {"dev.de", "dev.en"}, set()),
        ("train_10M/childes.train dev/childes.dev test/childes.test", {"dev/childes.dev"}, {"test/childes.test"}),
        ("train/a.md val/b.md test/c.md", {"val/b.md"}, {"test/c.md"}),
        ("train/a.py valid/b.py", {"valid/b.py"}, set()),
        ("train.py model.py test/io.py eval.py", set(), set()),
        ("train.py test_io.py", set(), set()),
    ],
)
def test_any_suffix_has_splits_if_the_whole_corpus_has(names, validation, test):
    assert splits_of(names) == (validation, test, [])


@pytest.mark.parametrize("name", ["valset.txt", "testData.txt", "holdout.txt", "held-out/a.txt", "evaluation.txt"])
def test_unusual_name_of_a_validation_file_gets_a_note(name):
    splits = splits_of(f"trainset.txt {name}")
    assert not splits.validation
    assert [note.split()[0] for note in splits.notes] == [name]


def test_numbered_shards_of_a_validation_folder_get_a_note():
    held_out = "heldout-monolingual/news.en.heldout-00000-of-00050"
    splits = splits_of(f"training-monolingual/news.en-00001-of-00100 {held_out}")
    assert [note.split()[0] for note in splits.notes] == [held_out]
