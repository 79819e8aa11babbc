"""Long runs of a tiny model that were lost `TAIL_MERGES` merges after their last checkpoint.

    python -m tests.benchmarks.long_runs FOLDER MERGES

They are trained in virtual time, which is many times faster, but their header names the real clock. So they resume with
real processes.
"""

import sys
from pathlib import Path

from workbench.faults.kinds import NO_FAULTS
from workbench.faults.plan import REAL, encode_plan
from workbench.protocol.events import CheckpointRequested
from workbench.run_plan import build_run_config, plan_run
from workbench.training.checkpoints.checkpoint_files import save_initial
from workbench.training.program import run_header
from workbench.virtual.jax_backend import JaxBackend
from workbench.virtual.tape_writer import TapeWriter
from workbench.virtual.train import prepare_program
from workbench.virtual.world import World

CHECKPOINT_EVERY = 3000
TAIL_MERGES = 300
SETTINGS = {
    "model.layers": 1,
    "model.width": 8,
    "model.heads": 2,
    "model.kv_heads": 1,
    "model.mlp": 8,
    "model.seq_len": 8,
    "inner.batch_size": 2,
    "learners": 2,
    "sync_interval": 4,
    "fragments": 4,
    "overlap": 1,
    "rounds": 100_000,
    "eval_every": 1000,
    "eval_batches": 1,
    "virtual.step_s": 0.05,
}
"""One merge for each step."""


def make_lost_run(path: Path, merges: int) -> None:
    """Train for so many merges, and leave the folder as a crash does: the tape is up to date, but not closed."""
    program = prepare_program(build_run_config(None, SETTINGS, "virtual"))
    config = program.config
    header = run_header(config, program.corpus, program, REAL, encode_plan(NO_FAULTS, config, REAL))
    folder = plan_run(config, "virtual", NO_FAULTS).create_folder(path)
    backend = JaxBackend(config, program, folder.checkpoints, folder.slots)
    save_initial(folder.path, backend.initial)
    writer = TapeWriter(folder, header)
    identity = {"fingerprint": header["fingerprint"]}
    world = World(config, backend, journal=writer.append, sizes=backend.fragmentation.sizes, identity=identity)
    for checkpoint_at in reversed(range(merges - TAIL_MERGES, 0, -CHECKPOINT_EVERY)):
        _run_until(world, checkpoint_at)
        world.ask(CheckpointRequested("benchmark"))
        writer.recorder.drain()
    _run_until(world, merges)
    writer.close(complete=False)


def _run_until(world: World, merges: int) -> None:
    while world.syncer.machine.state.merges < merges:
        world.step()
        world.records.clear()  # no syncer restarts from them


if __name__ == "__main__":
    make_lost_run(Path(sys.argv[1]), int(sys.argv[2]))
