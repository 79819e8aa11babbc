"""Source of a function with everything that it uses, as text from which another process can make the same function.

Modules are imported again. Functions, classes and constants of the same notebook or file are stored as text. Anything
else is refused by name.
"""

from __future__ import annotations

import ast
import dataclasses
import dis
import inspect
import io
import linecache
import math
import sys
import textwrap
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

from workbench.errors import ConfigError

ARRAY_MAX = 10_000
"""Largest number of elements of an array that is stored as text."""
ORIGIN = "# from "
"""Start of the comment before each stored function, with its file and line."""
CELL = "a notebook cell"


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
        home = (value.__name__, "") if isinstance(value, ModuleType) else _home(value)
        if home:
            module = home[0].replace(".", "_")  # distinct, as a variable may have the module's name
            self.imports.add(f"import {home[0]} as {module}_")
            return f"{module}_.{home[1]}".removesuffix(".")
        if (literal := _literal(value)) is not None:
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
        if call := _call(value, lambda item: self.expression(item, user)):
            return call
        if isinstance(value, FunctionType):
            if id(value) not in self.makers:
                self.makers[id(value)] = self._maker(value, f"_{len(self.makers)}")
            return self.makers[id(value)].split(":", 1)[0].removeprefix("def ")
        raise ConfigError(
            f"{user} holds {_kind(value)}, which cannot be stored with the run; write a function that returns the "
            "optimiser, as def own(*, rate=0.5): return optax.adam(rate)"
        )

    def _maker(self, function: FunctionType, name: str) -> str:
        self.makers[id(function)] = f"def {name}():"  # reserves the number before the parts of the function take theirs
        text, _ = _text(function)
        if function.__name__ == "<lambda>":
            node = _lambda_node(function)
            defaults = (self.expression(value, "a lambda") for value in function.__defaults__ or ())
            node.args.defaults = [ast.parse(default, mode="eval").body for default in defaults]
            text = f"def made({ast.unparse(node.args)}):\n    return {ast.unparse(node.body)}"
        held = [f"{used} = {self.expression(value, function.__name__)}" for used, value in _used(function, text)]
        body = [*held, text, f"return {function.__name__.replace('<lambda>', 'made')}"]
        return f"def {name}():\n{textwrap.indent(chr(10).join(body), '    ')}"


class _SourceCapture:
    """Functions, constants and imports that some functions need, by name."""

    def __init__(self, functions: tuple[Any, ...]) -> None:
        self._root = plain(functions[0])
        self._imports: dict[str, str] = {}
        self._constants: dict[str, str] = {}
        self._functions: dict[str, str] = {}
        self._taken: dict[str, Any] = {}
        self._remade = _ExpressionBuilder()
        for function in functions:
            if (name := plain(function).__name__) not in self._taken:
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
        function = plain(value)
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
        filename, line, text = _class_text(value, self._root)
        for used in _globals(compile(text, filename, "exec"), value.__name__):
            if used in self._root.__globals__ and not used.startswith("__"):
                self._add(used, self._root.__globals__[used], value.__name__)
        self._add_text(value.__name__, filename, line, text)

    def _add_text(self, name: str, filename: str, line: int, text: str) -> None:
        path = Path(filename)
        origin = str(path.resolve()) if path.exists() and "ipykernel" not in str(path) else CELL
        self._functions[name] = f"{ORIGIN}{origin}, line {line}\n{text}"

    def _add(self, name: str, value: Any, user: str) -> None:
        if name in self._taken:
            if self._taken[name] is not value:
                raise ConfigError(f"{user} uses another {name} than a function that it calls; rename one of them")
            return
        own = isinstance(inspect.unwrap(value) if callable(value) else value, FunctionType)
        if own and plain(value).__globals__ is self._root.__globals__:
            self._add_function(name, value, user)
            return
        self._taken[name] = value
        if isinstance(value, ModuleType):
            self._imports[name] = f"import {value.__name__} as {name}"
        elif home := _home(value):
            self._imports[name] = f"from {home[0]} import {home[1]} as {name}"
        elif isinstance(value, type) and (value.__module__, value.__qualname__) == (self._root.__module__, name):
            self._add_class(value)
        elif (literal := _literal(value)) is not None:
            self._constants[name] = f"{name} = {literal}"
            if "numpy." in literal:
                self._imports["numpy"] = "import numpy"
        else:  # in order among the classes: it may need one, and be a default in the next
            self._functions[name] = f"{ORIGIN}{CELL}, line 1\n{name} = {self._expression(value, name, user)}"

    def _expression(self, value: Any, name: str, user: str) -> str:
        """Return an expression for what model files keep at their top level: configs, partials and initializers."""
        module, label = getattr(value, "__module__", None), getattr(value, "__name__", "")
        if module == self._root.__module__ and label != name and self._root.__globals__.get(label) is value:
            self._add(label, value, user)
            return label
        if _home(value) or _literal(value) is not None:
            return self._remade.expression(value, name)
        if call := _call(value, lambda item: self._expression(item, name, user)):
            return call
        raise ConfigError(
            f"{user} uses {name}, {_kind(value)}, which cannot be stored with the run; allowed: functions, "
            f"classes, modules, numbers, text and small arrays. Make it inside {user}, or keep it in its state"
        )


