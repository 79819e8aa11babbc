"""Metrics of a script as logged values."""

from collections.abc import Collection

from workbench.algorithms.logged.collector import LogCollector
from workbench.algorithms.logged.entries import LogEntry
from workbench_loop.message_heads import MessageHead


def logged_by(reply: MessageHead, function: str, without: Collection[str] = ()) -> list[LogEntry]:
    """Return the metrics in a script's reply, which its ``function`` reported, except for some names."""
    metrics = {**reply["measures"], **reply.get("nonfinite", {})}
    collector = LogCollector()
    collector.add({name: value for name, value in metrics.items() if name not in without}, f"the script's {function}")
    return collector.entries
