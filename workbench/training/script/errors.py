"""The error of a script that cannot go on, and its codes."""

from workbench.errors import ConfigError

NEVER_JOINED = "script_never_joined"
"""The script ended or ran out of time before it called ``join``."""
RAISED = "script_raised"
"""The script failed after it had joined."""
ENDED = "script_ended"
"""The script exited with code 0 before the last merge, without stopping the run."""
HUNG = "script_hung"
"""The script exceeded ``script.step_limit_s`` or ``script.startup_limit_s``."""
DIFFERS = "script_differs"
"""A copy has other tensors or frozen values than the run. Or it has another ``Subset``, as from an unseeded
``random_split``, so that the copies would train on each other's validation data."""
REFUSED = "script_refused"
"""The client refused what the script does. Or the trial found no finite weights or gradients, a loop that stops at
once, or one that uses none of ``steps``, ``epochs``, ``batches``, ``stop`` and ``over``. Such a loop would begin anew
after a restart, and save weights that are not merged."""
WRITES = "script_writes"
"""Native code or another program needs your real files, which a replay, what-if, effect or sweep must not change."""


class ScriptError(ConfigError):
    """A copy of the script is gone; the message names the cause and the log, and ``code`` is one of this module."""


class FilesAtRisk(ScriptError):
    """A sweep must stop, since each further run would need, or change, the user's files too."""
