"""The Dataset of a study in a NetCDF file or a Zarr store, as xarray has written it. Reading executes no code."""

import os
from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from typing import Any

import xarray as xr

from workbench.analysis.run_sets.curves import CURVES, TARGET
from workbench.analysis.run_sets.figures import RUN_RECORD, TEXTS
from workbench.analysis.run_sets.grid import RUN, SEED
from workbench.analysis.run_sets.released_studies import update_study
from workbench.analysis.run_sets.saved_headers import ArrayHeader, find_engine, read_headers
from workbench.errors import ConfigError
from workbench.utils.files import read_head
from workbench.utils.limits import RUNS_MAX

NETCDF_SUFFIXES = (".nc", ".nc4", ".netcdf", ".cdf", ".h5")
ZARR_ROOTS = ("zarr.json", ".zgroup")
SHOWN = ("val_loss", "outcome", "failure")
"""Variables without which no page can show a study."""
JUDGED_NUMBERS = ("tokens", "time", "merged_share")
_OPTIONAL_TEXTS = (RUN, "failure", "incomparable", "skipped_merges")  # the last is in no study from before 0.22
JUDGED = (*JUDGED_NUMBERS, *(name for name in TEXTS if name not in _OPTIONAL_TEXTS))
"""Variables from which a verdict takes caveats and costs."""
NAMING = (RUN_RECORD, "val_loss", "outcome")
"""Variables by which a study is told from other data."""
NAMES_HEAD_BYTES = 1 << 20
"""Beginning of a damaged file that is searched for their names [bytes]."""
RECOGNISED_KEPT = 4096
SAVED_RUNS_MAX = 10 * RUNS_MAX
"""Most runs of a saved Dataset, which may join several sweeps."""
SMALL_ARRAY_MAX = 100_000
"""Most values of an array that is loaded although no verdict or page reads it."""
EXPECTED = "save the whole result of wb.sweep or wb.open_runs"


def is_saved(source: Any) -> bool:
    """Return whether a source is the path of a NetCDF file or a Zarr store, whatever these hold."""
    if not isinstance(source, str | os.PathLike):
        return False
    path = Path(os.path.expanduser(source))
    if os.path.isdir(path):
        return any(os.path.isfile(path / name) for name in ZARR_ROOTS)
    return path.suffix in NETCDF_SUFFIXES or find_engine(path) is not None


def is_saved_study(path: Path) -> bool:
    """Return whether a NetCDF file or a Zarr store has the names of a study, even if it is damaged. Reads no values."""
    if path.is_dir():
        return _has_names_of_study([name for name in NAMING if os.path.isdir(path / name)])
    try:
        status = path.stat()
        return _is_netcdf_study(path, status.st_mtime_ns, status.st_size)
    except OSError:  # deleted meanwhile
        return False


@lru_cache(RECOGNISED_KEPT)
def _is_netcdf_study(path: Path, changed_ns: int, size: int) -> bool:
    if find_engine(path) is None:
        return False
    try:
        return _has_names_of_study(read_headers(path))
    except Exception:  # each library has its own errors for a damaged file, whose beginning may still have the names
        head = read_head(path, NAMES_HEAD_BYTES)
        return _has_names_of_study([name for name in NAMING if name.encode() in head])


def _has_names_of_study(names: Collection[str]) -> bool:
    """Return whether variables are those of a study; other programs store a ``val_loss`` too."""
    return RUN_RECORD in names or ("val_loss" in names and "outcome" in names)


def load_study(location: str | os.PathLike[str], subject: str, is_whole: bool = True) -> xr.Dataset:
    """Return a saved Dataset that meets `require_study`. No values are read unless it has the variables of one.

    Parameters
    ----------
    location : str or path
        A NetCDF file or a Zarr store.
    subject : str
        Its name in errors.
    is_whole : bool
        Whether to load large arrays too that its author has added, and that no page or verdict reads.
    """
    path = Path(location).expanduser()
    headers = _read_checked_headers(path, subject, SHOWN)
    runs = _load(path, left_out=[] if is_whole else _list_large_arrays(headers, "val_loss"))
    require_study(runs, subject)
    return runs


def load_saved(location: str | os.PathLike[str], variable: str = "val_loss") -> xr.Dataset:
    """Return a saved Dataset for a verdict or a figure of one ``variable``, without large arrays that these ignore.

    Raises ConfigError before any values are read: it has no seeds, or neither that variable nor a validation loss.
    """
    path = Path(location).expanduser()
    headers = _read_checked_headers(path, str(path), ())
    per_run = "val_loss" if "val_loss" in headers else variable
    if per_run not in headers:
        per_run = "outcome"  # a logged value is asked for by another name than that of its variable
    if per_run not in headers:
        allowed = ", ".join(name for name, header in headers.items() if name not in header.sizes)
        raise ConfigError(f"{path} has no {variable!r}; allowed: {allowed:.600}", code="no_study", key=variable)
    _refuse_too_many_runs(headers, [per_run], str(path))

    asked_for = {variable, *headers[variable].sizes} if variable in headers else set()  # with its coordinates
    runs = _load(path, left_out=[name for name in _list_large_arrays(headers, per_run) if name not in asked_for])
    require_variables(runs, (), str(path))
    return runs


