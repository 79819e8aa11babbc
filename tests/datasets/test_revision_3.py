"""The rules of ``data.revision = 3``, beside those of revision 2, which stored runs keep."""

import csv
import gzip
import json
from pathlib import Path

import pandas as pd
import pytest

from tests.datasets.corpora import JSONL, RECORDS, config_of, opened, tokens_in, write
from workbench.config import ConfigError, DataConfig, RunConfig, from_toml, load, to_toml
from workbench.config.data_paths import as_glob
from workbench.config.differences import diff, starting_point
from workbench.datasets.discovery import find_corpus
from workbench.engine.remote.ray_nodes import path_of_copy, travelling_corpus

ARRAY = json.dumps(RECORDS[:20]).encode()
TEXT = b"word " * 99


def splits_of(path, **data):
    corpus = find_corpus(config_of(path, **data).data)
    names = [file.name for file in corpus.files]
    return [name for name in names if name not in corpus.validation], sorted(corpus.validation)


def text_of(path, **data):
    corpus = opened(path, **data)
    return bytes(tokens_in(corpus.train, corpus.heldout)).decode()


def test_a_corpus_brings_revision_3_and_other_data_keeps_its_settings(tmp_path):
    config = config_of(tmp_path)
    assert config.data.revision == DataConfig(source="path", path=str(tmp_path)).revision == 3
    assert "data.revision" not in diff(starting_point(config), config)
    assert from_toml(to_toml(RunConfig())).set({"data.path": tmp_path}).data.revision == 3
    assert RunConfig().set({"data.revision": 2}).set({"data.path": tmp_path}).data.revision == 2
    assert from_toml(to_toml(config)).set({"data.source": "stdlib", "data.path": ""}) == RunConfig()
    assert RunConfig().data.revision == load(model="vit", data=tmp_path).data.revision == 2


@pytest.mark.parametrize(("line", "stored", "in_new_run"), [("revision = 2\n", 2, 2), ("", 1, 3)])
def test_a_stored_run_keeps_its_revision(tmp_path, line, stored, in_new_run):
    text = to_toml(config_of(tmp_path)).replace("revision = 3\n", line)
    moved = from_toml(text).set({"data.path": tmp_path / "moved", "rounds": 99})
    assert from_toml(to_toml(moved)).data.revision == stored

    write(tmp_path, {"config.toml": text.encode()})
    assert load(toml=tmp_path / "config.toml").data.revision == in_new_run


@pytest.mark.parametrize("train", ["dataset_train.json", "dataset_wiki.json", "train.json", "train.jsonl"])
def test_data_named_like_metadata_has_its_splits(tmp_path, train):
    metadata = {f"dataset_{name}.json": b'{"rows": 1}' for name in ("info", "infos", "dict", "train_stats")}
    write(tmp_path, {train: JSONL, "dataset_val.json": ARRAY, "dataset_test.json": ARRAY, **metadata})
    assert splits_of(tmp_path) == ([train], ["dataset_val.json"])
    assert splits_of(tmp_path, revision=2)[1] == []


def test_results_named_as_a_split_stay_out(tmp_path):
    write(tmp_path, {"train.jsonl": JSONL, "val.json": ARRAY, "eval.json": b'{"loss": 2.5}'})
    assert splits_of(tmp_path) == (["train.jsonl"], ["val.json"])


@pytest.mark.parametrize(("train", "val"), [("train.json", "val.txt"), ("train.txt", "val.json")])
def test_a_split_of_another_format_is_read(tmp_path, train, val):
    small = {".json": ARRAY, ".txt": TEXT}
    large = {".json": json.dumps(RECORDS[:20] * 99).encode(), ".txt": TEXT * 999}
    write(tmp_path, {train: large[Path(train).suffix], val: small[Path(val).suffix]})
    assert splits_of(tmp_path) == ([train], [val])
    assert splits_of(tmp_path, revision=2)[1] == []


def test_a_copy_of_a_split_in_another_format_stays_out(tmp_path):
    write(tmp_path, {"train.jsonl": JSONL, "train.json": ARRAY, "val.jsonl": JSONL, "val.json": ARRAY})
    assert splits_of(tmp_path) == (["train.jsonl"], ["val.jsonl"])


def test_a_table_among_books_is_no_split(tmp_path):
    write(tmp_path, {"emma.txt": TEXT * 999, "test.json": ARRAY})
    assert splits_of(tmp_path) == (["emma.txt"], [])


