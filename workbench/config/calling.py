"""The calling convention of every kind of part (docs/extend/extending.md).

A function gets the inputs of its kind first. If it names ``ctx`` or ``state`` among its parameters, it gets those too.
One with ``state`` returns (result, state). Its first state is the parameter's default, or else None.

The first parameter after the inputs may have any name in ``merge``, ``outer``, ``correct`` and ``encode``, where it is
the state, and in ``topology``, ``work`` and ``summarize``, where it is the context.
"""

import copy
import functools
from collections.abc import Callable, Hashable, Mapping, Sequence
from inspect import Parameter
from typing import Any, NamedTuple

from workbench.config.custom_code.inspection import accepts, signature_of

STATE = "state"
CTX = "ctx"
OPTION_TYPES = (bool, int, float, str)
"""Types of the options of a part."""


class Arguments(NamedTuple):
    """Positional arguments of a kind of function."""

    inputs: tuple[str, ...]
    following: str | None = None  # `STATE` or `CTX`, if the parameter after the inputs gets that under any name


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

    positional: tuple[str, ...] = ()  # those that follow the inputs, in order
    keywords: tuple[str, ...] = ()
    first_state: Any = None

    def takes(self, name: str) -> bool:
        return name in self.positional or name in self.keywords

    @property
    def takes_only_inputs(self) -> bool:
        return not self.positional and not self.keywords


def is_state_or_context(parameter: Parameter) -> bool:
    """Return whether a parameter asks for the state or the context, and is not an option of that name."""
    if parameter.name == CTX:
        return parameter.default is parameter.empty or parameter.default is None
    is_option = parameter.kind is parameter.KEYWORD_ONLY and type(parameter.default) in OPTION_TYPES
    return parameter.name == STATE and not is_option


def binding_of(function: Any, arguments: Arguments) -> Binding:
    """Return how a function of a kind takes its state and its context.

    >>> binding_of(lambda v, w, momentum, *, ctx: None, ARGUMENTS["aggregators"])
    Binding(positional=('state',), keywords=('ctx',), first_state=None)
    """
    if isinstance(function, Hashable):
        return _find_cached_binding(function, arguments)
    return _find_binding(function, arguments)  # a codec or a trigger may return any callable object


def _find_binding(function: Callable[..., Any], arguments: Arguments) -> Binding:
    inputs, following = arguments
    try:
        parameters = signature_of(function).parameters.values()
    except ValueError:  # compiled functions, such as max, have no signature
        if following:
            return Binding(positional=(following,))
        return Binding()
    after_inputs = [p for p in parameters if p.kind <= p.POSITIONAL_OR_KEYWORD][len(inputs) :]
    after_inputs += [p for p in parameters if p.kind in (p.VAR_POSITIONAL, p.KEYWORD_ONLY)]
    defaults = {p.name: p.default for p in after_inputs if is_state_or_context(p)}
    by_position = [p for p in after_inputs if p.kind is not p.KEYWORD_ONLY]

    positional = []
    # Without inputs the context is all that a function works on, whatever it calls it.
    if following and following not in defaults and by_position and (by_position[0].name not in defaults or not inputs):
        positional.append(following)
        defaults.pop(by_position.pop(0).name, None)
    for parameter in by_position:
        # Only what `following` names goes by place: a wrapper may pass on ``*args`` alone.
        goes_by_place = parameter.kind is parameter.POSITIONAL_ONLY or parameter.name == following
        if parameter.name not in defaults or not goes_by_place:
            break
        positional.append(parameter.name)

    first_state = defaults.get(STATE)
    if first_state is Parameter.empty:
        first_state = None
    return Binding(tuple(positional), tuple(name for name in defaults if name not in positional), first_state)


_find_cached_binding = functools.lru_cache(maxsize=64)(_find_binding)


def can_call(function: Callable[..., Any], arguments: Arguments) -> bool:
    """Return whether a function's parameters fit a kind."""
    binding = binding_of(function, arguments)
    return accepts(function, *arguments.inputs, *binding.positional, **dict.fromkeys(binding.keywords))


def call(
    function: Callable[..., Any],
    arguments: Arguments,
    inputs: Sequence[Any],
    ctx: Any,
    state: Any = None,
    options: Mapping[str, Any] | None = None,
    absent: Any = None,
) -> tuple[Any, Any]:
    """Call a function of a kind; return its result and its next state.

    Parameters
    ----------
    function, arguments
        The function, and the positional arguments of its kind.
    inputs
        Values of ``arguments.inputs``.
    ctx, state
        Passed only if the function takes them. A ``state`` of None stands for a copy of its first state.
    options
        Further keyword arguments.
    absent
        The next state of a function that has none.

    Examples
    --------
    >>> call(lambda v, state=0: (2 * v, state + 1), ARGUMENTS["corrections"], [4], ctx=None)
    (8, 1)
    """
    binding = binding_of(function, arguments)
    if state is None:
        state = copy.deepcopy(binding.first_state)
    values = {CTX: ctx, STATE: state}
    keywords = {name: values[name] for name in binding.keywords}
    result = function(*inputs, *map(values.get, binding.positional), **keywords, **(options or {}))

    if not binding.takes(STATE):
        return result, absent
    if type(result) is tuple and len(result) == 2:
        return result
    # A result alone keeps the state. In the oldest kinds it ends one without a default, as it did in stored runs.
    if arguments.following == STATE and binding.first_state is None:
        return result, absent
    return result, state
