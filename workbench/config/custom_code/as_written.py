"""A function as its author wrote it, in the text of a module with everything that it uses.

Modules are imported again. Functions, classes and constants of the same notebook or file are stored as text. The digest
of this text names a part in runs and caches, so its spelling must not change.
"""

from __future__ import annotations

import ast
import copy
import inspect
import textwrap
from collections.abc import Iterator
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Any

from workbench.config.custom_code.inspection import (
    CELL,
    ORIGIN,
    class_text,
    global_names,
    is_builtin,
    lambda_node,
    origin_line,
    refuse_edited,
    unwrap_function,
)
from workbench.config.custom_code.values import call_of, home_of, kind_of, literal_of, unstorable
from workbench.errors import ConfigError


def source_of(*functions: Any) -> str:
    """Return the text of a module that defines the functions and all that they use; name what cannot be stored."""
    return _SourceCapture(functions).text()


def source_of_optimizer(value: Any, name: str) -> str:
    """Return the text of a module whose function ``name`` rebuilds an optax optimiser.

    An optimiser is a tuple of closures over numbers and further functions. For each, the text has a function that makes
    it.
    """
    made = _ExpressionBuilder()
    whole = made.expression(value, name)
    parts = ["from __future__ import annotations", "\n".join(sorted(made.imports)), *made.makers.values()]
    return "\n\n".join([*parts, f"def {name}():\n    return {whole}"]) + "\n"


class _ExpressionBuilder:
    """Python expressions that rebuild values, with the imports and functions that they need."""

    def __init__(self) -> None:
        self.imports: set[str] = set()
        self.makers: dict[int, str] = {}

    def expression(self, value: Any, user: str) -> str:
        """Return a Python expression that rebuilds a value."""
        home = (value.__name__, "") if isinstance(value, ModuleType) else home_of(value)
        if home:
            module = home[0].replace(".", "_")  # distinct, as a variable may have the module's name
            self.imports.add(f"import {home[0]} as {module}_")
            return f"{module}_.{home[1]}".removesuffix(".")
        if (literal := literal_of(value)) is not None:
            self.imports |= {"import numpy"} if "numpy." in literal else set()
            return literal
        if type(value) is dict:
            pairs = (f"{self.expression(k, user)}: {self.expression(v, user)}" for k, v in value.items())
            return f"{{{', '.join(pairs)}}}"
        if type(value) is list:
            return f"list({self.expression(tuple(value), user)})"
        if isinstance(value, tuple):
            items = [self.expression(item, user) for item in value]
            kind = self.expression(type(value), user) if type(value) is not tuple else ""
            return f"{kind}({', '.join(items)}{'' if kind else ','})"
        if call := call_of(value, lambda item: self.expression(item, user)):
            return call
        if isinstance(value, FunctionType):
            if id(value) not in self.makers:
                self.makers[id(value)] = self._maker(value, f"_{len(self.makers)}")
            return self.makers[id(value)].split(":", 1)[0].removeprefix("def ")
        raise ConfigError(
            f"{user} holds {kind_of(value)}, which cannot be stored with the run; write a function that returns the "
            "optimiser, as def own(*, rate=0.5): return optax.adam(rate)"
        )

    def _maker(self, function: FunctionType, name: str) -> str:
        self.makers[id(function)] = f"def {name}():"  # reserves the number before the parts of the function take theirs
        text, _ = _text(function)
        if function.__name__ == "<lambda>":
            node = lambda_node(function)
            arguments = copy.copy(node.args)
            defaults = (self.expression(value, "a lambda") for value in function.__defaults__ or ())
            arguments.defaults = [ast.parse(default, mode="eval").body for default in defaults]
            text = f"def made({ast.unparse(arguments)}):\n    return {ast.unparse(node.body)}"
        held = [f"{used} = {self.expression(value, function.__name__)}" for used, value in _used(function, text)]
        body = [*held, text, f"return {function.__name__.replace('<lambda>', 'made')}"]
        return f"def {name}():\n{textwrap.indent(chr(10).join(body), '    ')}"


