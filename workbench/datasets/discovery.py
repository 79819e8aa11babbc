"""The files that ``data.path`` names: which of them are the corpus, and which its validation set.

A run leaves some files out of a folder or glob, and says so:

- Beside JSONL or Parquet, it leaves out dataset cards, scripts and JSON metadata.
- Beside token shards, it leaves out all other files, including Megatron's ``.npy`` index maps. Among files without a
  header, it reads those with the suffix that has the most bytes, for example ``.ds`` and not ``.ds.index``.
- Among text files, it leaves out images, archives, UTF-16, and stray JSON, CSV or shards. A folder is read as shards or
  records if these make up at least a tenth of its bytes, and as JSON or CSV if those make up at least half.
- In a folder written by ``save_to_disk``, it leaves out the shards and splits of an earlier save, which ``state.json``
  or ``dataset_dict.json`` no longer lists. The rows are then those of ``load_from_disk``. If these two files are
  missing, shards with two different totals (``-of-00002``, ``-of-00003``) are all read, with a warning.
- It leaves out hidden files, and links that lead out of the folder, except links to data files such as shards, JSONL
  and Parquet, and links into a Hugging Face cache.

From ``data.revision = 3``, a file that ``data.path`` names by itself is read or refused, unless it is empty, metadata
or the test set. A file that is named as a split, such as ``val.json`` or ``val.txt``, is read beside documents of
another format that lack this split. A ``dataset_*.json`` is metadata only if it holds no records.

An unknown binary, or a text with a NUL byte in its first 16 kB, is refused there only if it has the suffix of the data
files, or is over ten times as large as the rest of the corpus.
"""

import os
import re
import string
from collections import Counter
from collections.abc import Iterable
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

from workbench.config import DataConfig
from workbench.config.data_paths import absolute, matches, missing_paths, named_files, split_paths
from workbench.datasets.formats import (
    ARRAY_OF_RECORDS,
    BY_SUFFIX,
    COMPRESSION_SUFFIX,
    detect_format,
    is_data,
    is_text_with_nul,
    suffix_of,
)
from workbench.datasets.saved import without_stale_files
from workbench.datasets.shards import HEADERLESS, LAYOUTS, index_of
from workbench.datasets.sources import KEPT_BYTES_MAX, SourceFile, no_text, probe, walk
from workbench.datasets.split_layout import (
    NamedSplits,
    only_split,
    splits_by_last_word,
    splits_by_layout,
    splits_with_camel_case,
)
from workbench.datasets.token_width import advice_for, apparent_width
from workbench.errors import ConfigError

METADATA = re.compile(
    r"(^|/)((readme|licen[cs]e|copying|notice|requirements|merges|\w+sums)(\.(md|txt|rst))?"
    r"|(dataset_\w+|state|tokenizer\w*|vocab|config)\.json|cache-\w+\.arrow"
    r"|[^/]*[-_](doc|document|sample|shuffle|dataset)_(idx|index)\.npy)$",  # Megatron's sample order
    re.IGNORECASE,
)
"""Names of files that accompany a dataset."""
DATASET_JSON = re.compile(r"(^|/)dataset_(?!(infos?|dict|metadata)\.)\w+\.json$", re.IGNORECASE)
"""Names in `METADATA` that people also give to the data itself."""
TABLES = ("JSON", "CSV", "TSV")
"""Formats that are as often a stray file as the corpus."""
DATA_SUFFIXES = (*BY_SUFFIX, ".bin", ".idx")
MEDIA_SUFFIXES = (".jpg", ".jpeg", ".png", ".gif", ".webp", ".pdf", ".docx", ".epub", ".mp3", ".mp4")
MANY_FILES = 5000
STRAY_SHARE = 0.1
"""Shards or records with less than this share of the bytes do not make a folder of text a dataset of their kind."""
LFS_POINTER = b"version https://git-lfs.github.com/spec/"
NOT_TEXT = "is not text"
HAS_NUL = "has a NUL byte"
NUL_ADVICE = "remove it with tr -d '\\000', or type --set data.files=all to train on the bytes as they are"


class CorpusFiles(NamedTuple):
    """The files to read, by name; the names of validation files among them; a line for each file that is left out.

    ``notes`` are lines for the user about files that are read, but perhaps not as intended.
    """

    files: list[SourceFile]
    validation: frozenset[str]
    warnings: list[str]
    notes: tuple[str, ...] = ()

    @property
    def is_shards(self) -> bool:
        return self.files[0].format in LAYOUTS

    @property
    def locations(self) -> dict[str, str]:
        """Every file that another machine needs, by name."""
        indexes = {index_of(file.name): index_of(file.location) for file in self.files if file.format == "Megatron"}
        return {file.name: file.location for file in self.files} | indexes