def _call(value: Any, expression: Callable[[Any], str]) -> str | None:
    """Return the call that rebuilds a partial, an initializer of JAX or a plain dataclass; None for anything else."""
    maker: Any = type(value)
    if type(value) is partial:
        positional, keywords = [value.func, *value.args], dict(value.keywords)
    elif isinstance(value, FunctionType) and value.__module__ == "jax._src.nn.initializers":
        maker = value.__globals__[value.__qualname__.partition(".")[0]]
        held = {name: parameter.default for name, parameter in inspect.signature(value).parameters.items()}
        held |= inspect.getclosurevars(value).nonlocals
        names = inspect.signature(maker).parameters
        if names.keys() - held.keys():
            return None
        positional, keywords = [], {name: held[name] for name in names}
    elif dataclasses.is_dataclass(type(value)) and not hasattr(value, "__post_init__"):  # that would act twice
        fields = {field.name: field for field in dataclasses.fields(value)}
        if not all(field.init for field in fields.values()) or getattr(value, "__dict__", {}).keys() - fields.keys():
            return None
        changed = (name for name, field in fields.items() if getattr(value, name) is not field.default)
        positional, keywords = [], {name: getattr(value, name) for name in changed}
    else:
        return None
    arguments = [*map(expression, positional), *(f"{name}={expression(item)}" for name, item in keywords.items())]
    return f"{expression(maker)}({', '.join(arguments)})"


def _lambda_node(function: FunctionType) -> ast.Lambda:
    """Return the innermost lambda whose body holds all instructions of a function; a line may have several."""
    code = function.__code__
    starts = [(line, column) for line, _, column, end in code.co_positions() if line and column is not None and end]
    tree = ast.parse("".join(inspect.findsource(function)[0]))
    nodes = [node for node in ast.walk(tree) if isinstance(node, ast.Lambda) and node.lineno == code.co_firstlineno]
    for node in reversed(nodes):
        first, last = (node.body.lineno, node.body.col_offset), (node.end_lineno or 0, node.end_col_offset or 0)
        if len(nodes) == 1 or (starts and all(first <= start < last for start in starts)):
            return node
    raise ConfigError(f"the source of the lambda in line {code.co_firstlineno} cannot be read; write it with def")


def plain(function: Any) -> FunctionType:
    """Return the Python function below decorators such as ``jax.jit``."""
    unwrapped = inspect.unwrap(function) if callable(function) else function
    if not isinstance(unwrapped, FunctionType) or unwrapped.__name__ == "<lambda>":
        raise ConfigError(f"{_name(function)} is {_kind(function)}; allowed: a function, written with def")
    return unwrapped


