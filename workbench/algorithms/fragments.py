"""Fragments of a model: the assignment of its tensors to the P rounds of a period, and the step at which each is due.

Fragmentation rules only assign tensors. Order and layout are the same for all: tensors are sorted by name, and those of
a fragment form one flat float32 vector.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Any, NamedTuple

from workbench.algorithms.row_blocks import block_name
from workbench.errors import ConfigError

STATISTIC = "statistic"
"""Kind of a tensor that has no gradient, such as a running mean of BatchNorm."""
SPLIT_SIZE_MIN = 1 << 20
"""Elements below which an embedding or head is never split."""


class TensorSpec(NamedTuple):
    """One parameter tensor of the model, with a name of its own.

    The dtype is numpy's name of the type, ``kind`` is embedding, head, matrix, vector or statistic, and ``layer`` the
    number of its block, from 0; -1 for none.
    """

    name: str
    shape: tuple[int, ...]
    dtype: str
    kind: str
    layer: int = -1

    @property
    def size(self) -> int:
        return math.prod(self.shape)


class FragmentLayout(NamedTuple):
    """Places of a fragment's tensors in its flat vector, by name: tensor i is ``flat[offsets[i]:offsets[i + 1]]``."""

    names: tuple[str, ...]
    shapes: tuple[tuple[int, ...], ...]
    kinds: tuple[str, ...]
    offsets: tuple[int, ...]
    size: int
    layers: tuple[int, ...] = ()


class Fragmentation(NamedTuple):
    """A model's tensors, sorted by name, and the fragment of each, 0 to P - 1; none is empty."""

    tensors: tuple[TensorSpec, ...]
    assignment: tuple[int, ...]
    fragments: int

    def members(self, p: int) -> tuple[TensorSpec, ...]:
        return tuple(t for t, q in zip(self.tensors, self.assignment, strict=True) if q == p)

    def layout(self, p: int) -> FragmentLayout:
        """Return the place of each tensor in the flat vector of fragment ``p``."""
        members = self.members(p)
        offsets = [0]
        for member in members:
            offsets.append(offsets[-1] + member.size)
        return FragmentLayout(
            names=tuple(t.name for t in members),
            shapes=tuple(t.shape for t in members),
            kinds=tuple(t.kind for t in members),
            offsets=tuple(offsets),
            size=offsets[-1],
            layers=tuple(t.layer for t in members),
        )

    def layouts(self) -> list[FragmentLayout]:
        return [self.layout(p) for p in range(self.fragments)]

    @property
    def sizes(self) -> tuple[int, ...]:
        """Elements of each fragment, shape (fragment,)."""
        totals = [0] * self.fragments
        for spec, p in zip(self.tensors, self.assignment, strict=True):
            totals[p] += spec.size
        return tuple(totals)


def from_manifest(manifest: Mapping[str, Any], fragments: int) -> Fragmentation:
    """Return the fragmentation that the manifest in a run's header describes."""
    entries = sorted(manifest.items())
    specs = tuple(
        TensorSpec(name, tuple(entry["shape"]), entry["dtype"], entry["kind"], entry.get("layer", -1))
        for name, entry in entries
    )
    return Fragmentation(specs, tuple(entry["fragment"] for _, entry in entries), fragments)


