"""Conversion between tensors by name and the flat vectors of fragments."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any

import numpy as np

from workbench.algorithms.fragments import Fragmentation, FragmentLayout, from_manifest
from workbench.algorithms.row_blocks import join_blocks


def flatten(tensors: Mapping[str, Any], layout: FragmentLayout) -> np.ndarray:
    """Return the tensors of a fragment end to end, float32 (size,); more names than the fragment's do no harm."""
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
    spans = zip(layout.names, layout.shapes, pairwise(layout.offsets), strict=True)
    return {name: flat[begin:end].reshape(shape) for name, shape, (begin, end) in spans}


def tensors_by_name(fragmentation: Fragmentation, flats: Sequence[np.ndarray]) -> dict[str, np.ndarray]:
    """Return fragments (size,) as the model's whole tensors, sorted by name."""
    tensors: dict[str, np.ndarray] = {}
    for p, flat in enumerate(flats):
        tensors |= unflatten(flat, fragmentation.layout(p))
    return join_blocks(tensors, np.concatenate)


def assemble(flats: Sequence[np.ndarray], manifest: Mapping[str, Any]) -> dict[str, np.ndarray]:
    """Return a run's fragments (size,) as whole tensors by name, given the manifest in its header."""
    return tensors_by_name(from_manifest(manifest, len(flats)), flats)


def add_frozen_tensors(tensors: Mapping[str, np.ndarray], frozen: Mapping[str, np.ndarray]) -> dict[str, np.ndarray]:
    """Return the whole model, sorted by name: the tensors of the fragments and the frozen ones."""
    return dict(sorted({**tensors, **frozen}.items()))
