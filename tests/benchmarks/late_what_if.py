"""Cost of a what-if or an effect about the last merges of a run, in a process of its own.

    python -m tests.benchmarks.late_what_if what-if|effect RUN   # prints processor time [s] and peak RSS [MB] as JSON

The outer learning rate changes `ROUNDS` rounds before the end. The cost includes imports, compilation and workers.
"""

import json
import resource
import shutil
import sys
import tempfile
from pathlib import Path

import workbench as wb

ROUNDS = 100


def what_if(run: Path, from_round: int) -> None:
    with tempfile.TemporaryDirectory(dir=run.parent) as out:
        answer = wb.what_if(run, outer_learning_rate=0.3, from_round=from_round, out=out)
    assert answer.kind == "arithmetic" and answer.start.checkpoint and not answer.start.passed_over


def effect(run: Path, from_round: int) -> None:
    from workbench.effects.idle_workers import close_idle_workers

    shutil.rmtree(run / "effects", ignore_errors=True)
    assert (wb.effect(run, outer_learning_rate=0.3, from_round=from_round)["outcome"] == "finished").all()
    close_idle_workers()  # only ended processes count as children


QUESTIONS = {"what-if": what_if, "effect": effect}

if __name__ == "__main__":
    path = Path(sys.argv[2])
    QUESTIONS[sys.argv[1]](path, int(wb.open_tape(path)["merges"].dataset["round"][-1]) - ROUNDS)
    usages = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
    cpu_s = sum(usage.ru_utime + usage.ru_stime for usage in usages)
    print(json.dumps([cpu_s, max(usage.ru_maxrss for usage in usages) / 1000]))
