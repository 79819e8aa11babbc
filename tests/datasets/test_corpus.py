"""Text: sources, split, manifest, mapped files, and what is refused."""

import errno
import os
import pickle
import shutil
import sysconfig
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import xxhash

from tests.messages import assert_mentions
from workbench.config import ConfigError, DataConfig, RunConfig
from workbench.config.toml_text import from_toml, to_toml
from workbench.datasets import Corpus, open_text
from workbench.datasets.corpus import split_tails
from workbench.datasets.sources import SourceFile, as_bytes
from workbench.datasets.stdlib import LEFT_OUT
from workbench.datasets.streams import MAPPED_MAX, FileSet, TextFile, TokenStream


def write_folder(folder: Path, files: int = 10, size: int = 200) -> Path:
    for index in range(files):
        (folder / f"part{index:03}.txt").write_bytes(bytes([65 + index]) * (size + index))
    return folder


def open_path(path: Path, **keys: Any) -> Corpus:
    return open_text(DataConfig(source="path", path=str(path), **{"holdout": "files", **keys}))


def read_all(stream: TokenStream) -> bytes:
    return stream.windows(np.array([0]), stream.size)[0].tobytes()


def test_stdlib_text_leaves_tests_out_and_is_large_enough() -> None:
    corpus = open_text(DataConfig())
    names = [file.name for file in [*corpus.train.files, *corpus.heldout.files]]
    assert not any(LEFT_OUT & set(name.split("/")) for name in names)
    assert {"argparse.py", "json/decoder.py"} <= set(names)
    assert corpus.train.size > 5_000_000
    assert 0.01 < corpus.heldout.size / corpus.train.size < 0.2


def test_stdlib_bytes_are_those_on_disk() -> None:
    corpus = open_text(DataConfig())
    files = list(corpus.train.files)
    file = next(file for file in files if file.size > 100)
    place = sum(other.size for other in files[: files.index(file)])
    expected = Path(sysconfig.get_path("stdlib"), file.name).read_bytes()[:100]
    assert corpus.train.windows(np.array([place]), 100)[0].tobytes() == expected


def test_every_nth_file_is_held_out_by_the_hash_of_its_name(tmp_path: Path) -> None:
    corpus = open_path(write_folder(tmp_path), holdout_every=4)
    held = [file.name for file in corpus.heldout.files]
    ranked = sorted((f"part{i:03}.txt" for i in range(10)), key=lambda name: xxhash.xxh3_64_intdigest(name.encode()))
    assert sorted(held) == sorted(ranked[::4])
    assert not set(held) & {file.name for file in corpus.train.files}


def test_single_file_holds_out_its_tail(tmp_path: Path) -> None:
    content = np.random.default_rng(0).bytes(1000)
    (tmp_path / "one.bin").write_bytes(content)
    corpus = open_path(tmp_path / "one.bin", holdout_every=10, files="all")
    assert read_all(corpus.train) == content[:900]
    assert read_all(corpus.heldout) == content[900:]
    assert [(row["start"], row["bytes"], row["split"]) for row in corpus.manifest] == [
        (0, 900, "train"),
        (900, 100, "heldout"),
    ]


def test_files_in_memory_have_the_digests_that_they_have_on_disk(tmp_path: Path) -> None:
    sources = []
    for index, content in enumerate([b"first file", b"the second file", b"a third"]):
        path = tmp_path / f"{index}.txt"
        path.write_bytes(content)
        sources.append(SourceFile(path.name, str(path), len(content), content))
    in_memory = Corpus(*split_tails(as_bytes(sources), holdout_every=3))
    on_disk = Corpus(*split_tails(as_bytes([source._replace(content=b"") for source in sources]), holdout_every=3))
    assert len(in_memory.manifest) == 6
    assert in_memory.manifest == on_disk.manifest


def test_manifest_names_every_file_with_its_digest(tmp_path: Path) -> None:
    corpus = open_path(write_folder(tmp_path, files=3))
    for row in corpus.manifest:
        content = (tmp_path / row["path"]).read_bytes()
        assert (row["bytes"], row["digest"]) == (len(content), xxhash.xxh3_64_hexdigest(content))
    assert [row["path"] for row in corpus.manifest] == ["part000.txt", "part001.txt", "part002.txt"]


