"""The value of ``data.path``: one file, folder or glob, or several absolute ones joined by colons."""

import glob
import os
import re
from collections.abc import Iterable

from workbench.utils.paths import local_path, scheme_of

type PathOrPaths = str | os.PathLike[str] | Iterable[str | os.PathLike[str]]


def split_paths(value: str) -> list[str]:
    """Return the entries of ``data.path``.

    >>> split_paths("/c4/train-*.json.gz:/dumps/12:00/val.jsonl")
    ['/c4/train-*.json.gz', '/dumps/12:00/val.jsonl']
    """
    if os.path.lexists(value) or "://" in value or scheme_of(value):
        return [value]
    return re.split(r":(?=/)", value)


def join_paths(paths: PathOrPaths) -> str:
    """Return the ``data.path`` for these files, folders and globs, each made absolute."""
    if isinstance(paths, str | os.PathLike):
        paths = [paths]
    return ":".join(absolute(entry) for path in paths for entry in split_paths(os.fspath(path)))


def absolute(entry: str) -> str:
    """Return an absolute path. A link to a file keeps its name: in a Hugging Face cache its target is only a hash."""
    path = local_path(os.path.expanduser(entry))
    if os.path.isdir(path):
        return str(path.resolve())
    return str(path.parent.resolve() / path.name)


def matches(entry: str) -> list[str]:
    """Return the existing paths that one entry names, sorted."""
    local_path(entry, "data.path")  # refuses a URL
    entry = os.path.expanduser(entry)
    if os.path.lexists(entry):
        return [entry]
    if os.path.exists(f"{entry}.idx"):  # Megatron names a dataset by the prefix of its two files
        return [f"{entry}.bin"]
    # The pattern as it stands comes first, since stored runs have trained on what that matches.
    return sorted(glob.glob(entry, recursive=True) or glob.glob(_escape_folder(entry), recursive=True))


def _escape_folder(pattern: str) -> str:
    """Escape the existing folder in which a glob begins: the current one may have a name such as ``runs [old]``."""
    folder = os.path.dirname(pattern)
    while folder and not os.path.isdir(folder):
        folder = os.path.dirname(folder)
    return glob.escape(folder) + pattern.removeprefix(folder)


def named_files(value: str) -> set[str]:
    """Return the absolute paths of the entries of ``data.path`` that are single files, not folders or globs."""
    return {absolute(entry) for entry in split_paths(value) if os.path.isfile(os.path.expanduser(entry))}


def as_glob(paths: list[str]) -> list[str]:
    """Return ``FOLDER/*`` in place of the paths that a shell made of it; any others as they are."""
    pattern = os.path.join(glob.escape(os.path.dirname(paths[0])), "*")
    is_expansion = len(paths) > 1 and set(paths) == set(glob.glob(pattern))
    return [os.path.join(os.path.dirname(paths[0]), "*")] if is_expansion else paths


def missing_paths(value: str) -> list[str]:
    """Return the entries of ``data.path`` that name nothing."""
    return [entry for entry in split_paths(value) if not matches(entry)]
