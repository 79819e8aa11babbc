"""Imports that the garbage collector leaves alone, in processes that the workbench owns."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def frozen_imports() -> Iterator[None]:
    """Collect no cycles in this context, and exempt all objects that exist at its end from later collections.

    Imports make many objects and little garbage. To search them takes a sixth of their time.
    """
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        gc.enable()
