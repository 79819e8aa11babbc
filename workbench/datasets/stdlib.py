"""The default corpus: the source of Python's standard library, and the copy of it that each run keeps.

A run keeps the corpus ``stdlib`` as ``stdlib.zip``, so that it replays and resumes under another version of Python.
Runs on the same file system as the cache share one copy. A run without a copy gets one from the library's folder.
"""

import io
import logging
import os
import sysconfig
import zipfile
import zlib
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

import xxhash

from workbench.datasets.cache import cache_path, write_entry
from workbench.datasets.sources import KEPT_BYTES_MAX, SourceFile
from workbench.errors import ConfigError
from workbench.utils.files import write_private

logger = logging.getLogger(__name__)

STDLIB_FILE = "stdlib.zip"
LEFT_OUT = frozenset({"test", "tests", "idle_test", "site-packages", "dist-packages", "__pycache__"})
"""Folders that are left out of the standard library: tests and foreign packages."""
NEW_MODULES = {
    "3.14": "annotationlib.py",
    "3.13": "_colorize.py",
    "3.12": "_pydatetime.py",
    "3.11": "tomllib/__init__.py",
}
"""A file that each version of Python added, newest first. No run records its Python, but each lists its files."""


def stdlib_files(run: Path | None = None) -> list[SourceFile]:
    """Return the files that a run was trained on, sorted by name; without its copy, those of this interpreter."""
    path = None if run is None else _find_copy(run)
    if path is None:
        return _installed()
    try:
        with zipfile.ZipFile(path) as archive:
            if archive.comment == _digest(_installed()):
                return _installed()
            members = archive.infolist()
            if not 0 < sum(member.file_size for member in members) <= KEPT_BYTES_MAX:
                raise zipfile.BadZipFile("it does not have the size of a standard library")
            return [SourceFile(info.filename, str(path), info.file_size, archive.read(info)) for info in members]
    except (OSError, EOFError, zipfile.BadZipFile, zlib.error) as error:
        raise ConfigError(
            f"{path} is damaged ({error}); remove it, and name the folder of the standard library that the run was "
            "trained on (--data PATH)"
        ) from error


def _find_copy(run: Path) -> Path | None:
    return next((path for path in (run / STDLIB_FILE, _cached_copy(run)) if path.is_file()), None)


def _cached_copy(run: Path) -> Path:
    """Return the place of the copy for a run that cannot hold it."""
    return cache_path([STDLIB_FILE, str(run.resolve())], ".zip")


def read_library(folder: Path, names: Iterable[str]) -> list[SourceFile]:
    """Return those of the named files that a folder has, sorted by name.

    The folder is not searched, so a wrong one costs no time, and files that were added to the right one do not count.
    """
    files = []
    room = KEPT_BYTES_MAX
    for name in sorted(names):
        path = folder / name
        is_inside = path.is_relative_to(folder) and ".." not in Path(name).parts  # the names come from a tape
        try:
            if is_inside and path.is_file() and 0 < path.stat().st_size <= room:
                content = path.read_bytes()
                room -= len(content)
                files.append(SourceFile(name, str(path), len(content), content))
        except OSError as error:
            raise ConfigError(f"{path} cannot be read: {error.strerror}", key="data.path") from error
    return files


def describe_library(names: Collection[str]) -> str:
    """Return words for the standard library that has these files, with the usual name of its folder.

    >>> describe_library({"_pydatetime.py", "tomllib/__init__.py"})
    'the standard library of Python 3.12 (PREFIX/lib/python3.12)'
    """
    for version, module in NEW_MODULES.items():
        if module in names:
            return f"the standard library of Python {version} (PREFIX/lib/python{version})"
    return "the standard library of its Python"


def restore_stdlib(files: Sequence[SourceFile], run: Path, is_run_folder: bool) -> None:
    """Keep the files that a run was trained on for `stdlib_files`, unless it has its copy.

    The cache takes them for a tape on its own, and for a run's folder that cannot be written.
    """
    path = run / STDLIB_FILE
    if path.is_file():
        return
    archive = _archive(files)
    if is_run_folder and not os.path.lexists(path):
        with suppress(OSError):
            write_private(path, archive)
    if not path.is_file():
        path = _cached_copy(run)
        try:
            write_entry(path, archive)
        except OSError as error:
            raise ConfigError(
                f"{path.parent} takes no copy of the run's corpus: {error.strerror}; make room, or set XDG_CACHE_HOME "
                "to another folder"
            ) from error
    logger.info("the run's standard library is kept as %s, so it needs no --data from now on", path)


def store_stdlib(run: Path) -> None:
    """Put this interpreter's corpus into a run's folder. Runs on the cache's file system share one copy."""
    cached = cache_path(_digest(_installed()).decode(), ".zip")
    try:
        if not zipfile.is_zipfile(cached):
            write_entry(cached, _archive(_installed()))
    except OSError:
        write_private(run / STDLIB_FILE, _archive(_installed()))
    else:
        link_or_copy(cached, run / STDLIB_FILE)


def link_or_copy(source: str | Path, target: str | Path) -> None:
    try:
        os.link(source, target)
    except OSError:
        write_private(Path(target), Path(source).read_bytes())


def _archive(files: Sequence[SourceFile]) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, compresslevel=3) as archive:
        archive.comment = _digest(files)
        for file in files:
            archive.writestr(file.name, file.content)
    return buffer.getvalue()


def _digest(files: Sequence[SourceFile]) -> bytes:
    checksum = xxhash.xxh3_128()
    for file in files:
        checksum.update(f"{file.name!r} {file.size}".encode())
        checksum.update(file.content)
    return checksum.hexdigest().encode()


@lru_cache(maxsize=1)
def _installed() -> list[SourceFile]:
    """Return this interpreter's files, read once in a process (about 12 MB)."""
    root = Path(sysconfig.get_path("stdlib"))
    files = []
    for folder, folders, names in os.walk(root):
        folders[:] = sorted(f for f in folders if f not in LEFT_OUT and not f.startswith("."))
        for name in names:
            path = Path(folder, name)
            if name.endswith(".py") and not path.is_symlink() and (content := path.read_bytes()):
                files.append(SourceFile(path.relative_to(root).as_posix(), str(path), len(content), content))
    if not files:
        raise ConfigError(
            f"data.source = 'stdlib' found no .py files in {root}; expected the standard library as files; "
            "give a custom corpus (--data PATH)"
        )
    return sorted(files)
