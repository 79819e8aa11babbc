"""Arguments that come out of numpy, xarray or JAX, as Python's own values."""

from collections.abc import Callable
from functools import wraps
from typing import Any


def plain_scalar(value: Any) -> Any:
    """Return an array without dimensions, or a numpy scalar, as Python's own number or text; all else unchanged."""
    if getattr(value, "ndim", None) == 0 and hasattr(value, "item"):
        return value.item()
    return value


def plain_argument(value: Any) -> Any:
    """Return a scalar as `plain_scalar` does, and a DataArray along one dimension as a list."""
    if hasattr(value, "coords") and getattr(value, "ndim", None) == 1:
        return value.values.tolist()
    return plain_scalar(value)


def takes_table_values[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Let a function of a run take values from a tape's tables, in all arguments after the first."""

    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> R:
        plain_kwargs = {name: plain_argument(value) for name, value in kwargs.items()}
        return function(*args[:1], *map(plain_argument, args[1:]), **plain_kwargs)

    return wrapper
