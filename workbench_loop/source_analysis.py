"""The assignments and the decisions in a script's source, found from its syntax tree.

`workbench_loop.rate_variables` looks among them for learning rates that the script lowers by hand, and
`workbench_loop.lost_state` for counters that a restart would set back.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import NamedTuple, Tuple

VariablePath = Tuple[str, ...]
"""A name, followed by attributes or constant keys: ``args.lr`` and ``args["lr"]`` are both ``("args", "lr")``."""

_RATE_NAME = re.compile(r"(^|_)(lr|lrate|learning_?rate|step_?size)($|_)", re.IGNORECASE)


class SourceContext(NamedTuple):
    """The code that surrounds a statement.

    Attributes
    ----------
    function
        Name of the innermost function or class.
    class_name
        Name of the innermost class, if there is one.
    outer_names
        Names that the function declares global or nonlocal.
    in_loop
        Whether the statement is in a loop of that function.
    loop_variables
        Variables of the ``for`` loops around it.
    conditions
        Variables that the ``if`` statements around it test.
    loop_lines
        First and last line of the outermost loop.
    is_conditional
        Whether it is below an ``if`` within that loop, so that a pass may skip it.
    """

    function: str = "<module>"
    class_name: str | None = None
    outer_names: tuple[str, ...] = ()
    in_loop: bool = False
    loop_variables: tuple[VariablePath, ...] = ()
    conditions: tuple[VariablePath, ...] = ()
    loop_lines: tuple[int, int] = (0, 0)
    is_conditional: bool = False


class Assignment(NamedTuple):
    """A statement that sets a variable.

    Attributes
    ----------
    target
        The variable.
    operands
        The variables from which its value is computed.
    multiplies
        Whether the value is a product or a quotient.
    context, line
        Where the statement is.
    """

    target: VariablePath
    operands: list[VariablePath]
    multiplies: bool
    context: SourceContext
    line: int

    @property
    def is_rate(self) -> bool:
        """Whether the variable is taken for a learning rate that changes.

        One that is computed from itself must be multiplied or divided, or have a rate's name. Any other must have such
        a name, and be set in a loop or a class, where that may happen repeatedly.
        """
        if self.target in self.operands:
            return self.multiplies or has_rate_name(self.target)
        may_repeat = self.context.in_loop or self.context.class_name is not None
        return may_repeat and has_rate_name(self.target)

    @property
    def is_lasting(self) -> bool:
        """Whether the variable would stay wrong if this were skipped once, since it is not computed anew."""
        return self.target in self.operands or not self.operands

    def rename_self(self, instance: str) -> Assignment:
        """Return an assignment in a method as a caller sees it, who has the object in the variable ``instance``.

        Operands and conditions that are not members of ``self`` are dropped, since the caller cannot reach them.
        """

        def rename(paths: Iterable[VariablePath]) -> list[VariablePath]:
            return [(instance, *path[1:]) for path in paths if path[0] == "self"]

        context = self.context._replace(conditions=tuple(rename(self.context.conditions)))
        return self._replace(target=(instance, *self.target[1:]), operands=rename(self.operands), context=context)


class Decision(NamedTuple):
    """A statement with which a loop stops (``is_stop``) or computes its update, and the ``variables`` that it reads."""

    variables: list[VariablePath]
    is_stop: bool
    context: SourceContext


def has_rate_name(path: VariablePath) -> bool:
    """Return whether a variable is named as a learning rate, such as ``lr`` or ``args.step_size``."""
    return bool(_RATE_NAME.search(path[-1]))


@lru_cache(maxsize=None)
def find_assignments(source: bytes) -> list[Assignment]:
    """Return the assignments of a source, except those of constructors and those to the variable of a loop.

    >>> (assignment,) = find_assignments(b"if loss > best: args.lr /= 4")
    >>> assignment.target, assignment.context.conditions, assignment.is_rate
    (('args', 'lr'), (('loss',), ('best',)), True)
    """
    assignments: list[Assignment] = []
    for node, context in _list_statements(source):
        if context.function.endswith("_init__") and not context.in_loop:  # __init__ and __post_init__
            continue
        assignments += _read_assignments(node, context)
    return [each for each in assignments if each.target not in each.context.loop_variables]


def find_decisions(source: bytes) -> list[Decision]:
    r"""Return the statements with which the loops of a source stop, call ``backward``, or pass ``state=`` to a step.

    >>> decisions = find_decisions(b"for x in data:\n loss.backward()\n if bad > 3: break")
    >>> [(decision.variables, decision.is_stop) for decision in decisions]
    [([('loss', 'backward')], False), ([('bad',)], True)]
    """
    decisions: list[Decision] = []
    for node, context in _list_statements(source):
        decisions += _read_decisions(node, context)
    return [decision for decision in decisions if decision.context.in_loop]


@lru_cache(maxsize=None)
def _list_statements(source: bytes) -> list[tuple[ast.AST, SourceContext]]:
    return list(_walk_statements(ast.parse(source), SourceContext()))


def _walk_statements(node: ast.AST, context: SourceContext) -> Iterator[tuple[ast.AST, SourceContext]]:
    yield node, context
    inner_context = _enter_statement(node, context)
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.expr):
            yield from _walk_statements(child, inner_context)


def _enter_statement(node: ast.AST, context: SourceContext) -> SourceContext:
    """Return the context of the statements inside ``node``, given its own."""
    if isinstance(node, ast.ClassDef):
        return SourceContext(function=node.name, class_name=node.name)
    if isinstance(node, ast.FunctionDef):
        declarations = (part for part in ast.walk(node) if isinstance(part, (ast.Global, ast.Nonlocal)))
        outer_names = tuple(name for declaration in declarations for name in declaration.names)
        return SourceContext(function=node.name, class_name=context.class_name, outer_names=outer_names)
    if isinstance(node, ast.If):
        conditions = (*context.conditions, *_find_variables(node.test))
        return context._replace(conditions=conditions, is_conditional=context.in_loop)
    if isinstance(node, (ast.For, ast.While)) and not context.in_loop:
        context = context._replace(in_loop=True, loop_lines=(node.lineno, node.end_lineno or node.lineno))
    if isinstance(node, ast.For):
        return context._replace(loop_variables=(*context.loop_variables, *_find_variables(node.target)))
    return context


def _read_assignments(node: ast.AST, context: SourceContext) -> Iterator[Assignment]:
    """Yield an assignment for each variable that a statement sets."""
    targets: list[ast.expr] = []
    if isinstance(node, ast.AugAssign):
        targets.append(node.target)
        operands = _find_variables(node)  # the target, and those of the value
        multiplies = isinstance(node.op, (ast.Mult, ast.Div))
    elif isinstance(node, ast.Assign):
        for target in node.targets:
            targets += getattr(target, "elts", [target])  # a tuple is unpacked
        operands = _find_variables(node.value)
        kinds = set(map(type, ast.walk(node.value)))
        multiplies = bool(kinds & {ast.Mult, ast.Div}) and not kinds & {ast.Add, ast.Sub}
    else:
        return
    for path in map(_read_path, targets):
        if path is not None:
            yield Assignment(target=path, operands=operands, multiplies=multiplies, context=context, line=node.lineno)


def _read_decisions(node: ast.AST, context: SourceContext) -> Iterator[Decision]:
    """Yield the decision that a statement makes, if any.

    A stop is a ``break``, a ``return``, the test of a ``while``, or a call ``.stop()``. An update is a call
    ``.backward(...)``, or the argument of ``.step(state=...)``.
    """
    if isinstance(node, (ast.Break, ast.Return)):
        yield Decision(variables=list(context.conditions), is_stop=True, context=context)
    elif isinstance(node, ast.While):
        yield Decision(variables=_find_variables(node.test), is_stop=True, context=_enter_statement(node, context))
    elif isinstance(node, (ast.Expr, ast.Assign)) and isinstance(node.value, ast.Call):
        call = node.value
        method = getattr(call.func, "attr", None)
        if method == "stop" and not call.args:
            yield Decision(variables=list(context.conditions), is_stop=True, context=context)
        elif method == "backward":
            yield Decision(variables=_find_variables(call), is_stop=False, context=context)
        elif method == "step":
            for keyword in call.keywords:
                if keyword.arg == "state":
                    yield Decision(variables=_find_variables(keyword), is_stop=False, context=context)


def _find_variables(node: ast.AST) -> list[VariablePath]:
    path = _read_path(node)
    if path is not None:
        return [path]
    return [path for child in ast.iter_child_nodes(node) for path in _find_variables(child)]


def _read_path(node: ast.AST) -> VariablePath | None:
    """Return the path of a name with attributes and constant keys; None for any other expression."""
    key: object
    if isinstance(node, ast.Name):
        return (node.id,)
    if isinstance(node, ast.Attribute):
        key = node.attr
    elif isinstance(node, ast.Subscript):
        key = getattr(node.slice, "value", None)
        if isinstance(key, ast.Constant):  # Python 3.8 wraps it once more
            key = key.value
    else:
        return None
    owner = _read_path(node.value)
    if owner is None or not isinstance(key, str):
        return None
    return (*owner, key)
