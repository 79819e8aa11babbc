"""Local slots of a run in a remote folder: their copies, what a crash leaves, and who removes that."""

import errno
import os
import shutil
import threading
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest

import workbench as wb
from tests.engine.real_runs import GUARD_S, tiny, until
from tests.messages import assert_mentions
from workbench.algorithms.fragment_slots import RuleMemory, read_slots
from workbench.algorithms.merging import MergeRow, MergeSettings
from workbench.engine.processes import checkpoint_writer
from workbench.engine.processes.evaluator import Evaluator
from workbench.engine.processes.prepare import put_in_place
from workbench.engine.syncer import slot_copier, slot_placement
from workbench.engine.syncer.mergers import mapped_arithmetic
from workbench.engine.syncer.slot_copier import SlotCopier, describe_lost_slots, write_back
from workbench.engine.syncer.write_behind import WriteBehind
from workbench.engine.transport.incoming_states import StateFolder
from workbench.host.file_systems import FileSystem
from workbench.protocol.actions import TakeCheckpoint, WriteCheckpoint
from workbench.tape import local_slots
from workbench.tape.checkpoints.resume_point import choose_checkpoint, resumable, rollback_warning, slots_are_whole
from workbench.tape.errors import TapeError
from workbench.tape.local_slots import LINK_FILE, SlotsLink, local_folder, locked, read_link, sweep_local_folders
from workbench.tape.run_files import fragmentation_of_header
from workbench.tape.run_folder import FileLock, RunFolder
from workbench.training.checkpoints import disk_arrays
from workbench.training.checkpoints.checkpoint_files import list_checkpoints, save_initial
from workbench.training.checkpoints.state_files import StateFile
from workbench.training.tensors.initial_weights import initial_weights
from workbench.utils.ownership import foreign_files
from workbench.utils.run_layout import RUN_LAYOUT

SAMPLE = Path(__file__).parents[2] / "released" / "formats" / "slots-link-1.json"


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    """A run with checkpoints, and with the remainders of an update codec in ``memory/``."""
    config = tiny(2, rounds=12, update_codec="int4", checkpoint_every=5)
    path = wb.train_virtual(config, tmp_path_factory.mktemp("trained") / "run").path
    save_initial(path, initial_weights(config))
    return path


class Node:
    """A machine with a local ``scratch`` folder, and a ``run`` on NFS."""

    def __init__(self, run, scratch):
        self.run = RunFolder(run)
        self.scratch = scratch
        self.scratch_type = "ext4"
        self.stored = resumable(run)
        self.fragmentation = fragmentation_of_header(self.stored.header, self.stored.config.fragments)
        self.sizes = self.fragmentation.sizes

    def file_system_of(self, path):
        return FileSystem("nfs4" if path.is_relative_to(self.run.path) else self.scratch_type)

    def start(self):
        """Place the slots and open them as a syncer does; return the warning."""
        warning = slot_placement.place_slots(self.run, self.stored.config, self.sizes, self.stored.versions)
        self.local = local_folder(self.run)
        self.arithmetic = mapped_arithmetic(self.run, self.stored.config, self.fragmentation)
        assert all(self.arithmetic.restore(p, version) for p, version in enumerate(self.stored.versions))
        return warning

    def merge(self, p, shift=1.0, commit=True):
        version = self.arithmetic.version(p) + 1
        row = MergeRow(0, self.arithmetic.theta(p) + np.float32(shift), 1.0, version - 1)
        self.arithmetic.merge(p, version, [row], MergeSettings(merge="mean"))
        if commit:
            self.arithmetic.commit(p, version)
        return version

    def crash(self):
        """Leave the journal's last merges only in the local folder."""
        self.start()
        head = self.run.slots.read_bytes()[:4096]
        self.run.slots.write_bytes(head.ljust(self.run.slots.stat().st_size, b"\0"))
        shutil.rmtree(self.run.memory)

    def content(self, folder):
        """Return the bytes of each version in a folder's slots, by fragment and version."""
        memory = RuleMemory(folder.memory)
        return {
            (p, slots.version(slot)): [
                *(array[slot].tobytes() for array in slots[:3]),
                memory.get(p, slots.version(slot)),
            ]
            for p, slots in enumerate(read_slots(folder.slots, self.sizes))
            for slot in range(len(slots.header))
            if slots.version(slot) >= 0
        }


