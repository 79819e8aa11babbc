"""Failures from SLURM's list of jobs."""

from __future__ import annotations

import math
import re
from collections import defaultdict
from itertools import product
from typing import TYPE_CHECKING

import numpy as np

from workbench.cluster_sim.failure_logs.outages import NONE, RawFailures
from workbench.cluster_sim.failure_logs.times import UNKNOWN, seconds
from workbench.cluster_sim.failure_logs.vocabulary import plain
from workbench.errors import ConfigError

if TYPE_CHECKING:
    pass


NEEDED = {"nodelist", "state", "start", "end"}
"""Columns of a list of jobs."""
FAILED = ("NODE_FAIL", "NF", "BOOT_FAIL", "BF")
"""States of a job that ended with the failure of a node."""
NODES_MAX = 100_000
"""Most nodes of one list."""
_PART = re.compile(r"(?:[^,\[]|\[[^\]]*\])+")


def is_sacct(text: str) -> bool:
    """Return whether a text is a list of jobs, with columns of fixed width or bars between them."""
    return set(re.split(r"[|\s]+", text.lstrip().split("\n", 1)[0].lower())) >= NEEDED


def failures_of_jobs(name: str, rows: list[dict[str, str]], unit: str | None = None) -> RawFailures:
    """Return the failures that ended jobs, each up to the start of the next job that uses the node.

    A list without the column FailedNode does not name the node. It is then the one of the job's nodes that other jobs
    use last again, or never.
    """
    import pandas as pd

    # steps of jobs, and jobs that never began, are left out
    jobs = [job for job in rows if "." not in job.get("jobid", "") and plain(job.get("start", "")) not in UNKNOWN]
    start, end = (
        seconds(name, pd.Series([job.get(key) for job in jobs], dtype=object), unit) for key in ("start", "end")
    )
    nodes = [nodes_of(job["nodelist"], f"{name}, job {job.get('jobid', number)}") for number, job in enumerate(jobs, 1)]
    starts = defaultdict[str, list[float]](list)
    for at in np.argsort(start).tolist():
        for node in nodes[at]:
            starts[node].append(start[at])

    def back(node: str, after_s: float) -> float:
        return next((start_s for start_s in starts[node] if start_s >= after_s), math.inf)

    outages = []
    for job, of_job, end_s in zip(jobs, nodes, end.tolist(), strict=True):
        if job["state"].upper().split(" ")[0].rstrip("+") in FAILED and of_job and math.isfinite(end_s):
            unnamed = job.get("failednode", "").strip() not in of_job
            guessed = unnamed and len(of_job) > 1
            node = max(of_job, key=lambda node: back(node, end_s)) if unnamed else job["failednode"].strip()
            outages.append((node, end_s, back(node, end_s), guessed))
    if not outages:
        raise ConfigError(f"{name} lists {len(jobs):,} jobs, and none that a failed node ended (state NODE_FAIL)")
    node_of, start_s, until_s, guesses = map(np.array, zip(*outages, strict=True))
    counts = {"ignored": len(jobs) - len(outages), "guessed": int(guesses.sum()), "rows": len(jobs)}
    covers = float(start.min()), float(np.nanmax([start, end]))
    return RawFailures(node_of, start_s, until_s, len(starts), NONE | counts, covers)


def nodes_of(text: str, where: str = "the list") -> tuple[str, ...]:
    """Return the names in SLURM's short form of a list of nodes.

    Examples
    --------
    >>> nodes_of("node[01-03,07],login")
    ('node01', 'node02', 'node03', 'node07', 'login')
    """
    text = text.strip()
    if text.lower() in ("", "none assigned", "none", "(null)"):
        return ()
    if text.endswith("+") or text.count("[") != text.count("]"):
        raise ConfigError(
            f"{where}: the list of nodes is cut off ({text[:40]!r}); write the file with sacct --parsable2"
        )
    names: list[str] = []
    for part in _PART.findall(text):
        pieces = re.split(r"\[([^\]]*)\]", part)
        choices = [_numbers(piece, where) if at % 2 else [piece] for at, piece in enumerate(pieces)]
        if len(names) + math.prod(map(len, choices)) > NODES_MAX:
            raise ConfigError(f"{where}: {text[:40]!r} are over {NODES_MAX:,} nodes; allowed: fewer")
        names += map("".join, product(*choices))
    return tuple(names)


def _numbers(text: str, where: str) -> list[str]:
    """Return the numbers of a range, as wide as its first."""
    numbers: list[str] = []
    for part in text.split(","):
        first, _, last = part.partition("-")
        if not first.isdecimal() or not (last or first).isdecimal() or int(last or first) - int(first) > NODES_MAX:
            raise ConfigError(f"{where}: [{text[:40]}] is not a range of nodes; expected as in node[01-04]")
        numbers += [f"{number:0{len(first)}d}" for number in range(int(first), int(last or first) + 1)]
    return numbers
