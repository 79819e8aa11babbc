"""The error of a script that cannot go on, and its codes."""

from __future__ import annotations

from workbench.errors import ConfigError

NEVER_JOINED = "script_never_joined"
RAISED = "script_raised"
ENDED = "script_ended"
"""It exited with code 0 after it had joined."""
HUNG = "script_hung"
DIFFERS = "script_differs"
"""Its tensors are not those of the run."""
REFUSED = "script_refused"
"""The client refused what the script does."""
WRITES = "script_writes"
"""Native code or another program needs the user's real files, which a question must not change."""


class ScriptError(ConfigError):
    """A copy of the script is gone; the message names the cause and the log, and ``code`` is one of this module."""
