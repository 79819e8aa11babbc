"""A replay, and the weights after a merge, from the nearest checkpoint: the bits of a replay from the start."""

import asyncio
import json
import shutil
from pathlib import Path

import numpy as np
import orbax.checkpoint as ocp
import pytest

import workbench as wb
from tests.replay import checkpointed
from tests.replay.tapes import changed
from workbench.algorithms.digest import digest
from workbench.cli.main import main
from workbench.config import load
from workbench.protocol.records import Kind
from workbench.replay.checkpoint_start import read_programs_from_checkpoint
from workbench.replay.exact import open_for_replay
from workbench.replay.extent import Extents
from workbench.replay.stored_checkpoints import StoredCheckpoints
from workbench.tape.checkpoints.weights import stored_weights
from workbench.tape.store import ranges, to_records
from workbench.training.checkpoints.checkpoint_files import CheckpointDamaged, read_part


def check_every_checkpoint(run: Path) -> list[int]:
    """Replay from just after each checkpoint; return the checkpoints at which the replays began."""
    tape = wb.open_tape(run)
    whole = wb.replay(tape).verify()
    stepped = tape.wb.events(Kind.STEP_ENDED)["event"].values
    began = []
    for since in range(checkpointed.EVERY + 4, whole.merges - 1, checkpointed.EVERY):
        report = wb.replay(tape, since=since).verify()
        before = tape.wb.cut(event=int(tape["merges"].dataset["event"][since])).mask()
        assert (report.final_digest, report.merges) == (whole.final_digest, whole.merges)
        assert (report.merges_compared, report.steps) == (whole.merges - since - 1, (~before[stepped]).sum())
        began.append(report.start.checkpoint)
    return began


def test_late_merges_with_error_feedback_and_a_kill_replay_from_every_checkpoint(late_run):
    tape, config, _ = open_for_replay(late_run, False, None)
    stored = StoredCheckpoints(tape)
    starts = [
        read_programs_from_checkpoint(tape, config, stored, checkpoint).start
        for checkpoint in stored.list_on_disk()[1:]
    ]
    assert any(start.in_flight and start.bases for start in starts), "a late contribution crosses a cut"
    assert check_every_checkpoint(late_run) == [1, 2, 3]


def test_a_run_that_went_back_replays_from_checkpoints_without_a_history(resumed_run):
    assert not list(resumed_run.glob("snapshots/*/history"))
    assert set(check_every_checkpoint(resumed_run)) >= {1, 2, 3}


def test_a_difference_after_the_checkpoint_is_named_by_its_merge_on_the_tape(late_run):
    tape = wb.open_tape(late_run).load()
    event = int(tape["merges"].dataset["event"][22])
    report = wb.replay(changed(tape, event, "digest", lambda value: value ^ 1), since=19, upto=24).report
    assert (report.start.checkpoint, report.bit_exact, report.merges) == (2, False, 25)
    assert (report.difference.merge, report.difference.event) == (22, event)


def test_weights_after_every_merge_are_those_of_a_replay_from_the_start(resumed_run, tmp_path):
    from_start = wb.replay(checkpointed.without_checkpoints(resumed_run, tmp_path / "bare"))
    computed: list[int] = []
    session = wb.replay(resumed_run, progress=lambda done, _: computed.append(done))
    session.weights(25)
    assert computed == list(range(session.weights_start.merges + 1, 27)) and len(computed) <= checkpointed.EVERY
    for merge in (3, *range(from_start.merges)):
        assert list(map(digest, session.flat_weights(merge))) == list(map(digest, from_start.flat_weights(merge)))


def test_the_replay_of_a_script_has_no_checkpoint_to_begin_at(late_run):
    tape = wb.open_tape(late_run)
    assert Extents(tape, load(), None, None).checkpoints
    assert not Extents(tape, load(script=["python", "train.py"]), None, None).checkpoints


