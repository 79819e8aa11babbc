"""A function as it is now, in a text that joins the source of each function to the present values of its variables.

This covers what executing the source again would not give: wrappers, partials, lambdas, closures of one factory, and
attributes that were assigned later. Each source stands in a function of its own, whose arguments name its closure.
"""

from __future__ import annotations

import ast
import dataclasses
import inspect
import re
import textwrap
from collections.abc import Collection, Iterable
from enum import Enum
from functools import partial
from types import FunctionType, MethodType, ModuleType
from typing import Any

from workbench.config.custom_code.equivalence import ClassAttribute
from workbench.config.custom_code.inspection import (
    CELL,
    ORIGIN,
    class_text,
    closure_of,
    definition_of,
    derivative_rules,
    file_text,
    first_line,
    only_speeds_up,
    origin_line,
    read_globals,
    refuse_edited,
)
from workbench.config.custom_code.values import (
    ELEMENTS_MAX,
    call_of,
    home_of,
    is_longer,
    kind_of,
    literal_of,
    unstorable,
)
from workbench.errors import ConfigError

PREAMBLE = """from __future__ import annotations

import types as types_

import numpy


def function_(source, variables, cells):
    code = [constant for constant in source.__code__.co_consts if isinstance(constant, types_.CodeType)][-1]
    return types_.FunctionType(code, variables, closure=tuple(cells[name] for name in code.co_freevars))
"""
PLAIN_MODULES = ("argparse", "collections", "types")
"""Modules whose objects are only containers, and can be made by the protocol of `pickle` in any release of Python."""
FIELD_MARKERS = {"ClassVar": "typing", "InitVar": "dataclasses", "KW_ONLY": "dataclasses"}
"""Annotations that decide the fields of a dataclass, with their modules."""


def source_by_value(
    value: Any, name: str, root: FunctionType, assigned: Collection[ClassAttribute], is_factory: bool
) -> str:
    """Return the text of a module that rebuilds a value; `ConfigError` names what cannot be stored.

    Parameters
    ----------
    value, name
        The value, and its name in the module.
    root
        A function of its author. Those of the same file or notebook are stored even if they could be imported.
    assigned
        Attributes that differ from what the source of their class gives.
    is_factory
        Whether ``name`` is a function that returns the value.
    """
    return ModuleWriter(root, assigned).module(value, name, is_factory)


class Unfinished(Exception):
    """A value is needed while it is being made, as a class is by its methods."""


