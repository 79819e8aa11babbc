"""The runs that an argument names: folders, folders of runs, globs, open tapes and what-ifs."""

import glob
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import xarray as xr

from workbench.analysis.run_sets.sweep_files import has_result, is_outdated
from workbench.errors import ConfigError
from workbench.tape import open_tape
from workbench.tape.mirror.bucket import is_mirror
from workbench.tape.run_files import folder_of
from workbench.tape.run_folder import RunFolder
from workbench.tape.store.repository import is_repository

type RunSource = Path | xr.DataTree
EXPECTED = "give run folders, a glob such as 'runs/*', a folder of runs, or the result of wb.sweep"


def runs_in(source: Any) -> dict[str, RunSource]:
    """Return the runs of an argument of `open_runs` by name, each once. Raises ConfigError: there is none."""
    runs: dict[Any, RunSource] = {}
    for run in _each(source):
        folder = folder_in(run)
        runs.setdefault(id(run) if folder is None else folder.resolve(), run)
    if not runs:
        raise ConfigError(f"there is no run to open; {EXPECTED}")
    named: dict[str, RunSource] = {}
    for run in runs.values():
        name = str(folder_in(run) or run.name or "run")
        named[name if name not in named else f"{name} ({len(named) + 1})"] = run
    return named


def folder_in(run: RunSource) -> Path | None:
    """Return the folder of a run; None for a tape that was built in memory."""
    return folder_of(run) if isinstance(run, xr.DataTree) else run


def _each(source: Any) -> Iterator[RunSource]:
    if isinstance(source, xr.DataTree):
        yield source
    elif isinstance(source, xr.Dataset) and "run" in source:
        yield from _each(source["run"])
    elif isinstance(source, xr.DataArray):
        yield from (Path(folder) for folder in source.values.ravel().tolist() if folder and isinstance(folder, str))
    elif isinstance(getattr(source, "runs", None), list):  # the children of a what-if
        yield from _each(source.runs)
    elif isinstance(getattr(source, "path", None), Path):  # a launched or a virtual run
        yield source.path
    elif isinstance(source, str | os.PathLike):
        yield from _at(os.fspath(source))
    elif hasattr(type(source), "tape"):
        yield source.tape
    elif isinstance(source, Iterable) and not isinstance(source, bytes | dict | xr.Dataset):
        for member in source:
            yield from _each(member)
    else:
        raise ConfigError(f"a {type(source).__name__} names no runs; {EXPECTED}")


def _at(location: str) -> list[RunSource]:
    if is_mirror(location):
        return [open_tape(location)]
    path = Path(location).expanduser()
    if path == RunFolder(path.parent).tape and is_repository(path):  # the same run as its folder
        return [path.parent]
    if path.is_file():
        raise ConfigError(f"{location} is a file; {EXPECTED}")
    if path.is_dir() and not _is_run(path):
        inside = [run for run in sorted(path.iterdir()) if _is_run(run) and not is_outdated(run)]
        if not inside:
            raise ConfigError(f"{location} is no run and holds none; {EXPECTED}")
        return list(inside)
    if path.exists() or not set(location) & set("*?["):
        return [path]
    matches = sorted(map(Path, glob.glob(str(path), recursive=True)))
    runs = {match for match in matches if _is_run(match)}
    if not runs:
        what = f"{len(matches)} paths, such as {matches[0]}, but no run" if matches else "nothing"
        where = "" if path.is_absolute() else f" in {Path.cwd()}"
        raise ConfigError(f"the glob {location!r} matches {what}{where}", code="no_match")
    return [run for run in sorted(runs) if run.parent not in runs]  # ** also matches the tape inside a run


def _is_run(path: Path) -> bool:
    folder = RunFolder(path)
    return folder.journal.is_file() or is_repository(folder.tape) or is_repository(path) or has_result(path)
