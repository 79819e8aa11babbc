"""CPU time of a study's run, with its tape and evaluations, over that of the same training without either.

Run as ``python -m tests.benchmarks.bench_study``. It trains the first arm of ``paper/failures`` twice each way, after a
short run that compiles the step. That takes about two minutes, and needs Debian's package dict-gcide.
"""

import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from tests.benchmarks.rows import Row, print_rows
from workbench.config import from_toml
from workbench.sweeps.conditions import under_conditions
from workbench.sweeps.planning import plan_sweep
from workbench.sweeps.run_cache import specify_runs
from workbench.sweeps.training import RunSpec, train
from workbench.utils.call_scope import call_scope
from workbench.virtual.jax_backend import JaxBackend
from workbench.virtual.train import prepare_program
from workbench.virtual.world import World

RATIO_MAX = 1.15
REPEATS = 2


def _run_in(folder: str, **changes: int) -> RunSpec:
    plan = plan_sweep("paper/failures", arms=["Decoupled DiLoCo"], seeds=[1001], tune=False, **changes)
    plan.prepare_corpus()
    (order,) = specify_runs(plan.cells, Path(folder)).values()
    return order


@call_scope()  # as `train` has, so that both compute with the threads of the run
def _bare(order: RunSpec) -> float:
    """Train with the state machines alone, and return the final validation loss."""
    config, faults = under_conditions(from_toml(order.toml).set(eval_every=0), order.conditions)
    program = prepare_program(config)
    backend = JaxBackend(config, program)
    World(config, backend, faults).run(until_ns=round(2e9 * config.until.seconds))
    return program.scores(backend.current).loss


def _timed(function: Callable[[], float]) -> tuple[float, float]:
    began = time.process_time()
    loss = function()
    return time.process_time() - began, loss


def run(repeats: int = REPEATS, **changes: int) -> list[Row]:
    """Measure both ways ``repeats`` times; ``changes`` are arguments of the sweep, such as ``total_steps``."""
    with tempfile.TemporaryDirectory() as folder:
        train(_run_in(folder, total_steps=24))
        order = _run_in(folder, **changes)
        pairs = [(_timed(lambda: _bare(order)), _timed(lambda: train(order)["val_loss"])) for _ in range(repeats)]
    (bare_s, bare_loss), (study_s, study_loss) = map(min, zip(*pairs, strict=True))
    assert abs(bare_loss - study_loss) < 1e-6
    ratio = study_s / bare_s
    return [
        Row("training alone", bare_s, "CPU s", None, True),
        Row("a study's run, with tape and evaluations", study_s, "CPU s", None, True),
        Row("study over training alone", ratio, "x", RATIO_MAX, ratio <= RATIO_MAX),
    ]


if __name__ == "__main__":
    print_rows(run())
