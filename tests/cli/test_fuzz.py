import json
from collections.abc import Callable
from typing import Any

import pytest

from workbench.cli.fuzz import ORDER
from workbench.cli.main import main


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, Any]]:
    """Stand in for many schedules: odd seeds break a rule.  One schedule is told by the real explorer."""
    from workbench.virtual.fuzz import fuzzer

    seen: list[dict[str, Any]] = []

    def explore(seeds: int, first_seed: int, processes: int, progress: Callable[[int, int], None]) -> Any:
        seen.append({"seeds": seeds, "first_seed": first_seed, "processes": processes})
        progress(seeds, seeds)
        bad = [seed for seed in range(first_seed, first_seed + seeds) if seed % 2]
        failures = [fuzzer.ScheduleFailure(s, "rule 4", f"workbench fuzz --seed {s}") for s in bad]
        return fuzzer.ExploreReport(seeds, 100 * seeds, 10 * seeds, 40, 3, failures, {}, 0.5)

    monkeypatch.setattr(fuzzer, "explore", explore)
    return seen


def test_sound_schedules_are_counted(asked: list[dict[str, Any]], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["fuzz", "--seeds", "1", "--first", "2", "--processes", "1"]) == 0
    assert asked == [{"seeds": 1, "first_seed": 2, "processes": 1}]
    assert "100" in capsys.readouterr().out


def test_a_broken_rule_is_code_1_with_the_command_that_repeats_it(
    asked: list[dict[str, Any]], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["fuzz", "--seeds", "4"]) == 1
    out = capsys.readouterr().out
    assert "seed 3: rule 4" in out
    assert "workbench fuzz --seed 3" in out


def test_json_holds_the_failures(asked: list[dict[str, Any]], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["fuzz", "--seeds", "2", "--json"]) == 1
    report = json.loads(capsys.readouterr().out)
    assert report["failures"] == [{"seed": 1, "message": "rule 4", "command": "workbench fuzz --seed 1"}]
    assert (report["schedules"], report["events"], report["merges"]) == (2, 200, 20)


def test_a_single_seed_prints_its_events(asked: list[dict[str, Any]], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["fuzz", "--seed", "5"]) == 0
    out = capsys.readouterr().out
    assert "all invariants held: 40 merges" in out
    assert "fault_injected" in out and ORDER in out
    assert asked == []


def test_a_printed_schedule_runs_again(asked: list[dict[str, Any]], capsys: pytest.CaptureFixture[str]) -> None:
    from workbench.virtual.fuzz.random_schedules import draw_in_regime

    assert main(["fuzz", "--schedule", draw_in_regime(5).text()]) == 0
    stdout = capsys.readouterr().out
    assert main(["fuzz", "--seed", "5"]) == 0
    assert capsys.readouterr().out == stdout
    assert main(["fuzz", "--schedule", "{"]) == 2


@pytest.mark.parametrize("words", [["--seeds", "0"], ["--first", "-1"], ["--processes", "0"], ["--seeds", "x"]])
def test_impossible_numbers_are_refused(asked: list[dict[str, Any]], words: list[str]) -> None:
    assert main(["fuzz", *words]) == 2
    assert asked == []
