"""Corpus of a run: training files, validation files, and their manifest."""

import lzma
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import replace
from functools import cached_property
from operator import itemgetter
from pathlib import Path
from typing import Any

import numpy as np
import xxhash

from workbench.config import DataConfig, RunConfig
from workbench.config.capabilities import opens_corpus
from workbench.datasets.answer_encoding import AnswerEncoder
from workbench.datasets.discovery import CorpusFiles, find_corpus, has_many_texts
from workbench.datasets.documents import EXCHANGE_KINDS, ID_KINDS, list_first_kinds
from workbench.datasets.encoding import ByteEncoder, IdEncoder, TokenEncoder
from workbench.datasets.records import FieldChoice
from workbench.datasets.shards import check_width, open_shard
from workbench.datasets.sources import SourceFile, as_bytes, path_files
from workbench.datasets.stdlib import stdlib_files
from workbench.datasets.streams import FileSet, TextFile, TokenStream
from workbench.datasets.token_cache import OddRows, read_odd_rows, tokenize
from workbench.errors import ConfigError
from workbench.utils.formatting import plural

MANUAL = Path(__file__).with_name("workbench_manual.txt.xz")
"""The manual of release 1d7b9eb. Stored runs depend on every byte of it, so it is never updated."""
_ENTRY = ("path", "start", "bytes", "digest", "split")
_kept: dict[DataConfig, Corpus] = {}


class Corpus:
    """Files of a source, split into ``train`` and ``heldout``, the validation set.

    ``warnings`` are the skipped files, with reasons. ``tokenized``: its tokens are ids of a vocabulary, not bytes.
    ``notes``: lines for the user about doubtful files. ``validation_names``: the files that are held out by name.
    ``is_marked``: its tokens say which of them are scored, as in `TokenStream`.
    """

    def __init__(
        self,
        train: FileSet,
        heldout: FileSet,
        warnings: Sequence[str] = (),
        tokenized: bool = False,
        notes: Sequence[str] = (),
        validation_names: frozenset[str] = frozenset(),
        is_marked: bool = False,
    ) -> None:
        self.is_marked = is_marked
        self.notes = notes
        self.validation_names = validation_names
        self.tokenized = tokenized
        self.train = self.stream(train)
        self.heldout = self.stream(heldout)
        self.warnings = warnings
        self._shards: dict[int, tuple[TokenStream, ...]] = {}

    def stream(self, files: FileSet) -> TokenStream:
        return TokenStream(files, self.tokenized, self.is_marked)

    @property
    def has_prompts(self) -> bool:
        """Whether it has tokens that are read, but not scored."""
        streams = (self.train, self.heldout)
        return self.is_marked and any(stream.scored_counts.sum() < stream.size for stream in streams)

    @property
    def scored_share(self) -> float:
        """The share of the training set's tokens that are scored, above 0."""
        if not self.is_marked:
            return 1.0
        return max(1, int(self.train.scored_counts.sum())) / self.train.size

    def shard(self, learner: int, learners: int) -> TokenStream:
        """Return the training files of one learner with ``shards = "file"``.

        A learner ``m`` that was added later reads the files of learner ``m mod learners``.
        """
        if learners not in self._shards:
            files = self.train.files
            sizes = self.train.files.sizes.tolist()
            assigned = assign_files(files.names, sizes, learners)
            self._shards[learners] = tuple(self.stream(files.chosen(indices)) for indices in assigned)
        return self._shards[learners][learner % learners]

    @cached_property
    def manifest(self) -> list[dict[str, Any]]:
        """Rows of the data manifest for a journal and a tape, by path and start: a file, or the part of one in a split.

        ``path`` is its name, ``start`` its first token, ``bytes`` the size of its tokens, ``digest`` their hexadecimal
        xxh3-64, ``split`` ``train`` or ``heldout``. A tokenized corpus also has their number, ``tokens``. A marked
        one has that, and how many of them are ``scored``.
        """
        rows = [*_list_manifest_rows(self.train, "train"), *_list_manifest_rows(self.heldout, "heldout")]
        return sorted(rows, key=itemgetter("path"))  # of one file the beginning is trained on

    def describe(self) -> str:
        """Return a line for the user with the sizes of both splits."""
        train = self.train.files.names
        validation = self.heldout.files.names
        more = f" and {len(validation) - 1:,} more" if len(validation) > 1 else ""
        origin = "the end of each file" if set(validation) <= set(train) else f"{validation[0]}{more}"
        scored = f", of which {self.train.scored_counts.sum():,} are scored" if self.has_prompts else ""
        return (
            f"training set: {self.train.size:,} {self.unit} in {len(train):,} file{'s' * (len(train) != 1)}{scored}; "
            f"validation set: {self.heldout.size:,} {self.unit} from {origin}"
        )

    @property
    def unit(self) -> str:
        return "tokens" if self.tokenized else "bytes"

    def skipped_files(self, path: str) -> str:
        """Return a line for the user on the skipped files of ``path``, with some of the reasons; "" without any."""
        if not self.warnings:
            return ""
        more = f"; and {len(self.warnings) - 3:,} more" if len(self.warnings) > 3 else ""
        reasons = "; ".join(self.warnings[:3])
        files = len(self.warnings) + len({*self.train.files.names, *self.heldout.files.names})
        return f"{len(self.warnings):,} of {files:,} files in {path:.200} are left out: {reasons}{more}"