def find_corpus(config: DataConfig) -> CorpusFiles:
    """Return the corpus at ``data.path``; only the first bytes of each file are read."""
    warnings = list[str]()
    locations = list_files(config.path, warnings)
    if config.revision > 1 and config.files != "all":
        locations = without_stale_files(locations, warnings)
    named = _named_data(config)
    files, unknown = _identify(locations, config, named, warnings)
    selected = files if config.files == "all" else _select_with_named(files, named, config.revision)
    _refuse_unknown(unknown, selected, named, config.revision)
    _refuse_lost_headers(selected)
    if not selected:
        raise ConfigError(
            f"data.path = {config.path!r:.300} holds nothing to train on ({'; '.join(warnings[:3]) or 'no files'}); "
            "expected a readable file that is not empty, or a folder of them; give another (--data PATH)"
        )
    names = {file.name for file in selected}
    warnings += [
        f"{file.name} is not part of the {selected[0].format} data" for file in files if file.name not in names
    ]
    validation, test, notes = _validation_files(selected, config, named)
    warnings += [f"{name} belongs to the test set" for name in sorted(test)]
    if validation | test == names:
        raise ConfigError(
            f"data.path has only validation files, such as {selected[0].location}; add the training files, or type "
            "--set data.validation=none to train on these"
        )
    read = [file for file in selected if file.name not in test]
    return CorpusFiles(read, frozenset(validation), warnings, tuple(notes))


def _named_data(config: DataConfig) -> set[str]:
    """Return the locations of the files that the user named. Metadata is not: a shell names it for ``*.json``."""
    if config.revision < 3:
        return set()
    return {file for file in named_files(config.path) if DATASET_JSON.search(file) or not METADATA.search(file)}


def check_exists(path: str) -> None:
    if _escape_name(path) != path:
        raise ConfigError(
            f"data.path = {path!r:.300} is not valid in the encoding of this locale, so a run cannot record it; "
            "rename it, or set LC_ALL=C.UTF-8",
            code="wrong_type",
            key="data.path",
        )
    if missing := missing_paths(path):
        raise ConfigError(
            f"data.path = {missing[0]!r} does not exist; expected a file, a folder or a glob; give one that does "
            "(--data PATH)"
        )


def list_files(path: str, warnings: list[str]) -> dict[str, str]:
    """Return the locations of the files of ``data.path``, sorted by their names below the common folder."""
    locations = set[str]()
    roots = set[str]()
    check_exists(path)
    for entry in split_paths(path):
        for match in map(absolute, matches(entry)):
            if os.path.isdir(match):
                folder = _current_revision(match)
                roots.add(folder)
                locations.update(_visible_files(folder, warnings))
            else:
                roots.add(os.path.dirname(match))
                locations.add(match)
    locations = {_data_file(location) for location in locations}
    prefix = len(os.path.commonpath(list(roots)).rstrip("/")) + 1
    return {_escape_name(location[prefix:]): location for location in sorted(locations)}


def _escape_name(name: str) -> str:
    """Return a file's name with its bytes that are not UTF-8 spelled out, since no record can hold them."""
    return name.encode(errors="surrogateescape").decode(errors="backslashreplace")


def has_many_texts(path: str) -> bool:
    """Return whether ``data.path`` names only text files, and so many that a look into each delays a start."""
    names = list_files(path, [])
    return len(names) > MANY_FILES and all(name.endswith((".txt", ".md", ".py")) for name in names)


def _data_file(location: str) -> str:
    """Return the ``.bin`` file in place of a Megatron index, so that a missing one is noticed."""
    if location.endswith(".idx") and probe(location, "/")[2].startswith(b"MMIDIDX"):
        return location.removesuffix(".idx") + ".bin"
    return location


def _current_revision(folder: str) -> str:
    """Return the current snapshot of a repository in a Hugging Face cache; any other folder as it is."""
    revisions = Path(folder, "snapshots")
    main = Path(folder, "refs", "main")
    if not (os.path.isdir(revisions) and os.path.isdir(Path(folder, "blobs"))):
        return folder
    commits = sorted(os.listdir(revisions))
    if main.is_file() and (current := main.read_text(errors="replace").strip()) in commits:
        commits = [current]
    if len(commits) != 1:
        raise ConfigError(f"{revisions} holds {len(commits)} revisions; name one of them (--data PATH)")
    return str(revisions / commits[0])


