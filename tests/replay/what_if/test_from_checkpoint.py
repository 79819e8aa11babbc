"""A what-if from a checkpoint of its parent is the what-if from the start, byte for byte."""

import shutil
from pathlib import Path

import workbench as wb
from tests.replay import checkpointed
from workbench.replay.checkpoint_start import lacks
from workbench.replay.what_if.recompute.from_checkpoint import CheckpointBackend
from workbench.replay.what_if.result import WhatIf


def both(run: Path, folder: Path, **question) -> WhatIf:
    """Ask from the checkpoints and from the start; return the first answer if the children have the same journals."""
    bare = checkpointed.without_checkpoints(run, folder / "bare")
    answer, from_start = (
        wb.what_if(wb.open_tape(parent), out=folder / name, path="parent", **question)
        for name, parent in (("near", run), ("far", bare))
    )
    assert from_start.start.checkpoint == 0
    for near, far in zip(answer.runs, from_start.runs, strict=True):
        assert (near / "journal").read_bytes() == (far / "journal").read_bytes()
    assert (answer.children, answer.drawn, answer.used) == (from_start.children, from_start.drawn, from_start.used)
    return answer


def test_the_answer_from_a_checkpoint_is_the_answer_from_the_start(late_run, tmp_path):
    answer = both(late_run, tmp_path, without=["kill"])
    assert answer.start.checkpoint > 0 and answer.to_json()["start"]["merges_skipped"] >= checkpointed.EVERY
    assert wb.replay(answer.tape).verify().merges == answer.tape["merges"].sizes["merge"]


def test_only_what_has_the_recorded_digests_is_used(late_run, tmp_path):
    run = shutil.copytree(late_run, tmp_path / "run")
    checkpointed.change_a_weight(run, 3, 2)
    checkpointed.change_counters(run, 2)
    start = both(run, tmp_path, outer_learning_rate=0.3, from_round=31).start
    assert (start.checkpoint, [(passed.checkpoint, passed.code) for passed in start.passed_over]) == (
        2,
        [(3, "mismatch")],
    )


def test_a_checkpoint_that_proves_insufficient_after_the_branch_leaves_nothing_behind(late_run, tmp_path, monkeypatch):
    evaluate = CheckpointBackend.evaluate

    def failing(backend):
        if backend._start_number == 3:
            raise lacks("something")
        return evaluate(backend)

    monkeypatch.setattr(CheckpointBackend, "evaluate", failing)
    start = both(late_run, tmp_path, quorum=3, from_round=31).start
    assert (start.checkpoint, [passed.code for passed in start.passed_over]) == (2, ["insufficient"])
