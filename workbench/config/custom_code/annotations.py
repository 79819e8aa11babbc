"""Annotations of a custom part: whether they decide what it computes, and which variables they name.

A stored text usually keeps annotations as strings, and omits what only they name. That gives the same results unless
the part reads them, as a dataclass does to tell a field from a ``ClassVar``.
"""

import ast
import dataclasses
import textwrap
import typing
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

FIELD_MARKERS = {"ClassVar": "typing", "InitVar": "dataclasses", "KW_ONLY": "dataclasses"}
"""Annotations that decide the fields of a dataclass, with their modules."""
READERS = {
    "__annotate__",
    "__annotations__",
    "__optional_keys__",
    "__required_keys__",
    "annotation",
    "get_annotations",
    "get_type_hints",
    "getfullargspec",
    "return_annotation",
    "signature",
}
"""Attributes and functions that give annotations, or what follows from them."""
FIELD_READERS = {"fields", "__dataclass_fields__"}
"""These give the fields of a dataclass, whose attribute ``type`` is an annotation."""
CONVERTING_LIBRARIES = {"cattrs", "dacite", "draccus", "msgspec", "pydantic"}
"""Libraries that convert values to their annotated types."""


def reads_annotations(source: str, variables: Mapping[str, Any]) -> bool:
    """Return whether the results of a stored text depend on its annotations.

    Parameters
    ----------
    source
        The text of a module.
    variables
        What the part's author sees by name, among which a field marker may have an alias.
    """
    tree = ast.parse(source)
    words = set(_list_words(tree))
    if words & (READERS | CONVERTING_LIBRARIES):
        return True
    if words & FIELD_READERS and "type" in words:
        return True
    if words & {"singledispatch", "singledispatchmethod"} and "register" in words:
        return True

    for field in _list_fields(tree):
        name = _head_of(field.annotation).rpartition(".")[2]
        if name not in FIELD_MARKERS and _is_marker(_look_up(field.annotation, variables)):
            return True

    # Other classes are made when the text is loaded, so the comparison with the live part has checked their fields.
    functions = [node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef) and node.name != "source_"]
    inner_fields = [field for function in functions for field in _list_fields(function)]
    if any(_head_of(field.annotation).rpartition(".")[2] in FIELD_MARKERS for field in inner_fields):
        return True

    # A function may also give a marker a name of its own.
    names = {node.id for node in ast.walk(tree) if isinstance(node, ast.Name)}
    has_marker = bool(words & FIELD_MARKERS.keys()) or any(_is_marker(variables.get(name)) for name in names)
    return bool(inner_fields) and has_marker


def read_annotated(definition: ast.AST | str, namespace: Mapping[str, Any]) -> dict[str, Any]:
    """Return the variables of a file or notebook that the annotations in a definition name, with their values."""
    if isinstance(definition, str):
        definition = ast.parse(textwrap.dedent(definition))
    names: list[str] = []
    for node in ast.walk(definition):
        if annotation := getattr(node, "annotation", None) or getattr(node, "returns", None):
            names += _list_names(annotation)
    return {name: namespace[name] for name in names if name in namespace}


def _list_words(tree: ast.AST) -> Iterator[str]:
    """Yield the attributes that a text reads, the names that it imports, and their libraries."""
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(attr=name) | ast.alias(name=name) | ast.ImportFrom(module=str(name)):
                yield name.partition(".")[0]
            case ast.Constant(value=str(name)) if name.startswith("__") or name == "type":  # as in getattr(field, name)
                yield name
            case ast.MatchClass(kwd_attrs=names):
                yield from names


def _list_fields(tree: ast.AST) -> Iterator[ast.AnnAssign]:
    for node in ast.walk(tree):
        if isinstance(node, ast.ClassDef):
            yield from (statement for statement in node.body if isinstance(statement, ast.AnnAssign))


def _list_names(annotation: ast.expr) -> Iterator[str]:
    """Yield the variables in an annotation, also those in quotes."""
    for node in ast.walk(annotation):
        if isinstance(node, ast.Name):
            yield node.id
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            with suppress(SyntaxError):  # free text, such as the axes of an array
                yield from _list_names(ast.parse(node.value, mode="eval").body)


def _head_of(annotation: ast.expr) -> str:
    """Return an annotation without its quotes and arguments: ``typing.ClassVar`` for ``typing.ClassVar[int]``."""
    return ast.unparse(annotation).strip("'").partition("[")[0]


def _look_up(annotation: ast.expr, variables: Mapping[str, Any]) -> Any:
    """Return the value of an annotation's head; None if it has none."""
    name, *attributes = _head_of(annotation).split(".")
    value = variables.get(name)
    for attribute in attributes:
        value = getattr(value, "__dict__", {}).get(attribute)
    return value


def _is_marker(value: Any) -> bool:
    head = typing.get_origin(value) or value
    is_bare_marker = any(head is marker for marker in (typing.ClassVar, dataclasses.InitVar, dataclasses.KW_ONLY))
    return is_bare_marker or isinstance(value, dataclasses.InitVar)
