"""A full disk under Orbax, as the `OSError` that everything else raises for it."""

import errno
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager

LOGGERS = ("absl", "asyncio", "concurrent.futures")
"""Each of Orbax's threads logs the error with a traceback here, before the last one raises it."""


@contextmanager
def orbax_errors() -> Iterator[None]:
    """Raise `OSError` if a save finds no room; TensorStore raises a `ValueError` that quotes the system's message."""
    loggers = [logging.getLogger(name) for name in LOGGERS]
    for logger in loggers:
        logger.addFilter(_is_below_error)
    try:
        yield
    except ValueError as error:
        for number in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            if os.strerror(number) in str(error):
                raise OSError(number, os.strerror(number)) from error
        raise
    finally:
        for logger in loggers:
            logger.removeFilter(_is_below_error)


def _is_below_error(record: logging.LogRecord) -> bool:
    return record.levelno < logging.ERROR
