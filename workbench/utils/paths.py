"""Local paths and URLs: an argument honours a URL or refuses it, and never takes one for a folder named ``s3:``."""

import os
import re
from contextlib import suppress
from pathlib import Path

from workbench.errors import ConfigError

_URL = re.compile(r"([A-Za-z][A-Za-z0-9+.-]+)://")
_COLLAPSED = re.compile(r"(s3a?|gs|gcs|az|azure|adl|abfss?|wasbs?|r2|hdfs|hf|https?|ftp|file):/", re.IGNORECASE)
"""A URL that has been through `pathlib.Path`, which drops one slash."""

PathArgument = str | os.PathLike[str]
"""A path as a caller gives it. A run is one too, and stands for its folder."""


def path_text(location: PathArgument) -> str:
    """Return `os.fspath`; `ConfigError` for an object that is no path, such as a configuration in place of its run."""
    try:
        return os.fspath(location)
    except TypeError:
        raise ConfigError(
            f"expected a path, and got a {type(location).__name__}; where a run is needed, give its folder, or what "
            "wb.launch or wb.train_virtual has returned",
            code="wrong_type",
        ) from None


def scheme_of(location: PathArgument) -> str:
    """Return the scheme of a URL in lower case, "" for a local path.

    >>> scheme_of("s3://bucket/run"), scheme_of(Path("gs://bucket/run")), scheme_of("runs/12:00/first")
    ('s3', 'gs', '')
    """
    text = path_text(location).lstrip()
    match = _URL.match(text) or _COLLAPSED.match(text)
    return match[1].lower() if match else ""


def url_refusal(location: PathArgument) -> str:
    """Return why a URL cannot be used. Only its scheme is repeated, since the rest may hold a credential."""
    return (
        f"{scheme_of(location)}://… is a URL, and only a local path is allowed here; "
        "--mirror URL copies a run to a store, where resume, inspect and replay read it"
    )


def local_path(location: PathArgument, argument: str = "") -> Path:
    """Return a local path; `ConfigError`, which names the ``argument``, for a URL."""
    if scheme_of(location):
        raise ConfigError(f"{argument}: {url_refusal(location)}" if argument else url_refusal(location))
    return Path(location)


def existing(folder: Path) -> Path:
    """Return the folder, or the nearest one above it that exists."""
    return next(path for path in (folder.resolve(), *folder.resolve().parents) if path.is_dir())


def stored_bytes(folder: Path) -> int:
    """Return the size of all files below a folder; 0 if it is missing."""
    size = 0
    for root, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                size += Path(root, name).lstat().st_size
    return size
