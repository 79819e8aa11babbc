"""Errors of what-ifs about a run of real processes, beside the difference between two fresh runs."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import mean
from typing import Any

import workbench as wb
from tests.engine.real_runs import tiny
from tests.replay.runs import SECOND
from tests.replay.what_if.oracle.pairs import RunAndChange
from tests.replay.what_if.oracle.virtual import FIGURES, OracleResult, relative_errors, result_of
from workbench.config import RunConfig
from workbench.faults.kinds import Fault, FaultPlan

STEP_S = 0.1
"""Pace of the learners (`tests/paced`), at which other work on the machine matters little."""
REPETITIONS = 5
FAULTS = (
    Fault("delay", 0, learner=2, delay_ns=SECOND // 10),
    Fault("bandwidth", SECOND, learner=0, bytes_per_s=1e5),
    Fault("kill", 6 * SECOND, learner=1, for_ns=3 * SECOND),
)
PAIRS = (
    RunAndChange("without the kill", "real", without=(3,)),
    RunAndChange("a stall of 4 s", "real", added=(Fault("stall", 14 * SECOND, learner=0, for_ns=4 * SECOND),)),
    RunAndChange("`quorum=3`", "real", {"quorum": 3}),
    RunAndChange("`int4` both ways", "real", {"codec": "int4", "update_codec": "int4"}),
    RunAndChange("`method=diloco`", "real", {"method": "diloco"}),
)


def train(config: RunConfig, faults: Sequence[Fault], folder: Path) -> dict[str, Any]:
    """Train on real processes, and return the run's summary."""
    with wb.launch(config, folder, faults=FaultPlan(tuple(faults))) as run:
        run.wait()
    return wb.open_tape(folder).wb.summary()


def parent_config(corpus: Path) -> RunConfig:
    return tiny(rounds=105, eval_batches=RunConfig().eval_batches).set(
        {"data.source": "path", "data.path": str(corpus), "data.files": "all"}
    )


def train_parents(corpus: Path, folder: Path) -> list[float]:
    """Train the parent and its repetitions, and return the merged tokens of each."""
    config = parent_config(corpus)
    # Else only the first run that needs a program would compile it.
    train(config.set(rounds=6, codec="int4", update_codec="int4"), (), folder / "warm-up")
    return [train(config, FAULTS, folder / f"parent-{index}")["tokens_merged"] for index in range(REPETITIONS)]


def check_real(corpus: Path, folder: Path) -> Iterator[tuple[RunAndChange, OracleResult, dict[str, float]]]:
    """Yield each pair, its errors against the mean of two fresh runs, and the relative difference between those."""
    config = parent_config(corpus)
    for index, pair in enumerate(PAIRS):
        faults = [*(fault for number, fault in enumerate(FAULTS, 1) if number not in pair.without), *pair.added]
        fresh = [train(config.set(dict(pair.settings)), faults, folder / f"fresh-{index}-{i}") for i in range(2)]
        out = folder / f"answer-{index}"
        answer = wb.what_if(folder / "parent-0", pair.settings, without=pair.without, added=pair.added, out=out)
        truth = {name: mean(summary[name] for summary in fresh) for name in FIGURES}
        yield pair, result_of(answer, truth), relative_errors(*fresh)
