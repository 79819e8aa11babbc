"""A line of the report of ``workbench doctor``."""

from typing import NamedTuple


class Diagnostic(NamedTuple):
    """The result of one check. Its fields are the keys of an entry in ``--json``."""

    name: str  # what was checked
    value: str  # what the check found
    note: str = ""  # the problem, if there is one
    type_this: str = ""  # a command or flags that solve the problem
    broken: bool = False  # whether the workbench cannot work with the problem; otherwise it is a warning
    group: str = ""  # label of a row that it shares with other diagnostics
