"""Environment variables that the workbench sets in this process, kept apart from the user's own.

A notebook may replay a run and then launch another. What was set for the first must not count as a choice of the user
in the second.
"""

import json
import os
from collections.abc import Mapping

from workbench.utils.part_imports import PARENT_PATH, list_part_folders

MALLOC_ADVICE = {
    "MALLOC_ARENA_MAX": "1",  # each further arena keeps free blocks of its own
    # In the heap, small blocks split the hole of a large step's temporaries, and it grows by their size each time.
    "MALLOC_MMAP_THRESHOLD_": "33554432",
    "GLIBC_TUNABLES": "glibc.malloc.hugetlb=1",  # with huge pages a block that is mapped anew costs few page faults
    "MALLOC_TRIM_THRESHOLD_": "4000000000",
    "MALLOC_TOP_PAD_": "67108864",
}
"""glibc settings that keep freed blocks up to 32 MB instead of returning them and faulting them in again.

They only act if they are set before the process starts.
"""

CALLER_VALUES = "WORKBENCH_CALLER_VALUES"
"""Variable that tells a worker its caller's values of the variables that were set for it, as JSON; null for unset."""

_of_caller: dict[str, str] | None = None
_overridden: dict[str, tuple[str | None, str]] = {}
"""The user's value and ours, by name."""
_for_children: dict[str, str] = {}


def hand_to_children(variables: Mapping[str, str]) -> None:
    """Add variables to `user_environment`, but not to this process, whose other children must not inherit them."""
    _for_children.update(variables)


def list_handed_variables() -> dict[str, str]:
    """Return the variables of `hand_to_children`, for a child whose environment is not the user's."""
    return dict(_for_children)


def override(variables: Mapping[str, str]) -> None:
    """Set variables in this process; `user_environment` does not show them."""
    original = user_environment()
    _overridden.update({name: (original.get(name), value) for name, value in variables.items()})
    os.environ.update(variables)


def is_overridden(name: str) -> bool:
    """Return whether a variable has the value that `override` gave it in this process."""
    return name in _overridden and os.environ.get(name) == _overridden[name][1]


def user_environment() -> dict[str, str]:
    """Return the environment without the effects of `override`, and with those of `hand_to_children`."""
    environment = {**_for_children, **os.environ}
    for name, (original, ours) in _overridden.items():
        if environment.get(name) == ours:
            del environment[name]
            if original is not None:
                environment[name] = original
    return environment


def import_variables() -> dict[str, str]:
    """Return the variables with which a new interpreter finds the modules of custom parts."""
    variables = {PARENT_PATH: os.pathsep.join(list_part_folders())}
    if folders := os.environ.get("PYTHONPATH"):
        # `PYTHONPATH=$PYTHONPATH:x` may leave an empty entry, which means the working folder.
        variables["PYTHONPATH"] = os.pathsep.join(filter(None, folders.split(os.pathsep)))
    return variables


def child_environment() -> dict[str, str]:
    """Return the environment for a new interpreter: the user's, with `import_variables` and `MALLOC_ADVICE`."""
    return {**MALLOC_ADVICE, **user_environment(), **import_variables()}


def worker_environment(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the `child_environment` with further variables, for a process that calls `remember_caller`."""
    environment = {**child_environment(), **variables}
    of_caller = caller_environment()
    changed = {name: of_caller.get(name) for name, value in environment.items() if of_caller.get(name) != value}
    return environment | {CALLER_VALUES: json.dumps(changed)}


def remember_caller() -> None:
    """Note the `caller_environment` at a worker's start, before libraries and custom code set variables."""
    global _of_caller
    changed = json.loads(os.environ.pop(CALLER_VALUES, "{}"))
    _of_caller = {name: value for name, value in (user_environment() | changed).items() if value is not None}


def caller_environment() -> dict[str, str]:
    """Return the `user_environment` of the process that this one works for, or else its own."""
    return user_environment() if _of_caller is None else dict(_of_caller)
