"""Files, folders and globs through each entry, and which files are held out."""

from pathlib import Path

import numpy as np
import pytest

from tests.datasets.corpora import JSONL, config_of, megatron, opened, parquet, write
from workbench.cli import options
from workbench.config import ConfigError, load
from workbench.datasets import open_text
from workbench.engine.remote.ray_nodes import CORPUS, travelling_corpus


def parse(*words: str) -> object:
    parser = options.Parser()
    options.add_config(parser)
    return options.build_config(parser.parse_args(words))


def test_all_ways_to_name_files_give_one_corpus(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    a, b = names = ["c4 12:00/a [1].jsonl", "c4 12:00/b.jsonl"]
    monkeypatch.chdir(write(tmp_path, dict.fromkeys(names, JSONL)))
    Path("run.toml").write_text(f"[data]\npath = {names}")
    configs = [
        parse("--data", "c4 12:00"),
        parse("--data", "**/*.jsonl"),
        parse("--data", b, a, "--seed", "1"),
        parse("--data", a, "--data", "c4*/*"),
        parse("--config", "run.toml"),
        load(data=[Path(a), b]),
        load(data=Path("c4 12:00")),
        load(data="c4*/*.jsonl"),
    ]
    with pytest.raises(ConfigError, match=r"missing\.jsonl"):
        parse("--data", a, "missing.jsonl")
    monkeypatch.chdir("/")
    assert [open_text(config.data).train.files.names for config in configs] == [["a [1].jsonl", "b.jsonl"]] * 8


def test_the_run_may_follow_the_data() -> None:
    parser = options.Parser()
    parser.shared("run", "--data")
    assert vars(parser.parse_args(["--data", "corpus", "run"])) == {"run": Path("run"), "data": "corpus"}


@pytest.mark.parametrize(
    ("train", "validation", "unread", "pattern"),
    [
        (["c4-train.0.jsonl"], ["c4-validation.0.jsonl"], [], ""),
        (["train/0.jsonl"], ["val/0.jsonl"], ["test/0.jsonl"], ""),
        (["wiki.train.raw"], ["wiki.valid.raw"], ["wiki.test.raw"], ""),
        (["train.txt"], ["test.txt"], [], ""),
        (["00.jsonl", "01.jsonl"], ["val.jsonl"], ["test.jsonl"], ""),
        (["00.jsonl", "val.jsonl"], ["web/01.jsonl"], [], "01.*"),
        (["train.jsonl", "val.jsonl"], None, [], "none"),
        (["test_io.py", "train.py", "validation.py"], None, [], ""),
        (["a valid point.txt", "interval.txt", "test.txt"], None, [], ""),
        (["Blood test.txt", "Bread.txt", "Night train.txt", "Web dev.txt"], None, [], ""),
        (["Blood_test.txt", "Night_train.txt", "Web_dev.txt"], None, [], ""),
        (["Night train.txt", "Val Kilmer.txt"], None, [], ""),
        (["cooking.jsonl", "form-validation.jsonl"], None, [], ""),
        (["dev-forum.jsonl", "train-travel.jsonl"], None, [], ""),
        (["bread/a.txt", "night train/a.txt", "web dev/a.txt"], None, [], ""),
        (["train/Blood test.txt", "train/dev.txt"], ["val/Night train.txt", "val/train.txt"], [], ""),
        (["train/00.jsonl", "train/web_dev.jsonl"], ["val.jsonl"], ["test.jsonl"], ""),
        (["training/train.jsonl"], ["training/dev.jsonl"], [], ""),
        (["data/train-00000-of-00001-0a1b2c3d4e5f6a7b.jsonl"], ["data/test-0-of-1-f9e8d7c6b5a49382.jsonl"], [], ""),
        (["books_train.txt", "web_train.txt"], ["wiki_dev.txt"], [], ""),
        (["pile_00.jsonl", "pile_01.jsonl"], ["pile_validation.jsonl"], [], ""),
        (["dev/a.txt", "news/a.txt"], ["val/a.txt"], [], ""),
    ],
)
def test_validation_files_stay_validation_files(
    train: list[str], validation: list[str] | None, unread: list[str], pattern: str, tmp_path: Path
) -> None:
    names = [*train, *(validation or []), *unread]
    write(tmp_path, {name: JSONL if "jsonl" in name else b"word " * 99 for name in names})
    corpus = opened(tmp_path, validation=pattern)
    assert (corpus.train.files.names, corpus.heldout.files.names) == (train, validation or train)
    assert corpus.heldout.files.starts.any() == (validation is None)
    assert [line.split()[0] for line in corpus.warnings] == unread


@pytest.mark.parametrize(("pattern", "noted"), [("val.jsonl", True), ("[vt][ae]*", False), ("", False)])
def test_a_test_set_that_a_glob_leaves_to_training_gets_a_note(pattern: str, noted: bool, tmp_path: Path) -> None:
    corpus = opened(
        write(tmp_path, dict.fromkeys(["train.jsonl", "val.jsonl", "test.jsonl"], JSONL)), validation=pattern
    )
    assert ("test.jsonl" in corpus.train.files.names) == noted
    assert ["test.jsonl" in note for note in corpus.notes] == [True] * noted


@pytest.mark.parametrize(("name", "noted"), [("form-validation.jsonl", True), ("A valid point.jsonl", False)])
def test_a_doubtful_name_that_is_trained_on_gets_a_note(name: str, noted: bool, tmp_path: Path) -> None:
    corpus = opened(write(tmp_path, {name: JSONL, "cooking.jsonl": JSONL}))
    assert [note.startswith(name) for note in corpus.notes] == [True] * noted


def test_a_doubtful_test_file_beside_clear_splits_gets_a_note(tmp_path: Path) -> None:
    (note,) = opened(write(tmp_path, dict.fromkeys(["train.jsonl", "val.jsonl", "wiki_test.jsonl"], JSONL))).notes
    assert note.startswith("wiki_test.jsonl")


def test_one_large_title_with_train_in_it_names_no_splits(tmp_path: Path) -> None:
    titles = {"Night_train.txt": 9999, "Web_dev.txt": 99, "Blood_test.txt": 99, "Bread.txt": 99}
    corpus = opened(write(tmp_path, {title: b"word " * words for title, words in titles.items()}))
    assert corpus.train.files.names == corpus.heldout.files.names == sorted(titles)


def test_a_hugging_face_cache_is_read_through_its_links(tmp_path: Path) -> None:
    write(tmp_path, {"blobs/0": parquet(), "blobs/1": parquet(), "refs/main": b"new", "snapshots/old/a.jsonl": JSONL})
    data = tmp_path / "snapshots/new/data"
    data.mkdir(parents=True)
    (data / "train-0.parquet").symlink_to("../../../blobs/0")
    (data / "validation-0.parquet").symlink_to("../../../blobs/1")
    for path in (tmp_path, data.parent, data / "*.parquet", list(data.iterdir())):
        splits = [(Path(row["path"]).name, row["split"]) for row in opened(path).manifest]
        assert splits == [("train-0.parquet", "train"), ("validation-0.parquet", "heldout")]


@pytest.mark.parametrize("path", ["", "*", "web_text_document", "web_text_document.bin", "web_text_document.idx"])
def test_a_corpus_is_the_same_after_travelling_to_a_ray_node(path: str, tmp_path: Path) -> None:
    config = config_of(write(tmp_path / "here", megatron(np.arange(999, dtype=np.uint16))) / path)
    node = write(tmp_path / "node", {name: file.read_bytes() for name, file in travelling_corpus(config).items()})
    manifest = opened(node / CORPUS / Path(config.data.path).name).manifest
    assert manifest == open_text(config.data).manifest and sum(row["tokens"] for row in manifest) == 999
