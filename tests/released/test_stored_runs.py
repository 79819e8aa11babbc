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
    without_decisions,
)
from workbench.replay.machines import rerun_machines
from workbench.virtual.resume import resume_virtual

RELEASED_ANSWERS = json.loads((make_runs.HERE / "told.json").read_text(encoding="utf-8"))
WHAT_IFS = [question for question in RELEASED_ANSWERS if question.startswith("what-if")]
SIMULATED_TOLERANCE = 1e-2
"""A what-if under today's rules has another schedule than in the release, on every machine."""


@pytest.mark.parametrize("question", [question for question in RELEASED_ANSWERS if question not in WHAT_IFS])
def test_an_answer_is_what_it_was(question: str, among_runs: Path) -> None:
    old = dict(RELEASED_ANSWERS[question])
    same_bits = not environment_changes("plain")
    is_replay = question.startswith("replay")
    if is_replay:
        old["json"] = without_decisions(old["json"])
        if not same_bits:
            del old["code"]  # 1 where bits differ
    new = make_runs.ask(*make_runs.READ[question])
    assert list(unlike(old, new, same_bits)) == []
    if is_replay:
        assert new["json"]["largest_relative_difference"] <= REPLAY_TOLERANCE
        require_recorded_environment("plain")


@pytest.mark.parametrize("question", WHAT_IFS)
def test_a_what_if_is_simulated_under_todays_rules_to_about_the_loss_that_it_had(question, among_runs, tmp_path):
    old = RELEASED_ANSWERS[question]
    words = [str(tmp_path / word) if word.startswith("answer-") else word for word in make_runs.READ[question]]
    new = make_runs.ask(*words)
    answer = new["json"]
    assert (new["code"], answer["route"], answer["exact"]) == (0, "simulate", False)
    assert old["json"].keys() <= answer.keys()
    assert "other_revision" in [caveat["code"] for caveat in answer["caveats"]]
    for side in ("parent", "child"):
        assert answer[side]["merges"] == old["json"][side]["merges"]
        loss = old["json"][side]["val_loss_last"]
        assert answer[side]["val_loss_last"] == pytest.approx(loss, rel=SIMULATED_TOLERANCE)


@pytest.mark.parametrize("run", ["plain", "kills", "live", "stopped", "child"])
def test_todays_machines_refuse_the_inputs_of_earlier_rules(run: str, among_runs: Path) -> None:
    with pytest.raises(wb.TapeError):
        rerun_machines(wb.open_tape(run))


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
    assert_weights_agree(run, flat(report.weights()))
    require_recorded_environment("kills")
    assert report.bit_exact, report.first_difference
