"""A function as its author wrote it, in the text of a module with everything that it uses.

Modules are imported again. Functions, classes and constants of the same notebook or file are stored as text. The digest
of this text names a part in runs and caches, so its spelling must not change.
"""

import ast
import copy
import inspect
import textwrap
from collections.abc import Iterator
from functools import partial
from types import FunctionType, ModuleType
from typing import Any

from workbench.config.custom_code.inspection import (
    NO_ORIGIN,
    Definition,
    closure_of,
    compile_as_stored,
    global_names,
    is_builtin,
    lambda_node,
    read_class,
    refuse_edited,
    strip_wrappers,
    unreadable,
    unwrap_function,
    write_origin,
)
from workbench.config.custom_code.values import Use, call_of, home_of, kind_of, literal_of, unstorable, write_dict
from workbench.errors import ConfigError


def source_of(*functions: Any) -> str:
    """Return the text of a module that defines the functions and all that they use; name what cannot be stored."""
    return _SourceCapture(functions).text()


def source_of_optimizer(value: Any, name: str) -> str:
    """Return the text of a module whose function ``name`` rebuilds an optax optimiser.

    An optimiser is a tuple of closures over numbers and further functions. For each, the text has a function that makes
    it.
    """
    builder = _ExpressionBuilder()
    optimizer = builder.write(value, name)
    sections = [
        "from __future__ import annotations",
        "\n".join(sorted(builder.imports)),
        *builder.makers.values(),
        f"def {name}():\n    return {optimizer}\n",
    ]
    return "\n\n".join(sections)


class _ExpressionBuilder:
    """Python expressions that rebuild values, with the imports and functions that they need."""

    def __init__(self) -> None:
        self.imports: set[str] = set()
        self.makers: dict[FunctionType, str] = {}  # for each closure, the text of a function that makes it

    def write(self, value: Any, user: str) -> str:
        """Return a Python expression that rebuilds a value, which the function ``user`` holds."""
        write_member = partial(self.write, user=user)
        if isinstance(value, ModuleType):
            return self._import(value.__name__)
        if home := home_of(value):
            module, name = home
            return f"{self._import(module)}.{name}"
        if literal := literal_of(value):
            if "numpy." in literal:
                self.imports.add("import numpy")
            return literal

        if type(value) is dict:
            return write_dict(value, write_member)
        if type(value) is list:
            return f"list({write_member(tuple(value))})"
        if isinstance(value, tuple):
            members = ", ".join(map(write_member, value))
            if type(value) is tuple:
                return f"({members},)"
            return f"{write_member(type(value))}({members})"
        if call := call_of(value):
            return call.write(write_member)
        if isinstance(value, FunctionType):
            return self._call_maker(value)
        raise ConfigError(
            f"{user} holds {kind_of(value)}, which cannot be stored with the run; write a function that returns the "
            "optimiser, as def own(*, rate=0.5): return optax.adam(rate)"
        )

    def _import(self, module: str) -> str:
        """Import a module under an alias, since a variable may have its name; return the alias."""
        alias = module.replace(".", "_") + "_"
        self.imports.add(f"import {module} as {alias}")
        return alias

    def _call_maker(self, function: FunctionType) -> str:
        """Return the call that makes a closure. Makers are numbered in the order in which they are first needed."""
        is_new = function not in self.makers
        self.makers.setdefault(function, "")  # reserves the number before what the function holds takes the next
        call = f"_{list(self.makers).index(function)}()"
        if is_new:
            self.makers[function] = f"def {call}:\n{textwrap.indent(self._write_maker(function), '    ')}"
        return call

    def _write_maker(self, function: FunctionType) -> str:
        """Return the statements that assign the variables of a closure, define it, and return it."""
        name, _, text = _read_function(function)
        if name == "<lambda>":
            name = "made"
            node = lambda_node(function)
            arguments = copy.copy(node.args)
            defaults = (self.write(value, "a lambda") for value in function.__defaults__ or ())
            arguments.defaults = [ast.parse(default, mode="eval").body for default in defaults]
            text = f"def made({ast.unparse(arguments)}):\n    return {ast.unparse(node.body)}"
        assignments = [
            f"{variable} = {self.write(value, function.__name__)}" for variable, value in _find_inputs(function, text)
        ]
        return "\n".join([*assignments, text, f"return {name}"])


