"""The tensors of a custom model: their kinds, layers and dtypes, and which of them are frozen."""

from __future__ import annotations

import glob
from collections.abc import Collection, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any

import jax

from workbench.algorithms.fragments import NO_LAYER, STATISTIC, TensorSpec
from workbench.models.adapters import ModelAdapter
from workbench.models.freezing import select_frozen, split_patterns, summarise_names
from workbench.models.recognition import KINDS, LAYER, kind_of, layer_of
from workbench.models.refusals import ModelProblems, model_refusal

FROZEN_DTYPES = ("float32", "bfloat16", "float16", "int32", "uint32", "int16", "uint16", "int8", "uint8", "bool")
"""The dtypes that a frozen tensor may have, and keeps."""


def read_tensors(
    adapter: ModelAdapter, kinds: Mapping[str, str], layers: str, recognise: bool, problems: ModelProblems
) -> tuple[TensorSpec, ...]:
    """Return all tensors that a model's ``init`` gives, sorted by name.

    Parameters
    ----------
    adapter
        The model.
    kinds, layers
        What its author has declared, as in `workbench.models.custom.Model`.
    recognise
        Whether other kinds and layers are recognised by their names.
    problems
        Gets the declarations that fit no tensor, and the tensors without elements.
    """
    shapes = dict(sorted(jax.eval_shape(adapter.init, jax.random.key(0)).items()))
    known_kinds = _declared_kinds(adapter, shapes, kinds, problems)
    tensors = []
    for name, leaf in shapes.items():
        if recognise:
            layer = layer_of(name, layers or LAYER)
            guessed_kind = kind_of(name, leaf.ndim, layer)
        else:
            layer = NO_LAYER
            guessed_kind = kind_of("", leaf.ndim, layer)
        kind = known_kinds.get(name, guessed_kind)
        tensors.append(TensorSpec(name=name, shape=tuple(leaf.shape), dtype=str(leaf.dtype), kind=kind, layer=layer))
    if layers and all(tensor.layer == NO_LAYER for tensor in tensors):
        problems.add(f"layers = {layers!r} matches none of {', '.join(shapes):.300}")
    if empty := [tensor.name for tensor in tensors if not tensor.size]:
        problems.add(f"there are tensors without elements ({summarise_names(empty)}); leave them out, or use None")
    return tuple(tensors)


def _declared_kinds(
    adapter: ModelAdapter, names: Collection[str], kind_by_glob: Mapping[str, str], problems: ModelProblems
) -> dict[str, str]:
    """Return the kinds that the model or its author states, by name."""
    kinds = {name: about["kind"] for name, about in adapter.metadata.items() if "kind" in about}
    kinds |= dict.fromkeys(adapter.variables, STATISTIC)
    for pattern, kind in kind_by_glob.items():
        matches = [name for name in names if fnmatchcase(name, pattern) and kinds.get(name) != STATISTIC]
        if matches and kind in KINDS:
            kinds |= dict.fromkeys(matches, kind)
        else:
            allowed = f"{', '.join(KINDS)} for a glob of {', '.join(names):.300}"
            problems.add(f"kinds has {pattern!r}: {kind!r}; allowed: {allowed}")
    return kinds


def select_frozen_names(
    adapter: ModelAdapter, tensors: Sequence[TensorSpec], declared: Any, setting: str
) -> frozenset[str]:
    """Return the names of the tensors that a user has frozen; `ConfigError` for a glob or a filter that fits none.

    Parameters
    ----------
    adapter, tensors
        The model, and its `read_tensors`.
    declared
        `workbench.models.custom.Model.frozen`.
    setting
        The globs of ``model.frozen``, which are applied after it.
    """
    entries = declared or ()
    if not isinstance(entries, list | tuple | set | frozenset):
        entries = [entries]
    patterns: list[str] = []
    for entry in entries:
        if isinstance(entry, str):
            patterns += split_patterns(entry)
        else:
            patterns += map(glob.escape, _filter_params(adapter, entry))
    patterns += split_patterns(setting)
    return frozenset(tensor.name for tensor in select_frozen(tensors, patterns))


def _filter_params(adapter: ModelAdapter, nnx_filter: Any) -> list[str]:
    if adapter.filter_params is None:
        raise model_refusal(f"frozen has {nnx_filter!r:.80}, but only an NNX module takes a filter; give globs")
    names = adapter.filter_params(nnx_filter)
    if not names:
        raise model_refusal(
            f"frozen has the filter {nnx_filter!r:.80}, which selects no nnx.Param; to freeze other variables, give "
            "globs of their names"
        )
    return names


def check_dtypes(tensors: Sequence[TensorSpec], untrained: Collection[str], problems: ModelProblems) -> None:
    """Add a problem for each dtype that its tensors cannot have; ``untrained`` names frozen tensors and variables."""
    names_by_dtype: dict[str, list[str]] = {}
    for tensor in tensors:
        may_keep_dtype = tensor.name in untrained and tensor.dtype in FROZEN_DTYPES
        if tensor.dtype != "float32" and not may_keep_dtype:
            names_by_dtype.setdefault(tensor.dtype, []).append(tensor.name)
    for dtype, names in names_by_dtype.items():
        advice = "make them float32"
        if dtype in FROZEN_DTYPES:
            advice += ", or freeze them with wb.Model(…, frozen=…)"
        if dtype == "bfloat16":
            advice += "; model.dtype=bf16 computes in bfloat16 with float32 params"
        problems.add(f"there are params of {dtype} ({summarise_names(names)}); {advice}")