@pytest.fixture
def node(trained, tmp_path, monkeypatch):
    node = Node(shutil.copytree(trained, tmp_path / "run"), tmp_path / "scratch")
    node.scratch.mkdir()
    monkeypatch.setattr(slot_placement, "scratch_folder", lambda: node.scratch)
    monkeypatch.setattr(slot_placement, "file_system_of", node.file_system_of)
    monkeypatch.setattr(checkpoint_writer, "file_system_of", node.file_system_of)
    return node


def exceed_quota(*_):
    raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))


def test_merges_leave_the_folder_alone_until_they_are_written_back(node):
    before = node.content(node.run)
    assert node.start() == ""
    for p in (0, 0, 0, 0, 0, 2):
        node.merge(p)
    merged = node.content(node.local)
    assert node.content(node.run) == before != merged
    assert foreign_files(node.run.path, RUN_LAYOUT) == []
    write_back(node.run)
    assert node.content(node.run) == merged
    assert len(list(node.run.memory.glob("0-*"))) == 2
    assert read_link(node.run) is None and not any(node.scratch.iterdir())


@pytest.mark.parametrize("obstacle", ["tmpfs", "lustre", "no room", "quota"])
def test_without_a_local_disk_the_slots_stay_in_the_folder(node, monkeypatch, obstacle):
    if obstacle == "no room":
        monkeypatch.setattr(slot_placement, "has_room", lambda *_: False)
    elif obstacle == "quota":
        monkeypatch.setattr(slot_placement, "sync_descriptor", exceed_quota)
    else:
        node.scratch_type = obstacle
    assert str(node.scratch) in node.start()
    assert (0, node.merge(0)) in node.content(node.run)
    assert read_link(node.run) is None and not any(node.scratch.iterdir())


def test_committed_merges_follow_without_waiting_for_a_stalled_server(node, monkeypatch):
    stalled = threading.Event()
    answered = threading.Event()

    def stall(fd):
        stalled.set()
        assert answered.wait(GUARD_S)

    node.start()
    monkeypatch.setattr(slot_copier, "sync_descriptor", stall)
    with closing(WriteBehind(node.run, node.local, node.sizes, node.stored.versions)) as follower:
        follower.note_commit(0, node.merge(0))
        assert stalled.wait(GUARD_S)
        for p in (0, 1, 0, 0):
            follower.note_commit(p, node.merge(p))
        committed = node.content(node.local)
        node.merge(2, commit=False)
        answered.set()
        until(lambda: not any(s.fragment < 2 for s in follower._copier.stale_slots()), "the folder has caught up")
    assert node.content(node.run) == committed


def test_a_slot_that_is_reused_during_its_copy_gets_no_header(node, monkeypatch):
    node.start()
    version = node.merge(0)
    copier = SlotCopier(node.run, node.local, node.sizes)
    monkeypatch.setattr(copier, "_copy_memory", lambda *_: [node.merge(0), node.merge(0)])
    copier.copy(copier.stale_slots())
    assert [key for key in node.content(node.run) if key[0] == 0] == [(0, version - 1)]
    assert {stale.version for stale in copier.stale_slots()} == {version + 1, version + 2}


def test_a_late_write_error_keeps_the_local_folder_for_another_attempt(node, monkeypatch):
    node.start()
    version = node.merge(0)
    merged = node.content(node.local)
    with monkeypatch.context() as patch, pytest.raises(OSError, match=os.strerror(errno.EDQUOT)):
        patch.setattr(slot_copier, "sync_descriptor", exceed_quota)
        write_back(node.run)
    assert (0, version) not in node.content(node.run)
    write_back(node.run)
    assert node.content(node.run) == merged


def test_a_merge_that_was_never_journalled_gives_way_to_its_repetition(node):
    node.start()
    node.merge(0, shift=1.0, commit=False)
    write_back(node.run)
    node.start()
    node.merge(0, shift=2.0)
    merged = node.content(node.local)
    write_back(node.run)
    assert node.content(node.run) == merged


