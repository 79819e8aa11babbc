"""Signatures of functions whose annotations may name what only a type checker imports."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def read_signature(function: Callable[..., Any], follow_wrapped: bool = True) -> inspect.Signature:
    """Return what `inspect.signature` does, but with a forward reference where that would raise `NameError`."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def read_written_signature(function: Callable[..., Any]) -> inspect.Signature:
    """Return a signature with the annotations as text, which ``help()`` prints as the source has them."""
    return inspect.signature(function, annotation_format=Format.STRING)
