"""``share``: a run or a sweep as one HTML file, or a sweep as a bundle for reviewers."""

from os import PathLike
from pathlib import Path
from typing import Any

import xarray as xr

from workbench.analysis.run_sets.grid import RUN, SEED
from workbench.analysis.run_sets.saved import is_saved
from workbench.errors import ConfigError
from workbench.exporters.api import AtomicOutput
from workbench.tape.run_files import folder_of
from workbench.utils.paths import local_path
from workbench.views.sharing.run_file import MergeRange, SharedFile, run_file
from workbench.views.sources import FigureSource, is_list, load_source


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

    If ``out`` ends in .zip, a sweep becomes a bundle for reviewers instead. Unlike the HTML file it holds code: the
    custom parts, and ``figure.py``, which draws the saved study or trains it again. It also has the sweep's file and
    pinned versions, but no key, absolute path or user name (`docs/analyse/passing-on.md`).

    Parameters
    ----------
    source : tape, run folder or run; or a sweep, its folder, its saved Dataset, or a list of runs
        The run or the runs to share.
    out : path, optional
        The file to write, which must end in .html or .zip. By default it is an HTML file in the current folder, named
        after the source.
    merges : (int or None, int or None), optional
        The first and the last merge of a run's timeline, numbered as the timeline numbers them. None stands for an end
        of the run. The timeline of a long run is thinned, and says how.
    note : str, optional
        Text for the reader; by default the note in the folder.
    force : bool
        Replace an existing file.

    Returns
    -------
    pathlib.Path
        The file that was written.

    Raises
    ------
    ConfigError
        ``out`` has another suffix or exists already, the range holds no merge, or a bundle lacks its runs' folders.
    TapeError
        There is no tape.
    """
    path, _ = write_shared(source, out, merges=merges, note=note, force=force)
    return path


def write_shared(
    source: FigureSource, out: str | PathLike[str] | None, *, merges: MergeRange | None, note: str | None, force: bool
) -> tuple[Path, SharedFile | None]:
    """Do what `share` does, and also return what was written.

    Parameters
    ----------
    source, out, merges, note, force
        As for `share`.

    Returns
    -------
    path : pathlib.Path
    shared : SharedFile or None
        None for a bundle.
    """
    output = None
    if out is not None:  # a wrong name is refused before the work
        output = _prepare_output(out, force)
    if output is not None and output.path.suffix.lower() == ".zip":
        if merges is not None or not _is_sweep(source):
            raise ConfigError(f"a bundle is for a whole sweep; share one run as {output.path.with_suffix('.html')}")
        from workbench.views.sharing.bundle import collect_bundle, write_zip

        files = collect_bundle(source, note)
        with output as partial_path:
            write_zip(files, partial_path)
        return output.path, None

    shared = _render_source(source, merges, note)
    if output is None:
        output = _prepare_output(f"{shared.name}.html", force)
    with output as partial_path:
        partial_path.write_text(shared.text, encoding="utf-8", errors="replace")
    return output.path, shared


def _render_source(source: FigureSource, merges: MergeRange | None, note: str | None) -> SharedFile:
    """Return the shared file of a sweep or of a single run, without writing it. The arguments are as for `share`."""
    if _is_sweep(source):
        if merges is not None:
            raise ConfigError("a range of merges is for one run; share that run's folder, or leave the range out")
        from workbench.views.sharing.sweep_file import sweep_file

        return sweep_file(source, note)

    tape = load_source(source)
    if not isinstance(tape, xr.DataTree):
        raise ConfigError("this table is not a study: it has no seed; give a tape, a run folder or a sweep")
    folder = folder_of(tape)
    name = folder.name if folder else tape.name or "run"
    return run_file(tape, name, merges=merges, note=note)


def _is_sweep(source: Any) -> bool:
    """Return whether a source stands for several runs: their Dataset or its file, a list, or a folder of runs."""
    if isinstance(source, xr.Dataset):
        return RUN in source or SEED in source.dims
    if is_saved(source):
        return True
    if not isinstance(source, str | PathLike):
        return is_list(source)
    folder = Path(source)
    if not folder.is_dir() or _is_run_folder(folder):
        return False
    return any(map(_is_run_folder, folder.iterdir()))


def _is_run_folder(folder: Path) -> bool:
    return (folder / "config.toml").is_file()


def _prepare_output(out: str | PathLike[str], force: bool) -> AtomicOutput:
    """Return the output for a path that ends in .html or .zip. ``force`` allows it to replace a file."""
    path = local_path(out, "--out")
    if path.suffix.lower() not in (".html", ".zip"):
        raise ConfigError(f"--out {path} does not end in .html or .zip; type {path.parent / (path.stem or 'run')}.html")
    return AtomicOutput(path, folder=False, force=force)
