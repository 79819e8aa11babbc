"""The calling convention of every kind of part (docs/extend/extending.md).

A function gets the inputs of its kind first. If it names ``ctx`` or ``state`` among its parameters, it gets those too.
One with ``state`` returns (result, state). Its first state is the parameter's default, or else None.

The first parameter after the inputs may have any name in ``merge``, ``outer``, ``correct`` and ``encode``, where it is
the state, and in ``topology``, ``work`` and ``summarize``, where it is the context.
"""

from __future__ import annotations

import copy
import functools
from collections.abc import Callable, Hashable, Mapping, Sequence
from inspect import Parameter
from typing import Any, NamedTuple

from workbench.config.custom_code.inspection import signature_of

STATE = "state"
CTX = "ctx"


class Arguments(NamedTuple):
    """Positional arguments of a kind of function."""

    inputs: tuple[str, ...]
    following: str = ""  # `STATE` or `CTX`, if the parameter after the inputs gets that under any other name too


ARGUMENTS = {
    "aggregators": Arguments(("v", "w"), STATE),
    "outer": Arguments(("theta", "delta"), STATE),
    "corrections": Arguments(("v",), STATE),
    "weights": Arguments(("steps", "tokens", "age")),
    "topologies": Arguments((), CTX),
    "outer_schedules": Arguments(("count",)),
    "triggers": Arguments(()),
    "folds": Arguments(("local", "update")),
    "work": Arguments((), CTX),
}
"""Arguments of the function in each slot."""


class Binding(NamedTuple):
    """The way in which `STATE` and `CTX` reach one function."""

    positional: tuple[str, ...]  # those that follow the inputs, in order
    keywords: tuple[str, ...]
    first_state: Any

    def takes(self, name: str) -> bool:
        return name in self.positional or name in self.keywords

    @property
    def takes_only_inputs(self) -> bool:
        return not self.positional and not self.keywords


def is_state_or_context(parameter: Parameter) -> bool:
    """Return whether a parameter asks for the state or the context, and is not an option of that name."""
    if parameter.name == CTX:
        return parameter.default is parameter.empty or parameter.default is None
    is_option = parameter.kind is parameter.KEYWORD_ONLY and type(parameter.default) in (bool, int, float, str)
    return parameter.name == STATE and not is_option


def binding_of(function: Callable[..., Any], arguments: Arguments) -> Binding:
    """Return how a function of a kind takes its state and its context.

    >>> binding_of(lambda v, w, momentum, *, ctx: None, ARGUMENTS["aggregators"])
    Binding(positional=('state',), keywords=('ctx',), first_state=None)
    """
    # A codec or a trigger may return a callable object.
    return (_cached_binding if isinstance(function, Hashable) else _binding)(function, arguments)


def _binding(function: Callable[..., Any], arguments: Arguments) -> Binding:
    try:
        parameters = list(signature_of(function).parameters.values())
    except ValueError:  # compiled functions, such as max, have no signature
        return Binding((arguments.following,) if arguments.following else (), (), None)
    further = [p for p in parameters if p.kind <= p.POSITIONAL_OR_KEYWORD][len(arguments.inputs) :]
    further += [p for p in parameters if p.kind in (p.VAR_POSITIONAL, p.KEYWORD_ONLY)]
    named = {p.name: p for p in further if is_state_or_context(p)}
    positional = []
    if arguments.following and arguments.following not in named and further:
        first = further[0]
        # Without inputs the context is all that a function works on, whatever it calls it.
        if first.kind is not first.KEYWORD_ONLY and (first.name not in named or not arguments.inputs):
            positional.append(arguments.following)
            named.pop(further.pop(0).name, None)
    for parameter in further:
        # Only what `following` names goes by place: a wrapper may pass on ``*args`` alone.
        is_placed = parameter.kind is parameter.POSITIONAL_ONLY or parameter.name == arguments.following
        if parameter.name not in named or parameter.kind is parameter.KEYWORD_ONLY or not is_placed:
            break
        positional.append(parameter.name)
    has_default = STATE in named and named[STATE].default is not Parameter.empty
    keywords = tuple(name for name in named if name not in positional)
    return Binding(tuple(positional), keywords, named[STATE].default if has_default else None)


_cached_binding = functools.lru_cache(maxsize=64)(_binding)


def can_call(function: Callable[..., Any], arguments: Arguments) -> bool:
    """Return whether a function's parameters fit a kind."""
    binding = binding_of(function, arguments)
    try:
        signature_of(function).bind(*arguments.inputs, *binding.positional, **dict.fromkeys(binding.keywords))
    except TypeError:
        return False
    return True


def call(
    function: Callable[..., Any],
    arguments: Arguments,
    inputs: Sequence[Any],
    ctx: Any,
    state: Any = None,
    options: Mapping[str, Any] | None = None,
    absent: Any = None,
) -> tuple[Any, Any]:
    """Call a function of a kind; return its result and its next state, which is ``absent`` if it has none.

    >>> call(lambda v, state=0: (2 * v, state + 1), ARGUMENTS["corrections"], [4], ctx=None)
    (8, 1)
    """
    binding = binding_of(function, arguments)
    values = {CTX: ctx, STATE: copy.deepcopy(binding.first_state) if state is None else state}
    keywords = {name: values[name] for name in binding.keywords}
    result = function(*inputs, *(values[name] for name in binding.positional), **keywords, **(options or {}))
    if binding.takes(STATE) and type(result) is tuple and len(result) == 2:
        return result
    # A result alone keeps the state. In the oldest kinds it ends one without a default, as it did in stored runs.
    keeps_state = binding.takes(STATE) and (arguments.following != STATE or binding.first_state is not None)
    return result, values[STATE] if keeps_state else absent
