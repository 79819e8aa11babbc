"""Variables whose values are computed when they are looked at, and only where they were selected."""

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
import xarray as xr
from xarray.backends import BackendArray
from xarray.core import indexing

from workbench.utils.array_type import Array

type ComputeBlock = Callable[..., Array]
"""Function of the positions along each dimension that returns the values at all their combinations."""


def lazy_variable(sizes: Mapping[str, int], dtype: Any, compute: ComputeBlock, attrs: Mapping[str, Any]) -> xr.Variable:
    """Return a variable with these dimensions that calls ``compute`` for its values."""
    array: Any = indexing.LazilyIndexedArray(_ComputedArray(tuple(sizes.values()), np.dtype(dtype), compute))
    return xr.Variable(tuple(sizes), indexing.MemoryCachedArray(indexing.CopyOnWriteArray(array)), dict(attrs))


class _ComputedArray(BackendArray):
    def __init__(self, shape: tuple[int, ...], dtype: np.dtype[Any], compute: ComputeBlock) -> None:
        self.shape = shape
        self.dtype = dtype
        self._compute = compute

    def __getitem__(self, key: indexing.ExplicitIndexer) -> Any:
        return indexing.explicit_indexing_adapter(key, self.shape, indexing.IndexingSupport.OUTER, self._read)

    def _read(self, key: tuple[Any, ...]) -> Array:
        positions = [np.arange(size)[part] for size, part in zip(self.shape, key, strict=True)]
        block = np.asarray(self._compute(*map(np.atleast_1d, positions)), self.dtype)
        return block.reshape([part.size for part in positions if part.ndim])

    def __deepcopy__(self, memo: dict[int, Any]) -> _ComputedArray:
        return self  # or a copy of one variable would copy the whole tape

    def __reduce__(self) -> tuple[Any, ...]:
        return indexing.NumpyIndexingAdapter, (self._read((slice(None),) * len(self.shape)),)
