"""The record of the files that a run's copies have changed, and the warning about those that several of them write."""

import json
import os
import shutil
from collections import defaultdict
from pathlib import Path

from workbench.training.script.startup.workbench_files import paths
from workbench.training.script.startup.workbench_files.originals import OriginalFiles
from workbench.training.script.startup.workbench_files.views import DENIAL_LOG

NAMED_MAX = 3


def originals_folder(run: Path) -> Path:
    return run.resolve() / "script-start"


def inherit_originals(source: Path | None, run: Path) -> None:
    """Let a run that branches from ``source`` begin with the same files."""
    if source is not None and originals_folder(source).is_dir() and not originals_folder(run).exists():
        shutil.copytree(originals_folder(source), originals_folder(run), symlinks=True)


def shared_files(run: Path) -> list[str]:
    """Return the paths that several copies have written, the largest first, without empty ones such as locks."""
    labels = defaultdict(set)
    for change in OriginalFiles(str(originals_folder(run))).changes():
        if change.access in (paths.WRITE, paths.APPEND, paths.REPLACE, paths.FILL):
            labels[change.path].add(change.label)
    sizes = {path: os.path.getsize(path) for path in labels if len(labels[path]) > 1 and os.path.exists(path)}
    return sorted((path for path in sizes if sizes[path]), key=lambda path: -sizes[path])


def shared_files_warning(run: Path) -> str:
    """Return a line if several copies have written one file, else "".

    Save in ``learner.folder`` inside the loop, and save the final weights after it.
    """
    if not (files := shared_files(run)):
        return ""
    return (
        f"several copies of the script wrote {file_names(files)}; what is saved inside the loop is one learner's and "
        "not merged, so save it in learner.folder, and save the final weights after the loop"
    )


def denied_paths(log: Path) -> list[str]:
    """Return the paths in a copy's ``denial_log``, in the order in which it first tried to change them."""
    return list(map(json.loads, log.read_bytes().split(b"\n")[:-1])) if log.exists() else []


def denied_in_run(run: Path) -> set[str]:
    """Return the paths that the copies in a run of a sweep were kept from changing."""
    return {path for log in run.glob(f"script/*/{DENIAL_LOG}") for path in denied_paths(log)}


def path_of_others(run: Path, label: str, error: str, cwd: str) -> str:
    """Return the longest path that another copy has changed and that an error names, or "".

    The error may quote it relative to the working folder ``cwd``.
    """
    changed = {change.path for change in OriginalFiles(str(originals_folder(run))).changes() if change.label != label}
    named = (path for path in changed if path in error or repr(os.path.relpath(path, cwd)) in error)
    return max(named, key=len, default="")


def file_names(files: list[str]) -> str:
    """Return the first paths of a list for a message.

    >>> file_names(list("abcde"))
    'a, b, c and 2 more'
    """
    names = "".join(filter(str.isprintable, ", ".join(files[:NAMED_MAX])))
    return f"{names} and {len(files) - NAMED_MAX:,} more" if len(files) > NAMED_MAX else names
