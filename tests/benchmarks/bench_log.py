"""Cost of ``wb.log``: the processor time of ``lab-4`` in virtual time with ten values a merge, over that without.

Run as ``python -m tests.benchmarks.bench_log [SECONDS]``. Short runs of one merge rule with and without the values
alternate, and write their tapes. Virtual time is the harder case: on real processes the steps of ``lab-4`` are paced.
A run that logs nothing still opens collectors and looks at each record. That is too little for a difference of runs,
so those calls are counted in a run, and timed alone.
"""

import gc
import sys
import tempfile
import time
import timeit
from pathlib import Path
from statistics import median
from unittest import mock

import workbench as wb
from tests.benchmarks.rows import Row, print_rows
from tests.benchmarks.windows import spread_of
from workbench.algorithms.logged.collector import LogCollector, separate_call
from workbench.algorithms.logged.entries import LogChecker

BUDGET = 1.02
UNUSED_BUDGET_PERCENT = 0.5
MERGES = 40
PAIRS_MIN = 6


def mean(v, w, state, *, values=0):
    delta = w @ v
    if values:
        wb.log(**{f"value_{index}": delta[index] for index in range(values)})
    return delta


def train(folder: str, values: int):
    config = wb.preset("lab-4").set(merge=mean, rounds=MERGES).set({"merge.values": values})
    return wb.train_virtual(config, out=Path(folder) / "run")


def cpu_s(values: int) -> float:
    """Return the processor time of one run [s]."""
    with tempfile.TemporaryDirectory() as folder:
        gc.collect()
        began = time.process_time()
        trained = train(folder, values)
        spent = time.process_time() - began
        assert sum(int(variable.count()) for variable in trained.tape.wb.logged().values()) == values * MERGES
    return spent


def unused_s() -> float:
    """Return the time that a run without values spends in collectors and in looking for entries [s]."""
    counting = mock.patch.object(LogCollector, "__enter__", autospec=True, side_effect=LogCollector.__enter__)
    with tempfile.TemporaryDirectory() as folder, counting as entered:
        records = train(folder, 0).tape.wb.records()

    def hooks() -> None:
        for _ in range(entered.call_count):
            with separate_call():
                pass
        checker = LogChecker()
        for record in records:
            checker.new_refusals([record.detail])

    return median(timeit.repeat(hooks, timer=time.process_time, number=1, repeat=9))


def run(seconds: float = 110.0) -> list[Row]:
    """Measure pairs of runs for some seconds."""
    until = time.monotonic() + seconds
    cpu_s(10)  # compiles
    pairs: list[dict[int, float]] = []
    while len(pairs) < PAIRS_MIN or time.monotonic() < until:
        pairs.append({values: cpu_s(values) for values in ((0, 10) if len(pairs) % 2 else (10, 0))})
    ratio = spread_of([pair[10] / pair[0] for pair in pairs])
    plain_s = median(pair[0] for pair in pairs)
    unused = 100 * unused_s() / plain_s
    return [
        Row(
            "lab-4, processor time with ten values a merge over none",
            ratio.middle,
            "ratio",
            BUDGET,
            ratio.middle <= BUDGET,
        ),
        Row("  95 % interval of this median: from", ratio.low, "ratio", None, True),
        Row("  to", ratio.high, "ratio", None, True),
        Row("  pairs of runs", len(pairs), "pairs", None, True),
        Row("processor time for a merge, with its steps", 1e3 * plain_s / MERGES, "ms", None, True),
        Row(
            "share of logging in a run without values",
            unused,
            "%",
            UNUSED_BUDGET_PERCENT,
            unused <= UNUSED_BUDGET_PERCENT,
        ),
    ]


if __name__ == "__main__":
    print_rows(run(*map(float, sys.argv[1:2])))
