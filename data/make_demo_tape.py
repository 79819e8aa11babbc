"""Make the demo tape anew: ``python data/make_demo_tape.py``; a few seconds.

It trains in virtual time with real gradients, under the faults of ``demo-tape.toml``, and keeps what the pages need:
the configuration, the tape and one checkpoint. The times are the same on every machine; the last bits of losses and
norms may differ. ``make_scenes.py`` then computes its effects.
"""

import shutil
import tempfile
from pathlib import Path
from unittest import mock

from workbench import preset
from workbench.faults.scenario import load_faults
from workbench.virtual.train import train_virtual

HERE = Path(__file__).parent
TAPE = HERE / "demo-tape"
SETTINGS = {
    "rounds": 86,
    "period": 12,
    "fragments": 4,
    "quorum": 2,
    "eval_every": 4,
    "seed": 7,
    "grace_gamma": 0.5,
    "heartbeat_limit_s": 1.5,
    "virtual.step_s": 0.15,
    "virtual.delay_s": 0.01,
    "virtual.merge_s": 0.02,
    "model.layers": 1,
    "model.width": 32,
    "model.mlp": 64,
    "model.seq_len": 32,
    "inner.batch_size": 2,  # small, so that a learner's tokens matter
    "inner.learning_rate": 0.01,
    "inner.min_lr_ratio": 0.3,
    "inner.warmup_steps": 10,
    "eval_batches": 4,
    "eval_batch": 64,
    "data.source": "workbench_manual",
    "max_staleness": 2,
    "early_pull": False,  # the demo explains why learners miss merges
    "checkpoint_every": 53,  # once: the partitioned learner is back, and the kill is a second away
}
KEPT = ("config.toml", "tape", "snapshots")


def main() -> None:
    """Train in a scratch folder, then put what is kept in the place of what was there."""
    config = preset("tiny-4").set(**SETTINGS)
    with tempfile.TemporaryDirectory() as scratch:
        made = Path(scratch) / TAPE.name
        with mock.patch("socket.gethostname", return_value="localhost"):  # a tape records the name of its machine
            run = train_virtual(config, made, load_faults(HERE / "demo-tape.toml", config))
        shutil.rmtree(TAPE, ignore_errors=True)
        TAPE.mkdir()
        for name in KEPT:
            shutil.move(made / name, TAPE / name)
    size = sum(path.stat().st_size for path in TAPE.rglob("*") if path.is_file())
    print(f"{TAPE}: {run.merges} merges in {run.virtual_s:.1f} s of virtual time, {size:,} bytes")


if __name__ == "__main__":
    main()
