"""CPU time and answers of questions about ``lab-4``: ``python -m tests.benchmarks questions``.

``python -m tests.benchmarks.bench_questions fork`` measures only two questions at one fork, and ``live`` only those of
the live page. `question_cases` asks them.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import Any

from tests.benchmarks.rows import Row, print_rows

ROOT = Path(__file__).parents[2]
SEEDS = range(5)
SECOND_QUESTION_MAX = 0.6
CLEAR_RUNS_MIN = 4


def run_case(case: str, seed: int = 0) -> dict[str, Any]:
    """Return the result of a case from a new process, which has no warm workers of another case."""
    command = [sys.executable, "-P", str(Path(__file__).with_name("question_cases.py")), case, str(seed)]
    output = subprocess.check_output(command, cwd=ROOT, env=os.environ | {"PYTHONPATH": str(ROOT)}, text=True)
    print(case, seed, output, end="", file=sys.stderr)
    return json.loads(output)


def measure_one_fork() -> Iterator[Row]:
    cpu_s = run_case("fork")
    ratio = cpu_s["second"] / cpu_s["first"]
    yield Row("first question at a fork", cpu_s["first"], "CPU s", None, True)
    yield Row("  second question over the first", ratio, "ratio", SECOND_QUESTION_MAX, ratio <= SECOND_QUESTION_MAX)


def measure_live_page() -> Iterator[Row]:
    runs = [run_case("live", seed) for seed in SEEDS]
    for fault in ("delay", "kill"):
        clear = sum(answers[fault]["summary"].startswith("cost") for answers in runs)
        cpu_s = median(answers[fault]["cpu_s"] for answers in runs)
        yield Row(f"{fault}: runs with a clear cost", clear, f"of {len(runs)}", CLEAR_RUNS_MIN, clear >= CLEAR_RUNS_MIN)
        yield Row("  its question", cpu_s, "CPU s", None, True)


CASES = {"fork": measure_one_fork, "live": measure_live_page}


def run(cases: Sequence[str] = ()) -> list[Row]:
    return [row for case in cases or CASES for row in CASES[case]()]


if __name__ == "__main__":
    print_rows(run(sys.argv[1:]))
