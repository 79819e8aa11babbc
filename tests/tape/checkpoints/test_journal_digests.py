"""A checkpoint whose own digests were taken from a damaged file is refused by those of the journal and the learners."""

import errno
import json
import os
import tarfile
from contextlib import contextmanager

import numpy as np
import pytest

import workbench as wb
from tests.engine.real_runs import of_kind, records_of, tiny
from tests.released.surface import HERE
from workbench.config import ConfigError
from workbench.protocol.records import Kind
from workbench.replay.stored_checkpoints import DAMAGED, StoredCheckpoints, UnusableCheckpoint
from workbench.tape.checkpoints.journal_digests import read_syncer_arrays, write_run_checkpoint
from workbench.tape.checkpoints.resume_point import (
    choose_checkpoint,
    resumable,
    set_foreign_aside,
    slots_are_whole,
    slots_of,
)
from workbench.tape.checkpoints.weights import stored_weights
from workbench.tape.errors import JournalDamaged, StorageFull, TapeError
from workbench.tape.journal.file import JournalWriter, find_header_end, read_journal
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_files import (
    ARRAYS,
    MANIFEST,
    SYNCER,
    CheckpointDamaged,
    arrays_digest,
    list_checkpoints,
    read_part,
)
from workbench.training.checkpoints.checkpoint_thinning import remove_oldest
from workbench.training.checkpoints.state_files import StateFile
from workbench.training.checkpoints.states import SyncerArrays, syncer_part

CONFIG = {"rounds": 15, "checkpoint_every": 6}