def _list_manifest_rows(stream: TokenStream, split: str) -> list[dict[str, Any]]:
    """Return the rows of `Corpus.manifest` for the files of one split."""
    files = stream.files
    sizes = files.sizes.tolist()
    token_bytes = {dtype: np.dtype(dtype).itemsize for dtype in set(files.dtypes)}
    columns = zip(files.names, files.starts.tolist(), sizes, files.dtypes, stream.digests.tolist(), strict=True)
    rows = [
        {"path": name, "start": start, "bytes": size * token_bytes[dtype], "digest": f"{digest:016x}", "split": split}
        for name, start, size, dtype, digest in columns
    ]
    if stream.tokenized or stream.is_marked:
        for row, size in zip(rows, sizes, strict=True):
            row["tokens"] = size
    if stream.is_marked:
        for row, scored in zip(rows, stream.scored_counts.tolist(), strict=True):
            row["scored"] = scored
    return rows


def differences(recorded: Sequence[Mapping[str, Any]], corpus: Corpus) -> tuple[list[str], list[str]]:
    """Compare a corpus with a recorded manifest by its bytes.

    Return the recorded files that are missing or differ, and the new ones. A single file may have another name.
    """
    before = {tuple(entry.get(key) for key in _ENTRY) for entry in recorded}
    now = {tuple(entry[key] for key in _ENTRY) for entry in corpus.manifest}
    single_file = len({row[0] for row in before}) == len({row[0] for row in now}) == 1
    if single_file and {row[1:] for row in before} == {row[1:] for row in now}:
        return [], []
    changed = sorted({str(row[0]) for row in before - now})
    return changed, sorted({row[0] for row in now - before} - set(changed))


def assign_files(names: Sequence[str], sizes: Sequence[int], shards: int) -> list[list[int]]:
    """Return the indices of the files in each shard.

    Files are assigned by descending size (equal ones by the hash of the name), each to the smallest shard so far.
    """
    assigned: list[list[int]] = [[] for _ in range(shards)]
    totals = [0] * shards
    for index in sorted(range(len(names)), key=lambda i: (-sizes[i], *_by_hash(names[i]))):
        least = totals.index(min(totals))
        assigned[least].append(index)
        totals[least] += sizes[index]
    return assigned


def _by_hash(name: str) -> tuple[int, str]:
    """Return the place of a file in an order that depends on its name alone."""
    return xxhash.xxh3_64_intdigest(name.encode("utf-8", "surrogateescape")), name


def keep_corpus(config: DataConfig, corpus: Corpus) -> None:
    """Keep an open corpus for this process and its forks, so that they need not search many files again."""
    _kept[config] = corpus


