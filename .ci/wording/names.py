"""Refuse names that say nothing, words that the field does not use, and too many classes with the same name.

Only names that a file defines count, so a library's names may be used as they are.
"""

import ast
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import PurePosixPath
from typing import NamedTuple

from wording.source import Finding, SourceFile

FILLERS = frozenset({"found", "told", "said", "one"})
"""Words that are refused as a whole name."""

RETIRED_WORDS = {
    "snapshot": "checkpoint",
    "snapshots": "checkpoints",
    "yardstick": "validation_set",
    "yardsticks": "validation_sets",
    "heldout": "validation",
    "strike": "inject",
    "strikes": "injections",
    "striking": "injecting",
    "struck": "injected",
    "keeper": "checkpoint_writer",
    "keepers": "checkpoint_writers",
    "retell": "recompute",
    "retells": "recomputes",
    "retelling": "recomputation",
    "retold": "recomputed",
}
"""The word to use, by word that is refused in any name. Words that also have a plain sense, as "own", are not here."""

KEPT_NAMES = {
    "snapshot snapshots": "key of stored dicts; column of the tape",
    "snapshot_every snapshot_every_s snapshots_kept": "settings",
    "SNAPSHOT_RECORDED SNAPSHOT_COMPLETED SNAPSHOT_ABANDONED": "kinds of record, stored by name",
    "on_snapshot_recorded on_snapshot_abandoned": "called by the name of the kind of record",
    "_snapshot": "called by the name of the control message",
    "heldout": "exported by workbench.datasets",
    "yardstick yardsticks": "fields of the evaluations file and of --json",
}
"""Stored and released names that keep a retired word, with the reason."""
KEPT = frozenset(name for row in KEPT_NAMES for name in row.split())

KEPT_FILLERS = {("workbench/analysis/merge_reasons.py", "said"): "a released field, which reaches --json"}
"""The same for fillers, by file and name."""

REPEATED_CLASS_NAMES_MAX = 10
WORD = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+")
"""One word of a name in snake_case, CamelCase or capitals."""


class ClassDefinition(NamedTuple):
    """Name and place of a class."""

    name: str
    path: str
    line: int


def check(source: SourceFile) -> Iterator[Finding]:
    """Yield a finding for each refused name, where the file first defines it."""
    for name, line in _defined_names(source).items():
        if name.strip("_").lower() in FILLERS and (source.path, name) not in KEPT_FILLERS:
            yield Finding(source.path, line, "filler-name", f"{name!r} says nothing; name it for what it holds or does")
        if name in KEPT:
            continue
        for word in map(str.lower, WORD.findall(name)):
            if word in RETIRED_WORDS:
                message = f"{name!r} has the retired word {word!r}; write {RETIRED_WORDS[word]!r}"
                yield Finding(source.path, line, "retired-word", message)


def classes_of(source: SourceFile) -> list[ClassDefinition]:
    return [
        ClassDefinition(node.name, source.path, node.lineno) for node in source.nodes if isinstance(node, ast.ClassDef)
    ]


def check_repeated(classes: Iterable[ClassDefinition]) -> Iterator[Finding]:
    """Yield a finding for each name of several classes, if there are too many such names."""
    by_name = defaultdict(list)
    for definition in classes:
        by_name[definition.name].append(definition)
    repeated = [definitions for definitions in by_name.values() if len(definitions) > 1]
    if len(repeated) <= REPEATED_CLASS_NAMES_MAX:
        return
    for first, *others in repeated:
        message = (
            f"class {first.name} is also in {', '.join(other.path for other in others)}; {len(repeated)} class names "
            f"are repeated, allowed: {REPEATED_CLASS_NAMES_MAX}; qualify one, as in FaultInjector"
        )
        yield Finding(first.path, first.line, "repeated-class-name", message)


def _defined_names(source: SourceFile) -> dict[str, int]:
    """Return the first line of each name that a file defines, its own included."""
    lines = {PurePosixPath(source.path).stem: 1}
    for node in source.nodes:
        if name := _defined_name(node):
            lines[name] = min(node.lineno, lines.get(name, node.lineno))
    return lines


def _defined_name(node: ast.AST) -> str | None:
    match node:
        case ast.Name(id=name, ctx=ast.Store()) | ast.Attribute(attr=name, ctx=ast.Store()):
            return name
        case ast.arg(arg=name) | ast.alias(asname=name) | ast.MatchMapping(rest=name):
            return name
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            return node.name
        case ast.ExceptHandler() | ast.MatchAs() | ast.MatchStar():
            return node.name
    return None