def signature_of(function: Any) -> inspect.Signature:
    """Return a function's signature. From Python 3.14 its annotations may name what only a type checker imports."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    else:
        return inspect.signature(function)


def _name(value: Any) -> str:
    return str(getattr(value, "__name__", None) or repr(value)[:60])


def _text(function: FunctionType) -> tuple[str, int]:
    try:
        lines, line = inspect.getsourcelines(function)
    except (OSError, TypeError) as error:
        raise ConfigError(
            f"the source of {function.__name__} cannot be read; write it in a file or in a notebook cell"
        ) from error
    return textwrap.dedent("".join(lines)).rstrip(), max(line, 1)


def _class_text(value: type, beside: FunctionType) -> tuple[str, int, str]:
    """Return file, line and text of a class; `inspect` finds none that was defined in a notebook cell."""
    members = (inspect.unwrap(member) for member in vars(value).values() if isinstance(member, FunctionType))
    files = [member.__code__.co_filename for member in (*members, beside) if member.__globals__ is beside.__globals__]
    cells = [name for name in reversed(linecache.cache) if "ipykernel_" in name or name.startswith("<ipython")]
    for filename in dict.fromkeys([*files, *cells]):
        lines = linecache.getlines(filename)
        with suppress(SyntaxError):
            for node in reversed(ast.parse("".join(lines)).body):
                if isinstance(node, ast.ClassDef) and node.name == value.__name__:
                    first = min([node.lineno, *(decorator.lineno for decorator in node.decorator_list)])
                    return filename, first, "".join(lines[first - 1 : node.end_lineno]).rstrip()
    raise ConfigError(f"the source of {value.__name__} cannot be read; write it at the top level of a file or a cell")


def _used(function: FunctionType, text: str) -> Iterator[tuple[str, Any]]:
    """Yield the outer names that a function, its decorators and its defaults read, with their values."""
    names = dict.fromkeys(_globals(function.__code__, function.__name__))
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


def _globals(code: CodeType, user: str) -> Iterator[str]:
    for step in dis.get_instructions(code):
        if step.opname in ("STORE_GLOBAL", "DELETE_GLOBAL"):
            raise ConfigError(f"{user} changes the variable {step.argval} outside of it; keep it in its state")
        if step.opname in ("LOAD_GLOBAL", "LOAD_NAME"):
            yield step.argval
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _globals(constant, user)


def _home(value: Any) -> tuple[str, str] | None:
    """Return the module and name by which another process can import a value."""
    module, name = getattr(value, "__module__", None), getattr(value, "__name__", None)
    if not isinstance(module, str) or not isinstance(name, str) or module == "__main__" or not name.isidentifier():
        return None
    if getattr(sys.modules.get(module), name, None) is not value:
        return None
    return _public_module(module, name), name


def _public_module(module: str, name: str) -> str:
    """Return the outermost package of the workbench that exports a name of ``module``, else ``module`` itself.

    Stored code is executed by later releases, in which the defining module may have moved.
    """
    words = module.split(".")
    if words[0] != "workbench":
        return module
    for depth in range(1, len(words)):
        package = sys.modules[".".join(words[:depth])]
        if name in getattr(package, "__all__", ()) and getattr(package, name) is getattr(sys.modules[module], name):
            return package.__name__
    return module


def _literal(value: Any) -> str | None:
    """Return the literal of a constant, None for anything else."""
    if value is None or isinstance(value, bool | int | str | bytes):
        return repr(value) if type(value).__module__ == "builtins" else None
    if type(value) is float:
        return repr(value) if math.isfinite(value) else f'float("{value}")'
    if type(value) in (tuple, list, set, frozenset):
        items = [_literal(item) for item in value]
        if any(item is None for item in items):
            return None
        return f"{type(value).__name__}([{', '.join(map(str, items))}])"
    if type(value) is dict:
        pairs = [(_literal(key), _literal(item)) for key, item in value.items()]
        return None if any(None in pair for pair in pairs) else f"{{{', '.join(f'{k}: {v}' for k, v in pairs)}}}"
    if type(type(value)).__module__ == "numpy" and getattr(value, "isbuiltin", False):
        return f'numpy.dtype("{value.name}")'
    if type(value).__module__ == "numpy" and hasattr(value, "dtype"):
        if value.size > ARRAY_MAX or value.dtype.kind not in "biuf":
            return None
        elements = _literal(value.tolist())
        return f'numpy.array({elements}, "{value.dtype}")' + ("" if value.ndim else "[()]")
    return None


def _kind(value: Any) -> str:
    kind = type(value)
    if isinstance(value, io.IOBase):
        return "an open file"
    if hasattr(value, "acquire") and hasattr(value, "release"):
        return "a lock"
    if kind.__module__.startswith("jax"):
        return "an array on a device" if hasattr(value, "shape") else f"a {kind.__name__} of jax"
    if kind.__module__ == "numpy" and hasattr(value, "size"):
        return f"an array of {value.size:,} elements"
    if _name(value) == "<lambda>":
        return "a lambda"
    if isinstance(value, type):
        return "a class"
    return f"a value of type {kind.__name__}"
