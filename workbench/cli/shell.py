"""Exit codes of the command, and its lines on stderr. It imports no library, so it works in a broken installation."""

import sys

DONE = 0
"""Exit code of a command that succeeded."""
AGAINST = 1
"""Exit code of a command that finished, but whose check failed."""
WRONG = 2
"""Exit code of an invalid request."""
LOST = 3
"""Exit code of a lost run."""
INTERRUPTED = 130
"""Exit code after Ctrl-C."""


def choose_exit_code(has_failed: object) -> int:
    """Return the exit code of a command that has finished, given whether its check has failed."""
    if has_failed:
        return AGAINST
    return DONE


def print_to_stderr(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def print_note(text: str) -> None:
    """Print a warning or an error to stderr, after the name of the program."""
    print_to_stderr(f"workbench: {text}")
