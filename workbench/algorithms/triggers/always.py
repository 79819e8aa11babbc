"""A merge in every round."""

from collections.abc import Callable
from typing import Any


def always() -> tuple[Callable[..., Any], Callable[..., bool]]:
    """Merge in every round. Learners send no summaries."""
    return (lambda drift, ctx: 0.0), (lambda summaries: True)
