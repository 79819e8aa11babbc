"""Runs that a release stored answer as they did: opened, replayed, asked what if, resumed.

Schedules and what machines decide are the same on every machine; digests, losses and norms where the run's environment
is that of the present process.
"""

from __future__ import annotations

import json
import math
import os
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

import workbench as wb
from tests.released import make_runs
from workbench.replay.machines import rerun_machines
from workbench.training.environment import fingerprint
from workbench.virtual.train import resume_virtual

RELEASED_ANSWERS = json.loads((make_runs.HERE / "told.json").read_text(encoding="utf-8"))
BITS = ("bit_exact", "final_digest", "first_difference", "difference", "match", "largest_relative_difference")
"""Keys of answers that hang off the environment."""
CORRECTED = ("eval_batches", "merged_again_s", "merges_missed", "time_s", "reached", "curves")
"""Keys whose values were wrong.

A default; a learner that counted as back with the first merge of what it had sent before the fault; the time of an
evaluation instead of its weights; and losses between evaluations on straight lines.
"""
ANEW = ("branch_event", "shared_events", "learner_records_rebuilt", "durations_used")
"""Keys that are others where a what-if begins at the start of the run: these tapes lack what learners had heard."""
NEAR = 1e-2
"""Largest relative difference of losses and norms in another environment."""


@pytest.fixture(scope="module")
def same_bits(runs: Path) -> bool:
    """Whether this process computes the bits of the stored runs, unless the code has come to compute others."""
    there, here = wb.open_tape(runs / "plain").attrs["fingerprint"], fingerprint()
    return all(here.get(name) == value for name, value in there.items() if name != "code")


def unlike(old: Any, new: Any, bits: bool, where: str = "") -> Iterator[str]:
    """Places at which an answer is not what it was; more keys are no harm, and sentences may say it otherwise."""
    if isinstance(old, Mapping) and isinstance(new, Mapping):
        for key, value in old.items():
            if key not in new:
                yield f"{where}/{key} is gone"
            elif where.endswith("/dims") and new[key] >= value:
                continue  # more causes of lost time, for example
            elif key != "environment" and key not in CORRECTED and (bits or key not in BITS):
                yield from unlike(value, new[key], bits, f"{where}/{key}")
    elif isinstance(old, list) and isinstance(new, list):
        if len(old) == len(new):
            for number, (item, other) in enumerate(zip(old, new, strict=True)):
                yield from unlike(item, other, bits, f"{where}/{number}")
            return
        left = iter(new)
        if not all(any(not list(unlike(item, other, bits)) for other in left) for item in old):
            yield f"{where}: {len(old)} have become {len(new)}, not only with more between them"
    elif isinstance(old, float) and isinstance(new, int | float) and not isinstance(new, bool):
        if not math.isclose(old, new, rel_tol=1e-6 if bits else NEAR, abs_tol=1e-9 if bits else NEAR):
            yield f"{where}: {old} has become {new}"
    elif isinstance(old, str) and isinstance(new, str) and " " in old:
        return
    elif old != new:
        yield f"{where}: {old!r} has become {new!r}"


@pytest.mark.parametrize("question", RELEASED_ANSWERS)
def test_an_answer_is_what_it_was(question: str, among_runs: Path, tmp_path: Path, same_bits: bool) -> None:
    old = json.loads(json.dumps(RELEASED_ANSWERS[question]).replace("answer-", f"{tmp_path}/answer-"))
    if question.startswith("replay") and not same_bits:
        del old["code"]  # 1 where bits differ
    words = [str(tmp_path / word) if word.startswith("answer-") else word for word in make_runs.READ[question]]
    new = make_runs.ask(*words)
    unheard = new["json"].get("unheard", False)
    assert unheard == (old["json"].get("class") == "schedule" and old["json"]["branch_event"] > 0)
    differences = list(unlike(old, new, same_bits and not unheard))
    assert [line for line in differences if not (unheard and line.split("/")[2].split(":")[0] in ANEW)] == []


@pytest.mark.parametrize("run", ["plain", "kills", "live", "stopped", "child"])
def test_machines_decide_again_as_recorded(run: str, among_runs: Path) -> None:
    report = rerun_machines(wb.open_tape(run))
    assert report.records and report.equal, report.first_difference


def test_a_journal_gives_the_tape_that_was_stored(among_runs: Path, tmp_path: Path) -> None:
    run = shutil.copytree("kills", tmp_path / "run")
    shutil.rmtree(run / "tape")
    made, stored = wb.open_tape(run), wb.open_tape("kills")
    assert made.wb.records() == stored.wb.records() and made.wb.inputs() == stored.wb.inputs()


def test_a_run_that_was_cut_off_goes_on_from_its_checkpoint(among_runs: Path, tmp_path: Path, same_bits: bool) -> None:
    run = shutil.copytree("kills", tmp_path / "run")
    shutil.rmtree(run / "tape")
    os.truncate(run / "journal", (run / "journal").stat().st_size * 3 // 4)
    resume_virtual(run, 1)
    tape = wb.open_tape(run)
    assert tape.wb.closed and tape.wb.summary()["merges"] > 48, "merges since the snapshot were made twice"
    report = wb.replay(tape).report
    assert report.bit_exact or not same_bits, report.first_difference
    assert rerun_machines(tape).equal
