"""The command of every Python interpreter that the workbench starts for itself."""

import sys
from pathlib import Path

CHILD = Path(__file__).resolve().parents[1] / "_child.py"


def python_command(program: str, *words: str, is_bare: bool = False) -> list[str]:
    """Return a command that imports nothing from its working folder, which may hold anybody's ``queue.py``.

    It uses flags, because a variable such as ``PYTHONSAFEPATH`` would pass on to the user's scripts.

    Parameters
    ----------
    program : str
        Name of a module, which gets this very workbench, or the absolute path of a file that needs none.
    *words : str
        Its arguments.
    is_bare : bool
        Leave out installed packages and all ``PYTHON*`` variables too.
    """
    flags = ["-I", "-S"] if is_bare else ["-P"]
    start = [program] if Path(program).is_absolute() else [str(CHILD), program]
    return [sys.executable, *flags, *start, *words]