def split_tables(tensors: Sequence[TensorSpec], fragments: int) -> list[TensorSpec]:
    """Replace each embedding or head that is larger than an equal fragment by blocks of rows that are not."""
    share = math.ceil(sum(spec.size for spec in tensors) / fragments)
    specs = []
    for spec in tensors:
        if spec.kind not in ("embedding", "head") or spec.size <= max(share, SPLIT_SIZE_MIN):
            specs.append(spec)
            continue
        rows, *columns = spec.shape
        block_rows = max(1, share // math.prod(columns))
        for start, stop in pairwise([*range(0, rows, block_rows), rows]):
            specs.append(spec._replace(name=block_name(spec.name, start, stop, rows), shape=(stop - start, *columns)))
    return specs


def balanced(tensors: tuple[TensorSpec, ...], fragments: int) -> tuple[int, ...]:
    """Assign tensors by descending size, each to the smallest fragment, for the lowest peak on the link.

    Equal tensors are taken by name, and of equal fragments the lowest. The largest fragment is at most 4/3 - 1/(3 P)
    times the optimum (Graham 1969, longest processing time first). This is the rule of arXiv 2604.21428.
    """
    order = sorted(range(len(tensors)), key=lambda i: (-tensors[i].size, tensors[i].name))
    loads = [0] * fragments
    assignment = [0] * len(tensors)
    for i in order:
        p = loads.index(min(loads))
        assignment[i] = p
        loads[p] += tensors[i].size
    return tuple(assignment)


def layer(tensors: tuple[TensorSpec, ...], fragments: int) -> tuple[int, ...]:
    """Assign whole layers, neighbours together; sizes may differ much.

    The units are the embeddings, then the layers, then every other tensor outside the layers by name. Unit i of U goes
    to fragment floor(i P / U). P above U is refused, since a layer is never split.
    """
    units = [layer_sort_key(spec) for spec in tensors]
    order = sorted(set(units))
    if fragments > len(order):
        raise ConfigError(
            f"fragments = {fragments} is more than the {len(order)} layers and outside tensors that fragmentation = "
            f"'layer' keeps whole; allowed: 1 to {len(order)}, or fragmentation = 'balanced'"
        )
    rank = {unit: i for i, unit in enumerate(order)}
    return tuple(rank[unit] * fragments // len(order) for unit in units)


def layer_sort_key(spec: TensorSpec) -> tuple[int, int, str]:
    """Return the sort key of a tensor's unit: (before, in or after the layers; layer; name)."""
    if spec.layer >= 0:
        return (1, spec.layer, "")
    return (0 if spec.kind == "embedding" else 2, -1, spec.name)


def tensor(tensors: tuple[TensorSpec, ...], fragments: int) -> tuple[int, ...]:
    """Assign tensor i, in order of name, to fragment i mod P; sizes may differ much."""
    return tuple(i % fragments for i in range(len(tensors)))


def strided(tensors: tuple[TensorSpec, ...], fragments: int) -> tuple[int, ...]:
    """Assign layer i to fragment i mod P (arXiv 2501.18512); tensors outside the layers continue the count by name."""
    count = max((spec.layer for spec in tensors), default=-1) + 1
    outside = {spec.name: count + i for i, spec in enumerate(spec for spec in tensors if spec.layer < 0)}
    return tuple((spec.layer if spec.layer >= 0 else outside[spec.name]) % fragments for spec in tensors)


FragmentationRule = Callable[[tuple[TensorSpec, ...], int], tuple[int, ...]]
"""Function from the tensors, sorted by name, and P to the fragment of each tensor."""

FRAGMENTATIONS: dict[str, FragmentationRule] = {
    "balanced": balanced,
    "layer": layer,
    "tensor": tensor,
    "strided": strided,
}
"""Fragmentation rules by their names in configuration and tape."""


def fragment_model(tensors: Iterable[TensorSpec], fragments: int, rule: str) -> Fragmentation:
    """Cut a model into P fragments by a rule of `FRAGMENTATIONS`; the tensors may come in any order.

    Each fragment needs a tensor. (``layer`` and ``strided`` never split layers, so they need as many layers and outside
    tensors as fragments.)
    """
    ordered = tuple(sorted(tensors, key=lambda spec: spec.name))
    if rule not in FRAGMENTATIONS:
        raise ConfigError(f"fragmentation = {rule!r} is unknown; allowed: {', '.join(FRAGMENTATIONS)}")
    for before, after in pairwise(ordered):
        if before.name == after.name:
            raise ConfigError(f"two tensors are named {after.name!r}; expected a name of its own for each")
    if not 1 <= fragments <= len(ordered):
        raise ConfigError(
            f"fragments = {fragments} cannot be cut from {len(ordered)} tensors; allowed: 1 to {len(ordered)} "
            f"(try --set fragments={max(len(ordered), 1)})"
        )
    result = Fragmentation(ordered, FRAGMENTATIONS[rule](ordered, fragments), fragments)
    empty = sorted(set(range(fragments)) - set(result.assignment))
    if empty:
        raise ConfigError(
            f"fragmentation = {rule!r} leaves {len(empty)} of {fragments} fragments empty (first: {empty[0]}); "
            "expected a tensor in each; try fragmentation = 'balanced', or fewer fragments"
        )
    return result


def offsets(fragments: int, period: int, shift: int = 0) -> tuple[int, ...]:
    """Return distinct offsets t_p = floor(p H / P) of P fragments within the period of H steps, ascending from 0 to H -
    1.

    P is at most H: one fragment at most is due at a step. ``shift``, below H / P, is added to each.

    Examples
    --------
    >>> offsets(3, 12)
    (0, 4, 8)
    """
    if not 1 <= fragments <= period:
        raise ConfigError(
            f"fragments = {fragments} with sync_interval = {period} is not possible; allowed: 1 to {max(period, 1)} "
            "fragments, since one fragment at most is due at a step"
        )
    return tuple(p * period // fragments + shift for p in range(fragments))


def due_fragment(step: int, offsets: Sequence[int], period: int) -> int:
    """Return the fragment due at global step ``step``: the p with step mod H = t_p, or -1 for none.

    Examples
    --------
    >>> [due_fragment(t, (0, 2), 4) for t in range(5)]
    [0, -1, 1, -1, 0]
    """
    phase = step % period
    for p, offset in enumerate(offsets):
        if offset == phase:
            return p
    return -1


def next_due(step: int, offsets: Sequence[int], period: int) -> int:
    """Return the first global step after ``step`` at which a fragment is due.

    Examples
    --------
    >>> next_due(0, (0, 2), 4), next_due(2, (0, 2), 4)
    (2, 4)
    """
    phase = step % period
    return step + min((offset - phase - 1) % period + 1 for offset in offsets)
