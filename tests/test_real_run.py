"""The demo in small: real processes through the public command, two learners killed; every digest made again.

`test_demo.py` checks what the demo's own model learns.
"""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.benchmarks import bar
from tests.engine.real_runs import tiny
from workbench.cli.main import main
from workbench.config import to_toml

pytestmark = pytest.mark.usefixtures("real_processes")

ROOT = Path(__file__).parents[1]
ROUNDS = 40
FAULTS = """
fault = [
    { kind = "kill", learner = 1, at_merge = 5, down_s = 1.0 },
    { kind = "kill", learner = 2, at_merge = 20, down_s = 1.0 },
]
"""


def workbench(*words: str | Path) -> Any:
    """Run the command, which must end with exit code 0; return the JSON that it prints."""
    command = [sys.executable, "-m", "workbench", *map(str, words), "--json"]
    done = subprocess.run(command, capture_output=True, text=True, cwd=ROOT, check=False)
    assert done.returncode == 0, done.stderr[-4000:]
    return json.loads(done.stdout)


@pytest.fixture(scope="module")
def trained(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    """The summary of the run."""
    folder = tmp_path_factory.mktemp("demo")
    (folder / "faults.toml").write_text(FAULTS)
    # With all in the quorum, the run can only end if both return, however slow the machine is.
    config = tiny(3, ROUNDS, quorum=3, eval_every=ROUNDS, **{"inner.learning_rate": 0.01, "inner.warmup_steps": 5})
    (folder / "config.toml").write_text(to_toml(config))
    words = ("--config", folder / "config.toml", "--faults", folder / "faults.toml")
    return workbench("train", *words, "--out", folder / "run")


def test_the_run_learns_and_whoever_was_killed_is_merged_again(trained: dict[str, Any]) -> None:
    result = bar.look(Path(trained["tape"]))
    assert trained["merges"] == ROUNDS
    assert result.returned == {1: True, 2: True}
    assert trained["val_loss_last"] < trained["val_loss_first"] - 1


def test_the_ledger_balances_and_tells_what_the_kills_cost(
    trained: dict[str, Any], capsys: pytest.CaptureFixture[str]
) -> None:
    capsys.readouterr()
    assert main(["inspect", trained["tape"], "ledger", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["balanced"] is True
    assert trained["tokens_lost"] > 0


def test_no_process_and_no_folder_is_left(trained: dict[str, Any]) -> None:
    run = Path(trained["tape"])
    assert not (run / "control.json").exists()
    command_lines = [" ".join(process.info["cmdline"] or ()) for process in psutil.process_iter(["cmdline"])]
    assert [line for line in command_lines if str(run) in line] == []


def test_the_replay_is_bit_exact_and_the_machines_decide_as_recorded(trained: dict[str, Any]) -> None:
    report = workbench("replay", trained["tape"])
    assert report["bit_exact"] is True, report["first_difference"]
    assert report["merges_compared"] == report["merges"] == trained["merges"]
    assert report["final_digest"] == trained["digest"]
    assert report["environment"] == []
    assert report["machines_agree"] is True, report["machines_first_difference"]
