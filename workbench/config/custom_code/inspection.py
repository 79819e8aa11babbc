"""The source and signature of a live function or class, and the variables that it reads."""

import __future__

import ast
import builtins
import dis
import inspect
import linecache
import textwrap
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache, partial
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType, FunctionType, MethodType
from typing import Any, NamedTuple

from workbench.config.custom_code.values import kind_of, name_of
from workbench.errors import ConfigError
from workbench.utils.signatures import read_signature

ORIGIN = "# from "
"""Start of the comment before each stored function, with its file and line."""
CELL = "a notebook cell"
NO_ORIGIN = f"{ORIGIN}{CELL}, line 1"
"""Comment before generated lines, which ends the stored function above them."""


class Definition(NamedTuple):
    """The source of a function or class."""

    name: str
    origin: str  # see `write_origin`
    text: str


def unwrap_function(function: Any) -> FunctionType:
    """Return the Python function below decorators such as ``jax.jit``; refuse a lambda and any other value."""
    unwrapped = strip_wrappers(function)
    if not isinstance(unwrapped, FunctionType) or unwrapped.__name__ == "<lambda>":
        raise not_a_function(function)
    return unwrapped


def strip_wrappers(value: Any) -> Any:
    """Return what is below the decorators of a callable, and any other value as it is."""
    if callable(value):
        return inspect.unwrap(value)
    return value


def not_a_function(value: Any) -> ConfigError:
    return ConfigError(f"{name_of(value)} is {kind_of(value)}; allowed: a function, written with def")


def unreadable(function: FunctionType) -> ConfigError:
    return ConfigError(f"the source of {function.__name__} cannot be read; write it in a file or in a notebook cell")


def signature_of(function: Any) -> inspect.Signature:
    """Return a function's signature; a wrapper that takes any arguments has that of the function that it wraps."""
    if isinstance(function, FunctionType | partial):
        function = inspect.unwrap(function, stop=_names_its_arguments)
        if isinstance(function, partial):  # without the ``__wrapped__`` that `functools.update_wrapper` adds
            function = partial(function.func, *function.args, **function.keywords)
    return read_signature(function, follow_wrapped=not inspect.isfunction(function))


def accepts(function: Any, /, *args: Any, **keywords: Any) -> bool:
    """Return whether a function can be called with some arguments."""
    try:
        signature_of(function).bind(*args, **keywords)
    except TypeError:
        return False
    return True


def _names_its_arguments(function: Any) -> bool:
    if inspect.isfunction(function):
        takes_any = function.__code__.co_flags & (inspect.CO_VARARGS | inspect.CO_VARKEYWORDS)
        return not takes_any or hasattr(function, "__signature__")
    return isinstance(function, partial)


def innermost(function: Any) -> Any:
    """Return the function below all wrappers, partials, bound methods and callable objects."""
    if not callable(function) or isinstance(function, type):
        return function
    function = inspect.unwrap(function)
    if isinstance(function, partial):
        return innermost(function.func)
    if isinstance(function, MethodType):
        return innermost(function.__func__)
    is_flax_module = any(base.__module__.startswith("flax.") for base in type(function).__mro__)  # a model, no part
    call = type(function).__call__
    if isinstance(call, FunctionType) and not is_flax_module:
        return innermost(call)
    return function


def lambda_node(function: FunctionType) -> ast.Lambda:
    """Return the innermost lambda whose body holds all instructions of a function; a line may have several.

    The node is shared with other callers, so change only a copy of it.
    """
    code = function.__code__
    candidates = [node for node in _list_lambdas(file_text(function)) if node.lineno == code.co_firstlineno]
    if len(candidates) == 1:
        return candidates[0]

    starts = [(line, column) for line, _, column, end in code.co_positions() if line and column is not None and end]
    for node in reversed(candidates):
        body_start = (node.body.lineno, node.body.col_offset)
        body_end = (node.end_lineno or 0, node.end_col_offset or 0)
        if starts and all(body_start <= start < body_end for start in starts):
            return node
    raise ConfigError(f"the source of the lambda in line {code.co_firstlineno} cannot be read; write it with def")


