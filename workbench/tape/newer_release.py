"""Runs of a newer release: their tables open, but nothing recomputes, continues or changes them by unknown rules.

See docs/reference/compatibility.md, "Runs of a newer release".
"""

import functools
import logging
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import workbench
from workbench.config import RunConfig, from_toml
from workbench.errors import ConfigError, NewerRelease, TapeError
from workbench.protocol.rules import check_rules
from workbench.tape.journal.file import read_header
from workbench.tape.rule_revision import list_tape_rules, read_journal_rules
from workbench.tape.run_folder import RunFolder

if TYPE_CHECKING:
    import xarray as xr

logger = logging.getLogger(__name__)

_RELEASE = re.compile(r"\d{1,9}(\.\d{1,9})+")

type Header = Mapping[Any, Any]
"""The header of a journal, or the root attributes of a tape."""


def find_newer_release(header: Header) -> str | None:
    """Return the version of the release that began a run, if it is above ours.

    >>> [find_newer_release({"code_version": stored}) for stored in ("0.3.0+9f3a", "12.0.1+9f3a", "+9f3a")]
    [None, '12.0.1', None]
    """
    stored = _RELEASE.match(str(header.get("code_version", "")))
    ours = _RELEASE.match(workbench.__version__)
    if stored is None or ours is None or _split_version(stored[0]) <= _split_version(ours[0]):
        return None
    return stored[0]


def _split_version(version: str) -> list[int]:
    return [int(number) for number in version.split(".")]


def warn_of_newer_release(header: Header, where: str | Path) -> None:
    """Warn, once for each run, that a tape of a newer release may hold more than is shown."""
    if release := find_newer_release(header):
        _warn_once(str(where), release)


@functools.lru_cache(maxsize=1024)
def _warn_once(where: str, release: str) -> None:
    logger.warning(
        "%s is of release %s, newer than %s; its metrics ignore whatever was added since, so upgrade the workbench",
        where,
        release,
        workbench.__version__,
    )


@contextmanager
def blaming_newer_release(header: Header, where: str | Path) -> Iterator[None]:
    """Turn a refusal of a run's settings into `NewerRelease`, if a newer release began that run."""
    try:
        yield
    except NewerRelease:
        raise
    except ConfigError as error:
        release = find_newer_release(header)
        if release is None:
            raise
        refused = f"its setting {error.key}" if error.key else "its settings"
        raise NewerRelease.of(where, "release", release, workbench.__version__, unreadable=refused) from error


def read_recorded_config(header: Header, where: str | Path) -> RunConfig:
    """Return the configuration with which a run began; `NewerRelease` if that takes a newer release."""
    with blaming_newer_release(header, where):
        return from_toml(header["config"])


def read_config_file(folder: RunFolder) -> RunConfig:
    """Return a run's ``config.toml``; `NewerRelease` if that takes a newer release. Raises as `read_config_text`."""
    text = folder.read_config_text()
    try:
        return from_toml(text)
    except ConfigError:
        with blaming_newer_release(_read_header_if_any(folder), folder.path):
            raise


def _read_header_if_any(folder: RunFolder) -> Header:
    try:
        return read_header(folder.journal)
    except NewerRelease:
        raise
    except TapeError:
        return {}


def check_tape_is_known(tape: xr.DataTree, where: str | Path) -> None:
    """Raise `NewerRelease` unless this release knows the rules and the settings of a training run's tape."""
    for revision in list_tape_rules(tape):
        check_rules(revision, str(where))
    read_recorded_config(tape.attrs, where)


def check_journal_is_known(folder: RunFolder, header: Header) -> None:
    """Raise `NewerRelease` unless this release knows the rules and the settings in a training run's journal."""
    check_rules(read_journal_rules(folder.journal), str(folder.path))
    read_recorded_config(header, folder.path)
