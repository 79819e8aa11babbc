"""The maps and trends that come with the package."""

from contextlib import suppress
from pathlib import Path

import h5netcdf
import xarray as xr

from workbench.analysis.run_sets.dataset import open_runs
from workbench.analysis.run_sets.rules_of_thumb import RULES_OF_THUMB
from workbench.errors import ConfigError

MAPS = Path(__file__).parents[2] / "examples" / "maps"


def list_maps() -> dict[str, Path]:
    """Return the file of each map and trend by its name, in the order of their rules of thumb."""
    files = {file.stem: file for file in sorted(MAPS.glob("*.nc"))}
    return {name: files[name] for name in (*RULES_OF_THUMB, *files) if name in files}


def read_question(file: Path) -> str:
    """Return a map's question without loading its variables, or its name if the file is damaged."""
    with suppress(OSError, KeyError), h5netcdf.File(file, "r") as netcdf:
        return str(netcdf.attrs["question"])
    return file.stem


def example_map(name: str) -> xr.Dataset:
    """Open a stored map of the regimes in which a choice matters, or a trend; nothing is trained or downloaded.

    Parameters
    ----------
    name : str
        The maps are ``grace``, ``merge`` and ``staleness``. The trends are ``learners`` and ``size``: the gap to data
        parallel over the number of learners, and over the model's size.

    Returns
    -------
    xarray.Dataset
        As from `workbench.open_runs`. Its dimensions are the choice, whose first value is the reference, the regime
        or the axis, and ``seed``. ``wb.views.regime_map`` draws a map, and ``wb.views.trend`` a trend. The attributes
        ``advice``, ``evidence`` and ``limits`` state the rule of thumb that the whole study supports.

    Raises
    ------
    ConfigError
        There is no map or trend of that name.

    Examples
    --------
    >>> import workbench as wb
    >>> study = wb.example_map("grace")
    >>> dict(study["val_loss"].sizes)
    {'grace_window': 3, 'stragglers': 5, 'seed': 10}
    >>> print(study.attrs["advice"])
    If the quorum leaves most learners out, use a window that covers a step of the slowest.
    """
    files = list_maps()
    if str(name) not in files:
        raise ConfigError(f"there is no map or trend {name!r:.60}; allowed: {', '.join(files) or 'none'}")
    rule = RULES_OF_THUMB.get(name)
    return open_runs(files[name]).assign_attrs(rule._asdict() if rule else {})