def class_of(value: Any) -> type:
    """Return the class of an object, and a class itself."""
    if isinstance(value, type):
        return value
    return type(value)


def list_methods(kind: type) -> list[Any]:
    """Return the functions that a class itself defines, without their decorators."""
    return [inspect.unwrap(member) for member in vars(kind).values() if isinstance(member, FunctionType)]


def read_class(kind: type, beside: FunctionType) -> Definition:
    """Return the source of a class from the file or notebook of a function; `inspect` finds none in a cell."""
    functions = [*list_methods(kind), beside]
    files = [function.__code__.co_filename for function in functions if function.__globals__ is beside.__globals__]
    cells = [name for name in reversed(linecache.cache) if "ipykernel_" in name or name.startswith("<ipython")]
    for filename in dict.fromkeys(files + cells):
        lines = linecache.getlines(filename)
        try:
            tree = ast.parse("".join(lines))
        except SyntaxError:
            continue
        nodes: list[Any] = tree.body
        if kind.__qualname__ != kind.__name__:  # it is defined in a function or in another class
            nodes = list(ast.walk(tree))
        for node in reversed(nodes):
            if isinstance(node, ast.ClassDef) and node.name == kind.__name__:
                line = first_line(node)
                text = "".join(lines[line - 1 : node.end_lineno]).rstrip()
                return Definition(node.name, write_origin(filename, line), text)
    raise ConfigError(f"the source of {kind.__name__} cannot be read; write it at the top level of a file or a cell")


def global_names(code: CodeType, user: str) -> Iterator[str]:
    """Yield the global variables that the code of the function ``user`` reads; refuse code that assigns one."""
    for scope in _walk_code(code):
        for instruction in dis.get_instructions(scope):
            if instruction.opname in ("STORE_GLOBAL", "DELETE_GLOBAL"):
                raise ConfigError(
                    f"{user} changes the variable {instruction.argval} outside of it, which a restart or a replay "
                    "would lose; compute it from the arguments, of which a part of the method may name one `state`"
                )
            if instruction.opname in ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"):
                yield instruction.argval


def compile_as_stored(definition: Definition) -> CodeType:
    """Return the code of a definition whose annotations are strings, so that it reads no variable for them."""
    return compile(textwrap.dedent(definition.text), definition.origin, "exec", __future__.annotations.compiler_flag)


def write_origin(filename: str, line: int) -> str:
    """Return the comment that says where a stored text comes from."""
    path = Path(filename)
    if path.exists() and "ipykernel" not in filename:
        return f"{ORIGIN}{path.resolve()}, line {line}"
    return f"{ORIGIN}{CELL}, line {line}"


def is_builtin(name: str, value: Any) -> bool:
    """Return whether a variable only stands in for the builtin of its name, as IPython's ``open`` does."""
    is_ipythons = isinstance(value, FunctionType) and value.__globals__.get("__name__", "").startswith("IPython.")
    return is_ipythons and inspect.unwrap(value) is getattr(builtins, name, None)


def only_speeds_up(value: Any) -> bool:
    """Return whether a value is a function under ``jax.jit``, numba or a cache, which keep its meaning."""
    return type(value).__name__ in ("PjitFunction", "CPUDispatcher", "_lru_cache_wrapper")


def derivative_rules(value: Any) -> dict[str, Any]:
    """Return the attributes that ``defvjp`` or ``defjvp`` of JAX set after a function's definition."""
    if type(value).__name__ not in ("custom_vjp", "custom_jvp"):
        return {}
    names = ("fwd", "bwd", "jvp", "symbolic_zeros", "optimize_remat")
    return {name: getattr(value, name) for name in names if hasattr(value, name)}


