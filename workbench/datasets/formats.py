"""The format of a corpus file, from its first bytes and its name, and the split that its name gives."""

import codecs
import json
import os
import re

from workbench.config.splits import SPLITS
from workbench.datasets.documents import decompressed
from workbench.datasets.shards import HEADERLESS, LLMC_DTYPES, index_of
from workbench.datasets.sources import HEAD, SourceFile, no_text
from workbench.utils.compression import COMPRESSED

UNKNOWN = ""
COMPRESSION_SUFFIX = re.compile(r"\.(gz|gzip|dz|zst|zstd|bz2|xz)$")
BY_SUFFIX = {
    ".jsonl": "JSONL",
    ".ndjson": "JSONL",
    ".csv": "CSV",
    ".tsv": "CSV",
    ".parquet": "Parquet",
    ".arrow": "Arrow",
    ".npy": "npy",
}
"""A file with such a suffix and other content is damaged, which the reader of its format reports."""
BY_MAGIC = {
    b"PAR1\x15": "Parquet",
    b"ARROW1\0": "Arrow",
    b"\x93NUMPY": "npy",
    **{magic.to_bytes(4, "little"): "llm.c" for magic, _ in LLMC_DTYPES},
}
_MAGICS = tuple(BY_MAGIC)
NOT_TOKENS = (b"PK\x03\x04", b"GGUF", b"\x80\x04\x95", b"\x80\x05\x95", (20240522).to_bytes(4, "little"))
"""First bytes of other ``.bin`` files: PyTorch checkpoints, GGUF, pickles, llm.c's multiple-choice evaluations."""
PROSE_SUFFIXES = (".txt", ".text", ".raw", ".tokens", "")
ARRAY_OF_RECORDS = re.compile(rb'(\xef\xbb\xbf)?\s*\[\s*\{\s*"[^"]*"\s*:')
NOT_CONTROL = bytes([*range(8, 14), 27, *range(32, 256)])
CONTROL_SHARE_MAX = 0.03
"""Largest share of control characters in text; random bytes have 0.1."""


def suffix_of(name: str) -> str:
    """Return the suffix before that of the compression.

    >>> suffix_of("en/c4-train.00000-of-01024.json.gz")
    '.json'
    """
    return os.path.splitext(COMPRESSION_SUFFIX.sub("", name.lower()))[1]


def split_word(name: str) -> str:
    """Return the last word of a path that is one of `SPLITS`; empty if there is none.

    >>> split_word("fineweb_val_000000.bin"), split_word("train/interval.txt"), split_word("contest.txt")
    ('val', 'train', '')
    """
    return next((word for word in reversed(re.findall(r"[^\W\d_]+", name.lower())) if word in SPLITS), "")


def is_data(file: SourceFile) -> bool:
    """Tell data from source code, where ``train.py`` and ``test_io.py`` name no splits."""
    return file.format != "text" or suffix_of(file.name) in PROSE_SUFFIXES


def is_text_with_nul(head: bytes) -> bool:
    """Return whether only a few NUL bytes keep the beginning of a file from being text."""
    return 0 < head.count(0) <= max(1, CONTROL_SHARE_MAX * len(head)) and _is_text(head.replace(b"\0", b""))


def detect_format(file: SourceFile, head: bytes, asked: str, revision: int) -> str:
    """Return a key of ``READERS`` or ``LAYOUTS``, or `UNKNOWN`; ``asked`` is ``data.format``.

    ``revision`` is ``data.revision``.
    """
    suffix = suffix_of(file.name)
    if suffix in (".tar", ".tgz", ".idx", ".pkl"):
        return UNKNOWN
    if suffix == ".bin" and os.path.lexists(index_of(file.location)):
        return "Megatron"
    if head.startswith(_MAGICS):
        return next(format for magic, format in BY_MAGIC.items() if head.startswith(magic))
    compressed = bool(COMPRESSED.match(head))
    if asked in HEADERLESS and not compressed and (suffix == ".bin" or not _is_text(head)):
        return asked
    if asked != "text" and suffix == ".tsv" and revision > 2:
        return "TSV"
    if asked != "text" and suffix in BY_SUFFIX:
        return BY_SUFFIX[suffix]
    if compressed:
        if asked != "text" and suffix == ".json":  # C4 has 1,024 of these
            return "JSONL"
        with decompressed(file) as (content, _):
            head = content.read(HEAD)
    if not _is_text(head):
        bare = suffix == ".bin" and split_word(file.name) and not compressed and not head.startswith(NOT_TOKENS)
        return "nanoGPT" if bare else UNKNOWN
    if asked != "text" and _is_jsonl(head):
        return "JSONL"
    if asked != "text" and suffix == ".json":
        return "JSON"
    if asked != "text" and suffix in PROSE_SUFFIXES and revision > 2 and ARRAY_OF_RECORDS.match(head):
        return "JSON"
    return "compressed text" if compressed else "text"


def _is_text(head: bytes) -> bool:
    return not no_text(head) and len(head.translate(None, NOT_CONTROL)) <= CONTROL_SHARE_MAX * len(head)


def _is_jsonl(head: bytes) -> bool:
    """Return whether a file begins with an object on a line of its own, and another follows or may follow."""
    text = head.removeprefix(codecs.BOM_UTF8).lstrip()
    if not text.startswith(b"{"):
        return False
    first, _, rest = text.partition(b"\n")
    if not rest.strip():
        return len(head) == HEAD and re.match(rb'\{\s*"[^"]*"\s*:', first) is not None
    try:
        json.loads(first.decode(errors="replace"), strict=False)
    except ValueError, RecursionError:
        return False
    return rest.lstrip().startswith(b"{")
