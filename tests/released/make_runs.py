"""Store runs made by a released version, once: ``PYTHONPATH=RELEASED python tests/released/make_runs.py FOLDER``.

They are small and of several kinds; `test_stored_runs.py` opens, replays and resumes them with the present code.
"""

import contextlib
import io
import json
import os
import shutil
import sys
import tarfile
from pathlib import Path
from typing import Any

import workbench as wb
from workbench.cli.main import main

HERE = Path(__file__).parent
ARCHIVE = HERE / "runs.tar.xz"
SMALL = {
    "data.source": "path",
    "data.path": "counting.bin",
    "model.layers": 1,
    "model.width": 8,
    "model.heads": 2,
    "model.kv_heads": 1,
    "model.mlp": 8,
    "model.context": 8,
    "inner.batch": 2,
    "inner.warmup": 5,
    "inner.rate": 0.01,
    "learners": 3,
    "quorum": 2,
    "period": 4,
    "fragments": 2,
    "eval_every": 8,
    "eval_batches": 1,
    "machine.threads": 1,
}
KILLS = """
fault = [
    { kind = "kill", learner = 1, at_s = 1.0, down_s = 0.5 },
    { kind = "nan", learner = 0, at_s = 1.2 },
    { kind = "kill_syncer", at_s = 2.0, for_s = 0.3 },
    { kind = "kill", learner = 2, at_s = 2.6, down_s = 0.3 },
]
"""
READ = {
    **{f"inspect {run}": ("inspect", run) for run in ("plain", "kills", "live")},
    **{
        f"inspect kills {table}": ("inspect", "kills", table, "--rows", "3")
        for table in ("ledger", "participation", "staleness", "goodput", "rounds", "validation")
    },
    "inspect plain validation reach": ("inspect", "plain", "validation", "--reach", "6.0,5.0", "--rows", "1"),
    "compare": ("compare", "plain", "kills", "--reach", "5.5"),
    **{f"replay {run}": ("replay", run) for run in ("plain", "kills", "live", "child")},
    "replay upto": ("replay", "kills", "--upto", "5"),
    **{
        f"what-if {name}": ("what-if", *words, "--out", f"answer-{number}")
        for number, (name, words) in enumerate(
            {
                "merge": ("plain", "--set", "merge=mean"),
                "merge from a round": ("kills", "--set", "outer_rate=0.7", "--from-round", "12"),
                "quorum": ("plain", "--set", "quorum=3"),
                "without a kill": ("kills", "--without", "kill:1"),
                "moved": ("kills", "--move", "1=1.5"),
                "live": ("live", "--set", "outer_momentum=0.9"),
                "resimulate": ("plain", "--resimulate"),
            }.items()
        )
    },
}
"""Questions about the stored runs, and the words after ``workbench`` that ask them."""


def ask(*words: str) -> Any:
    """Return the exit code of a verb and what it prints with ``--json``."""
    printed = io.StringIO()
    with contextlib.redirect_stdout(printed):
        code = main([*words, "--json"])
    return {"code": code, "json": json.loads(printed.getvalue())}


def make() -> None:
    """Train in the working folder."""
    Path("counting.bin").write_bytes(bytes(n % 256 for n in range(4096)))
    Path("kills.toml").write_text(KILLS, encoding="utf-8")
    sets = [word for key, value in SMALL.items() for word in ("--set", f"{key}={value}")]
    virtual = ("train", "--clock", "virtual", *sets)
    ask(*virtual, "--set", "rounds=32", "--out", "plain")
    ask(*virtual, "--set", "rounds=48", "--set", "snapshot_every=16", "--faults", "kills.toml", "--out", "kills")
    ask("what-if", "kills", "--set", "merge=mean", "--from-round", "20", "--out", "child")
    config = wb.RunConfig().set({**SMALL, "rounds": 120})
    with wb.launch(config, "live") as run:
        run.wait(20)
        run.set({"outer_rate": 0.6, "inner.rate": 0.005}, quorum=1)
        run.wait(40)
        run.set(merge="mean", grace="none")
        run.wait()
    with wb.launch(config.set(learners=2, rounds=100_000), "stopped") as run:
        run.wait(1)
        for learner in (0, 1):
            run.slow(learner, factor=50.0)  # few records while the snapshot is taken
        run.wait(12)
        run.checkpoint()
        run.wait(20)


LEFT_OUT = (
    "*/logs/*",
    "*/*.lock",
    "plain/slots",
    "plain/snapshots",
    "live/journal",
    "live/slots",
    "live/snapshots",
    "live/plan.json",
    "child/journal",
    "child/snapshots",
    "kills/snapshots/2",
    "kills/snapshots/3",
)
"""Files that no test reads."""


def write(folder: Path) -> None:
    """Make the runs in an empty folder, keep them, and what the verbs say of them."""
    os.chdir(folder)
    if not list(folder.iterdir()):
        make()
        for path in [match for pattern in LEFT_OUT for match in folder.glob(pattern)]:
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        with tarfile.open(ARCHIVE, "w:xz", preset=9) as archive:
            for path in sorted(Path().iterdir()):
                archive.add(path)
    answers = {name: ask(*words) for name, words in READ.items()}
    (HERE / "told.json").write_text(json.dumps(answers, indent=1, sort_keys=True) + "\n", encoding="utf-8")


if __name__ == "__main__":
    write(Path(sys.argv[1]).resolve())
