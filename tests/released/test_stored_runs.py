"""Runs that a release stored answer as they did: opened, replayed, asked what if, resumed.

Schedules, decisions, losses and norms are compared on every machine, and digests in the environment of the runs.
"""

import json
import os
import shutil
from pathlib import Path

import pytest

import workbench as wb
from tests.released import make_runs
from tests.released.comparisons import (
    REPLAY_TOLERANCE,
    assert_weights_agree,
    environment_changes,
    flat,
    require_recorded_environment,
    unlike,
)
from workbench.replay.machines import rerun_machines
from workbench.virtual.resume import resume_virtual

RELEASED_ANSWERS = json.loads((make_runs.HERE / "told.json").read_text(encoding="utf-8"))
ANEW = ("branch_event", "shared_events", "learner_records_rebuilt", "durations_used")
"""Keys that are others where a what-if begins at the start of the run: these tapes lack what learners had heard."""
ANEW_TOLERANCE = 1e-2
"""Such a what-if has another schedule than in the release, on every machine."""
CORRECTED = {"what-if moved": {"goodput": 0.9201, "tokens_merged": 3408.0, "tokens_processed": 4752.0}}
"""Figures of a run trained with the change, where the release's were wrong.

It took a learner's wait for a dead syncer as part of its start, and moved that wait with the kill."""


def correct(answer: dict, figures: dict[str, float]) -> None:
    """Put the right figures into a release's answer; the other schedule also needs other draws."""
    answer["child"] |= figures
    answer["children"][0] |= figures
    answer["interval"] |= {name: [value] * 3 for name, value in figures.items()}
    del answer["durations_drawn"]


@pytest.mark.parametrize("question", RELEASED_ANSWERS)
def test_an_answer_is_what_it_was(question: str, among_runs: Path, tmp_path: Path) -> None:
    old = json.loads(json.dumps(RELEASED_ANSWERS[question]).replace("answer-", f"{tmp_path}/answer-"))
    if question in CORRECTED:
        correct(old["json"], CORRECTED[question])
    same_bits = not environment_changes("plain")
    if question.startswith("replay") and not same_bits:
        del old["code"]  # 1 where bits differ
    words = [str(tmp_path / word) if word.startswith("answer-") else word for word in make_runs.READ[question]]
    new = make_runs.ask(*words)
    unheard = new["json"].get("unheard", False)
    assert unheard == (old["json"].get("class") == "schedule" and old["json"]["branch_event"] > 0)
    differences = unlike(old, new, False, tolerance=ANEW_TOLERANCE) if unheard else unlike(old, new, same_bits)
    assert [line for line in differences if not (unheard and line.split("/")[2].split(":")[0] in ANEW)] == []
    if question.startswith("replay"):
        assert new["json"]["largest_relative_difference"] <= REPLAY_TOLERANCE
    if question.startswith(("replay", "what-if")) and not unheard:
        require_recorded_environment("plain")


@pytest.mark.parametrize("run", ["plain", "kills", "live", "stopped", "child"])
def test_machines_decide_again_as_recorded(run: str, among_runs: Path) -> None:
    report = rerun_machines(wb.open_tape(run))
    assert report.records and report.equal, report.first_difference


def test_a_journal_gives_the_tape_that_was_stored(among_runs: Path, tmp_path: Path) -> None:
    run = shutil.copytree("kills", tmp_path / "run")
    shutil.rmtree(run / "tape")
    made = wb.open_tape(run)
    stored = wb.open_tape("kills")
    assert made.wb.records() == stored.wb.records() and made.wb.inputs() == stored.wb.inputs()


def test_a_run_that_was_cut_off_goes_on_from_its_checkpoint(among_runs: Path, tmp_path: Path) -> None:
    run = shutil.copytree("kills", tmp_path / "run")
    shutil.rmtree(run / "tape")
    os.truncate(run / "journal", (run / "journal").stat().st_size * 3 // 4)
    resume_virtual(run, 1)
    tape = wb.open_tape(run)
    assert tape.wb.closed and tape.wb.summary()["merges"] > 48, "merges since the snapshot were made twice"
    report = wb.replay(tape).report
    assert rerun_machines(tape).equal
    assert_weights_agree(run, flat(report.weights()))
    require_recorded_environment("kills")
    assert report.bit_exact, report.first_difference
