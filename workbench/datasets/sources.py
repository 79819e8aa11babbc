"""Files on disk: walking a folder, and telling from their first bytes which can be used."""

import codecs
import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from workbench.datasets.streams import FileSet, TextFile
from workbench.errors import ConfigError

HEAD = 1 << 14
"""Number of bytes by which text is recognised; shorter files are read whole."""
KEPT_BYTES_MAX = 128 << 20
"""Largest total size of short files whose content is kept, so that they are not opened again [bytes]."""
MARKS = (
    (b"\x1f\x8b", "a gzip archive"),
    (b"BZh", "a bzip2 archive"),
    (b"\xfd7zXZ", "an xz archive"),
    (b"\x28\xb5\x2f\xfd", "a zstd archive"),
    (b"PK\x03\x04", "a zip archive or an office document"),
    (b"%PDF", "a PDF document"),
    (b"\x89PNG", "an image"),
    (b"\xff\xd8\xff", "an image"),
    (b"GIF8", "an image"),
)
"""First bytes of common files that are not text."""
TELLING = (*(mark for mark, _ in MARKS), b"\xff\xfe", b"\xfe\xff")
"""First bytes that require further checks; without them, and without a zero byte, a file is text."""
# UTF-32 comes first: its little-endian mark begins with that of UTF-16.
_BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)


class SourceFile(NamedTuple):
    """A readable file that is not empty, with its size [bytes]; ``content`` is empty if it is not kept in memory.

    The name is the path relative to the source's root, with forward slashes, equal on all machines; ``location`` opens
    it.
    """

    name: str
    location: str
    size: int
    content: bytes = b""
    format: str = "text"


def as_bytes(sources: Sequence[SourceFile]) -> FileSet:
    """Return files whose tokens are their bytes."""
    files = []
    place = 0
    for source in sources:
        files.append(TextFile(source.name, source.location, 0, source.size, place if source.content else -1))
        place += len(source.content)
    return FileSet.of(files, b"".join(source.content for source in sources))


def path_files(path: str, only_text: bool = False) -> tuple[FileSet, list[str]]:
    """Return the files for ``data.format = raw``: one file, or those of a folder and its subfolders.

    Hidden files and folders are skipped, also unreadable, irregular and empty files, and links to places outside the
    folder. Each has a line in the list. With ``only_text``, images, archives and similar files are skipped,
    unless there is no text at all. A path without any file to use is refused.
    """
    root = Path(path).expanduser()
    if not root.exists():
        raise ConfigError(
            f"data.path = {path!r} does not exist; expected a file or a folder of text; "
            "give one that does (--data PATH)"
        )
    if not root.is_dir():
        return _single_file(path, root), []
    warnings = list[str]()
    files = list(_usable(root, only_text, warnings))
    if only_text and not files:  # a folder without any text is intended
        warnings.clear()
        files = list(_usable(root, False, warnings))
    if not files:
        why = "; ".join(warnings[:3]) or "no files"
        raise ConfigError(
            f"data.path = {path!r} holds nothing to train on ({why}); expected a folder with readable files that "
            "are not empty; give another (--data PATH)"
        )
    return as_bytes(sorted(files)), warnings


def _single_file(path: str, root: Path) -> FileSet:
    problem, size, _ = probe(str(root), str(root.resolve().parent))
    if problem:
        raise ConfigError(
            f"data.path = {path!r} {problem}; expected a readable file that is not empty; give another (--data PATH)"
        )
    return as_bytes([SourceFile(root.name, str(root.resolve()), size)])


def _usable(root: Path, only_text: bool, warnings: list[str]) -> Iterator[SourceFile]:
    """Yield the files of a folder that can be used, each opened once; add a line to ``warnings`` for each other one."""
    resolved = str(root.resolve())
    kept = 0
    for entry in walk(resolved, warnings):
        name = entry.path[len(resolved.rstrip(os.sep)) + 1 :].replace(os.sep, "/")
        if entry.name.startswith("."):
            problem = "is hidden"
            size = 0
            head = b""
        else:
            problem, size, head = probe(entry.path, resolved, only_text, entry.is_file(follow_symlinks=False))
        if problem:
            warnings.append(f"{name} {problem}")
            continue
        whole = len(head) == size and kept + size <= KEPT_BYTES_MAX
        kept += size if whole else 0
        yield SourceFile(name, entry.path, size, head if whole else b"")


def walk(folder: str, warnings: list[str]) -> Iterator[os.DirEntry[str]]:
    """Yield the files and links in a folder and its subfolders, without hidden folders."""
    try:
        with os.scandir(folder) as listing:
            entries = sorted(listing, key=lambda entry: entry.name)
    except OSError as error:
        warnings.append(f"{error.filename}: {error.strerror}")
        return
    folders = list[os.DirEntry[str]]()
    others = list[os.DirEntry[str]]()
    for entry in entries:
        (folders if entry.is_dir(follow_symlinks=False) else others).append(entry)
    yield from others
    for entry in folders:
        if not entry.name.startswith("."):
            yield from walk(entry.path, warnings)


def probe(location: str, root: str, only_text: bool = False, regular: bool = False) -> tuple[str, int, bytes]:
    """Return why a file cannot be used for training ("" if it can), its size [bytes], and its first bytes.

    There may be very many files, so system calls matter: ``regular`` means that it is known not to be a link, pipe or
    device.
    """
    try:
        if not regular:
            status = os.lstat(location)
            if stat.S_ISLNK(status.st_mode):
                if not Path(os.path.realpath(location)).is_relative_to(root):
                    return "is a link that leads out of the folder", 0, b""
                status = os.stat(location)
            if not stat.S_ISREG(status.st_mode):  # opening a pipe would wait for its writer
                return "is not a regular file", 0, b""
        file = os.open(location, os.O_RDONLY | os.O_CLOEXEC)
        try:
            head = os.read(file, HEAD)
            size = os.fstat(file).st_size if len(head) == HEAD else len(head)
        finally:
            os.close(file)
    except OSError as error:
        return f"cannot be read ({error.strerror})", 0, b""
    if size == 0:
        return "is empty", 0, b""
    return no_text(head) if only_text else "", size, head


def encoding_of(head: bytes) -> str:
    """Return the encoding of a corpus file from its first bytes: by its mark, by zero bytes, else UTF-8.

    This decides the tokens of JSON and CSV, and so the weights of stored runs. It must not change.
    """
    for mark, name in _BYTE_ORDER_MARKS:
        if head.startswith(mark):
            return name
    pairs = len(head) // 2
    if pairs >= 2:
        # Windows tools also write UTF-16 without a mark; Latin text then has a zero in every other byte.
        if head[1 : 2 * pairs : 2].count(0) > 0.8 * pairs and head[0 : 2 * pairs : 2].count(0) == 0:
            return "utf-16-le"
        if head[0 : 2 * pairs : 2].count(0) > 0.8 * pairs and head[1 : 2 * pairs : 2].count(0) == 0:
            return "utf-16-be"
    return "utf-8"


def no_text(head: bytes) -> str:
    """Return the kind of a file that starts with these bytes, empty for text in UTF-8 or a similar encoding."""
    if b"\0" not in head and not head.startswith(TELLING):
        return ""
    encoding = encoding_of(head)
    if not encoding.startswith("utf-8"):
        return f"is {encoding[:6].upper()} text (save it as UTF-8)"
    kind = next((name for mark, name in MARKS if head.startswith(mark)), "")
    if kind:
        return f"is {kind}, not text"
    return "is not text" if b"\0" in head else ""
