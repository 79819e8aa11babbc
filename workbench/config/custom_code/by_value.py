"""A function as it is now, in a text that joins the source of each function to the present values of its variables.

This covers what executing the source again would not give: wrappers, partials, lambdas, closures of one factory, and
attributes that were assigned later. Each source stands in a function of its own, whose arguments name its closure.
"""

import ast
import dataclasses
import re
from collections.abc import Collection, Iterable
from enum import Enum
from functools import partial
from types import FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from workbench.config.custom_code.annotations import FIELD_MARKERS
from workbench.config.custom_code.equivalence import ClassAttribute
from workbench.config.custom_code.inspection import (
    NO_ORIGIN,
    Definition,
    closure_of,
    compile_as_stored,
    definition_of,
    derivative_rules,
    file_text,
    first_line,
    only_speeds_up,
    read_class,
    read_globals,
    refuse_edited,
    strip_wrappers,
    unreadable,
    write_origin,
)
from workbench.config.custom_code.values import (
    CONTAINERS,
    ELEMENTS_MAX,
    Recipe,
    Use,
    call_of,
    home_of,
    is_longer,
    kind_of,
    literal_of,
    unstorable,
    write_dict,
)

AS_STRINGS = "from __future__ import annotations\n\n"
PREAMBLE = """import types as types_

import numpy


def function_(source, variables, cells):
    code = [constant for constant in source.__code__.co_consts if isinstance(constant, types_.CodeType)][-1]
    return types_.FunctionType(code, variables, closure=tuple(cells[name] for name in code.co_freevars))
"""
PLAIN_MODULES = ("argparse", "collections", "types")
"""Modules whose objects are only containers, and can be made by the protocol of `pickle` in any release of Python."""


class LivePart(NamedTuple):
    """A value that is to be stored, and how the stored module provides it."""

    value: Any
    name: str
    is_factory: bool = True  # ``name`` is a function that returns the value, and not the value itself


class Unfinished(Exception):
    """A value is needed while it is being made, as a class is by its methods."""


