"""The splits that the names of a corpus's files give.

A word such as ``test`` or ``dev`` is also ordinary English. So it names a split only where the other names bear it out.

It counts in these layouts:

- The word is the whole name of a file or folder, apart from numbers: ``val.txt``, ``test-00000-of-00001.parquet``.
- Names differ only in that word: ``wiki.train.raw`` and ``wiki.valid.raw``, or ``pile_00.jsonl`` and
  ``pile_val.jsonl``.
- Every file has such a word, none of these names has spaces, and ``train`` has two thirds of the bytes.
- The file is a token shard, or the word is ``val`` and the file is not plain text: ``my_val.jsonl``.

If no name contains ``train`` or ``val``, then ``test``, ``dev`` and ``eval`` count as splits when their files hold at
most half of the bytes. All other files must then share one name or folder. Examples are ``test.txt`` beside
``corpus.txt``, and ``dev/`` beside ``pile_00.jsonl`` and ``pile_01.jsonl``. If the other files have several different
names, only ``test`` is recognised, and not for plain text, where it could be the title of a document.

A folder's split holds for all files in it. Titles such as ``Night train.txt`` and ``Web dev.txt`` are not taken for
splits, nor are source files such as ``test_io.py``. Text with a suffix such as ``.en`` or ``.md`` has splits only if
all files have the first layout, or if the files that do not have it share one name, such as ``corpus.en``. If a
doubtful name such as ``form-validation.jsonl``, ``my_test.jsonl`` or ``holdout.jsonl`` is trained on, the command says
so.

From ``data.revision = 3``, a capital letter sets a split word apart as an underscore does, if the word ends the name,
or if another name has the same other words: ``MyVal.txt``, or ``ValWiki.txt`` beside ``TrainWiki.txt``.
"""

import re
from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from workbench.config.splits import SPLITS, are_splits
from workbench.datasets.formats import COMPRESSION_SUFFIX, is_data, split_word, suffix_of
from workbench.datasets.shards import LAYOUTS
from workbench.datasets.sources import SourceFile

FILLERS = frozenset({"of", "set", "data", "dataset", "split", "part", "shard", "chunk"})
"""Words that tell nothing about the content of a file."""
WORD = re.compile(r"[^\W\d_]+")
CONTENT_HASH = re.compile(r"\b[0-9a-f]{8,}\b")
ANY_SPLIT_WORD = re.compile("|".join([*SPLITS, "h[eo]ld"]))
"""A quick test that spares most corpora the analysis of their names."""
DATA_SUFFIX = re.compile(rf"^\.({'|'.join(SPLITS)})$|-\d+-of-\d+$")
"""Suffixes that no source code has: a split, as in ``ptb.train``, or the number of a shard."""
HELD_OUT_HINT = re.compile(r"(?<![a-z])((val|valid|validation|dev|eval|test)(set|data)|evaluation|h[eo]ld[-_]?out)")
"""Other names of validation files. They are too loose to decide a split, so they only get a note."""
CAMEL_SPLIT_WORD = re.compile(
    rf"(?:{'|'.join(map(str.title, SPLITS))}|(?<![^\W\d_])(?:{'|'.join(SPLITS)}))(?:(?=[A-Z])|(?![^\W\d_]))"
    rf"|(?<=[a-z])(?:{'|'.join(map(str.upper, SPLITS))})(?![^\W\d_])"
)
"""A split word among others without a separator, as in ``MyVal``, ``valSet`` or ``myVAL``; none is in ``Interval``."""
WORD_BREAK = "\0"
"""Separates words in a name. No real name has it, so it can be taken out again."""
PLAIN_TEXT = ("text", "compressed text")
"""Formats in which a file may be a single document, named by its title."""


class NamedSplits(NamedTuple):
    """Names of the validation files and of the test files, and lines for the user about doubtful names."""

    validation: set[str]
    test: set[str]
    notes: list[str]


