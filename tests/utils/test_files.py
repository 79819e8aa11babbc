import bz2
import gzip
import lzma
import tomllib
import tracemalloc
from pathlib import Path

import pytest

from workbench.config import ConfigError
from workbench.utils.files import parse_toml, read_text

TEXT = 'rounds = 5  # für später\nmerge = "mean"\n'
WANTED = {"rounds": 5, "merge": "mean"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("ends", ["\n", "\r\n", "\r"])
def test_a_file_reads_the_same_however_it_was_saved(encoding: str, ends: str, tmp_path: Path) -> None:
    path = tmp_path / "settings.toml"
    path.write_bytes(TEXT.replace("\n", ends).encode(encoding))
    assert parse_toml(read_text(path, "the file"), "the file") == WANTED


@pytest.mark.parametrize("packed", [gzip.compress, bz2.compress, lzma.compress])
def test_a_compressed_file_reads_as_the_plain_one(packed: object, tmp_path: Path) -> None:
    path = tmp_path / "settings.toml.packed"
    path.write_bytes(packed(TEXT.encode()))
    assert read_text(path, "the file") == TEXT


@pytest.mark.parametrize(
    ("raw", "cause"),
    [
        (TEXT.encode("cp1252"), "0xfc in line 1"),
        (b"a = 1\nb = 2 # \x93x", "0x93 in line 2"),
        (b"PK\x03\x04rest", "zip"),
        (b"\x28\xb5\x2f\xfdrest", "zstd"),
        (gzip.compress(TEXT.encode(), mtime=0)[:-12], "cannot be read"),
    ],
)
def test_bytes_that_are_no_text_are_named(raw: bytes, cause: str, tmp_path: Path) -> None:
    path = tmp_path / "settings.toml"
    path.write_bytes(raw)
    with pytest.raises(ConfigError, match=cause):
        read_text(path, "the file")


@pytest.mark.parametrize(
    "text",
    [f"```toml\n{TEXT}```\n", f"\n```\n{TEXT}\n```", TEXT.replace("= ", "=\u00a0"), TEXT.replace('"mean"', "“mean”")],
)
def test_toml_pasted_from_a_page_parses(text: str) -> None:
    assert parse_toml(text, "the text") == WANTED


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('path = "C:\\Users\\me"', "backslash"),
        ("rounds: 5\nmerge: mean", "YAML"),
        ("---\nrounds: 5", "YAML"),
        ('{"rounds": 5}', "JSON"),
        ('[{"kind": "kill"}]', "JSON"),
        ("grace_s = 0,2", "point"),
        ("merge = mean", "quotes"),
        ("rounds = 5\n\nmerge = mean\nseed = 1", "quotes"),
    ],
)
def test_the_cause_of_a_mistake_is_named(text: str, cause: str) -> None:
    with pytest.raises(ConfigError, match=cause):
        parse_toml(text, "the text")


@pytest.mark.parametrize(
    "text",
    [
        "a = " + "[" * 100_000,
        "a = " + "{b = " * 17 + "1" + "}" * 17,
        "a" + ".a" * 30_000 + " = 1",
        "[a" + ' . "a"' * 17 + "]",
        "a = {b" + ".b" * 990 + " = 1}",
        "a = \u00a0" + "[" * 100_000,
        "a = '''x'''\nb = " + "[" * 17 + "]" * 17,
    ],
    ids=[
        "lists",
        "tables",
        "dots",
        "quoted parts",
        "dots that the parser takes",
        "after a typographic space",
        "after a string",
    ],
)
def test_toml_beyond_the_depth_limit_is_refused(text):
    with pytest.raises(ConfigError, match="16"):
        parse_toml(text, "the text")


@pytest.mark.parametrize("part", [".a", ' . "a"', ".'a'"])
def test_many_long_keys_are_refused_before_they_take_memory(part):
    text = "".join(f"key{number}{part * 990} = 1\n" for number in range(20))
    tracemalloc.start()
    try:
        with pytest.raises(ConfigError, match="16"):
            parse_toml(text, "the text")
        assert tracemalloc.get_traced_memory()[1] < 10 * len(text)
    finally:
        tracemalloc.stop()


def test_brackets_and_dots_in_strings_comments_and_lists_do_not_count():
    noise = "[{" * 20 + ".a" * 20
    lines = [f"{key} = {quote}{noise}{quote}" for key, quote in zip("abcd", ['"', "'", '"' * 3, "'" * 3], strict=True)]
    lines += [f"# {noise}", f"e = {[0.5] * 40}", "f = " + "[" * 16 + "]" * 16, "g" + ".g" * 16 + " = 1"]
    text = "\n".join(lines)
    assert parse_toml(text, "the text") == tomllib.loads(text)