class ModuleWriter:
    """Statements that make each object once, so that what was shared stays shared.

    Variables are numbered in the order in which they are made, so that order is part of a stored text and its digest.

    Parameters
    ----------
    root
        A function of the part's author. Those of the same file or notebook are stored even if they could be imported.
    assigned
        Attributes that differ from what the source of their class gives.
    """

    def __init__(self, root: FunctionType, assigned: Collection[ClassAttribute]) -> None:
        self._root = root
        self._assigned = assigned
        self._lines: list[str] = []
        self._variables: dict[int, tuple[str, Any]] = {}  # by id, with the objects, so that no id is used twice
        self._unfinished: set[int] = set()  # ids of the values that are being made
        self._targets: set[str] = set()  # of the assignments so far
        self._postponed: list[tuple[str, Any, Use]] = []  # assignments of unfinished values

    def write_module(self, part: LivePart) -> str:
        """Return the text of a module that rebuilds a part; `ConfigError` names what cannot be stored."""
        value, name, is_factory = part
        expression = self.write(value, Use(name, name))
        for target, postponed, use in self._postponed:  # the list may grow meanwhile
            self._lines.append(f"{target} = {self.write(postponed, use)}")
        if is_factory:
            self._lines.append(f"def {name}():\n    return {expression}")
        else:
            self._lines.append(f"{name} = {expression}")
        return "\n".join([self._write_preamble(), *self._lines, ""])

    def _write_preamble(self) -> str:
        return AS_STRINGS + PREAMBLE

    def write(self, value: Any, use: Use) -> str:
        """Return an expression for a value, after adding the statements that it needs."""
        identity = id(value)
        if identity in self._variables:
            return self._variables[identity][0]
        if identity in self._unfinished:
            raise Unfinished
        self._unfinished.add(identity)
        try:
            return self._write_new(value, use)
        except Unfinished:
            if len(self._unfinished) > 1:
                raise
            raise unstorable(value, use) from None  # it contains itself
        finally:
            self._unfinished.remove(identity)

    def _write_new(self, value: Any, use: Use) -> str:
        kind = type(value)
        write_member = partial(self.write, use=use)
        if kind in CONTAINERS:
            if is_longer(value, ELEMENTS_MAX):
                raise unstorable(value, use)
            return self._write_container(value, use)
        if kind in (set, frozenset):
            members = sorted(map(write_member, value))  # their order differs between processes
            return self._keep(value, use.name, f"{kind.__name__}([{', '.join(members)}])")
        if literal := literal_of(value):
            if getattr(value, "ndim", 0):  # an array is mutable, so it must stay shared
                return self._keep(value, use.name, literal)
            return literal

        if isinstance(value, ModuleType):
            return self._import(value, use.name, f"import {value.__name__}")
        wrapped = value
        if not isinstance(value, type):
            wrapped = strip_wrappers(value)
        is_authors = isinstance(wrapped, FunctionType) and wrapped.__globals__ is self._root.__globals__
        if not is_authors and (home := home_of(value)):
            module, name = home
            return self._import(value, name, f"from {module} import {name}")

        if isinstance(value, type):
            return self._write_class(value, use)
        if kind in (staticmethod, classmethod):
            return f"{kind.__name__}({write_member(value.__func__)})"
        if kind is MethodType:
            return f"types_.MethodType({write_member(value.__func__)}, {write_member(value.__self__)})"
        if isinstance(value, Enum):
            return f"{write_member(kind)}({write_member(value.value)})"
        if call := self._find_call(value):
            return self._keep(value, use.name, call.write(write_member))
        if kind is FunctionType:
            return self._write_function(value)
        if isinstance(wrapped, FunctionType) and self._can_decorate_again(value, wrapped):
            return self._write_decorated(value, wrapped)
        if only_speeds_up(value):
            return write_member(value.__wrapped__)
        return self._write_object(value, use)

    def _find_call(self, value: Any) -> Recipe | None:
        return call_of(value)

    def _write_container(self, value: Any, use: Use) -> str:
        write_member = partial(self.write, use=use)
        if type(value) is tuple:
            members = "".join(f"{write_member(member)}, " for member in value)
            return f"({members})"
        if type(value) is list:
            return self._keep(value, use.name, f"[{', '.join(map(write_member, value))}]")
        return self._keep(value, use.name, write_dict(value, write_member))

    # statements

    def _make_variable(self, value: Any, name: str) -> str:
        if not name.isidentifier():
            name = "value"
        variable = f"{name}_{len(self._variables)}_"
        self._variables[id(value)] = variable, value
        return variable

    def _keep(self, value: Any, name: str, expression: str) -> str:
        """Return the variable of a value. If it has none yet, assign an expression to one that starts with ``name``."""
        if id(value) not in self._variables:
            self._lines.append(f"{self._make_variable(value, name)} = {expression}")
        return self._variables[id(value)][0]

    def _import(self, value: Any, name: str, statement: str) -> str:
        """Return the new variable, which starts with ``name``, of what an import statement gives."""
        variable = self._make_variable(value, name)
        self._lines.append(f"{statement} as {variable}")
        return variable

    def _assign(self, target: str, value: Any, use: Use) -> None:
        """Assign a value to an attribute or an entry, once; at the end of the module if it is not finished yet."""
        if target in self._targets:
            return
        self._targets.add(target)
        try:
            self._lines.append(f"{target} = {self.write(value, use)}")
        except Unfinished:
            self._postponed.append((target, value, use))

    def _assign_attributes(self, variable: str, attributes: dict[str, Any], use: Use) -> None:
        """Assign the attributes of an object one by one, so that a refusal can name the attribute."""
        for attribute, member in attributes.items():
            self._assign(f"vars({variable})[{attribute!r}]", member, Use(f"{use.name}.{attribute}", use.user))

    def _write_namespace(self, namespace: dict[str, Any]) -> str:
        """Return the dict that stands for the global variables of a file or notebook."""
        return self._keep(namespace, "globals", '{"__name__": __name__}')

    def _assign_globals(self, namespace: dict[str, Any], variables: dict[str, Any], user: str) -> None:
        for name, value in variables.items():
            if name != "__name__":
                self._assign(f"{self._write_namespace(namespace)}[{name!r}]", value, Use(name, user))

    def _add_source(self, definition: Definition, closure: Iterable[str] = ()) -> None:
        """Add ``source_``, a function whose body is a definition and whose arguments name its closure."""
        name, origin, text = definition
        margin = text.removesuffix(text.lstrip())
        if not margin:
            margin = "    "
            text = _indent(text)
        self._lines.append(f"\n\ndef source_({', '.join(closure)}):")
        if name.isidentifier() and name not in closure:
            self._lines.append(f"{margin}global {name}")
        self._lines += [origin, text, f"{NO_ORIGIN}\n\n"]

    def _import_field_markers(self, text: str) -> None:
        """Import the `FIELD_MARKERS` in a text. Annotations stay text, and a dataclass looks these up in its module."""
        for alias, marker in re.findall(rf"(?:([A-Za-z_]\w*)\.)?\b({'|'.join(FIELD_MARKERS)})\b", text):
            if alias:
                self._lines.append(f"import {FIELD_MARKERS[marker]} as {alias}")
            else:
                self._lines.append(f"from {FIELD_MARKERS[marker]} import {marker}")

    def _execute_again(self, value: Any, definition: Definition, namespace: dict[str, Any]) -> str:
        """Return the variable of what a definition gives when it is executed again."""
        name = definition.name
        self._assign_globals(namespace, read_globals(compile_as_stored(definition), namespace, name), name)
        stored_namespace = self._write_namespace(namespace)
        self._add_source(definition)
        self._lines.append(f"types_.FunctionType(source_.__code__, {stored_namespace})()")
        return self._keep(value, name, f"{stored_namespace}[{name!r}]")

    # functions

    def _write_function(self, function: FunctionType) -> str:
        """Return the variable of a function. It is made before its variables are assigned, which may refer to it."""
        code = function.__code__
        namespace = function.__globals__
        user = code.co_name
        if user == "<lambda>":
            user = kind_of(function)

        cells = {
            name: self._keep(cell, name, "types_.CellType()")
            for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True)
        }
        closure = ", ".join(f"{name}={cell}" for name, cell in cells.items())
        stored_namespace = self._write_namespace(namespace)
        self._add_function_source(function)
        variable = self._keep(function, code.co_name, f"function_(source_, {stored_namespace}, dict({closure}))")

        for name, value in self._select_stored(closure_of(function), function).items():
            self._assign(f"{cells[name]}.cell_contents", value, Use(name, user))
        self._assign_globals(namespace, self._select_stored(read_globals(code, namespace, user), function), user)
        for name in ("__defaults__", "__kwdefaults__"):
            if defaults := getattr(function, name):
                self._assign(f"{variable}.{name}", defaults, Use("a default", user))
        for name, value in vars(function).items():
            self._assign(f"{variable}.{name}", value, Use(name, user))
        return variable

    def _add_function_source(self, function: FunctionType) -> None:
        self._add_source(_read_function(function), function.__code__.co_freevars)

    def _select_stored(self, variables: dict[str, Any], function: FunctionType) -> dict[str, Any]:
        """Return those of a function's variables that are stored."""
        return variables

    def _can_decorate_again(self, value: Any, function: FunctionType) -> bool:
        """Return whether the definition of a function gives the opaque object around it, such as a jitted function."""
        return not function.__closure__ and bool(getattr(definition_of(function), "decorator_list", None))

    def _write_decorated(self, value: Any, function: FunctionType) -> str:
        definition = _read_function(function)
        variable = self._execute_again(value, definition, function.__globals__)
        for attribute, rule in derivative_rules(value).items():
            self._assign(f"{variable}.{attribute}", rule, Use(attribute, definition.name))
        return variable

    # classes and objects

    def _write_class(self, kind: type, use: Use) -> str:
        if kind.__qualname__ != kind.__name__:
            raise unstorable(kind, use)
        return self._write_class_beside(kind, self._root, use.user)

    def _write_class_beside(self, kind: type, beside: FunctionType, user: str) -> str:
        """Return the variable of a class from the notebook or file of a function."""
        definition = read_class(kind, beside)
        self._import_field_markers(definition.text)
        variable = self._execute_again(kind, definition, beside.__globals__)
        for attribute, value in vars(kind).items():
            if (kind, attribute) in self._assigned:
                self._assign(f"{variable}.{attribute}", value, Use(f"{kind.__name__}.{attribute}", user))
        return variable

    def _write_object(self, value: Any, use: Use) -> str:
        """Return the variable of a plain container, or of an instance of the author's own class."""
        kind = type(value)
        is_record = dataclasses.is_dataclass(kind) or isinstance(value, tuple)
        if not is_record and kind.__module__ not in (self._root.__globals__.get("__name__"), *PLAIN_MODULES):
            raise unstorable(value, use)
        try:
            reduction = Reduction(*value.__reduce_ex__(2))
        except TypeError as error:
            raise unstorable(value, use) from error
        if hasattr(kind, "__setstate__") or not isinstance(reduction.state, dict | None):
            raise unstorable(value, use)

        write_member = partial(self.write, use=use)
        elements = reduction.elements and write_member(list(reduction.elements))
        maker = write_member(reduction.maker)
        variable = self._keep(value, use.name, f"{maker}({', '.join(map(write_member, reduction.arguments or ()))})")
        if elements:
            self._lines.append(f"{variable}.extend({elements})")
        for key, member in reduction.entries or ():
            self._assign(f"{variable}[{write_member(key)}]", member, use)
        self._assign_attributes(variable, reduction.state or {}, use)
        return variable


