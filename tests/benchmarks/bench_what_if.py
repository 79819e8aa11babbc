"""An effect beside the virtual training of its arms: ``python -m tests.benchmarks what_if``.

Both are measured in warm processes with one thread each. The virtual run has the merges and evaluations of one arm.
"""

import tempfile
import time
from pathlib import Path
from statistics import median

import psutil

import workbench as wb
from tests.benchmarks.rows import Row
from workbench.host.cores import usable_cores
from workbench.host.worker_pool import parallel_map

SETTINGS = {
    "model.layers": 1,
    "model.width": 32,
    "model.heads": 2,
    "model.kv_heads": 1,
    "model.mlp": 64,
    "model.seq_len": 16,
    "data.source": "workbench_manual",
    "learners": 4,
    "fragments": 4,
    "sync_interval": 12,
    "eval_every": 10,
    "eval_batches": 4,
    "eval_batch": 64,
    "machine.threads": 1,
}
FORK = 60
ARM_MERGES = 100
PAIRS = 5
ROUNDS_PER_MERGE = 3
BUDGET = 0.6
BUSY_SHARE = 0.8


def cpu_s() -> float:
    """Return the processor time of this process and its workers."""
    return sum(sum(process.cpu_times()[:2]) for process in (psutil.Process(), *psutil.Process().children()))


def virtual_arm_s(folder: Path) -> float:
    """Return the processor time of a virtual run of one arm's length, after a short one."""
    config = wb.RunConfig().set(SETTINGS)
    wb.train_virtual(config, folder / "warm", rounds=8)
    began = time.process_time()
    wb.train_virtual(config, folder / "arm", rounds=ARM_MERGES)
    return time.process_time() - began


def run() -> list[Row]:
    cores = min(usable_cores(), 2 * PAIRS)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        # As many at once as the effect trains, since hyperthreads slow each other down.
        arm_s = median(parallel_map(virtual_arm_s, [folder / str(core) for core in range(cores)], cores))
        config = wb.RunConfig().set(SETTINGS, rounds=FORK + ARM_MERGES, checkpoint_every=50)
        parent = wb.train_virtual(config, folder / "parent").path
        question = {"merge": "mean", "from_round": ROUNDS_PER_MERGE * (FORK + 1), "pairs": PAIRS}
        wb.effect(parent, horizon=4, **question)
        cpu_before = cpu_s()
        began = time.monotonic()
        effect = wb.effect(parent, **question)
        effect_s = cpu_s() - cpu_before
        wall_s = time.monotonic() - began
    ratio = effect_s / (2 * PAIRS * arm_s * effect["horizon"].item() / ARM_MERGES)
    busy = effect_s / wall_s / cores
    return [
        Row(f"effect of {PAIRS} pairs over {effect['horizon'].item()} merges", wall_s, "s", None, True),
        Row("  processor time over that of its arms as virtual runs", ratio, "ratio", BUDGET, ratio <= BUDGET),
        Row(f"  use of {cores} cores", busy, "ratio", BUSY_SHARE, busy >= BUSY_SHARE),
    ]
