"""Logging of the package: modules log to ``logging.getLogger(__name__)``, and one handler shows that on stderr.

Notes have the level INFO and are shown by default. ``logging.getLogger("workbench").setLevel(logging.WARNING)`` hides
them. An application that wants its own format removes that logger's handler and sets ``propagate = True``.
"""

import logging
import sys
from collections.abc import Iterable

PREFIX = "workbench: "
NO_PREFIX = {"prefix": ""}
"""``extra`` of a message that names its own source, such as ``L2 waits for the syncer``."""

_package_logger = logging.getLogger("workbench")


class StderrHandler(logging.StreamHandler):
    """Handler that writes ``workbench: MESSAGE`` to stderr, and passes the record on to an application's log files."""

    def __init__(self) -> None:
        super().__init__()
        self.setFormatter(logging.Formatter("%(prefix)s%(message)s", defaults={"prefix": PREFIX}))

    def emit(self, record: logging.LogRecord) -> None:
        # Looked up for each record: progress bars, notebooks and a forked process's log file all replace sys.stderr.
        self.stream = sys.stderr
        super().emit(record)
        for handler in _other_root_handlers():
            if record.levelno >= handler.level:
                handler.handle(record)

    def flush(self) -> None:
        self.stream = sys.stderr  # logging flushes at exit, when the stream of the last record may be closed
        super().flush()


def _other_root_handlers() -> list[logging.Handler]:
    """Return the root logger's handlers that do not write to stderr, and that a record does not reach by itself."""
    if _package_logger.propagate:
        return []
    return [
        handler
        for handler in logging.root.handlers
        if handler not in _package_logger.handlers and not _writes_to_stderr(handler)
    ]


def _writes_to_stderr(handler: logging.Handler) -> bool:
    return isinstance(handler, logging.StreamHandler) and handler.stream in (sys.stderr, sys.__stderr__)


def install_handler() -> None:
    """Show the package's messages on stderr, unless its logger has a handler already."""
    if _package_logger.handlers:
        return
    _package_logger.addHandler(StderrHandler())
    # absl, through which Orbax logs, calls logging.basicConfig(). Propagated records would then be shown twice.
    _package_logger.propagate = False
    if _package_logger.level == logging.NOTSET:
        _package_logger.setLevel(logging.INFO)


def log_notes(logger: logging.Logger, notes: Iterable[str], level: int = logging.INFO) -> None:
    """Log each note that is not empty."""
    for note in filter(None, notes):
        logger.log(level, "%s", note, stacklevel=2)
