"""Run a command that the kernel lets write only to given paths: with Landlock on Linux, and Seatbelt on macOS.

Neither needs privileges, and both hold for all descendants. This guards against accidents, not against a hostile
script. It runs as a file, with the paths, ``--`` and the command as its arguments.
"""

import ctypes
import functools
import os
import struct
import sys
from collections.abc import Sequence

SANDBOX_EXEC = "/usr/bin/sandbox-exec"
# From linux/landlock.h and linux/prctl.h. These calls have the same numbers on x86-64 and arm64.
CREATE_RULESET = 444
ADD_RULE = 445
RESTRICT_SELF = 446
ASK_VERSION = 1
PATH_BENEATH = 1
PR_SET_NO_NEW_PRIVS = 38
WRITE_FILE = 1 << 1
REMOVE_AND_MAKE = sum(1 << bit for bit in range(4, 13))
REFER = 1 << 13
TRUNCATE = 1 << 14
LANDLOCK_VERSION_MIN = 2
"""That of Linux 5.19. Version 1 denies every rename between folders, by which Triton, for one, fills its cache."""


@functools.cache
def is_available() -> bool:
    if sys.platform == "darwin":  # it fails within another sandbox
        import subprocess  # not at the top, since this file starts with every copy

        probe = _seatbelt_command(["/usr/bin/true"], ["/dev"])
        return os.path.exists(SANDBOX_EXEC) and subprocess.run(probe, capture_output=True).returncode == 0
    else:
        return _landlock_version() >= LANDLOCK_VERSION_MIN


def guarded(command: Sequence[str], writable: Sequence[str]) -> list[str]:
    """Return a command that may change only the ``writable`` files and folders, whose paths have no links."""
    if sys.platform == "darwin":
        return _seatbelt_command(command, writable)
    else:
        from workbench.utils.interpreter import python_command  # as a program, this file has no workbench

        return python_command(__file__, *writable, "--", *command, is_bare=True)


def _seatbelt_command(command: Sequence[str], writable: Sequence[str]) -> list[str]:
    filters = " ".join(f'(subpath (param "PATH{number}"))' for number in range(len(writable)))
    profile = f"(version 1) (allow default) (deny file-write*) (allow file-write* {filters})"
    definitions = [word for number, path in enumerate(writable) for word in ("-D", f"PATH{number}={path}")]
    return [SANDBOX_EXEC, "-p", profile, *definitions, *command]


def _system_call(*arguments: int | bytes | None) -> int:
    values = (ctypes.c_long(value) if isinstance(value, int) else value for value in arguments)
    result = ctypes.CDLL(None, use_errno=True).syscall(*values)
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def _landlock_version() -> int:
    try:
        return _system_call(CREATE_RULESET, None, 0, ASK_VERSION)
    except OSError:
        return 0


def _restrict(writable: Sequence[str]) -> None:
    file_rights = WRITE_FILE | (TRUNCATE if _landlock_version() >= 3 else 0)
    folder_rights = file_rights | REMOVE_AND_MAKE | REFER
    attributes = struct.pack("=Q", folder_rights)
    ruleset = _system_call(CREATE_RULESET, attributes, len(attributes), 0)
    for path in filter(os.path.exists, writable):
        rights = folder_rights if os.path.isdir(path) else file_rights
        descriptor = os.open(path, getattr(os, "O_PATH", os.O_RDONLY))
        _system_call(ADD_RULE, ruleset, PATH_BENEATH, struct.pack("=Qi", rights, descriptor), 0)
    ctypes.CDLL(None).prctl(PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    _system_call(RESTRICT_SELF, ruleset, 0)


if __name__ == "__main__":
    separator = sys.argv.index("--")
    _restrict(sys.argv[1:separator])
    os.execvp(sys.argv[separator + 1], sys.argv[separator + 1 :])