def read_globals(code: CodeType, namespace: dict[str, Any], user: str) -> dict[str, Any]:
    """Return the global variables that some code reads, with their values.

    Parameters
    ----------
    code
        Code of a function, or of a whole definition.
    namespace
        Variables of its file or notebook.
    user
        Name of the function or class, for the error if it assigns a global variable.
    """
    names = (name for name in global_names(code, user) if name in namespace and name.isidentifier())
    return {name: namespace[name] for name in names if not is_builtin(name, namespace[name])}


def closure_of(function: FunctionType) -> dict[str, Any]:
    """Return the variables that a function has from the functions around it, with their values."""
    variables = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # a variable that is set only in another branch
            variables[name] = cell.cell_contents
    return variables


def annotation_names(function: FunctionType) -> frozenset[str]:
    """Return the outer names that a function reads only for annotations, which a stored text does not evaluate."""
    node = definition_of(function)
    if not isinstance(node, ast.FunctionDef):
        return frozenset()
    closure = function.__code__.co_freevars
    evaluated = _find_outer_names(node, closure, flags=0)
    return evaluated - _find_outer_names(node, closure, flags=__future__.annotations.compiler_flag)


@lru_cache(maxsize=256)
def _find_outer_names(node: ast.FunctionDef, closure: tuple[str, ...], flags: int) -> frozenset[str]:
    """Return the names that the body of a definition reads from outside. The compiler knows their scopes best."""
    tree = ast.parse(f"def enclosing_({', '.join(closure)}): pass")
    enclosing = tree.body[0]
    assert isinstance(enclosing, ast.FunctionDef)
    enclosing.body = [node]
    module = compile(tree, "<names>", "exec", flags, dont_inherit=True)
    code = next(code for code in _walk_code(module) if code.co_name == node.name)
    return frozenset([*global_names(code, node.name), *code.co_freevars])


def file_text(function: FunctionType) -> str:
    """Return the whole file or notebook cell of a function; "" if it has none."""
    filename = function.__code__.co_filename
    linecache.checkcache(filename)
    return "".join(linecache.getlines(filename, function.__globals__))


def definition_of(function: FunctionType) -> ast.FunctionDef | ast.Lambda | None:
    """Return the syntax tree of a function itself, not of one that it wraps; None if its source cannot be read."""
    code = function.__code__
    with suppress(OSError, SyntaxError, ConfigError):
        if code.co_name == "<lambda>":
            return lambda_node(function)
        return _index_definitions(file_text(function)).get((code.co_name, code.co_firstlineno))
    return None


def refuse_edited(function: FunctionType) -> None:
    """Refuse a function whose file was edited after its import, so that its source there is another one's."""
    import psutil

    code = function.__code__
    path = Path(code.co_filename)
    loader = function.__globals__.get("__loader__")
    if type(loader) is not SourceFileLoader or loader.path != code.co_filename:  # other loaders may rewrite code
        return
    if not path.is_file() or path.stat().st_mtime < psutil.Process().create_time() - 1:
        return
    with suppress(SyntaxError):
        if code in _walk_code(compile(path.read_bytes(), path, "exec", dont_inherit=True)):
            return
    raise ConfigError(f"{path} was edited after {code.co_name} was imported from it; reload it, or start Python again")


def _walk_code(code: CodeType) -> Iterator[CodeType]:
    """Yield some code, and that of all functions, classes and comprehensions inside it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _walk_code(constant)


def first_line(node: ast.FunctionDef | ast.ClassDef) -> int:
    """Return the line at which a definition begins, with its decorators."""
    return min(start.lineno for start in (node, *node.decorator_list))


@lru_cache(maxsize=32)
def _list_lambdas(text: str) -> tuple[ast.Lambda, ...]:
    """Return the lambdas of a file or cell, each before those inside it."""
    return tuple(node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Lambda))


@lru_cache(maxsize=32)
def _index_definitions(text: str) -> dict[tuple[str, int], ast.FunctionDef]:
    """Return the functions of a file or cell by name and first line."""
    nodes = (node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.FunctionDef))
    return {(node.name, first_line(node)): node for node in nodes}
