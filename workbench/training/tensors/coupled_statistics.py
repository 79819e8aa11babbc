"""Statistics that a custom model's step combines, and that must therefore be merged at the same moment.

An EMA codebook divides a sum by a count. If only the sum has been merged, a learner that never chose a code divides the
others' sum by its own count of nearly 0.
"""

from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache

import jax

from workbench.algorithms.fragments import STATISTIC, Fragmentation, TensorSpec, fragment_model
from workbench.algorithms.logged.collector import LogCollector
from workbench.config import RunConfig
from workbench.models.building import measured_loss
from workbench.models.custom import STATISTICS, custom_model
from workbench.models.dataflow import ancestors, trace
from workbench.training.tensors.written_tensors import step_arguments

type TensorGroups = tuple[tuple[str, ...], ...]
"""Disjoint groups of at least two tensor names, all sorted."""


@lru_cache(maxsize=16)
def find_coupled_statistics(config: RunConfig, tensors: tuple[TensorSpec, ...]) -> TensorGroups:
    """Return the statistics among some tensors from which a step computes its loss, or one another's new values.

    The mean and the variance of a BatchNorm are in no group, since a step only updates each from itself.
    """
    statistics = {spec.name: jax.ShapeDtypeStruct(spec.shape, spec.dtype) for spec in tensors if spec.kind == STATISTIC}
    if len(statistics) < 2:
        return ()

    shapes, batch, key = step_arguments(config, custom_model(config.model))
    with LogCollector():  # drops what the model logs
        (inputs, _, _), (loss, metrics) = trace(measured_loss(config.model), shapes | statistics, batch, key)

    def sources_of(output: object) -> set[str]:
        nodes = set(ancestors(output))
        return {name for name in statistics if inputs[name] in nodes}

    combinations = [sources_of(loss)]
    for name, new_value in metrics.get(STATISTICS, {}).items():
        if name in statistics:
            combinations.append({name, *sources_of(new_value)})
    return _join_overlapping(combinations)


def _join_overlapping(combinations: Iterable[Collection[str]]) -> TensorGroups:
    """Return the connected components of some sets of names.

    >>> _join_overlapping([{"a", "b"}, {"c", "d"}, {"e"}, {"b", "c"}])
    (('a', 'b', 'c', 'd'),)
    """
    groups: list[set[str]] = []
    for names in combinations:
        overlapping = [group for group in groups if not group.isdisjoint(names)]
        groups = [group for group in groups if group.isdisjoint(names)]
        groups.append(set(names).union(*overlapping))
    return tuple(sorted(tuple(sorted(group)) for group in groups if len(group) > 1))


def fragment_with_groups(
    tensors: Sequence[TensorSpec], groups: TensorGroups, fragments: int, rule: str
) -> Fragmentation:
    """Return `fragment_model`, in which each group counts as one tensor, with the name and the layer of its first."""
    units = {spec.name: spec for spec in tensors}
    unit_names = {name: name for name in units}
    for group in groups:
        members = [units.pop(name) for name in group]
        size = sum(spec.size for spec in members)
        units[group[0]] = members[0]._replace(shape=(size,))
        unit_names |= dict.fromkeys(group, group[0])

    fragment_by_unit = _fragments_by_name(fragment_model(units.values(), fragments, rule))
    specs = tuple(sorted(tensors))
    assignment = tuple(fragment_by_unit[unit_names[spec.name]] for spec in specs)
    return Fragmentation(tensors=specs, assignment=assignment, fragments=fragments)


def find_split_groups(fragmentation: Fragmentation, groups: TensorGroups) -> TensorGroups:
    """Return the groups whose tensors lie in several fragments."""
    fragment_by_name = _fragments_by_name(fragmentation)
    return tuple(group for group in groups if len({fragment_by_name[name] for name in group}) > 1)


def _fragments_by_name(fragmentation: Fragmentation) -> dict[str, int]:
    names = [spec.name for spec in fragmentation.tensors]
    return dict(zip(names, fragmentation.assignment, strict=True))
