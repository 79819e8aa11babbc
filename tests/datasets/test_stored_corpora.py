"""Runs of release b06c32c keep the files, splits and tokens that it gave them; `record_release.py` wrote them down."""

import json
from pathlib import Path

import pytest

from tests.datasets.corpora import write
from tests.datasets.word_corpora import misread_inputs
from workbench.config import from_toml, to_toml
from workbench.datasets import open_text

RECORDED = json.loads(Path(__file__).with_name("b06c32c.json").read_text(encoding="utf-8"))


@pytest.mark.parametrize("name", RECORDED)
def test_a_stored_run_keeps_its_tokens(name, tmp_path):
    write(tmp_path, misread_inputs())
    config = from_toml(RECORDED[name]["config"].replace("FOLDER", str(tmp_path)))
    rewritten = from_toml(to_toml(config.set(rounds=99)))  # as a resume or a what-if does
    assert open_text(config.data).manifest == open_text(rewritten.data).manifest == RECORDED[name]["manifest"]


def test_cached_tokens_of_the_release_stay_valid_and_apart_from_those_with_bos(tmp_path, cache):
    write(tmp_path, misread_inputs())
    config = from_toml(RECORDED["no-bos"]["config"].replace("FOLDER", str(tmp_path)))
    assert open_text(config.data).train.files.locations == [str(cache / "712bee5bf1356ba1b86269064fefdad2.bin")]
    with_bos = open_text(config.set({"data.bos_token": "<s>"}).data)
    assert with_bos.train.size + with_bos.heldout.size == 120 * 42
