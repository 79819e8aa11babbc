"""Lists of keys that earlier releases had, and that the workbench no longer reads."""

ALWAYS_READ = ("kind", "process", "seq")
"""Columns that a replay reads of every record."""
HELD = ("tokens", "joint_batch", "steps", "time_s", "yardstick")
"""Quantities that a comparison checks for equality, as ``--json`` has them."""
SHARES = ("goodput", "away", "detect", "resize", "restart", "redo", "repair_wait", "sync_wait")
"""Uses of the chips' time in a simulated cluster."""
STATUS_KEYS = ("starved", "loss", "tokens_per_s", "stepped", "starts", "where")
"""Fields of `LearnerStatus` that the syncer copied into its status."""
