"""Files of states and checkpoints: their format, a kill during a write, and a full disk."""

import errno
import os
import shutil
import sys
import threading
from queue import SimpleQueue
from types import SimpleNamespace

import ml_dtypes
import numpy as np
import pytest
from safetensors.numpy import load_file

from workbench.errors import NewerRelease
from workbench.training.checkpoints import disk_arrays
from workbench.training.checkpoints.checkpoint_files import (
    ARRAYS,
    MANIFEST,
    CheckpointDamaged,
    list_checkpoints,
    read_part,
    stored_state_bytes,
    sweep,
    write_checkpoint,
)
from workbench.training.checkpoints.checkpoint_thinning import remove_oldest, thin_out
from workbench.training.checkpoints.disk_arrays import is_on_disk, move_to_disk
from workbench.training.checkpoints.state_files import StateFile, StateFileWriter, write_state
from workbench.training.checkpoints.states import StateArrays, from_bytes, learner_arrays, state_digest

PARAMS = np.arange(6, dtype=np.float32)
OPT_STATE = [
    np.array(7, np.int32),
    np.ones(3, ml_dtypes.bfloat16),
    np.zeros((0, 2), np.float32),
    PARAMS.reshape(2, 3).T,
]
STATE = StateArrays([PARAMS], OPT_STATE, {0: PARAMS + 1}, {(0, 4): PARAMS + 2}, {(0, 0): np.ones(5, np.uint8)})


@pytest.fixture(autouse=True)
def everything_is_large(monkeypatch, tmp_path):
    monkeypatch.setattr(disk_arrays, "ON_DISK_FROM", 1)
    monkeypatch.setattr(disk_arrays, "scratch_folder", lambda: tmp_path)


def described(arrays):
    return {name: (array.dtype, array.shape, array.tobytes()) for name, array in arrays.items()}


def save(folder, number):
    folder.mkdir(exist_ok=True)
    write_state(folder / "staged", STATE.pieces)
    parts = {"syncer": {"theta/0": PARAMS + number}, "L0": folder / "staged"}
    write_checkpoint(folder, number, {"snapshot": number}, parts, b"history")


@pytest.mark.parametrize("piece_bytes", [1, 9, 10_000])
def test_a_state_in_pieces_of_any_size_is_a_safetensors_file_of_its_bytes(tmp_path, piece_bytes):
    data = STATE.to_bytes()
    pieces = np.split(data, range(piece_bytes, data.nbytes, piece_bytes))
    StateFileWriter(tmp_path / "state", data.nbytes).write_all(pieces)
    file = StateFile(tmp_path / "state")
    assert state_digest(file.data) == state_digest(data) == STATE.digest
    by_library = load_file(tmp_path / "state")
    del by_library["header"]
    assert described(by_library) == described(file.arrays()) == described(learner_arrays(STATE))


def test_a_checkpoint_links_a_part_and_reads_it_through_views(tmp_path):
    save(tmp_path, 1)
    assert (tmp_path / "staged").samefile(tmp_path / "1" / "L0" / ARRAYS)
    assert all(map(is_on_disk, read_part(tmp_path, 1, "L0").values()))
    state = from_bytes(stored_state_bytes(tmp_path, 1, 0))
    assert state.digest == STATE.digest
    assert is_on_disk(state.parameters[0]) and state.parameters[0].flags.aligned and state.bases[0].flags.aligned


def test_a_cut_or_a_flipped_bit_anywhere_never_gives_other_arrays(tmp_path):
    save(tmp_path, 1)
    path = tmp_path / "1" / "L0" / ARRAYS
    content = path.read_bytes()
    for offset in range(len(content)):
        flipped = bytearray(content)
        flipped[offset] ^= 1
        for damaged in (content[:offset], flipped):
            path.unlink()
            path.write_bytes(damaged)
            try:
                arrays = read_part(tmp_path, 1, "L0")
            except CheckpointDamaged:
                continue
            assert described(arrays) == described(learner_arrays(STATE)), offset