@contextmanager
def kept_corpus(config: DataConfig) -> Iterator[Corpus]:
    """Open a corpus, which this process keeps until the end of the context."""
    _kept[config] = open_text(config)
    try:
        yield _kept[config]
    finally:
        del _kept[config]


def corpus_of(config: RunConfig, run: Path | None = None) -> Corpus:
    """Open the corpus of a run as `open_text` does. That of a script, which reads its own data, is empty."""
    if opens_corpus(config):
        return open_text(config.data, run)
    no_files = FileSet.of([TextFile("", "", 0, 0)]).chosen([])
    return Corpus(no_files, no_files)


def open_text(config: DataConfig, run: Path | None = None) -> Corpus:
    """Open the corpus or the images of a configuration; documents are tokenized unless the cache has their tokens.

    Without validation files, the last ``1 / holdout_every`` of each file is held out. With ``holdout = "files"``, and
    for the standard library, it is every ``holdout_every``-th file in the order of the hashes of their names. Files
    are mapped, so they may be larger than the memory. ``run`` is the folder of a stored run, whose copies of the
    tokenizer and of the standard library are used.
    """
    if config in _kept:
        return _kept[config]
    if config.source == "digits" or (config.source == "path" and config.files == "pictures"):
        from workbench.datasets.images import open_images

        return open_images(config)
    if config.source == "stdlib":
        return open_library(stdlib_files(run), config, run)
    if config.source == "workbench_manual":
        content = lzma.decompress(MANUAL.read_bytes())
        files = _encoded([SourceFile(MANUAL.stem, str(MANUAL), len(content), content)], config, run)
        return Corpus(*split_tails(files, config.holdout_every), tokenized=bool(config.tokenizer))
    if config.format == "raw":
        files, warnings = path_files(config.path, only_text=config.files == "text")
        return Corpus(*_split(files, config), warnings)
    return _open_corpus(find_corpus(config), config, run)


def list_exchange_kinds(config: DataConfig) -> frozenset[str]:
    """Return those of `EXCHANGE_KINDS` with which the files of a corpus begin, without tokenizing it.

    A corpus that cannot be read has none, since the start of its run refuses it.
    """
    if config.source != "path" or config.custom or config.files != "text" or config.format == "raw":
        return frozenset()
    try:
        if has_many_texts(config.path):
            return frozenset()
        return EXCHANGE_KINDS.intersection(list_first_kinds(find_corpus(config).files, FieldChoice.of(config)))
    except ConfigError:
        return frozenset()


def scores_answers(config: DataConfig) -> bool:
    """Return whether a new run may score fewer tokens than it reads; `Corpus.has_prompts` tells whether it does."""
    return config.loss_on == "answers" and bool(list_exchange_kinds(config))


def open_library(sources: Sequence[SourceFile], config: DataConfig, run: Path | None) -> Corpus:
    """Return the corpus ``stdlib`` that these files of a standard library make."""
    files = _encoded(sources, config, run)
    return Corpus(*split_files(files, config.holdout_every), tokenized=bool(config.tokenizer))


