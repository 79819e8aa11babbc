"""Corpora in folders and tables as people name and save them."""

import os
import sys

import pytest

from tests.datasets.corpora import opened, tokens_in, write
from workbench.config import ConfigError

TABLE = b"id\ttext\n1\tthe first document of this table\n2\tand its second one\n"


def test_a_glob_works_in_a_folder_with_brackets(tmp_path, monkeypatch):
    write(tmp_path, {f"runs [old]/texts/{name}.txt": name.encode() * 100 for name in "abc"})
    monkeypatch.chdir(tmp_path / "runs [old]")
    assert list(opened("texts/[ab].txt").train.files.names) == ["a.txt", "b.txt"]


def test_a_glob_of_a_stored_run_keeps_its_brackets_as_a_class(tmp_path):
    write(tmp_path, {f"{folder}/{folder[-2:]}.txt": TABLE for folder in ("part[12]", "part1")})
    assert list(opened(tmp_path / "part[12]/*.txt", revision=2).train.files.names) == ["t1.txt"]


@pytest.mark.skipif(sys.platform != "linux", reason="other systems allow only valid names")
def test_a_name_in_latin_1_is_spelled_out_or_refused(tmp_path):
    name = os.fsdecode(b"caf\xe9.txt")
    write(tmp_path, {name: TABLE})
    assert {row["path"] for row in opened(tmp_path).manifest} == {"caf\\xe9.txt"}

    with pytest.raises(ConfigError) as refusal:
        opened(tmp_path / name)
    assert (refusal.value.code, refusal.value.key) == ("wrong_type", "data.path")


def test_empty_lines_above_a_header_are_skipped(tmp_path):
    write(tmp_path, {"clean.tsv": TABLE, "saved.tsv": b"\r\n\r\n" + TABLE})
    assert tokens_in(opened(tmp_path / "saved.tsv").train) == tokens_in(opened(tmp_path / "clean.tsv").train)


def test_a_stray_quote_is_refused_with_its_row(tmp_path):
    write(tmp_path, {"a.csv": TABLE.replace(b"\t", b",") + b'3,"Hello" she said\n'})
    with pytest.raises(ConfigError, match=r"row 3 .* begins with a quote"):
        opened(tmp_path)


@pytest.mark.parametrize("verdict", ["False", "FALSE", "false"])
def test_bad_answers_in_a_table_are_refused(tmp_path, verdict):
    write(
        tmp_path, {"a.csv": f"prompt,completion,label\nTwo and two? ,Four.,True\nAnd three? ,One.,{verdict}".encode()}
    )
    assert opened(tmp_path, revision=2).train.size  # a stored run, whose cached tokens must not serve a new one
    with pytest.raises(ConfigError, match="label of row 2 is false") as refusal:
        opened(tmp_path)
    assert refusal.value.key == "data.loss_on"
