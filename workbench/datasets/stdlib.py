"""The default corpus: the source of Python's standard library, and the copy of it that each run keeps.

A run keeps the corpus ``stdlib`` as ``stdlib.zip``, so that it replays and resumes under another version of Python.
Runs on the same file system as the cache share one copy.
"""

import io
import os
import sysconfig
import zipfile
import zlib
from functools import lru_cache
from pathlib import Path

import xxhash

from workbench.datasets.cache import cache_path, write_entry
from workbench.datasets.sources import KEPT_BYTES_MAX, SourceFile
from workbench.errors import ConfigError
from workbench.utils.files import write_private

STDLIB_FILE = "stdlib.zip"
LEFT_OUT = frozenset({"test", "tests", "idle_test", "site-packages", "dist-packages", "__pycache__"})
"""Folders that are left out of the standard library: tests and foreign packages."""


def stdlib_files(run: Path | None = None) -> list[SourceFile]:
    """Return the files that a run was trained on, sorted by name; without its copy, those of this interpreter."""
    if run is None or not (run / STDLIB_FILE).is_file():
        return _installed()
    path = run / STDLIB_FILE
    try:
        with zipfile.ZipFile(path) as archive:
            if archive.comment == _installed_digest():
                return _installed()
            members = archive.infolist()
            if not 0 < sum(member.file_size for member in members) <= KEPT_BYTES_MAX:
                raise zipfile.BadZipFile("it does not have the size of a standard library")
            return [SourceFile(info.filename, str(path), info.file_size, archive.read(info)) for info in members]
    except (OSError, EOFError, zipfile.BadZipFile, zlib.error) as error:
        raise ConfigError(f"{path} is damaged ({error}); remove it, and use the Python that the run used") from error


def store_stdlib(run: Path) -> None:
    """Put this interpreter's corpus into a run's folder. Runs on the cache's file system share one copy."""
    cached = cache_path(_installed_digest().decode(), ".zip")
    try:
        if not zipfile.is_zipfile(cached):
            write_entry(cached, _archive())
    except OSError:
        write_private(run / STDLIB_FILE, _archive())
    else:
        link_or_copy(cached, run / STDLIB_FILE)


def link_or_copy(source: Path, target: Path) -> None:
    try:
        os.link(source, target)
    except OSError:
        write_private(target, source.read_bytes())


def _archive() -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, compresslevel=3) as archive:
        archive.comment = _installed_digest()
        for file in _installed():
            archive.writestr(file.name, file.content)
    return buffer.getvalue()


def _installed_digest() -> bytes:
    checksum = xxhash.xxh3_128()
    for file in _installed():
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
