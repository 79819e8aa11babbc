"""Settings for Tab completion, in functions that take them as ``**settings``.

Three kinds of tool each look in another place, and `workbench.config.keywords` serves all of them:

- Type checkers read ``**settings: Unpack[RunKeywords]``.
- A kernel asks a function that it has at hand for its signature, which `offer_keywords_of` extends.
- For an expression that has not run, such as ``wb.preset("lab-4").set(``, a kernel lets Jedi read the source. Jedi
  ignores ``Unpack``, but follows ``**settings`` into a call such as ``collect_run_settings(**settings)``.
"""

import functools
import inspect
from collections.abc import Callable
from typing import Any, cast

from workbench.utils.signatures import read_written_signature


def collect_keywords[FunctionT: Callable[..., Any]](declaration: FunctionT) -> FunctionT:
    """Give a function without a body one that returns its keyword arguments, in the caller's order."""

    @functools.wraps(declaration)
    def collect(**keywords: Any) -> dict[str, Any]:
        return {name: value for name, value in keywords.items() if value is not ...}  # the offered default

    return cast(FunctionT, collect)


def offer_keywords_of[FunctionT: Callable[..., Any]](collector: Callable[..., Any]) -> Callable[[FunctionT], FunctionT]:
    """Return a decorator that adds the keywords of ``collector`` to a signature which ends in ``**settings``."""

    def extend_signature(function: FunctionT) -> FunctionT:
        written = read_written_signature(function)
        *arguments, settings = written.parameters.values()
        offered = [
            inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=...)
            for name in inspect.unwrap(collector).__kwdefaults__
        ]
        extended = _SignatureWithSettings([*arguments, *offered, settings], return_annotation=written.return_annotation)
        function.__signature__ = extended  # type: ignore[attr-defined]
        return function

    return extend_signature


def drop_offered_keywords(signature: inspect.Signature) -> inspect.Signature:
    """Return a signature as its source has it."""
    written = [parameter for parameter in signature.parameters.values() if parameter.default is not ...]
    return inspect.Signature(written, return_annotation=signature.return_annotation)


class _SignatureWithSettings(inspect.Signature):
    """A signature that lists the settings among its parameters, but binds and prints as its source has it.

    A decorator that applies the defaults would otherwise pass every setting, and ``help()`` would fill the screen.
    """

    __slots__ = ()

    def bind(self, /, *args: Any, **kwargs: Any) -> inspect.BoundArguments:
        return drop_offered_keywords(self).bind(*args, **kwargs)

    def bind_partial(self, /, *args: Any, **kwargs: Any) -> inspect.BoundArguments:
        return drop_offered_keywords(self).bind_partial(*args, **kwargs)

    def __str__(self) -> str:
        return str(drop_offered_keywords(self))

    def format(self, **options: Any) -> str:
        """Return the text that ``help()`` prints."""
        return drop_offered_keywords(self).format(**options)
