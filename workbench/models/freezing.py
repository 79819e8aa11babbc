"""Selection of frozen tensors by patterns on their names (``model.frozen``)."""

import fnmatch
import re
from collections.abc import Iterable, Sequence

from workbench.algorithms.fragments import STATISTIC, TensorSpec
from workbench.errors import ConfigError

KEY = "model.frozen"
NAMES_SHOWN_MAX = 40
_PATTERN = re.compile(r"(?:\[[^\]]*\]|[^,\s])+")


def split_patterns(patterns: str | Iterable[str]) -> tuple[str, ...]:
    """Return the globs in a text, or in several; commas and spaces separate them.

    >>> split_patterns("embedding, layers.[0,1].* !*.bias")
    ('embedding', 'layers.[0,1].*', '!*.bias')
    """
    return tuple(_PATTERN.findall(patterns if isinstance(patterns, str) else ",".join(patterns)))


def select_frozen(tensors: Sequence[TensorSpec], patterns: Sequence[str], written: str = "") -> tuple[TensorSpec, ...]:
    """Return the tensors that globs freeze. ``!GLOB`` thaws, and the last glob that matches a name decides.

    ``written`` is what a refusal quotes, if the user has written something else than the globs.

    Raises
    ------
    ConfigError
        A glob matches no tensor, or all globs together freeze nothing or every parameter.
    """
    names = [tensor.name for tensor in tensors]
    check_globs(names, patterns)
    frozen: set[str] = set()
    for pattern in patterns:
        matches = set(fnmatch.filter(names, pattern.removeprefix("!")))
        if pattern.startswith("!"):
            frozen -= matches
        else:
            frozen |= matches
    text = written or repr(",".join(patterns))
    if patterns and not frozen:
        raise _refusal(f"{text:.200} freezes nothing (to freeze all but GLOB, write *,!GLOB)", names)
    if patterns and all(tensor.name in frozen or tensor.kind == STATISTIC for tensor in tensors):
        raise _refusal(f"{text:.200} freezes every parameter", names)
    return tuple(tensor for tensor in tensors if tensor.name in frozen)


def check_globs(names: Sequence[str], patterns: Sequence[str]) -> None:
    """Raise `ConfigError` for the globs that match none of the names."""
    unmatched = [f"{pattern!r:.80}" for pattern in patterns if not fnmatch.filter(names, pattern.removeprefix("!"))]
    if unmatched:
        raise _refusal(f"{' and '.join(unmatched)} {'match' if unmatched[1:] else 'matches'} no tensor", names)


def _refusal(problem: str, names: Sequence[str]) -> ConfigError:
    return ConfigError(f"{KEY}: {problem}; allowed: globs of {summarise_names(names)}", code="conflict", key=KEY)


def summarise_names(names: Iterable[str]) -> str:
    """Return tensor names for a message, with one glob for those that differ only in a number.

    >>> summarise_names(["embedding", "layers.0.up", "layers.1.up", "layers.1.gate"])
    'embedding, layers.*.up, layers.1.gate'
    """
    groups: dict[str, list[str]] = {}
    for name in names:
        groups.setdefault(re.sub(r"(?<![^._])\d+(?![^.])", "*", name), []).append(name)
    entries = [glob if len(members) > 1 else members[0] for glob, members in groups.items()]
    hidden = len(entries) - NAMES_SHOWN_MAX
    return ", ".join(entries[:NAMES_SHOWN_MAX]) + (f" and {hidden} more" if hidden > 0 else "")