def test_windows_run_on_into_the_next_file(tmp_path: Path) -> None:
    corpus = open_path(write_folder(tmp_path, files=6, size=3), holdout_every=2)
    whole = read_all(corpus.train)
    assert whole == b"".join((tmp_path / file.name).read_bytes() for file in corpus.train.files)
    windows = corpus.train.windows(np.arange(corpus.train.size - 5), 6)
    assert [row.tobytes() for row in windows] == [whole[i : i + 6] for i in range(corpus.train.size - 5)]


def test_sparse_file_larger_than_memory_is_mapped_and_not_read(tmp_path: Path) -> None:
    path = tmp_path / "huge.bin"
    with open(path, "wb") as file:
        file.truncate(1 << 36)
        file.seek((1 << 36) - 4)
        file.write(b"tail")
    corpus = open_path(path, files="all")
    assert corpus.train.size + corpus.heldout.size == 1 << 36
    assert corpus.heldout.windows(np.array([corpus.heldout.size - 4]), 4)[0].tobytes() == b"tail"


def test_only_so_many_files_are_mapped_at_one_time(tmp_path: Path) -> None:
    write_folder(tmp_path, files=MAPPED_MAX + 20, size=2)
    before = len(os.listdir("/dev/fd"))
    corpus = open_path(tmp_path)
    read_all(corpus.train)
    assert len(os.listdir("/dev/fd")) - before <= MAPPED_MAX + 2


def test_small_files_are_opened_once_for_all_processes_of_a_run(tmp_path: Path) -> None:
    folder = tmp_path / "text"
    folder.mkdir()
    corpus = open_path(write_folder(folder, files=50), holdout="tails")
    whole = b"".join((folder / file.name).read_bytes()[: file.size] for file in corpus.train.files)
    shutil.rmtree(folder)
    there = pickle.loads(pickle.dumps(corpus))
    assert read_all(there.train) == whole
    assert there.manifest == corpus.manifest and len(corpus.manifest) == 100


def test_a_large_file_does_not_travel_with_the_text(tmp_path: Path) -> None:
    (tmp_path / "large.txt").write_bytes(b"a" * (1 << 20))
    corpus = open_path(tmp_path / "large.txt")
    assert corpus.manifest == pickle.loads(pickle.dumps(corpus)).manifest
    assert len(pickle.dumps(corpus)) < 10_000


def test_file_that_shrinks_after_opening_is_named(tmp_path: Path) -> None:
    path = tmp_path / "short.bin"
    path.write_bytes(b"12345")
    file = TextFile("short.bin", str(path), 0, 9)
    stream = TokenStream(FileSet.of([file]))
    with pytest.raises(ConfigError, match="expected 9 bytes"):
        stream.windows(np.array([0]), 9)
    path.unlink()
    with pytest.raises(ConfigError, match="cannot be mapped"):
        TokenStream(FileSet.of([file])).windows(np.array([0]), 9)


def test_shards_are_disjoint_complete_and_balanced(tmp_path: Path) -> None:
    corpus = open_path(write_folder(tmp_path, files=40, size=10))
    shards = [corpus.shard(learner, 4) for learner in range(4)]
    names = [file.name for shard in shards for file in shard.files]
    assert sorted(names) == sorted(file.name for file in corpus.train.files)
    assert max(shard.size for shard in shards) - min(shard.size for shard in shards) <= 49
    assert corpus.shard(5, 4) is shards[1]


def test_unusable_files_are_skipped_with_a_warning_each(tmp_path: Path) -> None:
    folder = tmp_path / "text"
    folder.mkdir()
    write_folder(folder, files=4)
    (folder / "empty.txt").touch()
    (folder / ".hidden").write_bytes(b"x")
    (folder / "dangling").symlink_to(folder / "nowhere")
    (tmp_path / "outside").write_bytes(b"secret")
    (folder / "leads_out").symlink_to(tmp_path / "outside")
    (tmp_path / "books").mkdir()
    (folder / "shared").symlink_to(tmp_path / "books")
    os.mkfifo(folder / "pipe")
    corpus = open_path(folder)
    assert len(corpus.manifest) == 4
    causes = {
        ".hidden": "hidden",
        "dangling": os.strerror(errno.ENOENT),
        "empty.txt": "empty",
        "leads_out": "leads out",
        "pipe": "regular file",
        "shared": "leads out",
    }
    for warning, (name, cause) in zip(sorted(corpus.warnings), causes.items(), strict=True):
        assert_mentions(warning, f"{name} ", cause)