DAMAGE = {
    "syncer": (lambda run: checkpointed.flip_a_byte(run, 3, "syncer"), "damaged"),
    "learner": (lambda run: shutil.rmtree(run / "snapshots/3/L0"), "damaged"),
    "manifest": (lambda run: (run / "snapshots/3/manifest.json").write_text("{"), "damaged"),
    "other weights": (lambda run: checkpointed.change_a_weight(run, 3, 0), "mismatch"),
    "other place": (lambda run: shutil.copy(run / "snapshots/2/history", run / "snapshots/3"), "mismatch"),
}


@pytest.mark.parametrize("name", DAMAGE)
def test_a_damaged_or_foreign_checkpoint_gives_way_to_the_one_before(name, late_run, tmp_path):
    damage, code = DAMAGE[name]
    run = shutil.copytree(late_run, tmp_path / "run")
    damage(run)
    report = wb.replay(run, since=26, upto=27).verify()
    assert report.start.checkpoint == 2
    assert [(passed.checkpoint, passed.code) for passed in report.start.passed_over] == [(3, code)]


def test_no_read_outlives_the_error_of_a_damaged_part_in_format_1(tmp_path, monkeypatch):
    with ocp.PyTreeCheckpointer() as checkpointer:
        checkpointer.save(tmp_path / "3" / "syncer", {f"theta.{p}": np.zeros(2, np.float32) for p in range(3)})
    (tmp_path / "3" / "manifest.json").write_text('{"snapshot": 3, "digests": {"syncer": ""}}')
    names = []
    ended = []

    async def failing(handler, infos, args=None):
        names.extend(info.name for info in infos)
        for _ in range(20 * len(names)):  # turns of the event loop: each array takes longer than the one before
            await asyncio.sleep(0)
        ended.append(infos[0].name)
        raise ValueError("checksum")

    monkeypatch.setattr(ocp.type_handlers.NumpyHandler, "deserialize", failing)
    with pytest.raises(CheckpointDamaged):
        read_part(tmp_path, 3, "syncer")
    assert len(names) > 1 and ended == names


def test_the_command_says_where_it_began_and_what_it_left_out(late_run, tmp_path, capsys):
    run = shutil.copytree(late_run, tmp_path / "run")
    assert main(["replay", str(run), "--from", "26", "--json"]) == 0
    data = json.loads(capsys.readouterr().out)
    assert data["start"] == {"checkpoint": 3, "merges_skipped": 21, "passed_over": []}
    assert (data["bit_exact"], data["not_checked"]) == (True, ["before_from", "protocol"])
    for number in (1, 2, 3):
        (run / "snapshots" / str(number) / "manifest.json").unlink()
    assert main(["replay", str(run), "--from", "26", "--json"]) == 0
    printed = capsys.readouterr()
    again = json.loads(printed.out)
    assert [passed["checkpoint"] for passed in again["start"]["passed_over"]] == [3, 2, 1]
    assert (again["start"]["checkpoint"], again["not_checked"], again["machines_agree"]) == (0, ["before_from"], True)
    assert again["final_digest"] == data["final_digest"] and "checkpoint 3" in printed.err


def test_stored_weights_read_no_journal_before_their_checkpoint(late_run, tmp_path):
    run = shutil.copytree(late_run, tmp_path / "run")
    with (run / "journal").open("r+b") as journal:
        journal.seek(20_000)
        journal.write(bytes(64))
    for checkpoint in (None, 3):
        weights = stored_weights(run, checkpoint)
        expected = stored_weights(late_run, checkpoint)
        assert (weights.digest, weights.merges) == (expected.digest, 21 if checkpoint else 32)


def test_a_range_of_events_has_the_records_and_inputs_of_the_whole_tape(late_run, monkeypatch):
    monkeypatch.setattr(ranges, "SEARCH_ROWS", 16)
    monkeypatch.setattr(ranges, "SCAN_ROWS", 16)
    tape = wb.open_tape(late_run)
    records = tape.wb.records()
    inputs = tape.wb.inputs()
    places = tape["inputs"].dataset["event"].values
    for first in range(0, len(records), 97):
        assert to_records.read_records(tape, first, first + 130) == records[first : first + 130]
        assert to_records.read_inputs(tape, first) == inputs[(places < first).sum() :]
