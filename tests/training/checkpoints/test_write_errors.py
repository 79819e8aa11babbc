"""An error at each write of a checkpoint, reported at once, late or never, gives the right bytes or no checkpoint."""

import errno
import os
import shutil
import tempfile
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import safetensors.numpy

from tests.training.lossy_disk import REPORTS, LossyDisk
from workbench.algorithms.fragment_versions import OuterState
from workbench.engine.processes import checkpoint_writer
from workbench.engine.transport import incoming_states
from workbench.engine.transport.frames import Chunk, Chunked
from workbench.engine.transport.incoming_states import IncomingState, StateFolder
from workbench.engine.transport.shared_memory import StateBlocks
from workbench.protocol.actions import KeepCheckpointPart, TakeCheckpoint, WriteCheckpoint
from workbench.protocol.messages import StateCopy
from workbench.tape.mirror import bundles
from workbench.tape.mirror.bucket import Bucket
from workbench.training.checkpoints import disk_arrays
from workbench.training.checkpoints.checkpoint_files import (
    HISTORY,
    MANIFEST,
    STATES,
    SYNCER,
    list_checkpoints,
    load_initial,
    read_part,
    save_initial,
    write_checkpoint,
)
from workbench.training.checkpoints.checkpoint_thinning import remove_oldest
from workbench.training.checkpoints.frozen_file import load_frozen, save_frozen
from workbench.training.checkpoints.state_files import write_arrays, write_state
from workbench.training.checkpoints.states import StateArrays, SyncerArrays, learner_arrays
from workbench.virtual.checkpoint_stores import DiskCheckpointStore

PARAMS = np.arange(1, 17, dtype=np.float32)
STATE = StateArrays([PARAMS + 1], [PARAMS + 2], {0: PARAMS + 3}, {})
SYNCER_STATE = SyncerArrays([PARAMS], [OuterState("nesterov", 3, PARAMS[None] + 4, b"memory")])
PARTS = {SYNCER: SYNCER_STATE.arrays(), "L0": learner_arrays(STATE)}
PREVIOUS = 3
NUMBER = 4
FIELDS = {"snapshot": NUMBER, "learners": {"0": {"digest": STATE.digest}}}
PIECE_BYTES = 100
ALL_WRITES = range(1000)


@pytest.fixture
def tmp_path(tmp_path):
    """A folder in memory, where there is one: some disks take minutes to remove thousands of folders."""
    with tempfile.TemporaryDirectory(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else tmp_path) as folder:
        yield Path(folder)


@pytest.fixture(autouse=True)
def small_pieces_and_free_space(monkeypatch):
    monkeypatch.setattr(incoming_states, "PIECE_BYTES", PIECE_BYTES)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(total=1 << 40, free=1 << 40))


def receive(states):
    data = STATE.to_bytes()
    message = StateCopy(NUMBER, True, 3, 4, [0], STATE.digest, data.nbytes, 5, learner=0, incarnation=1, clock=())
    incoming = IncomingState(message, Chunked(1, data.nbytes), states)
    for offset in range(0, data.nbytes, PIECE_BYTES):
        piece = data[offset : offset + PIECE_BYTES]
        chunk = Chunk(1, offset, piece.nbytes)
        incoming.find_destination(chunk)[:] = piece.data
        incoming.add_chunk(chunk, piece.nbytes)
    return incoming


class Wire:
    """The syncer's end, with one learner's part."""

    def __init__(self, states, is_local):
        self._states = states
        self._is_local = is_local

    def state_file(self, handle):
        if self._is_local and (descriptor := StateBlocks(self._states.path / "l-0").put(*STATE.pieces)):
            return self._states.path / descriptor.file
        incoming = receive(self._states)
        self._data = incoming.finish()
        if incoming.error:
            raise incoming.error
        return incoming.path

    def payload(self, handle):
        return self._data


def write_real(folder, is_local, expects_errors):
    states = StateFolder(folder / STATES, expects_errors=expects_errors)
    states.path.mkdir()
    arithmetic = SimpleNamespace(view_versions=lambda versions: SYNCER_STATE)
    collector = checkpoint_writer.CheckpointCollector(arithmetic, Wire(states, is_local), states, bool)
    collector._run = lambda job, *arguments: job(*arguments)  # in this thread, so that the writes have one order
    collector.take(TakeCheckpoint(NUMBER, [3], PREVIOUS))
    collector.keep(KeepCheckpointPart(NUMBER, 0, 0))
    collector.write(WriteCheckpoint(NUMBER, FIELDS))
    for message in collector.orders():
        assert checkpoint_writer.write_ordered(folder, message) == SYNCER_STATE.digest


def write_virtual(folder):
    store = DiskCheckpointStore(folder, kept=0)
    store.begin(NUMBER, PREVIOUS)
    store.write(NUMBER, FIELDS, {SYNCER: PARTS[SYNCER], "L0": store.stage(STATE)})


def write_from_memory(folder):
    """Write as an autosave does, and with a history."""
    write_checkpoint(folder, NUMBER, FIELDS, PARTS, b"history", partial(remove_oldest, folder, NUMBER, PREVIOUS))
    assert (folder / str(NUMBER) / HISTORY).read_bytes() == b"history"


# Each with the reports after which it still has the bytes to start anew.
WRITERS = {
    "local": (partial(write_real, is_local=True, expects_errors=True), REPORTS[:3]),
    "remote": (partial(write_real, is_local=False, expects_errors=False), ()),
    "remote after an error": (partial(write_real, is_local=False, expects_errors=True), REPORTS[:3]),
    "virtual": (write_virtual, REPORTS[:3]),
    "from memory": (write_from_memory, REPORTS),
}


