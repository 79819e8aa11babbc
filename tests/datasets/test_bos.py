"""The BOS token follows a published model's tokenizer."""

import pytest

from tests.datasets.corpora import tokens_in, write
from tests.datasets.word_corpora import BOS, EOS, jsonl, published_model, texts, word_ids
from workbench.config import ConfigError, load
from workbench.datasets import open_text

IDS = word_ids(50)


@pytest.fixture
def corpus(tmp_path):
    return write(tmp_path / "corpus", {"a.jsonl": jsonl(texts(IDS))})


def stream_of(config):
    corpus = open_text(config.data)
    return tokens_in(corpus.train, corpus.heldout)


@pytest.mark.parametrize(
    ("template", "setting", "begin"),
    [
        ("<s> $A", "", [BOS]),
        ("<s> $A </s>", "", [BOS]),
        ("$A", "", []),
        ("$A </s>", "", []),
        ("<s> $A", "none", []),
        ("$A", "<s>", [BOS]),
    ],
)
def test_each_document_begins_as_the_published_tokenizer_has_it(template, setting, begin, corpus, tmp_path):
    model = write(tmp_path / "model", published_model(template))
    config = load(model=model, data={"path": corpus, "bos_token": setting})
    assert stream_of(config) == [token for row in IDS.tolist() for token in (*begin, *row, EOS)]


def test_a_long_document_has_one_bos(tmp_path):
    ids = word_ids(1, 50_000)
    write(tmp_path, {"book.txt": texts(ids)[0].encode()})
    config = load(model=write(tmp_path / "model", published_model()), data=tmp_path / "book.txt")
    assert stream_of(config) == [BOS, *ids[0].tolist(), EOS]


def test_bos_follows_a_change_of_the_model_but_not_a_tokenizer_alone(tmp_path):
    llama = write(tmp_path / "llama", published_model())
    qwen = write(tmp_path / "qwen", published_model("$A"))
    assert load(data={"tokenizer": llama}).data.bos_token == ""
    assert load().set(model=llama).data.bos_token == "<s>"
    assert load(model=llama).set(model=qwen).data.bos_token == ""


def test_an_unknown_token_is_refused(corpus, tmp_path):
    with pytest.raises(ConfigError) as refusal:
        stream_of(load(model=write(tmp_path / "model", published_model()), data={"path": corpus, "bos_token": "<b>"}))
    assert refusal.value.key == "data.bos_token"
