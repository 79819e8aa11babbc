"""A private copy-on-write image of the file system, which needs no mount and no privileges.

A folder in which something changes becomes a folder of the image, with a *stand-in* for each entry: a symbolic link to
the original. A file that changes replaces its stand-in. So deletions and listings need no bookkeeping, all processes of
a copy agree, and native code that is given a folder of the image sees all of it.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import suppress

from . import paths
from .routes import FolderRoutes

STAND_IN = "/././"
"""Start of the target of a stand-in, which tells it from a link of the user's."""


class FileOverlay:
    """The image at ``root``. The ``shared`` files and folders are not part of it, and change in place."""

    def __init__(self, root: str, shared: Iterable[str]) -> None:
        self.root = root
        self._shared = set(shared)
        self._lock = f"{root}.lock"
        self._prefix = f"{root}/"

    def create(self) -> None:
        _link_entries("/", self.root)

    def outer_name(self, path: str) -> str:
        """Return the path for which one in the image stands; any other as it is."""
        if path.startswith(self._prefix):
            return path[len(self.root) :]
        return "/" if path == self.root else path

    def holds(self, place: str) -> bool:
        return place.startswith(self._prefix) or place == self.root

    def is_shared(self, path: str) -> bool:
        return paths.is_device(path) or paths.is_within(path, self._shared)

    def find(self, path: str, access: str) -> tuple[str, str]:
        """Return an absolute path without symbolic links, and its present place."""
        return paths.resolve(path, access, self._place_of, self.root)

    def routes(self, *excluded: str) -> FolderRoutes:
        """Return a fast way to the files that lie outside the image, and outside the ``excluded`` folders."""
        return FolderRoutes(self._place_of, self._is_changeable, (self.root, *excluded), self.root)

    def locate(self, path: str, access: str) -> str:
        """Return the place for an access to an absolute path; for a change, make that place private first."""
        name, place = self.find(path, access)
        only_reads = access in paths.READING and access != paths.ENTER
        changes_nothing = (only_reads or access == paths.CREATE) and os.path.lexists(place)
        if changes_nothing or self.is_shared(name):
            return place
        with paths.locked(self._lock):  # a folder is missing for a moment while another process makes it private
            name, place = self.find(path, access)
            if only_reads:
                return place
            self._own_parents(name)
            self._own(self.root + name, access)
        return self.root + name

    def show(self, path: str, original: str) -> None:
        """Let a path look like ``original``, or be absent if that is. No process may use the image yet."""
        name, place = self.find(path, paths.INSPECT)
        if self.is_shared(name) or not (os.path.lexists(place) or os.path.lexists(original)):
            return
        self._own_parents(name)
        place = self.root + name
        if paths.is_folder(place):
            shutil.rmtree(place)
        elif os.path.lexists(place):
            os.unlink(place)
        if os.path.lexists(original):
            os.makedirs(os.path.dirname(place), exist_ok=True)
            _link(original, place)

    def new_entries(self) -> Iterator[str]:
        """Yield the places of the files, folders and links that the real file system lacks, parents first."""
        for place in self._entries():
            if not _original_of(place) and not os.path.lexists(self.outer_name(place)):
                yield place

    def own_files(self) -> Iterator[str]:
        """Yield the places of the files that have been written."""
        return (place for place in self._entries() if not os.path.islink(place) and os.path.isfile(place))

    def _entries(self) -> Iterator[str]:
        for folder, subfolders, names in os.walk(self.root):
            yield from (os.path.join(folder, name) for name in [*subfolders, *names])

    def _is_changeable(self, place: str) -> bool:
        return self.holds(place) or self.is_shared(place)

    def _place_of(self, path: str, default: str) -> str:
        if path in self._shared:
            return path
        if not default.startswith(self._prefix):
            return default
        if original := _original_of(default):
            return original
        # The listing of a folder of homes or of automatic mounts lacks entries. No script deletes anything there.
        is_missing = not os.path.lexists(default) and os.path.lexists(path)
        if is_missing and not os.access(os.path.dirname(path), os.R_OK | os.W_OK):
            with suppress(OSError):
                _link(path, default)
        return _original_of(default) or default

    def _own_parents(self, name: str) -> None:
        for parent in reversed(list(paths.with_parents(os.path.dirname(name)))):
            self._place_of(parent, self.root + parent)
            self._own(self.root + parent, paths.ENTER)

    def _own(self, place: str, access: str) -> None:
        """Replace a stand-in by as much of its original as an access needs."""
        if original := _original_of(place):
            draft = f"{place}.{os.getpid()}.draft"
            if os.path.isdir(original):
                _link_entries(original, draft)
                os.unlink(place)
                os.rename(draft, place)
            elif not os.path.exists(original):
                os.unlink(place)
            elif os.path.isfile(original) and access not in (paths.ENTER, paths.REMOVE, paths.REPLACE):
                shutil.copyfile(os.devnull if access == paths.WRITE else original, draft)
                shutil.copystat(original, draft)
                os.rename(draft, place)
        if access in (paths.MOVE, paths.FILL) and paths.is_folder(place):
            for name in os.listdir(place):
                self._own(os.path.join(place, name), access)


def _original_of(place: str) -> str:
    """Return what a stand-in stands for, and "" for anything else."""
    target = paths.link_target(place)
    return target[len(STAND_IN) - 1 :] if target.startswith(STAND_IN) else ""


def _link(original: str, place: str) -> None:
    os.symlink(paths.link_target(original) or STAND_IN + original[1:], place)


def _link_entries(original: str, place: str) -> None:
    os.mkdir(place)
    with suppress(PermissionError):
        for name in os.listdir(original):
            entry = os.path.join(original, name)
            if name == "HEAD" and "/.git/" in entry:  # git knows no repository whose HEAD is a stand-in
                shutil.copyfile(entry, os.path.join(place, name), follow_symlinks=False)
            else:
                _link(entry, os.path.join(place, name))
