"""Processes that run a user's script, which has the limits ``script.step_limit_s`` and ``script.startup_limit_s``."""

from contextlib import AbstractContextManager, nullcontext

from workbench.config import RunConfig
from workbench.config.capabilities import steps_in_process
from workbench.utils import work_marks


def leave_to_script_limits(config: RunConfig) -> AbstractContextManager[None]:
    """Return a context in which a process with a script counts as hung only if it is suspended."""
    return nullcontext() if steps_in_process(config) else work_marks.allowing()