def test_unreadable_files_are_skipped_and_refused_when_nothing_is_left(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_folder(tmp_path, files=3)
    locked = {"part001.txt"}
    real_open = os.open

    def guarded(path: Any, *arguments: Any, **keys: Any) -> Any:
        if Path(path).name in locked:
            raise PermissionError(13, "Permission denied", str(path))
        return real_open(path, *arguments, **keys)

    monkeypatch.setattr("workbench.datasets.sources.os.open", guarded)
    (warning,) = open_path(tmp_path).warnings
    assert_mentions(warning, "part001.txt", "Permission denied")
    with pytest.raises(ConfigError, match=r"cannot be read .* give another"):
        open_path(tmp_path / "part001.txt")
    locked |= {"part000.txt", "part002.txt"}
    with pytest.raises(ConfigError, match=r"nothing to train.*Permission denied.*give another"):
        open_path(tmp_path)


@pytest.mark.parametrize(
    ("prepare", "message"),
    [
        (lambda path: None, r"does not exist; .*--data PATH"),
        (lambda path: path.mkdir(), "no files"),
        (lambda path: path.touch(), "is empty"),
        (lambda path: path.write_bytes(b"abc"), r"has 3 bytes.*one in 20"),
        (lambda path: os.mkfifo(path), "regular file"),
    ],
)
def test_path_with_nothing_to_train_on_is_refused_in_one_line(tmp_path: Path, prepare: Any, message: str) -> None:
    prepare(tmp_path / "text")
    with pytest.raises(ConfigError, match=message) as refused:
        open_path(tmp_path / "text")
    assert "\n" not in str(refused.value)


def test_the_end_of_each_file_is_held_out(tmp_path: Path) -> None:
    corpus = open_path(write_folder(tmp_path, files=3, size=199), holdout_every=10, holdout="tails")
    assert [(file.name, file.start, file.size) for file in corpus.heldout.files] == [
        ("part000.txt", 180, 19),
        ("part001.txt", 180, 20),
        ("part002.txt", 181, 20),
    ]
    assert corpus.train.size + corpus.heldout.size == 199 + 200 + 201


def test_images_archives_and_utf_16_are_passed_over_by_name(tmp_path: Path) -> None:
    (tmp_path / "book.txt").write_text("tale " * 100)
    (tmp_path / "old.txt").write_bytes("señor ".encode("cp1252") * 100)  # any bytes of one character each will do
    (tmp_path / "notes.txt").write_text("tale " * 100, encoding="utf-16")
    (tmp_path / "photo.jpg").write_bytes(b"\xff\xd8\xff\xe0 JFIF" * 50)
    (tmp_path / "more.tar.gz").write_bytes(b"\x1f\x8b\x08" + bytes(range(1, 200)))
    (tmp_path / "weights.bin").write_bytes(b"abc\0" * 100)
    corpus = open_path(tmp_path, holdout="tails")
    assert {file.name for file in corpus.train.files} == {"book.txt", "old.txt"}
    assert [line.split()[0] for line in corpus.warnings] == ["more.tar.gz", "notes.txt", "photo.jpg", "weights.bin"]
    assert_mentions(corpus.skipped_files("mine"), "4 of 6 files in mine", "more.tar.gz", "gzip")
    assert len(open_path(tmp_path, files="all").manifest) == 6


def test_a_stored_configuration_keeps_to_the_text_that_it_had() -> None:
    stored = to_toml(RunConfig()).replace('holdout = "tails"\n', "").replace('files = "text"\n', "")
    assert (from_toml(stored).data.holdout, from_toml(stored).data.files) == ("files", "all")
    assert from_toml(to_toml(RunConfig())) == RunConfig()
