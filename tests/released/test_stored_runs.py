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
SIDES = ("parent", "child")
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


def ask_what_if(question: str, folder: Path) -> tuple[dict, dict]:
    """Return the release's answer and today's, which is simulated to the same number of merges."""
    old = RELEASED_ANSWERS[question]["json"]
    words = [str(folder / word) if word.startswith("answer-") else word for word in make_runs.READ[question]]
    result = make_runs.ask(*words)
    new = result["json"]
    assert (result["code"], new["route"], new["exact"]) == (0, "simulate", False)
    assert old.keys() <= new.keys()
    assert "other_revision" in [caveat["code"] for caveat in new["caveats"]]
    assert [new[side]["merges"] for side in SIDES] == [old[side]["merges"] for side in SIDES]
    return old, new


@pytest.mark.parametrize("question", [question for question in WHAT_IFS if question != "what-if live"])
def test_a_what_if_on_a_virtual_run_has_about_the_losses_that_it_had(question, among_runs, tmp_path):
    old, new = ask_what_if(question, tmp_path)
    for side in SIDES:
        assert new[side]["val_loss_last"] == pytest.approx(old[side]["val_loss_last"], rel=SIMULATED_TOLERANCE)


def test_a_what_if_on_a_real_run_merges_more_under_todays_rules_and_has_the_sign_that_it_had(among_runs, tmp_path):
    old, new = ask_what_if("what-if live", tmp_path)
    assert new["parent"]["tokens_merged"] > old["parent"]["tokens_merged"]
    assert old["child"]["val_loss_last"] < old["parent"]["val_loss_last"]
    assert new["child"]["val_loss_last"] < new["parent"]["val_loss_last"]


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
