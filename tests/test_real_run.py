"""The demo, as a test: real processes through the public command, two learners killed; every digest made again.

The run is `make demo`'s at half the length: the same preset, the same two kills, the bar of so many steps.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.benchmarks import bar
from tests.engine.real_runs import of_kind, records_of
from workbench.cli.main import main
from workbench.protocol.records import Kind, learner_of

pytestmark = pytest.mark.usefixtures("real_processes")

ROOT = Path(__file__).parents[1]
ROUNDS = 450
FAULTS = """
[[fault]]
kind = "kill"
learner = 1
at_merge = 75
down_s = 2.0

[[fault]]
kind = "kill"
learner = 3
at_merge = 200
down_s = 3.0
"""
HANG_GUARD_S = 1500.0


def workbench(*words: str | Path) -> Any:
    """Run the command, which must end with exit code 0; return the JSON that it prints."""
    command = [sys.executable, "-m", "workbench", *map(str, words), "--json"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_GUARD_S, cwd=ROOT, check=False)
    assert done.returncode == 0, done.stderr[-4000:]
    return json.loads(done.stdout)


@pytest.fixture(scope="module")
def trained(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    """The summary of the demo's run."""
    folder = tmp_path_factory.mktemp("demo")
    (folder / "faults.toml").write_text(FAULTS)
    sets = ("--set", f"rounds={ROUNDS}", "--set", f"eval_every={ROUNDS}")  # the first and the last loss are looked at
    words = ("--preset", "tiny-4", *sets, "--faults", folder / "faults.toml")
    summary: dict[str, Any] = workbench("train", *words, "--out", folder / "run")
    print({key: summary[key] for key in ("wall_s", "val_loss_last", "goodput", "participation")})
    return summary


@pytest.mark.timeout(2 * HANG_GUARD_S)
def test_the_run_learns_and_whoever_was_killed_is_merged_again(trained: dict[str, Any]) -> None:
    result = bar.look(Path(trained["tape"]))
    assert trained["merges"] == ROUNDS
    assert result.returned == {1: True, 3: True}
    assert result.met, result
    assert trained["val_loss_first"] > 5.5


@pytest.mark.timeout(2 * HANG_GUARD_S)
def test_the_ledger_balances_and_tells_what_the_kills_cost(
    trained: dict[str, Any], capsys: pytest.CaptureFixture[str]
) -> None:
    capsys.readouterr()
    assert main(["inspect", trained["tape"], "ledger", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["balanced"] is True
    assert trained["tokens_lost"] > 0


@pytest.mark.timeout(2 * HANG_GUARD_S)
def test_the_others_are_merged_while_a_killed_learner_is_down(trained: dict[str, Any]) -> None:
    records = records_of(Path(trained["tape"]))
    kills = of_kind(records, Kind.FAULT_INJECTED)
    assert len(kills) == 2
    for kill in kills:
        later = records[records.index(kill) :]
        back = next(record for record in of_kind(later, Kind.LEARNER_JOINED) if record.peer == kill.peer)
        merges = of_kind(later[: later.index(back)], Kind.MERGED)
        assert any(learner_of(kill.peer) not in merge.detail["learners"] for merge in merges)


@pytest.mark.timeout(2 * HANG_GUARD_S)
def test_no_process_and_no_folder_is_left(trained: dict[str, Any]) -> None:
    run = Path(trained["tape"])
    assert not (run / "control.json").exists()
    mine = [name for name in os.listdir("/proc") if name.isdigit() and str(run) in _command_line(name)]
    assert mine == []


def _command_line(pid: str) -> str:
    try:
        return Path("/proc", pid, "cmdline").read_bytes().decode(errors="replace")
    except OSError:
        return ""


@pytest.mark.timeout(2 * HANG_GUARD_S)
def test_the_replay_is_bit_exact_and_the_machines_decide_as_recorded(trained: dict[str, Any]) -> None:
    report = workbench("replay", trained["tape"])
    assert report["bit_exact"] is True, report["first_difference"]
    assert report["merges_compared"] == report["merges"] == trained["merges"]
    assert report["final_digest"] == trained["digest"]
    assert report["environment"] == []
    assert report["machines_agree"] is True, report["machines_first_difference"]