class NamePart(NamedTuple):
    """The name of a folder or file: its split word, or ""; its other words; whether it has spaces, as titles do."""

    word: str
    stem: tuple[str, ...]
    is_title: bool


def splits_by_layout(files: Sequence[SourceFile]) -> NamedSplits:
    """Return the splits of a corpus, by the rules in this module's docstring."""
    data = _files_with_splits(files) if _has_split_word(files) else []
    if not _has_split_word(data):
        return NamedSplits(set(), set(), [])
    paths = _below_shared_folders(data)
    parts = {file: _parts_of(path) for file, path in paths.items()}
    words = _words_of_all_files(parts) or _words_borne_out(parts)
    training_bytes = sum(file.size for file, word in words.items() if SPLITS[word] == "train")
    other_bytes = sum(file.size for file in files if file not in words)
    folders = {path[0] for path in paths.values() if len(path) > 1}
    has_split_folders = are_splits(folders) and "train" in folders
    is_dataset = 2 * sum(file.size for file in data) > sum(file.size for file in files)  # and no source tree
    if 2 * training_bytes <= other_bytes and not has_split_folders:
        if any(word.startswith("val") for word in words.values()):
            words = {file: word for file, word in words.items() if word.startswith(("val", "test"))}
        else:
            words = _words_beside_unnamed(parts, words) if is_dataset else {}
    return _named_splits(words)._replace(notes=_doubtful_name_notes(parts, words, is_dataset))


def splits_with_camel_case(files: Sequence[SourceFile]) -> NamedSplits:
    """Return `splits_by_layout` from ``data.revision = 3`` on, which also finds the split of ``MyVal.txt``."""
    if not _has_split_word(files):
        return splits_by_layout(files)
    broken = _break_camel_case({name for file in files for name in file.name.split("/")})
    splits = splits_by_layout(
        [file._replace(name="/".join(broken.get(name, name) for name in file.name.split("/"))) for file in files]
    )
    return NamedSplits(
        {name.replace(WORD_BREAK, "") for name in splits.validation},
        {name.replace(WORD_BREAK, "") for name in splits.test},
        [note.replace(WORD_BREAK, "") for note in splits.notes],
    )


def _break_camel_case(names: set[str]) -> dict[str, str]:
    """Return those names of files and folders that hide a split word, each with breaks around that word."""
    broken = {
        name: CAMEL_SPLIT_WORD.sub(rf"{WORD_BREAK}\g<0>{WORD_BREAK}", name)
        for name in names
        if len(CAMEL_SPLIT_WORD.findall(name)) == 1 and not split_word(name)  # TrainVal is neither
    }
    if not broken:
        return {}

    parts = {name: _parts_of([broken.get(name, name).lower()])[0] for name in names}
    words_by_stem = defaultdict[tuple[str, ...], set[str]](set)
    for part in parts.values():
        words_by_stem[part.stem].add(part.word)

    def is_meant(name: str) -> bool:  # DevOps and ValKilmer are not
        after_word = broken[name].rpartition(WORD_BREAK)[2].partition(".")[0]
        return not _name_part(after_word.lower()).stem or len(words_by_stem[parts[name].stem]) > 1

    return {name: broken[name] for name in broken if is_meant(name)}


def only_split(name: str) -> str:
    """Return the split if a file's name is that and nothing else, as ``val.json`` or ``dataset_test.csv``; else ""."""
    part = _parts_of(name.lower().split("/"))[-1]
    return "" if part.stem else SPLITS.get(part.word, "")


def splits_by_last_word(files: Sequence[SourceFile]) -> NamedSplits:
    """Return the splits under ``data.revision = 1``, on which stored runs depend."""
    words = {file: word for file in files if (word := split_word(file.name)) and is_data(file)}
    training_bytes = sum(file.size for file, word in words.items() if SPLITS[word] == "train")
    if 2 * training_bytes <= sum(file.size for file in files if file not in words):
        words = {
            file: word
            for file, word in words.items()
            if (word.startswith("val") and file.format != "text") or word in re.split(r"[/.]", file.name.lower())
        }
        if not any(word.startswith("val") for word in words.values()):
            words = {}
    return _named_splits(words)