def _visible_files(folder: str, warnings: list[str]) -> Iterable[str]:
    for entry in walk(folder, warnings):
        name = _escape_name(entry.path[len(folder.rstrip("/")) + 1 :])
        if entry.name.startswith("."):
            warnings.append(f"{name} is hidden")
        elif entry.is_symlink() and not _may_follow(entry.path, folder):
            warnings.append(f"{name} is a link that leads out of the folder")
        else:
            yield entry.path


def _may_follow(link: str, folder: str) -> bool:
    """Allow links to shards and into a Hugging Face cache. Any other could put a private file into the model."""
    target = Path(os.path.realpath(link))
    return target.is_relative_to(folder) or target.parent.name == "blobs" or _is_named_as_data(target.name)


def _is_named_as_data(name: str) -> bool:
    return suffix_of(name) in DATA_SUFFIXES or COMPRESSION_SUFFIX.search(name) is not None


def _identify(
    locations: dict[str, str], config: DataConfig, named: set[str], warnings: list[str]
) -> tuple[list[SourceFile], dict[SourceFile, str]]:
    """Return the files of a known format, and the others with what they seem to be."""
    files = []
    unknown = {}
    kept_bytes = 0
    for name, location in locations.items():
        problem, size, head = probe(location, "/")
        if head.startswith(LFS_POINTER):
            problem = "is a Git LFS pointer (type git lfs pull)"
        is_required = len(locations) == 1 or (location in named and problem != "is empty")
        if problem and (is_required or (config.format != "text" and _is_named_as_data(name))):
            raise ConfigError(
                f"{location} {problem}; expected a readable file that is not empty; give another (--data PATH)"
            )
        if problem:
            warnings.append(f"{name} {problem}")
            continue
        file = SourceFile(name, location, size)
        format = "text" if config.files == "all" else detect_format(file, head, config.format, config.revision)
        if not format:
            unknown[file] = _describe_unknown(head)
            warnings.append(f"{name} {unknown[file]}")
            continue
        content = head if format == "text" and len(head) == size and kept_bytes + size <= KEPT_BYTES_MAX else b""
        kept_bytes += len(content)
        files.append(SourceFile(name, location, size, content, format))
    return files, unknown


def _describe_unknown(head: bytes) -> str:
    if is_text_with_nul(head):
        offset = head.index(0)
        line = head.count(b"\n", 0, offset) + 1
        return f"{HAS_NUL} at offset {offset:,}, in line {line:,}"
    return no_text(head) or NOT_TEXT


def _has_records(file: SourceFile) -> bool:
    """Tell a table from JSON that holds settings or results."""
    return file.format != "JSON" or ARRAY_OF_RECORDS.match(probe(file.location, "/")[2]) is not None


def _is_metadata(file: SourceFile, revision: int) -> bool:
    if revision > 2 and DATASET_JSON.search(file.name):
        return not (only_split(file.name) or _has_records(file))
    return METADATA.search(file.name) is not None


def _select_with_named(files: list[SourceFile], named: set[str], revision: int) -> list[SourceFile]:
    """Return the files at the ``named`` locations, and the corpus among those that a folder or a glob brings."""
    if not named:
        return _select(files, revision)
    others = [file for file in files if file.location not in named]
    has_other_data = not all(_is_metadata(file, revision) for file in others)
    chosen = {file.name for file in _select(others if has_other_data else files, revision)}
    selected = [file for file in files if file.location in named or file.name in chosen]

    shards = [file for file in selected if file.format in LAYOUTS]
    documents = [file for file in selected if file.format not in LAYOUTS]
    if shards and documents:
        raise ConfigError(
            f"{documents[0].location} is {documents[0].format}, but {shards[0].location} is a token shard; a corpus "
            "has only one of these kinds, so leave the other out of --data",
            code="conflict",
            key="data.path",
        )
    return selected


def _select(files: list[SourceFile], revision: int) -> list[SourceFile]:
    """Return the corpus without what accompanies it: dataset cards, scripts, the text that shards were made from."""
    if all(file.format == "text" for file in files):
        return files
    data = [file for file in files if not _is_metadata(file, revision)] or files

    def outweigh(share: float, *formats: str) -> bool:
        return sum(file.size for file in data if file.format in formats) >= share * sum(file.size for file in data)

    if outweigh(STRAY_SHARE, *LAYOUTS):
        return _without_sidecars([file for file in data if file.format in LAYOUTS])
    if outweigh(0.5, *TABLES):
        selected = {file for file in data if file.format not in (*LAYOUTS, "text")}
    elif outweigh(STRAY_SHARE, "JSONL", "Parquet", "Arrow", "compressed text"):
        selected = {file for file in data if file.format not in (*LAYOUTS, *TABLES) and is_data(file)}
    else:
        selected = {file for file in files if file.format not in (*LAYOUTS, *TABLES)}
    if revision > 2:
        selected |= _missing_splits(data, selected)
    return [file for file in files if file in selected]