class _SourceCapture:
    """Functions, constants and imports that some functions need, by name."""

    def __init__(self, functions: tuple[Any, ...]) -> None:
        self._root = unwrap_function(functions[0])
        self._imports: dict[str, str] = {}
        self._constants: dict[str, str] = {}
        self._functions: dict[str, str] = {}
        self._taken: dict[str, Any] = {}
        self._remade = _ExpressionBuilder()
        for function in functions:
            if (name := unwrap_function(function).__name__) not in self._taken:
                self._add_function(name, function, name)

    def text(self) -> str:
        parts = [
            "from __future__ import annotations",
            "\n".join(line for _, line in sorted(self._imports.items())),
            "\n".join(line for _, line in sorted(self._constants.items())),
            "\n".join(sorted(self._remade.imports)),
            *self._functions.values(),
        ]
        return "\n\n".join(part for part in parts if part) + "\n"

    def _add_function(self, name: str, value: Any, user: str) -> None:
        function = unwrap_function(value)
        if name != function.__name__:
            raise ConfigError(
                f"{user} uses {name}, which is another name of {function.__name__}; use {function.__name__}"
            )
        text, line = _text(function)
        self._taken[name] = value
        for used, dependency in _used(function, text):
            self._add(used, dependency, function.__name__)
        self._add_text(name, function.__code__.co_filename, line, text)

    def _add_class(self, value: type) -> None:
        filename, line, text = class_text(value, self._root)
        for used in global_names(compile(text, filename, "exec"), value.__name__):
            if used in self._root.__globals__ and not used.startswith("__"):
                self._add(used, self._root.__globals__[used], value.__name__)
        self._add_text(value.__name__, filename, line, text)

    def _add_text(self, name: str, filename: str, line: int, text: str) -> None:
        self._functions[name] = f"{origin_line(filename, line)}\n{text}"

    def _add(self, name: str, value: Any, user: str) -> None:
        if is_builtin(name, value):
            return
        if name in self._taken:
            if self._taken[name] is not value:
                raise ConfigError(f"{user} uses another {name} than a function that it calls; rename one of them")
            return
        own = isinstance(inspect.unwrap(value) if callable(value) else value, FunctionType)
        if own and unwrap_function(value).__globals__ is self._root.__globals__:
            self._add_function(name, value, user)
            return
        self._taken[name] = value
        if isinstance(value, ModuleType):
            self._imports[name] = f"import {value.__name__} as {name}"
        elif home := home_of(value):
            self._imports[name] = f"from {home[0]} import {home[1]} as {name}"
        elif isinstance(value, type) and (value.__module__, value.__qualname__) == (self._root.__module__, name):
            self._add_class(value)
        elif (literal := literal_of(value)) is not None:
            self._constants[name] = f"{name} = {literal}"
            if "numpy." in literal:
                self._imports["numpy"] = "import numpy"
        else:  # in order among the classes: it may need one, and be a default in the next
            self._functions[name] = f"{ORIGIN}{CELL}, line 1\n{name} = {self._expression(value, name, user)}"

    def _expression(self, value: Any, name: str, user: str) -> str:
        """Return an expression for what model files keep at their top level: configs, partials and initializers."""
        module = getattr(value, "__module__", None)
        label = getattr(value, "__name__", "")
        if module == self._root.__module__ and label != name and self._root.__globals__.get(label) is value:
            self._add(label, value, user)
            return label
        if home_of(value) or literal_of(value) is not None:
            return self._remade.expression(value, name)
        if call := call_of(value, lambda item: self._expression(item, name, user)):
            return call
        raise unstorable(value, name, user)


def _text(function: FunctionType) -> tuple[str, int]:
    refuse_edited(function)
    try:
        lines, line = inspect.getsourcelines(function)
    except (OSError, TypeError) as error:
        raise ConfigError(
            f"the source of {function.__name__} cannot be read; write it in a file or in a notebook cell"
        ) from error
    return textwrap.dedent("".join(lines)).rstrip(), max(line, 1)


def _used(function: FunctionType, text: str) -> Iterator[tuple[str, Any]]:
    """Yield the outer names that a function, its decorators and its defaults read, with their values."""
    names = dict.fromkeys(global_names(function.__code__, function.__name__))
    tree = ast.parse(text).body[0]
    assert isinstance(tree, ast.FunctionDef | ast.AsyncFunctionDef)
    outside = [*tree.decorator_list, *tree.args.defaults, *(d for d in tree.args.kw_defaults if d is not None)]
    names |= dict.fromkeys(n.id for part in outside for n in ast.walk(part) if isinstance(n, ast.Name))
    enclosed = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
    for name in [*names, *enclosed]:
        if not name.isidentifier():  # made by a tool, such as pytest for assertions
            continue
        if name in enclosed:
            with suppress(ValueError):  # a variable that the enclosing function sets only in another branch
                yield name, enclosed[name].cell_contents
        elif name in function.__globals__ and name != function.__name__:
            yield name, function.__globals__[name]