def _read_checked_headers(path: Path, subject: str, names: Sequence[str]) -> dict[str, ArrayHeader]:
    """Return the arrays of a file. Raises ConfigError: it lacks seeds, or one value of these variables for each run."""
    if not path.is_dir() and find_engine(path) is None:
        problem = "is no NetCDF file" if path.exists() else "does not exist"
        raise ConfigError(f"{path} {problem}; {EXPECTED}", code="no_study")
    with _reading(path):
        headers = read_headers(path)

    dims = {dim for header in headers.values() for dim in header.sizes}
    _require_names(headers, names, subject, has_seeds=SEED in dims or SEED in headers or RUN in dims)
    _refuse_too_many_runs(headers, names, subject)
    return headers


def _refuse_too_many_runs(headers: Mapping[str, ArrayHeader], names: Iterable[str], subject: str) -> None:
    for name in names:
        size = headers[name].size
        if size > SAVED_RUNS_MAX:
            allowed = f"one for each run, up to {SAVED_RUNS_MAX:,}"
            text = f"{subject} is no study: {name} has {size:,} values; allowed: {allowed}"
            raise ConfigError(text, code="no_study", key=name)


def _list_large_arrays(headers: Mapping[str, ArrayHeader], per_run: str) -> list[str]:
    """Return the large arrays along other dimensions than a study's; the variable ``per_run`` has those of its runs."""
    axes = [axis for axis in (TARGET, *CURVES) if axis in headers and headers[axis].size <= SMALL_ARRAY_MAX]
    study_dims = {*headers[per_run].sizes, *axes}
    foreign = {name: header for name, header in headers.items() if not header.sizes.keys() <= study_dims}
    return [name for name, header in foreign.items() if header.size > SMALL_ARRAY_MAX]


def _load(path: Path, left_out: Sequence[str]) -> xr.Dataset:
    options: dict[str, Any] = {"engine": find_engine(path)}
    if path.is_dir():
        options = {"engine": "zarr", "consolidated": False}  # only the metadata that was checked
    with _reading(path):
        runs = xr.load_dataset(
            path.absolute(), drop_variables=left_out, decode_times=False, decode_timedelta=False, **options
        )
    return update_study(runs.drop_encoding())


@contextmanager
def _reading(path: Path) -> Iterator[None]:
    try:
        yield
    except ConfigError:
        raise
    except Exception as error:  # each engine and codec has its own errors for a damaged file
        raise ConfigError(f"{path} cannot be read: {error!s:.200}", code="no_study") from error


def _require_names(present: Container[Any], names: Iterable[str], subject: str, has_seeds: bool) -> None:
    lacking = [name for name in dict.fromkeys(names) if name not in present]
    if not has_seeds:
        lacking.insert(0, SEED)
    if lacking:
        text = f"{subject} is no study: it lacks {', '.join(lacking)}; {EXPECTED}"
        raise ConfigError(text, code="no_study", key=lacking[0])


def require_variables(runs: xr.Dataset, names: Iterable[str], subject: str = "this Dataset") -> None:
    """Raise `ConfigError` with the names of what a Dataset lacks: ``seed``, or some of these variables."""
    _require_names(runs, names, subject, has_seeds=SEED in runs.dims or SEED in runs.coords or RUN in runs.dims)
    for name in JUDGED_NUMBERS:
        if name in runs.data_vars and runs[name].dtype.kind in "UST":
            raise ConfigError(f"{subject} is no study: {name} is text, not a number", code="no_study", key=name)


def refuse_repeated_runs(column: xr.DataArray) -> None:
    """Raise `ConfigError` if a run is there twice, as after joining sweeps whose seeds overlap."""
    if SEED not in column.dims or column.get_index(SEED).is_unique:
        return
    if column.to_series().dropna().reset_index().duplicated().any():
        raise ConfigError(
            "some runs are in this Dataset twice, which would make its intervals too narrow; "
            f"use runs.drop_duplicates({SEED!r})",
            code="no_study",
            key=SEED,
        )


def require_study(runs: xr.Dataset, subject: str = "this Dataset") -> None:
    """Raise `ConfigError` unless a Dataset can be shown without its folders. Earlier releases had fewer variables."""
    require_variables(runs, (*SHOWN, *JUDGED) if RUN_RECORD in runs else SHOWN, subject)
    losses = runs["val_loss"]
    settings = [str(dim) for dim in losses.dims if dim not in (SEED, RUN)]
    require_variables(runs, settings, subject)  # their labels
    for name, kinds in zip(SHOWN, ("f", "UOT", "UOT"), strict=True):
        if runs[name].dtype.kind not in kinds or set(runs[name].dims) != set(losses.dims) or not losses.size:
            expected = "number" if kinds == "f" else "text"
            raise ConfigError(
                f"{subject} is no study: {name} has no {expected} for each run", code="no_study", key=name
            )
