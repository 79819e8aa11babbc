"""Conversion between tensors by name and the flat vectors of fragments."""

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any

import numpy as np

from workbench.algorithms.fragments import Fragmentation, FragmentLayout, from_manifest
from workbench.algorithms.row_blocks import join_blocks


def flatten(tensors: Mapping[str, Any], layout: FragmentLayout) -> np.ndarray:
    """Copy a fragment's tensors end to end into a new vector, float32 (size,); other tensors are ignored."""
    flat = np.empty(layout.size, np.float32)
    for name, (begin, end) in zip(layout.names, pairwise(layout.offsets), strict=True):
        flat[begin:end] = np.asarray(tensors[name]).reshape(-1)
    return flat


def unflatten(flat: np.ndarray, layout: FragmentLayout) -> dict[str, np.ndarray]:
    """Return the tensors of a flat fragment (size,) as views; `ValueError` for another size or dtype."""
    if flat.shape != (layout.size,) or flat.dtype != np.float32:
        raise ValueError(
            f"a fragment of shape {flat.shape} and type {flat.dtype} came; expected ({layout.size},) and float32"
        )

    tensors = {}
    for name, shape, (begin, end) in zip(layout.names, layout.shapes, pairwise(layout.offsets), strict=True):
        tensors[name] = flat[begin:end].reshape(shape)
    return tensors


def tensors_by_name(fragmentation: Fragmentation, flats: Sequence[np.ndarray]) -> dict[str, np.ndarray]:
    """Return the model's tensors, sorted by name, given the flat vector (size,) of each fragment.

    They are views of the vectors, except for a tensor that has to be joined from blocks of rows.
    """
    tensors: dict[str, np.ndarray] = {}
    for fragment, flat in enumerate(flats):
        tensors |= unflatten(flat, fragmentation.layout(fragment))
    return join_blocks(tensors, np.concatenate)


def assemble(flats: Sequence[np.ndarray], manifest: Mapping[str, Any]) -> dict[str, np.ndarray]:
    """Return a run's tensors by name, given the flat vector (size,) of each fragment and the manifest in its header."""
    fragmentation = from_manifest(manifest, fragments=len(flats))
    return tensors_by_name(fragmentation, flats)


def add_frozen_tensors(tensors: Mapping[str, np.ndarray], frozen: Mapping[str, np.ndarray]) -> dict[str, np.ndarray]:
    """Return the whole model as a new dict, sorted by name: the tensors of the fragments and the frozen ones."""
    all_tensors = {**tensors, **frozen}
    return dict(sorted(all_tensors.items()))
