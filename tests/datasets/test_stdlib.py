"""A run on another Python's standard library that has no copy of it: ``--data`` names the library's folder."""

import errno
import os
import shutil
from pathlib import Path

import pytest

import workbench as wb
from tests.datasets.corpora import DOCUMENTS, write
from workbench.cli.main import main
from workbench.config import ConfigError
from workbench.datasets import stdlib

TRAINED_ON = ["_pydatetime.py", "a.py", "a/b.py", "a_b.py", "os.py", "tomllib/__init__.py"]
"""Files by which a library is that of Python 3.12, and some whose order by name is not that of a walk."""


@pytest.fixture(scope="module")
def recorded(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with a small ``library``, and a ``run`` that was trained on it and has no copy."""
    root = tmp_path_factory.mktemp("recorded")
    names = [*TRAINED_ON, "test/test_os.py", "site-packages/six.py", "LICENSE.txt"]
    library = write(root / "library", {name: " ".join([name, *DOCUMENTS]).encode() for name in names})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stdlib.sysconfig, "get_path", lambda _: str(library))
        files = stdlib._installed.__wrapped__()
    assert [file.name for file in files] == TRAINED_ON
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stdlib, "_installed", lambda: files)
        patch.setattr("workbench.datasets.cache.user_cache", lambda: root / "cache")
        wb.testing.train_tiny(out=root / "run", rounds=8, checkpoint_every=4, data_source="stdlib")
    (root / "run" / stdlib.STDLIB_FILE).unlink()
    return root


@pytest.fixture
def run(recorded: Path, tmp_path: Path) -> Path:
    return shutil.copytree(recorded / "run", tmp_path / "run")


@pytest.fixture
def library(recorded: Path, tmp_path: Path) -> Path:
    return shutil.copytree(recorded / "library", tmp_path / "library")


def test_the_library_is_named_once_for_replay_evaluation_and_what_if(run: Path, library: Path, cache: Path) -> None:
    for recompute in (wb.replay, lambda run: wb.evaluate(run, 0), lambda run: wb.evaluate(run, 3)):
        with pytest.raises(ConfigError, match=r"python3\.12.*--data PATH"):
            recompute(run)
    write(library, {"sitecustomize.py": b"# installed after the run\n"})
    assert main(["replay", str(run), "--data", str(library)]) == 0
    assert wb.replay(run, data=library).bit_exact

    shutil.rmtree(library)
    shutil.rmtree(cache, ignore_errors=True)
    assert [file.name for file in stdlib.stdlib_files(run)] == TRAINED_ON
    assert 3 in wb.evaluate(run, 3)["merges"]
    assert main(["what-if", str(run), "--set", "merge=mean", "--out", str(run.with_name("child"))]) == 0
    assert wb.replay(next(run.with_name("child").rglob("config.toml")).parent).bit_exact


def test_a_resume_takes_the_library(run: Path, library: Path) -> None:
    with pytest.raises(ConfigError, match=r"python3\.12.*--data PATH"):
        wb.resume(run, checkpoint=1)
    assert main(["resume", str(run), "--checkpoint", "1", "--data", str(library)]) == 0
    assert wb.replay(run).bit_exact


@pytest.mark.parametrize("fault", ["changed", "lacking", "pipe", "parent", "file", "absent"])
def test_another_folder_is_refused_with_the_version_of_the_run(run: Path, library: Path, fault: str) -> None:
    module = library / "os.py"
    if fault == "changed":
        module.write_bytes(module.read_bytes().swapcase())
    if fault in ("lacking", "pipe"):
        module.unlink()
    if fault == "pipe":
        os.mkfifo(module)
    given = {"parent": library.parent, "file": module, "absent": library / "absent"}.get(fault, library)
    with pytest.raises(ConfigError, match=r"Python 3\.12") as refusal:
        wb.replay(run, data=given)
    assert (refusal.value.code, refusal.value.key) == ("conflict", "data.path")
    assert stdlib.stdlib_files(run) == stdlib.stdlib_files()


def test_the_cache_has_the_copy_for_a_tape_alone(run: Path, library: Path) -> None:
    tape = (run / "tape").rename(run.with_name("passed-on"))
    files = sorted(tape.rglob("*"))
    assert wb.replay(tape, data=library).bit_exact
    assert wb.replay(tape).bit_exact
    assert sorted(tape.rglob("*")) == files


def test_the_cache_has_the_copy_for_a_read_only_run(run: Path, library: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(path: Path, content: bytes) -> None:  # permissions would not stop root
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    monkeypatch.setattr(stdlib, "write_private", refuse)
    assert wb.replay(run, data=library).bit_exact
    assert not (run / stdlib.STDLIB_FILE).exists()


def test_only_files_within_the_library_are_read(library: Path) -> None:
    outside = write(library.parent, {"outside.py": b"pass\n"}) / "outside.py"
    assert [file.name for file in stdlib.read_library(library, ["../outside.py", str(outside), "os.py"])] == ["os.py"]