def _has_split_word(files: Sequence[SourceFile]) -> bool:
    names = "\n".join(file.name for file in files)
    return ANY_SPLIT_WORD.search(names.lower()) is not None


def _files_with_splits(files: Sequence[SourceFile]) -> Sequence[SourceFile]:
    """Return the files whose names count: data, and any text if the whole corpus is laid out in splits.

    So ``train.en`` or ``corpus.en`` beside ``valid.en`` and ``train/a.md`` beside ``val/b.md`` count, but no ``test/``
    of a repository.
    """
    data = [file for file in files if is_data(file) or DATA_SUFFIX.search(suffix_of(file.name))]
    if not data and _is_flat_corpus_with_splits(files):
        return files
    if len(data) == len(files) or not all(ANY_SPLIT_WORD.search(file.name.lower()) for file in files):
        return data
    splits = {
        next((SPLITS[part.word] for part in _parts_of(path) if part.word and not part.stem), "")
        for path in _below_shared_folders(files).values()
    }
    return files if "train" in splits and "" not in splits else data


def _is_flat_corpus_with_splits(files: Sequence[SourceFile]) -> bool:
    """Return whether one folder holds only a corpus and its held-out files, such as ``corpus.en`` and ``dev.en``."""
    if any("/" in file.name for file in files) or not _has_split_word(files):
        return False
    parts = {file: _parts_of([file.name.lower()]) for file in files}
    held_out = _words_beside_one_corpus(parts)
    if any(parts[file][0].stem for file in held_out):  # test_model.py beside model.py
        return False
    corpus_suffixes = {suffix_of(file.name) for file in files if file not in held_out}
    return bool(held_out) and {suffix_of(file.name) for file in held_out} == corpus_suffixes


def _named_splits(words: dict[SourceFile, str]) -> NamedSplits:
    validation = {file.name for file, word in words.items() if SPLITS[word] == "validation"}
    test = {file.name for file, word in words.items() if SPLITS[word] == "test"}
    return NamedSplits(validation, test, []) if validation else NamedSplits(test, set(), [])


def _below_shared_folders(files: Sequence[SourceFile]) -> dict[SourceFile, list[str]]:
    """Return the components of each path, without the folders that hold all files and so tell none apart."""
    paths = {file: file.name.lower().split("/") for file in files}
    while all(len(path) > 1 for path in paths.values()) and len({path[0] for path in paths.values()}) == 1:
        paths = {file: path[1:] for file, path in paths.items()}
    return paths


def _parts_of(path: list[str]) -> list[NamePart]:
    *folders, file_name = path
    base, _, suffix = COMPRESSION_SUFFIX.sub("", file_name).rpartition(".")
    without_suffix = base if base and suffix not in SPLITS else file_name  # ptb.train has none
    return [_name_part(name) for name in (*folders, without_suffix)]


def _name_part(name: str) -> NamePart:
    word = split_word(name)
    stem = tuple(other for other in WORD.findall(CONTENT_HASH.sub("", name)) if other != word and other not in FILLERS)
    return NamePart(word, stem, " " in name)


def _words_of_all_files(parts: dict[SourceFile, list[NamePart]]) -> dict[SourceFile, str]:
    """Return each file's split word if all files have one and the sizes fit, as with ``web_train`` and ``wiki_dev``."""
    words = {}
    for file, path in parts.items():
        candidates = [part for part in path if part.word and not part.is_title]
        if not candidates:
            return {}
        words[file] = min(candidates, key=lambda part: bool(part.stem)).word
    training_bytes = sum(file.size for file, word in words.items() if SPLITS[word] == "train")
    held_out_bytes = sum(file.size for file in words) - training_bytes
    return words if training_bytes >= 2 * held_out_bytes else {}


