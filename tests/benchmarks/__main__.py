"""All benchmarks: ``python -m tests.benchmarks [NAME ...] [--out FILE]`` prints every figure beside its budget.

Exit code 1 if a budget is missed.  Figures depend on the machine; budgets are ratios of one run.  ``--out`` keeps the
figures, with what they depend on and how busy the machine was, as JSON.
"""

import argparse
import json
import os
import platform
import sys
from importlib import import_module
from importlib.metadata import version
from pathlib import Path
from typing import Any

from tests.benchmarks.rows import print_rows

BENCHMARKS = (
    "merge",
    "tape",
    "explorer",
    "replay",
    "wire",
    "cipher",
    "engine",
    "telemetry",
    "cluster",
    "syncer",
    "learners",
    "threads",
    "update_codec",
    "device",
    "start",
    "reads",
    "virtual",
    "tpu",
    "trial",
)
ASKED_FOR = (
    "advice",
    "age",
    "answers",
    "ask",
    "bytes",
    "capacity",
    "chat",
    "corpus",
    "direct",
    "equivalents",
    "features",
    "goodput",
    "horizon",
    "life",
    "syncer_link",
    "syncer_memory",
    "links",
    "loaders",
    "log",
    "loop",
    "loop_wait",
    "methods",
    "mirror",
    "orders",
    "outlier",
    "pages",
    "peer",
    "questions",
    "rejoin",
    "runs",
    "shards",
    "signals",
    "soak",
    "step",
    "storm",
    "study",
    "tasks",
    "timeline",
    "tuning",
    "twin",
    "visitors",
    "walk",
    "what_if",
)
"""Benchmarks that take many minutes: run only when they are named."""
PACKAGES = ("jax", "jaxlib", "numpy", "numba", "pyzmq", "icechunk")


def main(words: list[str]) -> int:
    """Run the named benchmarks, by default all but those of `ASKED_FOR`."""
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks")
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join((*BENCHMARKS, *ASKED_FOR)))
    parser.add_argument("--out", type=Path, help="write the figures, too")
    arguments = parser.parse_args(words)
    unknown = [name for name in arguments.names if name not in (*BENCHMARKS, *ASKED_FOR)]
    if unknown:
        print(f"no benchmark {unknown[0]!r}; there are: {', '.join((*BENCHMARKS, *ASKED_FOR))}", file=sys.stderr)
        return 2
    load = [os.getloadavg()[0]]
    rows: list[Any] = []
    for name in arguments.names or BENCHMARKS:
        for row in import_module(f"tests.benchmarks.bench_{name}").run():
            print_rows([row])  # at once, since a later part of a long benchmark may fail
            rows.append(row)
        load.append(os.getloadavg()[0])
    if arguments.out is not None:
        arguments.out.write_text(json.dumps(_kept(words, rows, load), indent=1) + "\n", encoding="utf-8")
    return 1 if any(row[4] is False for row in rows) else 0


def _kept(words: list[str], rows: list[Any], load: list[float]) -> dict[str, Any]:
    """Figures to three digits, and what they depend on; ``load``: averages before the first and after each."""
    return {
        "command": " ".join(["python -m tests.benchmarks", *words]),
        "python": platform.python_version(),
        "packages": {package: version(package) for package in PACKAGES},
        "cores": len(os.sched_getaffinity(0)),
        "load_averages": load,
        "rows": [
            {"name": row[0].strip(), "value": float(f"{row[1]:.4g}"), "unit": row[2], "budget": row[3], "met": row[4]}
            for row in rows
        ],
    }


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