def checkpoints_after(write, disk, run):
    """Write beside three older checkpoints; return those that are left, after a check of the new one's bytes."""
    folder = run / "snapshots"
    for number in range(1, NUMBER):
        (folder / str(number)).mkdir(parents=True)
        (folder / str(number) / MANIFEST).touch()
    with disk.mounted(run), suppress(OSError):
        write(folder)
    numbers = list_checkpoints(folder)
    if NUMBER in numbers:
        np.testing.assert_equal({name: read_part(folder, NUMBER, name) for name in PARTS}, PARTS)
    assert not list(folder.glob(".draft*"))
    shutil.rmtree(run)
    return numbers


@pytest.mark.parametrize("report", REPORTS)
@pytest.mark.parametrize("writer", WRITERS)
def test_an_error_at_any_write_never_gives_other_bytes(writer, report, tmp_path):
    write, outlasted = WRITERS[writer]
    sound = LossyDisk()
    assert checkpoints_after(write, sound, tmp_path / "run") == [1, 2, 3, 4]
    assert sound.writes >= 8
    for index in range(sound.writes):
        after_one = checkpoints_after(write, LossyDisk([index], report), tmp_path / "run")
        assert {2, 3} <= set(after_one), index
        assert NUMBER in after_one or report not in outlasted, index
        after_all = checkpoints_after(write, LossyDisk(ALL_WRITES[index:], report), tmp_path / "run")
        assert after_all in ([2, 3], [1, 2, 3]), index


@pytest.mark.parametrize("writer", WRITERS)
@pytest.mark.parametrize(("code", "left"), [(errno.EDQUOT, [2, 3]), (errno.ENOSPC, [2, 3]), (errno.EIO, [1, 2, 3])])
def test_a_full_disk_costs_one_checkpoint_and_another_error_none(writer, code, left, tmp_path):
    assert checkpoints_after(WRITERS[writer][0], LossyDisk(ALL_WRITES, "close", code), tmp_path / "run") == left


def test_the_writer_takes_plain_files_as_it_was_released(tmp_path):
    files = {name: tmp_path / name for name in PARTS}
    write_arrays(files[SYNCER], PARTS[SYNCER])
    write_state(files["L0"], STATE.pieces)
    folder = tmp_path / "snapshots"
    assert checkpoint_writer.write(folder, NUMBER, FIELDS | {"outer": ["nesterov"]}, files) == SYNCER_STATE.digest
    np.testing.assert_equal({name: read_part(folder, NUMBER, name) for name in PARTS}, PARTS)


def test_a_quota_that_stays_full_never_takes_the_last_checkpoint(tmp_path):
    def write_often(folder):
        for _ in range(NUMBER):
            with pytest.raises(OSError, match=os.strerror(errno.EDQUOT)):
                write_virtual(folder)

    assert checkpoints_after(write_often, LossyDisk(ALL_WRITES), tmp_path / "run") == [PREVIOUS]


def test_after_an_error_a_large_part_waits_on_another_disk(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_arrays, "ON_DISK_FROM", 1)
    monkeypatch.setattr(incoming_states, "scratch_file", lambda nbytes: tempfile.TemporaryFile())  # noqa: SIM115
    another_disk = SimpleNamespace(stat=lambda: SimpleNamespace(st_dev=-1))
    monkeypatch.setattr(incoming_states, "scratch_folder", lambda: another_disk)
    monkeypatch.setattr(incoming_states, "file_system_of", lambda path: SimpleNamespace(is_in_memory=False))
    states = StateFolder(tmp_path)
    with LossyDisk(ALL_WRITES).mounted(tmp_path):
        assert receive(states).error.errno == errno.EDQUOT
        data = receive(states).finish()
    assert disk_arrays.is_on_disk(data) and not list(tmp_path.iterdir())
    np.testing.assert_array_equal(data, STATE.to_bytes())


@pytest.mark.parametrize("report", REPORTS)
def test_a_download_from_a_mirror_starts_anew(report, tmp_path, monkeypatch):
    monkeypatch.setattr(bundles, "TRANSFERS", 1)
    write_from_memory(tmp_path / "snapshots")
    bucket = Bucket(tmp_path / "mirror", create=True)
    files = bundles.files_in(tmp_path, ["snapshots"])
    prefix = bundles.BundleUpload(bucket, "checkpoint-4", 1).run(tmp_path, files)
    for index in range(len(files)):
        disk = LossyDisk([index], report)
        left = checkpoints_after(lambda folder: bundles.download(bucket, prefix, folder.parent), disk, tmp_path / "run")
        assert (left, disk.writes) == ([1, 2, 3, 4], len(files) + 1)


@pytest.mark.parametrize("report", REPORTS)
def test_initial_weights_and_frozen_tensors_start_anew(report, tmp_path, monkeypatch):
    def save_file(tensors, path, metadata):  # the library's own writes do not pass through Python
        content = safetensors.numpy.save(tensors, metadata)
        with open(path, "wb") as file:
            for piece in (content[:-20], content[-20:-10], content[-10:]):
                file.write(piece)

    def save_on(disk):
        with disk.mounted(tmp_path):
            save_initial(tmp_path, [PARAMS, PARAMS + 1])
            save_frozen(tmp_path, {"embedding": PARAMS})
        np.testing.assert_equal(load_initial(tmp_path, (16, 16)), [PARAMS, PARAMS + 1])
        np.testing.assert_equal(load_frozen(tmp_path), {"embedding": PARAMS})
        shutil.rmtree(tmp_path / "snapshots")
        return disk.writes

    monkeypatch.setattr(safetensors.numpy, "save_file", save_file)
    for index in range(save_on(LossyDisk())):
        save_on(LossyDisk([index], report))
