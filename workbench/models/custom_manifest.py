"""The tensors of a custom model: their kinds, layers and dtypes, and which of them are frozen."""

import glob
import re
from collections.abc import Collection, Iterator, Mapping, Sequence, Set, ValuesView
from fnmatch import fnmatchcase
from types import EllipsisType
from typing import Any

import jax
import numpy as np
from flax import linen, nnx

from workbench.algorithms.fragments import NO_LAYER, STATISTIC, TensorSpec
from workbench.config.registry import line_about
from workbench.models.adapters import ModelAdapter
from workbench.models.freezing import check_globs, select_frozen, split_patterns, summarise_names
from workbench.models.recognition import KINDS, LAYER, kind_of, layer_of
from workbench.models.refusals import ModelProblems, model_refusal

FROZEN_DTYPES = ("float32", "bfloat16", "float16", "int32", "uint32", "int16", "uint16", "int8", "uint8", "bool")
"""The dtypes that a frozen tensor may have, and keeps."""
FROZEN_FORMS = (
    "globs of tensor names, such as 'trunk.*' or '*,!head.*'; for an NNX module a filter, such as "
    "nnx.Not(nnx.LoRAParam) or a function of (path, param); or a list of these"
)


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
    if layers and not _reads_layers(layers, shapes):
        problems.add(
            f"layers = {layers!r:.80} gives no layers; allowed: a regular expression whose first group is the number "
            r"of the layer, such as r'stage(\d+)'"
        )
        layers = ""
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


def _reads_layers(pattern: Any, names: Collection[str]) -> bool:
    """Return whether a value is a regular expression that gives a number for each name that it matches."""
    try:
        for name in names:
            layer_of(name, pattern)
    except re.error, TypeError, ValueError, IndexError:
        return False
    return True


def _declared_kinds(
    adapter: ModelAdapter, names: Collection[str], kind_by_glob: Mapping[str, str], problems: ModelProblems
) -> dict[str, str]:
    """Return the kinds that the model or its author states, by name."""
    kinds = {name: about["kind"] for name, about in adapter.metadata.items() if "kind" in about}
    kinds |= dict.fromkeys(adapter.variables, STATISTIC)
    if not isinstance(kind_by_glob, Mapping) or not all(isinstance(pattern, str) for pattern in kind_by_glob):
        problems.add("kinds has another form than {GLOB: KIND}; allowed: a dict such as {'lookup.*': 'embedding'}")
        return kinds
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
    problems = ModelProblems()
    patterns: list[str] = []
    written = []
    for entry in [*_frozen_entries(declared), setting]:
        if isinstance(entry, str):
            patterns += split_patterns(entry)
            written += [repr(str(entry))] if entry else []
            continue
        with problems.collecting():
            patterns += map(glob.escape, _filter_params(adapter, entry))
            written.append(_describe_filter(entry))
    with problems.collecting():
        check_globs([tensor.name for tensor in tensors], patterns)
    problems.raise_if_any()
    return frozenset(tensor.name for tensor in select_frozen(tensors, patterns, ", ".join(written)))


def _frozen_entries(declared: Any) -> list[Any]:
    if declared is None or declared is False:
        return []
    if isinstance(declared, np.ndarray):
        return declared.ravel().tolist()
    if isinstance(declared, Sequence | Set | ValuesView | Iterator) and not isinstance(declared, str | bytes):
        return list(declared)
    if isinstance(declared, Mapping) and all(value is True for value in declared.values()):
        return list(declared)  # earlier releases took the keys of any dict, which is right only here
    return [declared]


def _describe_filter(nnx_filter: Any) -> str:
    text = f"the filter {getattr(nnx_filter, '__name__', None) or repr(nnx_filter):.80}"
    if "WithTag(" in repr(nnx_filter):
        text += " (a text in a filter is a tag; for all tensors but GLOB, write frozen='*,!GLOB')"
    return text


def _filter_params(adapter: ModelAdapter, nnx_filter: Any) -> list[str]:
    is_filter = callable(nnx_filter) or isinstance(nnx_filter, bool | EllipsisType | list | tuple)
    if not is_filter or isinstance(nnx_filter, nnx.Module | nnx.Variable | linen.Module):
        raise model_refusal(f"frozen has a value of type {type(nnx_filter).__name__}; allowed: {FROZEN_FORMS}")
    described = _describe_filter(nnx_filter)
    if adapter.filter_params is None:
        raise model_refusal(f"frozen has {described}, but only an NNX module takes a filter; give globs")
    try:
        names = adapter.filter_params(nnx_filter)
    except Exception as error:
        line = f"frozen has {described}, which fails ({line_about(error)}); allowed: {FROZEN_FORMS}"
        raise model_refusal(line) from error
    if not names:
        raise model_refusal(
            f"frozen has {described}, which selects no nnx.Param; to freeze other variables, give globs of their names"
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
