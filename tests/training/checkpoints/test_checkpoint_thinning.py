"""Older checkpoints stay spread over the whole run, within their budget and the disk's room."""

import shutil
from types import SimpleNamespace

import numpy as np
import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from tests.training.checkpoints.test_state_files import STATE
from workbench.tape import StorageFull
from workbench.tape.journal.file import JournalWriter
from workbench.training.checkpoints import checkpoint_thinning, state_files
from workbench.training.checkpoints.checkpoint_files import MANIFEST, list_checkpoints
from workbench.training.checkpoints.checkpoint_thinning import OLDER_MAX, make_room_for_journal, thin_out, thinned
from workbench.virtual.checkpoint_stores import DiskCheckpointStore

SIZE = 1000


def write(folder, numbers, newest_kept, budget_gb):
    for number in numbers:
        (folder / str(number)).mkdir()
        (folder / str(number) / MANIFEST).write_bytes(bytes(SIZE))
        thin_out(folder, newest_kept, budget_gb)
    return list_checkpoints(folder)


@pytest.mark.parametrize("room", [1, 2, 5, 16, 100])
def test_gaps_stay_within_twice_the_even_spacing_at_any_age(room):
    kept = []
    count = min(room, OLDER_MAX)
    for newest in range(2, 2000):
        kept = thinned(dict.fromkeys([*kept, newest - 1], SIZE), newest, room * SIZE)
        assert len(kept) == min(count, newest - 1)
        assert np.diff([0, *kept, newest]).max() <= max(1, 2 * newest / (count + 1))


def test_the_newest_stay_whatever_the_budget(tmp_path):
    assert write(tmp_path, range(1, 11), newest_kept=3, budget_gb=0) == [8, 9, 10]


def test_older_ones_fill_the_budget(tmp_path):
    assert write(tmp_path, range(1, 11), newest_kept=3, budget_gb=3.5 * SIZE / 1e9) == [2, 4, 6, 8, 9, 10]


def test_all_stay_if_that_is_asked_for(tmp_path):
    assert write(tmp_path, range(1, 31), newest_kept=0, budget_gb=0) == list(range(1, 31))


@pytest.mark.parametrize(("free", "older"), [(20, 7), (1, 3), (0, 2)])
def test_older_ones_give_way_when_the_disk_fills(tmp_path, monkeypatch, free, older):
    write(tmp_path, range(1, 11), newest_kept=3, budget_gb=1)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=free * SIZE))
    thin_out(tmp_path, 3, 1)
    assert list_checkpoints(tmp_path)[older:] == [8, 9, 10]


def test_a_run_in_virtual_time_keeps_older_checkpoints(tmp_path):
    config = tiny(2, rounds=24, checkpoint_every=4, checkpoints_kept=1)
    wb.train_virtual(config, out=tmp_path / "thinned")
    wb.train_virtual(config.set({"machine.checkpoint_budget_gb": 0}), out=tmp_path / "newest")
    *older, newest = list_checkpoints(tmp_path / "thinned" / "snapshots")
    assert older == list(range(1, newest)) and newest >= 5
    assert list_checkpoints(tmp_path / "newest" / "snapshots") == [newest]


@pytest.mark.parametrize(("damaged", "kept"), [([], 3), ([3], 2), ([1, 2, 3], 3)])
def test_a_full_disk_keeps_the_last_sound_checkpoint_and_the_one_in_progress(damaged, kept, tmp_path, monkeypatch):
    write(tmp_path, range(1, 5), newest_kept=0, budget_gb=0)
    state = SimpleNamespace(
        checkpoint=SimpleNamespace(number=4),
        checkpoint_done=3,
        stored_parts={0: [1, 2, 3]},
        members={0: SimpleNamespace(unusable_parts=damaged)},
    )
    assert not make_room_for_journal(tmp_path, state)
    monkeypatch.setattr(checkpoint_thinning, "has_room", lambda folder, nbytes: False)
    assert [make_room_for_journal(tmp_path, state) for _ in range(3)] == [True, True, False]
    assert list_checkpoints(tmp_path) == [kept, 4]


def test_a_journal_without_room_takes_that_of_the_oldest_checkpoint(tmp_path, monkeypatch):
    folder = tmp_path / "run" / "snapshots"
    append = JournalWriter.append

    def has_room(*arguments):
        return len(list_checkpoints(folder)) < 3

    def append_if_there_is_room(journal, items):
        if not has_room():
            raise StorageFull("no room")
        return append(journal, items)

    monkeypatch.setattr(checkpoint_thinning, "has_room", has_room)
    monkeypatch.setattr(JournalWriter, "append", append_if_there_is_room)
    assert wb.train_virtual(tiny(2, rounds=19, checkpoint_every=4), folder.parent).merges == 19
    assert list_checkpoints(folder) == [3, 4]


def test_an_autosave_gives_way_to_the_second_checkpoint_but_not_to_the_first(tmp_path, monkeypatch):
    autosave = tmp_path / "autosave"
    autosave.mkdir()
    store = DiskCheckpointStore(tmp_path / "snapshots", kept=0)
    monkeypatch.setattr(state_files, "has_room", lambda folder, nbytes: not autosave.exists())
    store.begin(1, previous=-1)
    store.stage(STATE)
    assert autosave.exists()
    write(store.folder, [1], newest_kept=0, budget_gb=0)
    store.begin(2, previous=1)
    store.stage(STATE)
    assert not autosave.exists() and store.has(1)
