"""Lines of the report of ``workbench doctor``."""

from __future__ import annotations

from typing import NamedTuple


class Diagnostic(NamedTuple):
    """One line of the doctor's table, under the heading ``group`` if it has one.

    ``note`` is the problem, ``type_this`` the command that solves it, both empty without one. The workbench cannot work
    with something ``broken``; any other problem is a warning.
    """

    name: str
    value: str
    note: str = ""
    type_this: str = ""
    broken: bool = False
    group: str = ""
