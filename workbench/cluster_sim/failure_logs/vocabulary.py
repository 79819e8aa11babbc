"""Names of columns, events and states in public failure logs."""

import unicodedata
from typing import Any

COLUMNS = {
    "node": (
        "node",
        "node_id",
        "nodeid",
        "node_name",
        "nodename",
        "nodenum",
        "host",
        "hostname",
        "host_id",
        "machine",
        "machine_id",
        "server",
        "server_id",
        "instance",
        "instance_id",
        "gpu_id",
        "chip_id",
        "nodelist",
    ),
    "time": ("time", "event_time", "timestamp", "ts", "date", "datetime", "time_s", "occurred_at"),
    "event": ("event", "event_type", "type", "status", "state", "action"),
    "start": (
        "start",
        "start_time",
        "event_start_time",
        "time_start",
        "timestart",
        "started",
        "started_at",
        "begin",
        "begin_time",
        "prob_started",
        "down_at",
        "failed_at",
        "failure_start",
        "fault_start",
    ),
    "end": (
        "end",
        "end_time",
        "event_end_time",
        "event_stop_time",
        "time_end",
        "timeend",
        "stop_time",
        "ended_at",
        "prob_fixed",
        "up_at",
        "fixed_at",
        "recovered_at",
        "resolved_at",
        "failure_end",
        "fault_end",
    ),
}
"""Names of a column in lower case, blanks as underscores; the first that a file has is taken."""
DOWN = {
    "fault_start",
    "fault",
    "failure",
    "fail",
    "failed",
    "failure_start",
    "down",
    "node_down",
    "remove",
    "removed",
    "offline",
    "unavailable",
    "drain",
    "drained",
    "draining",
    "error",
    "crash",
    "crashed",
    "interrupted",
    "unhealthy",
    "lost",
    "start",
    "not_ready",
    "notready",
    "nodenotready",
}
UP = {
    "fault_end",
    "failure_end",
    "recover",
    "recovered",
    "recovery",
    "repair",
    "repaired",
    "up",
    "node_up",
    "add",
    "added",
    "online",
    "available",
    "resume",
    "resumed",
    "fixed",
    "resolved",
    "healthy",
    "restored",
    "return",
    "returned",
    "end",
}
"""Events in lower case, blanks and hyphens as underscores."""
WELL = {
    "ready",
    "nodeready",
    "idle",
    "alloc",
    "allocated",
    "mixed",
    "mix",
    "running",
    "completing",
    "comp",
    "reserved",
    "resv",
    "planned",
    "plnd",
    "up",
    "online",
    "available",
    "healthy",
    "ok",
}
"""States of a working node."""
ONGOING = {"ongoing", "open", "pending", "unresolved", "still_down", "not_fixed"}
"""Words in the place of the duration of a failure without end."""
JOB_STATES = {"completed", "cancelled", "timeout", "node_fail", "boot_fail", "out_of_memory", "preempted"}
IN_DAYS = {"node_id", "event_time", "event_type", "fault_type"}
"""Columns of the InfiniteHBD trace, whose times are days."""


def normalize_word(text: Any) -> str:
    """Return a word in lower case, blanks and hyphens as underscores."""
    return unicodedata.normalize("NFKC", str(text)).strip(" \t\n.").lower().replace(" ", "_").replace("-", "_")