class ModuleWriter:
    """Statements that make each object once, so that what was shared stays shared."""

    def __init__(self, root: FunctionType, assigned: Collection[ClassAttribute]) -> None:
        self._root = root
        self._assigned = assigned
        self._lines: list[str] = []
        self._variables: dict[int, tuple[str, Any]] = {}  # with the objects, so that no id is used twice
        self._unfinished: set[int] = set()
        self._targets: set[str] = set()
        self._postponed: list[tuple[str, Any, str, str]] = []

    def module(self, value: Any, name: str, is_factory: bool) -> str:
        """Return the text of a module that has a value as ``name``, or as the result of a function of that name."""
        expression = self.expression(value, name, name)
        last = f"def {name}():\n    return {expression}" if is_factory else f"{name} = {expression}"
        return "\n".join([PREAMBLE, *self._finish(), last, ""])

    def _finish(self) -> list[str]:
        while self._postponed:
            target, value, name, user = self._postponed.pop(0)
            self._lines.append(f"{target} = {self.expression(value, name, user)}")
        return self._lines

    def expression(self, value: Any, name: str, user: str) -> str:
        """Return an expression for a value, which the function ``user`` reads as ``name``."""
        if id(value) in self._variables:
            return self._variables[id(value)][0]
        if id(value) in self._unfinished:
            raise Unfinished
        self._unfinished.add(id(value))
        try:
            return self._new_expression(value, name, user)
        except Unfinished:
            if len(self._unfinished) > 1:
                raise
            raise unstorable(value, name, user) from None  # it contains itself
        finally:
            self._unfinished.remove(id(value))

    def _new_expression(self, value: Any, name: str, user: str) -> str:
        item = partial(self.expression, name=name, user=user)
        if type(value) in (tuple, list, dict):
            if is_longer(value, ELEMENTS_MAX):
                raise unstorable(value, name, user)
            return self._container(value, name, user)
        if type(value) in (set, frozenset):  # sorted, since their order differs between processes
            return self._keep(value, name, f"{type(value).__name__}([{', '.join(sorted(map(item, value)))}])")
        if (literal := literal_of(value)) is not None:
            return self._keep(value, name, literal) if getattr(value, "ndim", 0) else literal
        if isinstance(value, ModuleType):
            return self._imported(value, f"import {value.__name__}", name)
        wrapped = inspect.unwrap(value) if callable(value) and not isinstance(value, type) else value
        is_own = isinstance(wrapped, FunctionType) and wrapped.__globals__ is self._root.__globals__
        if not is_own and (home := home_of(value)):
            return self._imported(value, f"from {home[0]} import {home[1]}", home[1])
        if isinstance(value, type):
            return self._class(value, name, user)
        if type(value) in (staticmethod, classmethod):
            return f"{type(value).__name__}({item(value.__func__)})"
        if isinstance(value, MethodType):
            return f"types_.MethodType({item(value.__func__)}, {item(value.__self__)})"
        if isinstance(value, Enum):
            return f"{item(type(value))}({item(value.value)})"
        if call := call_of(value, item):
            return self._keep(value, name, call)
        if isinstance(value, FunctionType):
            return self._function(value)
        if isinstance(wrapped, FunctionType) and (decorated := self._decorated(value, wrapped)):
            return decorated
        return item(value.__wrapped__) if only_speeds_up(value) else self._object(value, name, user)

    def _container(self, value: Any, name: str, user: str) -> str:
        item = partial(self.expression, name=name, user=user)
        if type(value) is tuple:
            return f"({''.join(f'{item(member)}, ' for member in value)})"
        if type(value) is list:
            return self._keep(value, name, f"[{', '.join(map(item, value))}]")
        return self._keep(value, name, f"{{{', '.join(f'{item(key)}: {item(value[key])}' for key in value)}}}")

    def _new_variable(self, value: Any, name: str) -> str:
        variable = f"{name if name.isidentifier() else 'value'}_{len(self._variables)}_"
        self._variables[id(value)] = variable, value
        return variable

    def _keep(self, value: Any, name: str, expression: str) -> str:
        if id(value) not in self._variables:
            self._lines.append(f"{self._new_variable(value, name)} = {expression}")
        return self._variables[id(value)][0]

    def _imported(self, value: Any, statement: str, name: str) -> str:
        variable = self._new_variable(value, name)
        self._lines.append(f"{statement} as {variable}")
        return variable

    def _assign(self, target: str, value: Any, name: str, user: str) -> None:
        if target not in self._targets:
            self._targets.add(target)
            try:
                self._lines.append(f"{target} = {self.expression(value, name, user)}")
            except Unfinished:
                self._postponed.append((target, value, name, user))

    def _namespace(self, namespace: dict[str, Any]) -> str:
        return self._keep(namespace, "globals", '{"__name__": __name__}')

    def _assign_globals(self, namespace: dict[str, Any], variables: dict[str, Any], user: str) -> None:
        for name, value in variables.items():
            if name != "__name__":
                self._assign(f"{self._namespace(namespace)}[{name!r}]", value, name, user)

    def _write_source(self, origin: str, text: str, name: str, closure: Iterable[str] = ()) -> None:
        """Write ``source_``, a function whose body is a definition."""
        self._lines.append(f"\n\ndef source_({', '.join(closure)}):")
        margin = text[: len(text) - len(text.lstrip())]
        if name.isidentifier() and name not in closure:
            self._lines.append(f"{margin or '    '}global {name}")
        self._lines += [origin, text if margin else _indented(text), f"{ORIGIN}{CELL}, line 1\n\n"]

    def _function(self, function: FunctionType) -> str:
        code = function.__code__
        user = kind_of(function) if code.co_name == "<lambda>" else code.co_name
        cells = dict(zip(code.co_freevars, function.__closure__ or (), strict=True))
        cell_of = {name: self._keep(cell, name, "types_.CellType()") for name, cell in cells.items()}
        closure = ", ".join(f"{name}={cell}" for name, cell in cell_of.items())
        namespace = self._namespace(function.__globals__)
        self._write_function(function)
        variable = self._keep(function, code.co_name, f"function_(source_, {namespace}, dict({closure}))")
        for name, value in self._needed(closure_of(function), function).items():
            self._assign(f"{cell_of[name]}.cell_contents", value, name, user)
        variables = self._needed(read_globals(code, function.__globals__, user), function)
        self._assign_globals(function.__globals__, variables, user)
        for name in ("__defaults__", "__kwdefaults__"):
            if defaults := getattr(function, name):
                self._assign(f"{variable}.{name}", defaults, "a default", user)
        for name, value in vars(function).items():
            self._assign(f"{variable}.{name}", value, name, user)
        return variable

    def _write_function(self, function: FunctionType) -> None:
        code = function.__code__
        origin = origin_line(code.co_filename, code.co_firstlineno)
        self._write_source(origin, _text_of(function), code.co_name, code.co_freevars)

    def _needed(self, variables: dict[str, Any], function: FunctionType) -> dict[str, Any]:
        """Return those of a function's variables that are stored."""
        return variables

    def _import_field_markers(self, text: str) -> None:
        """Annotations stay text, and a dataclass looks these up at the top level of its module."""
        for alias, marker in re.findall(rf"(?:([A-Za-z_]\w*)\.)?\b({'|'.join(FIELD_MARKERS)})\b", text):
            module = FIELD_MARKERS[marker]
            self._lines.append(f"import {module} as {alias}" if alias else f"from {module} import {marker}")

    def _executed(self, value: Any, name: str, origin: str, text: str, namespace: dict[str, Any]) -> str:
        """Return the variable of what a definition gives when it is executed again."""
        code = compile(textwrap.dedent(text), origin, "exec")
        self._assign_globals(namespace, read_globals(code, namespace, name), name)
        variables = self._namespace(namespace)
        self._write_source(origin, text, name)
        self._lines.append(f"types_.FunctionType(source_.__code__, {variables})()")
        return self._keep(value, name, f"{variables}[{name!r}]")

    def _decorated(self, value: Any, function: FunctionType) -> str | None:
        """Return the variable of an opaque object, such as a jitted function, if decorators have made it."""
        code = function.__code__
        if code.co_freevars or not getattr(definition_of(function), "decorator_list", None):
            return None
        origin = origin_line(code.co_filename, code.co_firstlineno)
        variable = self._executed(value, code.co_name, origin, _text_of(function), function.__globals__)
        for attribute, rule in derivative_rules(value).items():
            self._assign(f"{variable}.{attribute}", rule, attribute, code.co_name)
        return variable

    def _class(self, kind: type, name: str, user: str) -> str:
        if kind.__qualname__ != kind.__name__:
            raise unstorable(kind, name, user)
        return self._class_beside(kind, self._root, user)

    def _class_beside(self, kind: type, beside: FunctionType, user: str) -> str:
        """Return the variable of a class from the notebook or file of a function."""
        filename, line, text = class_text(kind, beside, is_nested=kind.__qualname__ != kind.__name__)
        self._import_field_markers(text)
        variable = self._executed(kind, kind.__name__, origin_line(filename, line), text, beside.__globals__)
        for attribute, value in vars(kind).items():
            if (kind, attribute) in self._assigned:
                self._assign(f"{variable}.{attribute}", value, f"{kind.__name__}.{attribute}", user)
        return variable

    def _object(self, value: Any, name: str, user: str) -> str:
        """Return the variable of a plain container, or of an instance of the author's own class."""
        kind = type(value)
        is_record = dataclasses.is_dataclass(kind) or isinstance(value, tuple)
        if not is_record and kind.__module__ not in (self._root.__globals__.get("__name__"), *PLAIN_MODULES):
            raise unstorable(value, name, user)
        try:
            maker, arguments, state, items, pairs = (*value.__reduce_ex__(2), None, None, None)[:5]
        except TypeError as error:
            raise unstorable(value, name, user) from error
        if hasattr(kind, "__setstate__") or not isinstance(state, dict | None):
            raise unstorable(value, name, user)
        item = partial(self.expression, name=name, user=user)
        elements = item(list(items)) if items else ""
        variable = self._keep(value, name, f"{item(maker)}({', '.join(map(item, arguments or ()))})")
        if elements:
            self._lines.append(f"{variable}.extend({elements})")
        for key, member in pairs or ():
            self._assign(f"{variable}[{item(key)}]", member, name, user)
        for attribute, member in (state or {}).items():
            self._assign(f"vars({variable})[{attribute!r}]", member, f"{name}.{attribute}", user)
        return variable


def _text_of(function: FunctionType) -> str:
    refuse_edited(function)
    node = definition_of(function)
    if node is None:
        raise ConfigError(f"the source of {function.__name__} cannot be read; write it in a file or in a notebook cell")
    if isinstance(node, ast.Lambda):
        return f"    ({ast.get_source_segment(file_text(function), node)})"
    return "\n".join(file_text(function).split("\n")[first_line(node) - 1 : node.end_lineno])


def _indented(text: str) -> str:
    """Indent a definition, except for the lines that continue a string whose value counts."""
    nodes = list(ast.walk(ast.parse(text)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    strings = (node for node in nodes if isinstance(node, ast.Constant | ast.JoinedStr) and node not in docstrings)
    continued = {line for node in strings for line in range(node.lineno, node.end_lineno or 0)}
    return "\n".join(line if n in continued or not line else f"    {line}" for n, line in enumerate(text.split("\n")))