def _open_corpus(corpus: CorpusFiles, config: DataConfig, run: Path | None) -> Corpus:
    tokenized = True
    choice = FieldChoice.of(config)
    kinds = list_first_kinds(corpus.files, choice)
    is_marked = not EXCHANGE_KINDS.isdisjoint(kinds)
    has_ids = not config.tokenizer and not ID_KINDS.isdisjoint(kinds[:1])
    notes = corpus.notes
    if corpus.is_shards:
        if config.revision > 1:
            for file in corpus.files:
                check_width(file)
        files = FileSet.of(open_shard(file, file.format) for file in corpus.files)
    elif config.tokenized and not config.tokenizer and not has_ids:
        line = f"data.format = {config.format!r}, but {corpus.files[0].location} is not a token shard; try auto"
        raise ConfigError(line, code="conflict", key="data.format")
    elif is_marked:
        encoder = AnswerEncoder(IdEncoder() if has_ids else _build_text_encoder(config, run), config, run)
        files = FileSet.of(tokenize(corpus.files, encoder, choice))
        tokenized = has_ids or bool(config.tokenizer)
        if choice.reads_answers:
            notes = (*notes, *_describe_odd_rows(read_odd_rows(corpus.files, encoder, choice)))
    elif has_ids:
        files = FileSet.of(tokenize(corpus.files, IdEncoder(), choice))
    else:
        files = _encoded(corpus.files, config, run)
        tokenized = bool(config.tokenizer)
    empty = [f"{files.names[index]} holds no text" for index in np.flatnonzero(files.sizes == 0)]
    filled = np.flatnonzero(files.sizes).tolist()
    train = files.chosen([index for index in filled if files.names[index] not in corpus.validation])
    if not len(train):
        raise ConfigError(f"data.path = {config.path!r:.300} holds nothing to train on ({'; '.join(empty[:3])})")
    if corpus.validation:
        validation = files.chosen([index for index in filled if files.names[index] in corpus.validation])
    else:
        train, validation = _split(train, config)
    return Corpus(train, validation, [*corpus.warnings, *empty], tokenized, notes, corpus.validation, is_marked)


def _describe_odd_rows(by_name: Mapping[str, OddRows]) -> Iterator[str]:
    """Yield a line on the records that are not scored at all, and one on those that are scored whole."""
    if unanswered := {name: rows for name, rows in by_name.items() if rows.unanswered}:
        name, first = next(iter(unanswered.items()))
        records = plural(sum(rows.unanswered for rows in unanswered.values()), "record")
        yield f"not scored: {records} with an empty or no answer, such as {first.first_unanswered} of {name}"
    if whole := {name: rows.whole for name, rows in by_name.items() if rows.whole}:
        records = plural(sum(whole.values()), "record")
        yield f"scored whole: {records} of only text or ids among those with answers, as in {next(iter(whole))}"


def _build_text_encoder(config: DataConfig, run: Path | None) -> TokenEncoder | ByteEncoder:
    return TokenEncoder(config, run) if config.tokenizer else ByteEncoder()


def _encoded(sources: Sequence[SourceFile], config: DataConfig, run: Path | None) -> FileSet:
    """Return the tokens of files of documents. Without a tokenizer, plain text is read where it is."""
    if not config.tokenizer and all(source.format == "text" for source in sources):
        return as_bytes(sources)
    return FileSet.of(tokenize(sources, _build_text_encoder(config, run), FieldChoice.of(config)))


def _split(files: FileSet, config: DataConfig) -> tuple[FileSet, FileSet]:
    split = split_tails if config.holdout == "tails" else split_files
    return split(files, config.holdout_every)


def split_tails(files: FileSet, holdout_every: int) -> tuple[FileSet, FileSet]:
    """Hold out the last ``1 / holdout_every`` of each file, except of files that are too short.

    If all files are too short, whole ones are held out.
    """
    tails = files.sizes // holdout_every
    if not tails.any():
        return split_files(files, holdout_every)
    starts = files.sizes - tails
    validation = replace(files, starts=starts, sizes=tails)
    return replace(files, sizes=starts), validation.chosen(np.flatnonzero(tails).tolist())


def split_files(files: FileSet, holdout_every: int) -> tuple[FileSet, FileSet]:
    """Return the files, or the parts of a single file, to train on and to hold out (see `open_text`)."""
    if len(files) == 1:
        if files[0].size < holdout_every:
            unit = "bytes" if files[0].dtype == "u1" else "tokens"
            raise ConfigError(
                f"{files[0].name} has {files[0].size} {unit}, too few to hold out one in {holdout_every} for "
                "validation (data.holdout_every); give a longer text (--data PATH)"
            )
        return split_tails(files, holdout_every)
    ranked = sorted(range(len(files)), key=lambda index: _by_hash(files.names[index]))
    held = sorted(ranked[::holdout_every])
    return files.chosen(sorted(set(ranked) - set(held))), files.chosen(held)