class Reduction(NamedTuple):
    """The result of ``__reduce_ex__``, by which `pickle` makes an object again."""

    maker: Any
    arguments: Any
    state: Any = None
    elements: Any = None  # an iterator, for a kind of list
    entries: Any = None  # an iterator of keys with their values, for a kind of dict
    state_setter: Any = None


def _read_function(function: FunctionType) -> Definition:
    """Return the source of a function itself, at its own indentation."""
    refuse_edited(function)
    node = definition_of(function)
    if node is None:
        raise unreadable(function)
    if isinstance(node, ast.Lambda):
        text = f"    ({ast.get_source_segment(file_text(function), node)})"
    else:
        lines = file_text(function).split("\n")
        text = "\n".join(lines[first_line(node) - 1 : node.end_lineno])
    code = function.__code__
    return Definition(code.co_name, write_origin(code.co_filename, code.co_firstlineno), text)


def _indent(text: str) -> str:
    """Indent a definition, except for the lines that continue a string whose value counts."""
    docstrings = set()
    continued: set[int] = set()  # numbers of lines, from 0
    for node in ast.walk(ast.parse(text)):  # a statement comes before its expression
        if isinstance(node, ast.Expr):
            docstrings.add(node.value)
        elif isinstance(node, ast.Constant | ast.JoinedStr) and node not in docstrings:
            continued.update(range(node.lineno, node.end_lineno or 0))

    lines = text.split("\n")
    for number, line in enumerate(lines):
        if line and number not in continued:
            lines[number] = f"    {line}"
    return "\n".join(lines)