class _SourceCapture:
    """Functions, constants and imports that some functions need, each as text by its name."""

    def __init__(self, functions: tuple[Any, ...]) -> None:
        self._root = unwrap_function(functions[0])
        self._imports: dict[str, str] = {}
        self._constants: dict[str, str] = {}
        self._definitions: dict[str, str] = {}  # each after those that it needs
        self._values: dict[str, Any] = {}
        self._builder = _ExpressionBuilder()
        for function in functions:
            name = unwrap_function(function).__name__
            if name not in self._values:
                self._add_function(function, Use(name, name))

    def text(self) -> str:
        sections = [
            "from __future__ import annotations",
            "\n".join(line for _, line in sorted(self._imports.items())),
            "\n".join(line for _, line in sorted(self._constants.items())),
            "\n".join(sorted(self._builder.imports)),
            *self._definitions.values(),
        ]
        return "\n\n".join(filter(None, sections)) + "\n"

    def _add_function(self, value: Any, use: Use) -> None:
        function = unwrap_function(value)
        name, origin, text = _read_function(function)
        if use.name != name:
            raise ConfigError(f"{use}, which is another name of {name}; use {name}")
        self._values[name] = value
        for variable, dependency in _find_inputs(function, text):
            self._add(dependency, Use(variable, name))
        self._definitions[name] = f"{origin}\n{text}"

    def _add_class(self, kind: type) -> None:
        definition = read_class(kind, self._root)
        name, origin, text = definition
        namespace = self._root.__globals__
        for variable in global_names(compile_as_stored(definition), name):
            if variable in namespace and not variable.startswith("__"):
                self._add(namespace[variable], Use(variable, name))
        self._definitions[name] = f"{origin}\n{text}"

    def _add(self, value: Any, use: Use) -> None:
        name, user = use
        if is_builtin(name, value):
            return
        if name in self._values:
            if self._values[name] is not value:
                raise ConfigError(f"{user} uses another {name} than a function that it calls; rename one of them")
            return
        is_function = isinstance(strip_wrappers(value), FunctionType)
        if is_function and unwrap_function(value).__globals__ is self._root.__globals__:
            self._add_function(value, use)
            return

        self._values[name] = value
        if isinstance(value, ModuleType):
            self._imports[name] = f"import {value.__name__} as {name}"
        elif home := home_of(value):
            self._imports[name] = f"from {home[0]} import {home[1]} as {name}"
        elif isinstance(value, type) and value.__module__ == self._root.__module__ and value.__qualname__ == name:
            self._add_class(value)
        elif literal := literal_of(value):
            self._constants[name] = f"{name} = {literal}"
            if "numpy." in literal:
                self._imports["numpy"] = "import numpy"
        else:  # in order among the classes: it may need one, and be a default in the next
            self._definitions[name] = f"{NO_ORIGIN}\n{name} = {self._write_object(value, use)}"

    def _write_object(self, value: Any, use: Use) -> str:
        """Return an expression for what model files keep at their top level: configs, partials and initializers."""
        own_name = getattr(value, "__name__", "")
        is_from_same_file = getattr(value, "__module__", None) == self._root.__module__
        if is_from_same_file and own_name != use.name and self._root.__globals__.get(own_name) is value:
            self._add(value, Use(own_name, use.user))
            return own_name
        if home_of(value) or literal_of(value):
            return self._builder.write(value, use.name)
        if call := call_of(value):
            return call.write(partial(self._write_object, use=use))
        raise unstorable(value, use)


def _read_function(function: FunctionType) -> Definition:
    refuse_edited(function)
    try:
        lines, line = inspect.getsourcelines(function)
    except (OSError, TypeError) as error:
        raise unreadable(function) from error
    origin = write_origin(function.__code__.co_filename, max(line, 1))
    return Definition(function.__name__, origin, textwrap.dedent("".join(lines)).rstrip())


def _find_inputs(function: FunctionType, text: str) -> Iterator[tuple[str, Any]]:
    """Yield the outer variables that a function, its decorators and its defaults read, with their values."""
    names = list(global_names(function.__code__, function.__name__))
    tree = ast.parse(text).body[0]
    assert isinstance(tree, ast.FunctionDef | ast.AsyncFunctionDef)
    for expression in filter(None, [*tree.decorator_list, *tree.args.defaults, *tree.args.kw_defaults]):
        names += [node.id for node in ast.walk(expression) if isinstance(node, ast.Name)]

    closure = closure_of(function)
    for name in [*dict.fromkeys(names), *closure]:
        if not name.isidentifier():  # made by a tool, such as pytest for assertions
            continue
        if name in closure:
            yield name, closure[name]
        elif name in function.__globals__ and name != function.__name__:
            yield name, function.__globals__[name]