def test_another_thread_frees_a_large_file(tmp_path, monkeypatch):
    save(tmp_path, 1)
    (tmp_path / "staged").unlink()
    closers = SimpleQueue()
    close = os.close
    monkeypatch.setattr(disk_arrays, "SLOW_REMOVAL_FROM", 1)
    monkeypatch.setattr(disk_arrays, "os", SimpleNamespace(**vars(os)))
    disk_arrays.os.close = lambda descriptor: (close(descriptor), closers.put(threading.current_thread()))
    file = StateFile(tmp_path / "1" / "L0" / ARRAYS)
    disk_arrays.remove_file(tmp_path / "1" / "L0" / ARRAYS)
    assert state_digest(file.data) == STATE.digest
    del file
    assert threading.current_thread() not in (closers.get(), closers.get())


def test_a_later_format_is_refused(tmp_path):
    save(tmp_path, 1)
    manifest = tmp_path / "1" / MANIFEST
    manifest.write_text(manifest.read_text().replace('"format": 2', '"format": 3'))
    with pytest.raises(NewerRelease):
        read_part(tmp_path, 1, "L0")


def test_a_kill_at_any_step_of_a_write_loses_no_earlier_checkpoint(tmp_path, monkeypatch):
    monkeypatch.setattr("workbench.utils.files.sync_descriptor", lambda fd: None)
    folder = tmp_path / "snapshots"
    save(folder, 1)
    save(folder, 2)
    remains = {}

    def copy_what_a_kill_would_leave(frame, event, function):
        if event == "c_return" and function.__name__ in ("open", "write", "mkdir", "link", "rename", "unlink", "rmdir"):
            files = frozenset((path, path.stat().st_size) for path in folder.rglob("*"))
            if files not in remains:
                remains[files] = shutil.copytree(folder, tmp_path / str(len(remains)))

    sys.setprofile(copy_what_a_kill_would_leave)
    try:
        remove_oldest(folder, 3, 2)
        save(folder, 3)
        thin_out(folder, 1, 0.0)
    finally:
        sys.setprofile(None)
    assert len(remains) > 25
    assert {tuple(list_checkpoints(left)) for left in remains.values()} - {(1, 2)} == {(2,), (2, 3), (3,)}
    for left in remains.values():
        sweep(left)
        assert set(os.listdir(left)) - {"staged"} == set(map(str, list_checkpoints(left)))
        for number in list_checkpoints(left):
            np.testing.assert_array_equal(read_part(left, number, "syncer")["theta/0"], PARAMS + number)
            assert described(read_part(left, number, "L0")) == described(learner_arrays(STATE))


@pytest.mark.parametrize(("previous", "left"), [(3, [3]), (1, [1]), (-1, [3])])
def test_the_checkpoint_of_a_resume_never_makes_room(tmp_path, monkeypatch, previous, left):
    for number in (1, 2, 3):
        save(tmp_path, number)
    usage = shutil.disk_usage(tmp_path)._replace(free=0)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage)
    with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
        write_state(tmp_path / "next", STATE.pieces, lambda: remove_oldest(tmp_path, 4, previous))
    assert list_checkpoints(tmp_path) == left and not (tmp_path / "next").exists()


def test_arrays_move_to_disk_without_a_name_or_stay_in_memory_without_room(tmp_path, monkeypatch):
    moved = move_to_disk(OPT_STATE)
    assert all(map(is_on_disk, moved)) and not os.listdir(tmp_path)
    assert described(dict(enumerate(moved))) == described(dict(enumerate(OPT_STATE)))
    monkeypatch.setattr(disk_arrays, "has_room", lambda folder, nbytes: False)
    assert move_to_disk([PARAMS])[0] is PARAMS
    assert state_digest(STATE.to_bytes()) == STATE.digest