def test_every_named_file_is_read_also_on_a_node(tmp_path):
    files = {"train.jsonl": JSONL, "more.json": ARRAY, "book.md": TEXT, "my_val.json": ARRAY, "README.md": TEXT}
    paths = [write(tmp_path / "here", files) / name for name in files]
    expected = (["book.md", "more.json", "train.jsonl"], ["my_val.json"])
    assert splits_of(paths) == expected
    assert splits_of(paths, revision=2) == (["train.jsonl"], [])

    config = config_of(paths)
    write(tmp_path / "node", {name: file.read_bytes() for name, file in travelling_corpus(config).items()})
    assert splits_of(path_of_copy(config.data, tmp_path / "node")) == expected


@pytest.mark.parametrize(("name", "key"), [("photo.png", "data.format"), ("val.bin", "data.path")])
def test_a_named_file_that_cannot_join_the_corpus_is_refused(tmp_path, name, key):
    write(tmp_path, {"train.jsonl": JSONL, name: bytes(range(256))})
    with pytest.raises(ConfigError, match=name) as refusal:
        splits_of([tmp_path / "train.jsonl", tmp_path / name])
    assert (refusal.value.code, refusal.value.key) == ("conflict", key)


def test_a_folder_that_the_shell_has_expanded_is_a_glob_again(tmp_path):
    files = {"a.jsonl": JSONL, "b.jsonl": JSONL, "prepare.py": TEXT}
    paths = [str(write(tmp_path, files) / name) for name in files]
    assert splits_of(as_glob(paths)) == (["a.jsonl", "b.jsonl"], [])
    assert as_glob(paths[1:]) == paths[1:]


@pytest.mark.parametrize(
    ("train", "validation"),
    [
        ("MyTrain.txt", "MyVal.txt"),
        ("trainSet.txt", "validationSet.txt"),
        ("TrainWiki.txt", "ValWiki.txt"),
        ("GPTTrain1.txt", "GPTDev1.txt"),
        ("myTRAIN.txt", "myVAL.txt"),
        ("MyTrain/a.txt", "MyVal/a.txt"),
        ("Contest.txt Interval.txt Medieval.txt MyTrain.txt Médiéval.txt MyValues.txt", "MyVal.txt"),
        ("MyTrain.txt Interval.txt", ""),
        ("DevOps.txt NightTrain.txt", ""),
        ("Bread.txt Milk.txt TuringTest.txt", ""),
    ],
)
def test_capital_letters_set_a_split_apart(tmp_path, train, validation):
    write(tmp_path, {name: TEXT * (9 if "train" in name.lower() else 1) for name in f"{train} {validation}".split()})
    assert splits_of(tmp_path) == (sorted(train.split()), validation.split())
    assert splits_of(tmp_path, revision=2)[1] == []


@pytest.mark.parametrize("name", ["a.tsv", "a.tsv.gz", "a.csv"])
def test_quotes_in_an_unquoted_table_are_text(tmp_path, name):
    texts = ['"It opens here', "goes on, and", 'ends there"', 'a 12" record']
    table = "id\ttext\r\n" + "".join(f"{number}\t{text}\r\n" for number, text in enumerate(texts))
    write(tmp_path, {name: gzip.compress(table.encode()) if name.endswith("gz") else table.encode("utf-16")})
    assert text_of(tmp_path, revision=2).count("\n\n") == 2
    assert text_of(tmp_path) == "".join(f"{text}\n\n" for text in texts)


@pytest.mark.parametrize("options", [{}, {"index": False}, {"index": False, "quoting": csv.QUOTE_ALL}])
@pytest.mark.parametrize("last", ["two\nlines", "if a:\n\tb", '"all of it"'])
def test_a_table_of_pandas_keeps_its_cells(tmp_path, options, last):
    texts = ['"Hello," she said', "plain, with a comma", last]
    pd.DataFrame({"text": texts}).to_csv(tmp_path / "a.tsv", sep="\t", **options)
    assert text_of(tmp_path) == "".join(f"{text}\n\n" for text in texts)


def test_a_table_that_has_other_rows_with_and_without_quoting_is_refused(tmp_path):
    write(tmp_path, {"a.tsv": b'id\ttext\n1\tplain\n2\t"It opens here\n3\tand ends there"\n'})
    with pytest.raises(ConfigError, match=r"a\.tsv: .* row 2 ") as refusal:
        opened(tmp_path)
    assert (refusal.value.code, refusal.value.key) == ("conflict", "data.path")


def test_an_array_of_records_in_a_text_file_is_json(tmp_path):
    write(tmp_path, {"a.txt": ARRAY, "a.json": ARRAY})
    assert text_of(tmp_path / "a.txt") == text_of(tmp_path / "a.json")
    assert text_of(tmp_path / "a.txt", revision=2) == text_of(tmp_path / "a.txt", format="text") == ARRAY.decode()
