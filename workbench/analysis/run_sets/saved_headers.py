"""Names and shapes of the arrays in a NetCDF file or a Zarr store, read without any of their values.

`xarray.open_dataset` cannot do this: it loads index coordinates, and texts of variable length, while it opens a file.
"""

import json
import math
import os
import traceback
from pathlib import Path
from typing import Any, NamedTuple

from workbench.errors import ConfigError
from workbench.utils.files import read_head, read_small

NETCDF_ENGINES = {b"\x89HD": "h5netcdf", b"CDF": "scipy"}
"""Engine of xarray by the first bytes of a file."""


class ArrayHeader(NamedTuple):
    """The length of each dimension of an array, without that along which a text's characters are stored."""

    sizes: dict[str, int]

    @property
    def size(self) -> int:
        return math.prod(self.sizes.values())


def find_engine(path: Path) -> str | None:
    """Return the engine of xarray that reads a NetCDF file; None for anything else."""
    if not os.path.isfile(path) or not os.access(path, os.R_OK):
        return None
    return NETCDF_ENGINES.get(read_head(path)[:3])


def read_headers(path: Path) -> dict[str, ArrayHeader]:
    """Return the arrays of the root group by name.

    Raises ConfigError for a pickled array, and the errors of its library for a damaged file.
    """
    if path.is_dir():
        files = (*path.glob("*/.zarray"), *path.glob("*/zarr.json"))
        return {file.parent.name: _read_zarr_header(file) for file in files}

    if find_engine(path) == "h5netcdf":
        import h5netcdf

        with h5netcdf.File(path, "r", phony_dims="sort") as file:
            return {name: _describe_netcdf_array(array) for name, array in file.variables.items()}

    from scipy.io import netcdf_file

    # If its constructor fails on a damaged file, scipy leaves the file open, and warns when that is collected.
    with netcdf_file.__new__(netcdf_file) as file:
        try:
            file.__init__(path, mmap=True)  # without the memory map it reads all values
        except Exception as error:
            traceback.clear_frames(error.__traceback__)  # their arrays would keep the memory map open
            raise
        return {name: _describe_netcdf_array(array) for name, array in file.variables.items()}


def _describe_netcdf_array(array: Any) -> ArrayHeader:
    sizes = dict(zip(array.dimensions, array.shape, strict=True))
    dtype = array.dtype if hasattr(array, "dtype") else array.data.dtype  # of h5netcdf, of scipy
    if dtype == "S1" and sizes:
        sizes.popitem()
    return ArrayHeader(sizes)


def _read_zarr_header(file: Path) -> ArrayHeader:
    """Return the header in a ``zarr.json`` or a ``.zarray``; refuse an array whose codec would execute its chunks."""
    metadata = json.loads(read_small(file))
    codecs = [metadata.get(key) for key in ("filters", "compressor", "codecs")]
    if "pickle" in json.dumps(codecs).lower():
        raise ConfigError(f"{file.parent} is pickled, and reading it could execute code", code="untrusted")

    shape = metadata.get("shape", ())  # a group has none
    names = metadata.get("dimension_names")
    attributes_file = file.with_name(".zattrs")  # of Zarr's second format
    if attributes_file.is_file():
        names = json.loads(read_small(attributes_file)).get("_ARRAY_DIMENSIONS")
    names = names or [None] * len(shape)
    return ArrayHeader({name or f"dim_{axis}": int(shape[axis]) for axis, name in enumerate(names)})