def _words_borne_out(parts: dict[SourceFile, list[NamePart]]) -> dict[SourceFile, str]:
    """Return the split word of the outermost folder or file name that is a split, for the files that have one."""
    splits_by_stem = defaultdict[tuple[str, ...], set[str]](set)
    for path in parts.values():
        for part in path:
            splits_by_stem[part.stem].add(SPLITS.get(part.word, ""))
    all_have_words = all(any(part.word for part in path) for path in parts.values())

    def is_split(part: NamePart, file: SourceFile) -> bool:
        siblings = splits_by_stem[part.stem]
        if not part.stem or file.format in LAYOUTS:  # token shards have no titles
            return True
        if "train" in siblings and siblings & {"validation", "test"}:  # wiki.train.raw and wiki.test.raw
            return True
        if part.is_title or not part.word.startswith("val"):
            return False
        beside_its_source = "" in siblings  # pile_00 and pile_val
        return beside_its_source or (file.format != "text" and (part.word == "val" or all_have_words))

    words = {}
    for file, path in parts.items():
        if word := next((part.word for part in path if part.word and is_split(part, file)), ""):
            words[file] = word
    return words


def _is_held_out(word: str) -> bool:
    return SPLITS.get(word, "train") != "train"


def _words_beside_unnamed(
    parts: dict[SourceFile, list[NamePart]], borne_out: dict[SourceFile, str]
) -> dict[SourceFile, str]:
    """Return the split words of the held-out files of a corpus whose names say neither ``train`` nor ``val``.

    Among many names ``dev/`` may be a topic and ``Test.txt`` a title, so there only ``test`` counts, in other formats
    than plain text. Files that outweigh the rest are the corpus, whatever they are called.
    """
    words = _words_beside_one_corpus(parts) or {
        file: word for file, word in borne_out.items() if SPLITS[word] == "test" and file.format not in PLAIN_TEXT
    }
    return words if 2 * sum(file.size for file in words) <= sum(file.size for file in parts) else {}


def _words_beside_one_corpus(parts: dict[SourceFile, list[NamePart]]) -> dict[SourceFile, str]:
    """Return the words of ``test``, ``dev/`` or ``pile_eval`` if all else has one name, such as ``pile_00``."""
    outermost = {file: path[0] for file, path in parts.items()}
    unnamed_stems = {part.stem for part in outermost.values() if not part.word}
    words = {
        file: part.word
        for file, part in outermost.items()
        if _is_held_out(part.word) and (not part.stem or (part.stem in unnamed_stems and not part.is_title))
    }
    other_stems = {part.stem for file, part in outermost.items() if file not in words}
    return words if len(other_stems) == 1 else {}


def _doubtful_name_notes(
    parts: dict[SourceFile, list[NamePart]], words: dict[SourceFile, str], is_dataset: bool
) -> list[str]:
    """Return a line if files are trained on that the user may have meant to hold out."""
    candidates = [
        (file, part.word)
        for file, path in parts.items()
        for part in path
        if part.word and not (part.is_title and part.stem)
    ]
    has_training = any(SPLITS[word] == "train" for _, word in candidates)
    suspects = {file for file, word in candidates if _is_held_out(word)}
    hinted = [file for file in parts if HELD_OUT_HINT.search(file.name.lower())]
    has_unnamed = is_dataset and not suspects.union(hinted).issuperset(parts)
    names = [
        file.name
        for file, word in candidates
        if file not in words and (word.startswith("val") or (_is_held_out(word) and (has_training or has_unnamed)))
    ]
    says_train = any("train" in file.name.lower() for file in parts)
    names += [
        file.name for file in hinted if file not in words and (says_train or (has_unnamed and " " not in file.name))
    ]
    if not names:
        return []
    return [
        f"{names[0]} has a word such as val, dev or test in its name, but is used for training; to hold it out, type "
        "--set data.validation=GLOB, or leave it out of --data"
    ]