@pytest.mark.parametrize("on_disk_from", [0, 1 << 30])
def test_merges_do_not_overtake_a_checkpoint_on_its_way_to_the_server(node, monkeypatch, on_disk_from):
    node.start()
    theta = node.arithmetic.theta(0).copy()
    write_arrays = checkpoint_writer.write_arrays

    def write_slowly(*arguments):
        node.merge(0)
        node.merge(0)
        write_arrays(*arguments)

    monkeypatch.setattr(disk_arrays, "ON_DISK_FROM", on_disk_from)
    monkeypatch.setattr(checkpoint_writer, "write_arrays", write_slowly)
    states = StateFolder(node.run.checkpoints / ".states")
    states.path.mkdir(exist_ok=True)
    collector = checkpoint_writer.CheckpointCollector(node.arithmetic, None, states, lambda: None)
    collector.take(TakeCheckpoint(9, node.stored.versions))
    collector.write(WriteCheckpoint(9, {}))
    collector._thread.shutdown()
    (order,) = collector.orders()
    np.testing.assert_array_equal(StateFile(states.path / order["parts"]["syncer"]).arrays()["theta/0"], theta)


def test_readers_find_the_local_slots(node, trained):
    node.crash()
    assert wb.load_weights(node.run.path).digest == wb.load_weights(trained).digest
    np.testing.assert_array_equal(Evaluator(node.run.path).weights(node.stored.versions)[0], node.arithmetic.theta(0))


def test_a_copy_and_a_moved_run_recover_the_last_merges(node, trained, tmp_path):
    node.crash()
    copy = shutil.copytree(node.run.path, tmp_path / "copy")
    with FileLock(node.run.journal_lock, "the original"):
        assert not slots_are_whole(resumable(copy))
    put_in_place(resumable(copy), None)
    moved = node.run.path.rename(tmp_path / "moved")
    sweep_local_folders(node.scratch)
    put_in_place(resumable(moved), None)
    assert node.content(RunFolder(copy)) == node.content(RunFolder(moved)) == node.content(RunFolder(trained))
    assert not any(node.scratch.iterdir())


def test_local_slots_that_a_power_cut_has_damaged_do_not_replace_whole_ones(node, trained):
    node.start()
    node.arithmetic._slots[0].theta[:] = 0
    assert wb.load_weights(node.run.path).digest == wb.load_weights(trained).digest
    put_in_place(node.stored, None)
    assert node.content(node.run) == node.content(RunFolder(trained))


def test_another_node_goes_back_to_a_checkpoint_only_if_the_folder_is_behind(node):
    shutil.copy(SAMPLE, node.run.path / LINK_FILE)
    assert read_link(node.run) == SlotsLink(1, "node-17", "/var/tmp/workbench-slots-k3v9x2ab")
    assert slots_are_whole(node.stored) and not describe_lost_slots(node.run)
    node.crash()
    shutil.rmtree(node.local.path)
    cut = choose_checkpoint(node.stored, None)
    assert cut["snapshot"] == list_checkpoints(node.run.checkpoints)[-1]
    assert node.local.path.name in rollback_warning(node.stored, cut, False)
    assert describe_lost_slots(node.run)
    with pytest.raises(TapeError, match=node.local.path.name):
        wb.load_weights(node.run.path)


def test_with_a_damaged_link_the_lost_merges_are_still_named(node):
    node.crash()
    (node.run.path / LINK_FILE).write_bytes(bytes(40))
    cut = choose_checkpoint(node.stored, None)
    assert_mentions(rollback_warning(node.stored, cut, False), "merge 12", "checkpoint 2", "merge 10")
    assert rollback_warning(node.stored, cut, True) == ""


def test_a_run_without_checkpoints_merges_in_its_folder(node):
    node.stored.config = node.stored.config.set({"checkpoint_every": 0, "machine.autosave_s": 0})
    assert "machine.autosave_s" in node.start()
    assert (0, node.merge(0)) in node.content(node.run)


def test_only_an_old_local_folder_that_no_run_needs_is_swept(node, monkeypatch):
    node.start()
    monkeypatch.setattr(local_slots, "UNCLAIMED_LIMIT_S", -np.inf)
    sweep_local_folders(node.scratch)
    shutil.rmtree(node.run.path)
    with locked(node.local):
        sweep_local_folders(node.scratch)
    assert node.local.slots.exists()
    sweep_local_folders(node.scratch)
    assert not any(node.scratch.iterdir())


def test_a_link_to_any_other_folder_removes_nothing(node):
    for name in ("run", "slots"):
        (node.scratch / name).write_text("mine")
    (node.run.path / LINK_FILE).write_text(f'{{"format": 1, "host": "", "path": "{node.scratch}"}}')
    put_in_place(node.stored, None)
    assert [path.read_text() for path in node.scratch.iterdir()] == ["mine", "mine"]
