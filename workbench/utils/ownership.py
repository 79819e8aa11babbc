"""The workbench deletes or overwrites only what it wrote. `is_own` decides that, from a `FileLayout`.

A layout needs no record of what was written, so it also holds for the folders of earlier releases, for copies, and
after a crash. No symbolic link is followed.
"""

import logging
import os
import re
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from itertools import count
from pathlib import Path
from typing import NamedTuple

from workbench.utils.formatting import listed, printable

logger = logging.getLogger(__name__)

NAMED_MAX = 5
FINDER_FILE = ".DS_Store"
"""File that macOS leaves in each folder that it has shown; it goes with the folder."""


class EntryKind(Enum):
    """An entry of a folder that is ours by its name alone."""

    FILE = auto()
    TREE = auto()  # a folder with all that it holds, such as a draft
    TREE_OR_LINK = auto()


FILE = EntryKind.FILE
TREE = EntryKind.TREE
TREE_OR_LINK = EntryKind.TREE_OR_LINK


class OnlyIf(NamedTuple):
    """An entry of a subfolder that is ours only if the folder above, such as a run's, meets a ``condition``."""

    condition: Callable[[Path], bool]
    layout: FileLayout


type FileLayout = EntryKind | Callable[[Path], bool] | Mapping[str, "FileLayout"] | OnlyIf | None
"""Our content at a path: a kind of entry, a file whose content passes a test, a folder, or nothing.

A folder maps regular expressions for whole names to their layouts.
"""


def _resolve(path: Path, layout: FileLayout) -> FileLayout:
    """Return the layout that holds at a path, without its condition."""
    if not isinstance(layout, OnlyIf):
        return layout
    folder = path.absolute().parent.parent
    return layout.layout if layout.condition(folder) else None


def is_own(path: Path, layout: FileLayout) -> bool:
    """Return whether we wrote a file, a link or a folder. Such a folder may still hold `foreign_files`."""
    layout = _resolve(path, layout)
    if layout is None or not os.path.lexists(path):
        return False
    if path.is_symlink():
        return layout is TREE_OR_LINK
    if layout in (TREE, TREE_OR_LINK) or isinstance(layout, Mapping):
        return path.is_dir()
    try:
        return path.is_file() and (not callable(layout) or layout(path))
    except OSError, ValueError:  # unreadable, or of another format
        return False


def layout_at(layout: FileLayout, *names: str) -> FileLayout:
    """Return the layout of a path below a folder.

    >>> layout_at({"logs": {"L[0-9]+": FILE}}, "logs", "L3") is FILE
    True
    """
    for name in names:
        if not isinstance(layout, Mapping):
            return None
        matches = [inner for pattern, inner in layout.items() if re.fullmatch(pattern, name)]
        layout = next(iter(matches), FILE if name == FINDER_FILE else None)
    return layout


def foreign_files(path: Path, layout: FileLayout) -> list[Path]:
    """Return what we did not write at or below a path, sorted; a foreign folder stands for all that it holds."""
    layout = _resolve(path, layout)
    if not is_own(path, layout):
        return [path] if os.path.lexists(path) else []
    if not isinstance(layout, Mapping):
        return []
    return [file for entry in _entries(path) for file in foreign_files(entry, layout_at(layout, entry.name))]


def remove_own(path: Path, layout: FileLayout, keep_folder: bool = False) -> None:
    """Remove what we wrote at or below a path. `foreign_files` stay where they are, with the folders above them."""
    # Listed first, since one file may be known by the content of another.
    for entry, entry_layout in list(_own_entries(path, layout)):
        with suppress(FileNotFoundError):  # another process was faster
            if entry.is_symlink() or not entry.is_dir():
                entry.unlink()
            elif not isinstance(entry_layout, Mapping):
                shutil.rmtree(entry)
            elif not _entries(entry) and not (keep_folder and entry == path):
                entry.rmdir()


def _own_entries(path: Path, layout: FileLayout) -> Iterator[tuple[Path, FileLayout]]:
    """Yield what we wrote at or below a path, each folder after its entries."""
    layout = _resolve(path, layout)
    if not is_own(path, layout):
        return
    if isinstance(layout, Mapping):
        for entry in _entries(path):
            yield from _own_entries(entry, layout_at(layout, entry.name))
    yield path, layout


def vacate(path: Path, layout: FileLayout) -> None:
    """Free a name that we must write again: remove what we wrote, and keep the rest as ``NAME.foreign-N``."""
    remove_own(path, layout)
    if not os.path.lexists(path):
        return
    names = name_files(foreign_files(path, layout), path.parent)
    places = (path.with_name(f"{path.name}.foreign-{number}") for number in count(1))
    aside = path.rename(next(place for place in places if not os.path.lexists(place)))
    logger.warning("%s is written again; what the workbench did not write (%s) is kept as %s", path, names, aside.name)


def name_files(paths: Sequence[Path], folder: Path) -> str:
    """Return the first of some paths below a folder, for a message."""
    names = [printable(str(path.relative_to(folder))) for path in paths[:NAMED_MAX]]
    if len(paths) > NAMED_MAX:
        names.append(f"{len(paths) - NAMED_MAX:,} more")
    return listed(names)


def _entries(folder: Path) -> list[Path]:
    try:
        return sorted(folder.iterdir())
    except FileNotFoundError:
        return []
