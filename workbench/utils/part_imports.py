"""The search for the modules that custom parts import, which leaves the caller's `sys.path` as it is.

A part may import in any later call, so a finder stays at the end of `sys.meta_path` once a part was loaded. Python asks
it only for modules that are nowhere else, and it answers only while a part runs.
"""

import os
import site
import sys
import traceback
from importlib.machinery import ModuleSpec, PathFinder
from types import FrameType

from workbench.utils.call_scope import is_process_owned

PARENT_PATH = "WORKBENCH_PARENT_PATH"
"""Variable with the `sys.path` of the process that started this one, where custom parts may have their modules."""
WORKING_FOLDER = "WORKBENCH_WORKING_FOLDER"
"""Variable with the caller's working folder, for a worker of Ray, which has another."""


class PartModuleFinder:
    """Finds modules for parts, and for the modules that it has found."""

    def __init__(self) -> None:
        self.folders: dict[str, None] = {}  # of all parts, in order
        self.folders_by_filename: dict[str, list[str]] = {}
        self._folders_by_package: dict[str, list[str]] = {}

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if path is not None:  # its package knows where a submodule is
            return None
        frames = (frame for frame, _ in traceback.walk_stack(sys._getframe(1)) if _package_of(frame) != "importlib")
        folders_by_frame = list(map(self._folders_of, frames))
        nearest = next((folders for folders in folders_by_frame if folders is not None), None)
        if nearest is None:
            return None
        folders = [*nearest, *self.folders]
        if folders_by_frame[0] is not None:  # not for a library that tries an optional import
            folders.append(os.environ.get(WORKING_FOLDER, ""))  # "" is that of this process
        spec = PathFinder.find_spec(name, folders)
        if spec is not None:
            self._folders_by_package[name] = nearest
        return spec

    def _folders_of(self, frame: FrameType) -> list[str] | None:
        """Return the folders of the part that a frame belongs to; None for other code."""
        of_package = self._folders_by_package.get(_package_of(frame))
        return self.folders_by_filename.get(frame.f_code.co_filename, of_package)


def _package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


_finder = PartModuleFinder()


def allow_part_imports(filename: str, folders: list[str]) -> None:
    """Let the code that is compiled as ``filename`` import from some folders, the parent's, and the working folder."""
    _finder.folders_by_filename[filename] = folders
    _finder.folders.update(dict.fromkeys([*folders, *parent_path()]))
    if _finder not in sys.meta_path:
        sys.meta_path.append(_finder)
    if is_process_owned():
        _extend_path()


def _extend_path() -> None:
    """Put the parts' folders on `sys.path`, which `multiprocessing` hands to the processes that a part spawns.

    A module that hides an installed one in the parent does so here too. None hides one of Python's own.
    """
    first = _before_installed(sys.path) or sys.path
    sys.path[:] = dict.fromkeys([*first, *_before_installed(parent_path()), *sys.path, *_finder.folders])


def _before_installed(folders: list[str]) -> list[str]:
    """Return the folders before the first one with installed packages; none if there is no such folder."""
    installed = {*site.getsitepackages(), site.USER_SITE}
    return next((folders[:index] for index, folder in enumerate(folders) if folder in installed), [])


def list_part_folders() -> list[str]:
    """Return the folders of `PARENT_PATH` for a child, which uses them only once it loads a part."""
    return list(dict.fromkeys([*parent_path(), *map(os.path.abspath, sys.path), *_finder.folders]))


def parent_path() -> list[str]:
    """Return the folders of `PARENT_PATH`."""
    return list(filter(None, os.environ.get(PARENT_PATH, "").split(os.pathsep)))
