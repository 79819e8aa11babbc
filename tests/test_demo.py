"""The recipe of `make demo`. `test_real_run.py` has a smaller run of its kind, which CI trains."""

import json
import shlex
import subprocess
from pathlib import Path

import pytest

from tests.benchmarks import bar
from workbench.cli.main import build_parser
from workbench.config import load
from workbench.faults.scenario import load_faults

ROOT = Path(__file__).parents[1]
RESTART_S = 10
"""Time that the run must leave for a killed learner's successor to start, however fast its steps could be."""


def make_demo(run, *flags):
    """Return what the target prints. The environment counts as ready, so that nothing is installed."""
    command = ["make", "--no-print-directory", "--old-file=.venv/.stamp-runtime", *flags, "demo", f"DEMO={run}"]
    made = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert made.returncode == 0, made.stdout[-4000:] + made.stderr[-4000:]
    return made.stdout


def test_the_demo_is_long_enough_for_both_killed_learners_to_return(tmp_path):
    recipe = make_demo(tmp_path / "demo", "--dry-run").replace("\\\n", "")
    commands = [shlex.split(line) for line in recipe.splitlines()]
    train_words = next(words[2:] for words in commands if words[1:2] == ["train"])
    arguments = build_parser("train").parse_args(train_words)
    config = load(arguments.preset, sets=arguments.sets)
    kills = load_faults(ROOT / arguments.faults, config).faults
    assert [kill.kind for kill in kills] == ["kill", "kill"]
    steps_per_merge = config.sync_interval / config.fragments
    for kill in kills:
        remaining_s = (config.rounds - kill.at_merge) * steps_per_merge * config.machine.min_step_s
        assert remaining_s > kill.for_ns / 1e9 + RESTART_S


@pytest.mark.parametrize("path", bar.ALONE, ids=lambda path: path.stem)
def test_the_baseline_was_recorded_on_the_standard_library_of_the_python_that_make_takes(path):
    recorded_with = json.loads(path.read_text())["versions"]["python"]
    assert recorded_with.rpartition(".")[0] == (ROOT / ".python-version").read_text().strip()