def _missing_splits(files: list[SourceFile], selected: set[SourceFile]) -> set[SourceFile]:
    """Return the files of another format that hold a split which the corpus lacks; any other may be a copy."""
    present = {only_split(file.name) for file in selected if is_data(file)}
    if "train" not in present and all(file.format == "text" for file in selected):
        return set()  # among books or source code, test.json is no split
    documents = [file for file in files if file not in selected and file.format not in LAYOUTS and is_data(file)]
    return {file for file in documents if only_split(file.name) not in {"", *present} and _has_records(file)}


def _without_sidecars(shards: list[SourceFile]) -> list[SourceFile]:
    """Keep one suffix among shards without a header: any binary passes for those, also datatrove's ``.ds.index``."""
    suffixes = {file: suffix_of(file.name).rstrip(string.digits) for file in shards if file.format in HEADERLESS}
    sizes = Counter[str]()
    for file, suffix in suffixes.items():
        sizes[suffix] += file.size
    largest = max(sizes, key=sizes.__getitem__, default="")
    return [file for file in shards if suffixes.get(file, largest) == largest]


def _refuse_unknown(unknown: dict[SourceFile, str], selected: list[SourceFile], named: set[str], revision: int) -> None:
    """Refuse a file of unknown format that is ``named``, or seems to be the corpus or one of its shards."""
    if not unknown:
        return
    data = [file for file in selected if not _is_metadata(file, revision)]
    data_bytes = sum(file.size for file in data)
    shard_suffixes = {suffix_of(file.name) for file in data if file.format != "text"}
    for file in sorted(unknown, key=lambda file: -file.size):
        is_main_data = suffix_of(file.name) not in MEDIA_SUFFIXES and STRAY_SHARE * file.size > data_bytes
        if not data or is_main_data or file.location in named or suffix_of(file.name) in shard_suffixes:
            advice = NUL_ADVICE if unknown[file].startswith(HAS_NUL) else _expected(file, unknown[file])
            raise ConfigError(f"{file.location} {unknown[file]}; {advice}", code="conflict", key="data.format")


def _expected(file: SourceFile, description: str = NOT_TEXT) -> str:
    """Return the formats that are read, and what to type for a file that has none of them."""
    width = apparent_width(file) if description == NOT_TEXT else ""
    return (
        f"expected text, JSONL, Parquet or token shards; for tokens without a header {advice_for(width)}; for raw "
        "bytes type --set data.files=all; a glob leaves it out"
    )


def _refuse_lost_headers(files: list[SourceFile]) -> None:
    """Refuse a shard that passes for nanoGPT's only because it lacks the header or the index that the others have."""
    by_format = {file.format: file for file in files}
    for format in ("llm.c", "Megatron"):
        if format in by_format and "nanoGPT" in by_format:
            bare = by_format["nanoGPT"]
            raise ConfigError(f"{bare.location} lacks the header or index of the {format} shards; {_expected(bare)}")


def _validation_files(files: list[SourceFile], config: DataConfig, named: set[str]) -> NamedSplits:
    """Return the validation files, and the test files, which stay unread."""
    pattern = config.validation
    if pattern == "none":
        return NamedSplits(set(), set(), [])
    if pattern:
        names = {file.name for file in files if fnmatchcase(f"/{file.name}", f"*/{pattern}")}
        if not names:
            line = f"data.validation = {pattern!r} matches no file of data.path; those have names like {files[0].name}"
            raise ConfigError(line, code="conflict", key="data.validation")
        return NamedSplits(names, set(), _trained_split_notes(_splits_by_name(files, config, named), names))
    return _splits_by_name(files, config, named)


def _splits_by_name(files: list[SourceFile], config: DataConfig, named: set[str]) -> NamedSplits:
    if config.revision == 1:
        return splits_by_last_word(files)
    data = [file for file in files if file.location in named or not _is_metadata(file, config.revision)]
    return splits_by_layout(data) if config.revision == 2 else splits_with_camel_case(data)


def _trained_split_notes(named: NamedSplits, validation: set[str]) -> list[str]:
    """Return a note if ``data.validation`` leaves files in the training set that are named as another split."""
    trained = sorted((named.validation | named.test) - validation)
    if not trained:
        return []
    return [
        f"with data.validation, files that are named as a validation or test set are trained on, such as {trained[0]}; "
        "to avoid that, leave them out of --data"
    ]
