"""``share``: a run or a sweep as one HTML file."""

from __future__ import annotations

from os import PathLike
from pathlib import Path

import xarray as xr

from workbench.errors import ConfigError
from workbench.exporters.api import AtomicOutput
from workbench.tape.run_files import folder_of
from workbench.utils.paths import local_path
from workbench.views.sharing.run_file import MergeRange, SharedFile, run_file
from workbench.views.sharing.sweep_file import is_sweep, sweep_file
from workbench.views.sources import FigureSource, load_source


def share(
    source: FigureSource,
    out: str | PathLike[str] | None = None,
    *,
    merges: MergeRange | None = None,
    note: str | None = None,
    force: bool = False,
) -> Path:
    """Write a run or a sweep as one HTML file that needs no Python and no network; return the file.

    A run's file has its result, note and curves, and the timeline that says why a learner missed a merge. A sweep's
    file has verdicts, caveats, effects and curves, and the timelines of one seed. Paths, URLs, keys, error messages
    and the code of custom parts are left out.

    Parameters
    ----------
    source : tape, run folder or run; or a sweep, its folder, its saved Dataset, or a list of runs
    out : path, optional
        Ends in .html; by default the name of the run's folder, in the current one.
    merges : (int or None, int or None), optional
        First and last merge of a run's timeline, numbered as there. That of a long run is thinned, and says how.
    note : str, optional
        Text for the reader; by default the note in the folder.
    force : bool
        Replace an existing file.

    Raises
    ------
    ConfigError
        Another ending, a name that is taken, or a range without merges.
    TapeError
        There is no tape.
    """
    return write_shared(source, out, merges=merges, note=note, force=force)[0]


def write_shared(
    source: FigureSource, out: str | PathLike[str] | None, *, merges: MergeRange | None, note: str | None, force: bool
) -> tuple[Path, SharedFile]:
    """Do what `share` does; also return the content."""
    target = None if out is None else _target(out, force)  # a wrong name is refused before the work
    if is_sweep(source):
        if merges is not None:
            raise ConfigError("a range of merges is for one run; share that run's folder, or leave the range out")
        shared = sweep_file(source, note)
    else:
        tape = load_source(source)
        if not isinstance(tape, xr.DataTree):
            raise ConfigError("this table is not a study: it has no seed; give a tape, a run folder or a sweep")
        folder = folder_of(tape)
        shared = run_file(tape, folder.name if folder else str(tape.name or "run"), merges=merges, note=note)
    target = target or _target(f"{shared.name}.html", force)
    with target as partial:
        partial.write_text(shared.text, encoding="utf-8", errors="replace")
    return target.path, shared


def _target(out: str | PathLike[str], force: bool) -> AtomicOutput:
    path = local_path(out, "--out")
    if path.suffix.lower() != ".html":
        raise ConfigError(f"--out {path} does not end in .html; type {path.parent / (path.stem or 'run')}.html")
    return AtomicOutput(path, folder=False, force=force)
