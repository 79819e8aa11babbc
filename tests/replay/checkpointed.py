"""Runs in virtual time that keep a checkpoint every few merges, and damage to their checkpoints."""

import json
import shutil
from pathlib import Path
from typing import Any

import numpy as np

import workbench as wb
from tests.replay.runs import SECOND, config_of, live, tape_of
from workbench.faults.kinds import Fault
from workbench.training.checkpoints.checkpoint_files import learner_part, read_manifest, read_part, write_checkpoint

EVERY = 7
CHECKPOINTS = {"rounds": 32, "checkpoint_every": EVERY, "checkpoints_kept": 0, "eval_every": 6}
KILL = [{"kind": "kill", "learner": 1, "at_s": 1.6, "down_s": 0.4}]
LATE = {"quorum": 2, "max_staleness": 3, "codec": "topk", "grace": "none", "virtual.slow": (1.0, 1.0, 2.7)}
"""L2 is merged late, and the codec has error feedback."""


def train(text: Path, out: Path, settings: dict[str, Any]) -> Path:
    return wb.train_virtual(config_of(text).set(settings).set(CHECKPOINTS), out, KILL).path


def train_and_go_back(text: Path, out: Path) -> Path:
    """Train with a live change of the learning rate, a kill, and a return to a checkpoint."""
    config = config_of(text, quorum=2, fold="delay_corrected").set(CHECKPOINTS)
    checkpoints = out.with_name(f"{out.name}-files") / "snapshots"
    kill = Fault("kill", 3 * SECOND, learner=1, for_ns=SECOND // 2)
    tape_of(live(config, [kill], [(0.7, {"inner.learning_rate": 0.003})], checkpoints, losses=[(1.7, 0.3, True)]), out)
    checkpoints.rename(out / "snapshots")
    return out


def without_checkpoints(run: Path, out: Path) -> Path:
    shutil.copytree(run, out)
    shutil.rmtree(out / "snapshots")
    return out


def flip_a_byte(run: Path, number: int, part: str) -> None:
    """Damage every file of a part's arrays."""
    for path in (run / "snapshots" / str(number) / part).iterdir():
        content = bytearray(path.read_bytes())
        content[len(content) // 2] ^= 1
        path.write_bytes(content)


def change_a_weight(run: Path, number: int, learner: int) -> None:
    """Write a checkpoint again with one other weight: it is intact in itself, but not the journal's."""
    folder = run / "snapshots"
    manifest = read_manifest(folder, number)
    parts = {name: read_part(folder, number, name) for name in manifest["digests"]}
    params = parts[learner_part(learner)]["parameters/0"].copy()
    params[0] += np.float32(1.0)
    parts[learner_part(learner)]["parameters/0"] = params
    write_checkpoint(folder, number, manifest, parts)


def change_counters(run: Path, number: int) -> None:
    """Change the learners' counters in a manifest, which no digest covers."""
    path = run / "snapshots" / str(number) / "manifest.json"
    manifest = json.loads(path.read_text())
    for part in manifest["learners"].values():
        part["facts"] |= {"c_steps": [99] * len(part["base"]), "captures": {}}
    path.write_text(json.dumps(manifest))
