"""Validation text that is also trained on is found and refused before training."""

import lzma
from contextlib import nullcontext

import numpy as np
import pytest

import workbench as wb
from tests.datasets.corpora import config_of, write
from tests.datasets.word_corpora import SIZES, TINY, jsonl, texts, word_ids, word_tokenizer
from workbench.datasets import leaks, open_text
from workbench.datasets.corpus import MANUAL
from workbench.datasets.prepare import data_warnings


@pytest.fixture
def words(tmp_path_factory):
    path = tmp_path_factory.mktemp("words") / "tokenizer.json"
    word_tokenizer().save(str(path))
    return path


def leak_in(folder, files, **data):
    config = config_of(write(folder, files), **data).data
    return leaks.find_leak(open_text(config), config)


@pytest.mark.parametrize("share", [0, 0.25, 1])
@pytest.mark.parametrize("length", [14, 40, 2000])
@pytest.mark.parametrize("tokenized", [True, False])
def test_share_of_copied_documents_in_any_order(share, length, tokenized, tmp_path, words):
    count = 40_000 // length // 4 * 4
    train = texts(word_ids(2 * count, length))
    validation = texts(word_ids(count, length, seed=1))
    copied = int(share * count)
    validation[:copied] = train[::-2][:copied]
    files = {"train-0.jsonl": jsonl(texts(word_ids(9, seed=2))), "train-1.jsonl": jsonl(train)}
    leak = leak_in(tmp_path, files | {"val.jsonl": jsonl(validation)}, tokenizer=words if tokenized else "")
    assert leak.share == pytest.approx(share, abs=0.03)
    assert leak[1:] == ((["val.jsonl"], ["train-1.jsonl"]) if share else ([], []))


@pytest.mark.parametrize("offset", [0, 13, 2 * leaks.BATCH_TOKENS - 5000])
def test_shards_of_other_types_at_any_offset(offset, tmp_path):
    tokens = word_ids(1, 300_000)[0]
    np.save(tmp_path / "train.npy", tokens.astype(">u2"))
    np.save(tmp_path / "val.npy", np.concatenate([tokens[offset:][:10_000], word_ids(1, 10_000, seed=1)[0]]))
    assert leak_in(tmp_path, {}).share == pytest.approx(0.5, abs=0.02)


def test_tails_of_a_corpus_that_holds_its_parts_and_their_concatenation(tmp_path):
    first, second = (text.encode() for text in texts(word_ids(2, 8000)))
    leak = leak_in(tmp_path, {"a.txt": first, "b.txt": second, "all.txt": first + second})
    # Of four equal parts, two leak: the end of a.txt, and the first half of the end of all.txt.
    assert sorted(leak.training_files) == ["all.txt", "b.txt"]
    assert sorted(leak.validation_files) == ["a.txt", "all.txt"]
    assert leak.share == pytest.approx(0.5, abs=0.04)


def test_padding_is_no_leak(tmp_path):
    for seed, name in enumerate(["train.npy", "val.npy"]):
        np.save(tmp_path / name, np.pad(word_ids(50, 100, seed), [(0, 0), (0, 400)]))
    assert leak_in(tmp_path, {}).share == 0


@pytest.mark.parametrize("tokenized", [True, False])
def test_clean_english_gives_no_warning(tokenized, tmp_path, tokenizer):
    write(tmp_path, {"manual.txt": lzma.decompress(MANUAL.read_bytes())})
    config = config_of(tmp_path, tokenizer=tokenizer if tokenized else "").data
    assert data_warnings(config) == []
    assert leaks.find_leak(open_text(config), config).share < leaks.SHARE_MIN


@pytest.mark.parametrize("size", [1, 15, 40])
def test_a_tiny_validation_set_is_searched_too(size, tmp_path):
    (text,) = texts(word_ids(1, 500))
    leak = leak_in(tmp_path, {"train.txt": text.encode(), "val.txt": text[::-1][:size].encode()})
    assert leak.share == 0


@pytest.fixture
def overlap(tmp_path):
    documents = texts(word_ids(100))
    return write(tmp_path / "corpus", {"train.jsonl": jsonl(documents), "valid.jsonl": jsonl(documents[80:])})


def check(config):
    leaks.check_leak(open_text(config.data), config)


def test_a_second_start_is_refused_without_searching_until_the_corpus_changes(overlap, monkeypatch):
    config = config_of(overlap)
    with pytest.raises(wb.ConfigError):
        check(config)
    with monkeypatch.context() as patch, pytest.raises(wb.ConfigError):
        patch.setattr(leaks, "_search", None)
        check(config)
    check(config.set({"data.shared": "validation"}))
    write(overlap, {"valid.jsonl": jsonl(texts(word_ids(20, seed=1)))})
    check(config)


def test_text_that_only_repeats_itself_passes(tmp_path):
    assert leak_in(tmp_path, {"text.txt": b"one two three four five six seven " * 900}).share > 0.9
    check(config_of(tmp_path))


@pytest.mark.parametrize(
    ("words_in_line", "period", "is_refused"), [(14, 8, False), (14, 2, True), (100, 8, True)], ids=str
)
def test_the_end_of_a_file_may_repeat_some_short_lines_but_no_long_ones(words_in_line, period, is_refused, tmp_path):
    lines = texts(word_ids(100_000 // words_in_line, words_in_line))
    lines[::period] = [lines[0]] * len(lines[::period])
    assert leak_in(tmp_path, {"code.txt": "\n".join(lines).encode()}).share > leaks.SHARE_MIN
    with pytest.raises(wb.ConfigError) if is_refused else nullcontext():
        check(config_of(tmp_path))


@pytest.mark.parametrize("start", [wb.launch, wb.train_virtual])
def test_a_run_is_refused_before_it_has_a_folder(start, overlap, tmp_path):
    with pytest.raises(wb.ConfigError) as refusal:
        start(out=tmp_path / "run", sets=[TINY, SIZES, f"data={overlap}"])
    assert (refusal.value.code, refusal.value.key) == ("conflict", "data.shared")
    assert all(part in str(refusal.value) for part in ("100%", "valid.jsonl", "train.jsonl", "data.shared=validation"))
    assert not (tmp_path / "run").exists()
