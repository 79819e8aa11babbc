"""Files of the pages: runs below the given folders, the demo tape, tables that survive a restart."""

import json
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from workbench.analysis.run_sets.saved import is_saved, is_saved_study
from workbench.dashboard.urls import LIVE, REPLAY, PageAddress
from workbench.errors import ConfigError
from workbench.host.cores import user_cache
from workbench.tape.installed_run import DEMO as DEMO
from workbench.tape.installed_run import is_installed
from workbench.tape.run_folder import RunFolder, held
from workbench.utils.files import write_private

DEPTH_MAX = 2
"""Levels below a given folder that are searched for runs."""
LISTED_RUNS_MAX = 1000
LOOKED_MAX = 5000
NAME_MAX = 500
SAVED_SUFFIXES = (".nc", ".zarr")


class RunDirectories:
    """Folders of runs, or single runs.

    left_out: runs that the last `names` did not list
    """

    def __init__(self, given: Sequence[Path]) -> None:
        self._roots: dict[str, Path] = {}
        for path in given:
            real = path.resolve()
            label = real.name or "root"
            number = 2
            while label in self._roots and self._roots[label] != real:
                label = f"{real.name}-{number}"
                number += 1
            self._roots[label] = real
        self.left_out = 0

    @property
    def roots(self) -> list[Path]:
        return list(self._roots.values())

    @property
    def new_runs(self) -> Path | None:
        """Folder for new runs: the first given folder that is not itself a run; None if there is none."""
        for root in self._roots.values():
            if not _is_run(root) and not is_saved(root):
                return root
        return None

    def names(self) -> list[str]:
        """Return the names of at most `LISTED_RUNS_MAX` runs, the newest first."""
        changed_at: dict[str, float] = {}
        looked = 0
        for label, root in self._roots.items():
            waiting = [(root, label, 0)]
            while waiting and looked < LOOKED_MAX:
                path, name, depth = waiting.pop()
                looked += 1
                if _is_run(path):
                    changed_at[name] = changed_s(path)
                elif depth < DEPTH_MAX:
                    for child in _list_subfolders(path):
                        waiting.append((child, f"{name}/{child.name}", depth + 1))
        ordered = sorted(changed_at, key=lambda name: (-changed_at[name], name))
        self.left_out = max(0, len(ordered) - LISTED_RUNS_MAX)
        return ordered[:LISTED_RUNS_MAX]

    def list_saved(self) -> list[Path]:
        """Return the Datasets that were given, and the studies in a given folder or one level below, outside runs."""
        saved = [root for root in self.roots if is_saved(root)]
        folders = []
        for root in self.roots:
            if not _is_run(root):
                folders += [root, *_list_subfolders(root)]
        for folder in folders[:LOOKED_MAX]:
            with suppress(OSError):
                saved += _list_saved_studies(folder)
        return list(dict.fromkeys(saved))

    def path(self, name: str) -> Path:
        """Return the folder of a run.

        Raises
        ------
        ConfigError
            No run of that name lies below the given folders; links that lead out of them do not count.
        """
        label, _, rest = name.partition("/")
        root = self._roots.get(label)
        refused = ConfigError(f"there is no run {name[:80]!r} below {self.description}; choose one on the start page")
        if root is None or len(name) > NAME_MAX or "\0" in name:
            raise refused
        try:
            path = (root / rest).resolve() if rest else root
            inside = path.is_relative_to(root) and _is_run(path)
        except OSError, RuntimeError:
            inside = False
        if not inside:
            raise refused
        return path

    def iterate_paths(self, names: Iterable[str]) -> Iterator[Path]:
        """Yield the folders of those runs that are still there when their turn comes."""
        for name in names:
            with suppress(ConfigError):
                yield self.path(name)

    def name(self, path: Path) -> str:
        real = path.resolve()
        for label, root in self._roots.items():
            if real.is_relative_to(root):
                return "/".join([label, *real.relative_to(root).parts])
        raise ConfigError(f"{path} is not inside {self.description}")

    def choose_first_page(self, given: Sequence[Path]) -> PageAddress:
        """Return the page that a server's links open: that of a run if it alone was given, else the start page."""
        if len(given) != 1 or not _is_run(given[0]):
            return PageAddress()
        if has_live_page(given[0]):
            return PageAddress(LIVE, self.name(given[0]))
        return PageAddress(REPLAY, self.name(given[0]))

    @property
    def description(self) -> str:
        return ", ".join(map(str, self._roots.values()))


def check_changeable(path: Path) -> None:
    if is_installed(path):
        raise ConfigError("the demo tape is part of the installation", code="read_only")


def check_name(parent: Path, name: str) -> Path:
    """Return the folder for a name that the user typed. Raises ConfigError: it is taken, or is no folder name."""
    if not name.isprintable() or not 0 < len(name.encode()) <= 200 or name[0] == "." or "/" in name:
        raise ConfigError("a name must have 1 to 200 bytes, with no / and no leading dot", code="bad_name", key="name")
    if os.path.lexists(parent / name):
        raise ConfigError(f"{name} already exists; choose another name", code="exists", key="name")
    return parent / name


def _is_run(path: Path) -> bool:
    folder = RunFolder(path)
    return folder.config.is_file() or folder.journal.is_file() or folder.tape.is_dir()


def _list_subfolders(path: Path) -> list[Path]:
    """Return the folders in a folder, without links and hidden ones; none if it cannot be read."""
    try:
        visible = [child for child in path.iterdir() if not child.name.startswith(".")]
    except OSError:
        return []
    return [child for child in visible if child.info.is_dir(follow_symlinks=False)]  # the listing has told that


def _list_saved_studies(folder: Path) -> list[Path]:
    """Return the Datasets of studies in a folder, without links. What lies in a run is no study."""
    if _is_run(folder):
        return []
    studies = []
    for path in folder.iterdir():
        if path.suffix in SAVED_SUFFIXES and not path.is_symlink() and is_saved_study(path):
            studies.append(path)
    return sorted(studies)


def has_live_page(path: Path) -> bool:
    """Return whether a run has a supervisor to watch it through; one that trains in virtual time has none."""
    return held(RunFolder(path).supervisor_lock)


def changed_s(path: Path) -> float:
    """Return the time of a run's last write [s since the epoch]."""
    folder = RunFolder(path)
    for file in (folder.journal, folder.tape, folder.config):
        try:
            return file.stat().st_mtime
        except OSError:
            continue
    return 0.0


class BoundedCache:
    """Table of values by text; the oldest are dropped.

    name: of the file
    most: values that it holds
    """

    def __init__(self, name: str, most: int) -> None:
        self._file = user_cache() / name
        self._entries_max = most
        self._has_unwritten_changes = False
        self._entries: dict[str, Any] = {}
        with suppress(OSError, ValueError):
            self._entries = dict(json.loads(self._file.read_text(encoding="utf-8")))

    def get(self, key: str) -> Any:
        return self._entries.get(key)

    def put(self, key: str, value: Any) -> None:
        self._entries.pop(key, None)
        self._entries[key] = value
        self._has_unwritten_changes = True
        while len(self._entries) > self._entries_max:
            del self._entries[next(iter(self._entries))]

    def write(self) -> None:
        """Write the file if something changed. If the disk is full, the next server starts with an older table."""
        if self._has_unwritten_changes:
            self._has_unwritten_changes = False
            with suppress(OSError):
                self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                write_private(self._file, json.dumps(self._entries).encode())


def demo_folder() -> list[Path]:
    """Return the demo tape's folder in a list, empty if it is absent."""
    if not DEMO.is_dir():
        return []
    return [DEMO]
