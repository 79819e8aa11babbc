"""Limits that earlier releases had, and that no longer act."""

CLOSE_LIMIT_S = 3600.0
"""The syncer's longest wait for the last evaluation [s]; now the supervisor decides when that has hung."""
CLAIMS_MAX = 256
CLAIM_CHARACTERS_MAX = 2000
PAGE_NICE = 0
"""Niceness of the dashboard's server; now pages outrank batch work (`workbench.host.priority`)."""