@pytest.fixture
def released(tmp_path):
    """A run of 0.11, whose histories lack the digests of the outer state."""
    with tarfile.open(HERE / "436ec7cb" / "runs.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    return RunFolder(tmp_path / "faults")


@contextmanager
def damaged(run, part, name, at=0):
    """Change a byte of an array in checkpoint 2, and take the manifest's digest from that file; yield its arrays."""
    path = run.checkpoints / "2" / part / ARRAYS
    manifest_path = run.checkpoints / "2" / MANIFEST
    before = {file: file.read_bytes() for file in (path, manifest_path)}
    content = bytearray(before[path])
    data_at = 8 + int.from_bytes(content[:8], "little")
    offsets = range(*json.loads(content[8:data_at])[name]["data_offsets"])
    content[data_at + offsets[at]] ^= 1
    path.write_bytes(content)
    arrays = StateFile(path).arrays()
    manifest = json.loads(before[manifest_path])
    manifest["digests"][part] = f"{arrays_digest(arrays):016x}"
    manifest_path.write_text(json.dumps(manifest))
    yield arrays
    for file, original in before.items():
        file.write_bytes(original)


def test_no_reader_takes_a_damaged_checkpoint_of_a_release(released):
    released.slots.unlink()
    assert choose_checkpoint(resumable(released.path), None)["snapshot"] == 2
    tape = wb.open_tape(released.path)
    for name in ("theta/0", "outer/1/vector/0", "outer/0/steps"):
        with damaged(released, SYNCER, name) as arrays:
            run = resumable(released.path)
            run.cut_of(2)["digest"] = syncer_part(arrays, ["nesterov"] * 2).digest  # that was the file's too
            assert choose_checkpoint(run, None)["snapshot"] == 1
            with pytest.raises(TapeError):
                stored_weights(released.path, 2)
            with pytest.raises(UnusableCheckpoint) as refused:
                StoredCheckpoints(tape).read_syncer(2)
            assert refused.value.code == DAMAGED
    with damaged(released, "L0", "moments/1"):
        with pytest.raises(CheckpointDamaged):
            read_part(released.checkpoints, 2, "L0")
        with pytest.raises(ConfigError):
            choose_checkpoint(resumable(released.path, 2), 2)


def test_the_journal_covers_evaluation_params_and_the_memory_of_rules_and_codecs(tmp_path):
    config = tiny(2, **CONFIG).set(outer="optax(name='schedule_free_sgd', rate=0.5)", update_codec="bf16")
    run = RunFolder(wb.train_virtual(config, tmp_path / "run").path)
    eval_bytes = read_syncer_arrays(run, 2)["theta/0"].nbytes
    for at in (0, eval_bytes // 2, eval_bytes * 3 // 2, -1):
        with damaged(run, SYNCER, "outer/0/memory", at), pytest.raises(CheckpointDamaged):
            read_syncer_arrays(run, 2)


def overwrite_with_zeros(path, offset, nbytes):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(bytes(nbytes))


def test_slots_are_not_whole_without_their_momentum(released):
    run = resumable(released.path)
    assert slots_are_whole(run)
    slots = slots_of(run)[1]
    momentum = slots.outer[slots.find(run.versions[1]), 0]
    overwrite_with_zeros(released.slots, slots.file_offset(momentum), momentum.nbytes)
    assert choose_checkpoint(run, None)["snapshot"] == 2


def test_slots_are_whole_before_every_fragment_is_merged(tmp_path):
    run = resumable(wb.train_virtual(tiny(2, rounds=1), tmp_path / "run").path)
    assert sorted(run.versions) == [0, 0, 1]
    assert slots_are_whole(run)


def test_slots_are_not_whole_without_the_state_of_a_rule(tmp_path):
    config = tiny(2, rounds=3).set(outer="optax(name='adam', rate=0.1)")
    run = resumable(wb.train_virtual(config, tmp_path / "run").path)
    assert slots_are_whole(run)
    (run.folder.memory / "0-1").unlink()
    assert not slots_are_whole(run)


def test_a_damaged_checkpoint_of_a_release_displaces_no_good_one(released):
    run = resumable(released.path)
    run.config = run.config.set(rounds=2 * run.merges)
    assert choose_checkpoint(run, None) is None and not run.unusable
    with damaged(released, SYNCER, "outer/1/vector/0"):
        assert choose_checkpoint(run, None) is None
    set_foreign_aside(run)
    assert not remove_oldest(released.checkpoints, writing=3, previous=2)
    assert list_checkpoints(released.checkpoints) == [1]


def test_no_checkpoint_follows_a_write_that_the_journal_has_lost(released):
    overwrite_with_zeros(released.journal, find_header_end(released.journal), 100)
    with pytest.raises(CheckpointDamaged):
        write_run_checkpoint(released.checkpoints, 1, {}, {}, bool)


def test_a_journal_does_not_go_on_after_a_loss_that_was_reported_late(released, monkeypatch):
    def exceed_quota(*_):
        raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))

    records = read_journal(released.journal).records[-1:]
    with JournalWriter(released.journal) as journal:
        sound_bytes = journal.offset
        overwrite_with_zeros(released.journal, sound_bytes, journal.append(records) - sound_bytes)
        for call in ("os.pwrite", "workbench.tape.journal.file.sync_descriptor"):
            with monkeypatch.context() as patch, pytest.raises(StorageFull):
                patch.setattr(call, exceed_quota)
                journal.append(records)
        with pytest.raises(JournalDamaged, match=str(sound_bytes)):
            journal.append(records)
    with pytest.raises(JournalDamaged):
        resumable(released.path)


def test_a_checkpoint_of_other_weights_than_were_merged_is_abandoned(tmp_path, monkeypatch):
    folder = tmp_path / "run" / "snapshots"
    arrays = SyncerArrays.arrays

    def with_zeros_after_the_first(part):
        return arrays(part) | ({"theta/0": np.zeros_like(part.thetas[0])} if list_checkpoints(folder) else {})

    monkeypatch.setattr(SyncerArrays, "arrays", with_zeros_after_the_first)
    wb.train_virtual(tiny(2, checkpoints_kept=1, **CONFIG), folder.parent)
    assert list_checkpoints(folder) == [1]
    (abandoned,) = of_kind(records_of(folder.parent), Kind.CHECKPOINT_ABANDONED)
    assert abandoned.value == 2 and abandoned.reason != "run_ended"
