"""Questions about a large model keep its states and its fork on disk, and give the same answers."""

import shutil

import workbench as wb
from workbench.replay.what_if.recompute import backend_copies
from workbench.replay.what_if.simulation import from_branch
from workbench.training.checkpoints import disk_arrays


def test_a_fork_on_disk_gives_the_bits_of_one_in_memory(late_run, tmp_path, monkeypatch):
    run = shutil.copytree(late_run, tmp_path / "run")
    backends = []

    def restore_and_note(context):
        backends.append((context.replay.backend, context.backend))
        restore_world(context)

    restore_world = from_branch._restore_world
    monkeypatch.setattr(from_branch, "_restore_world", restore_and_note)
    wb.what_if(run, quorum=3, from_round=24, seeds=2, out=tmp_path / "in-memory")
    monkeypatch.setattr(disk_arrays, "ON_DISK_FROM", 1)
    wb.what_if(run, quorum=3, from_round=24, seeds=2, out=tmp_path / "on-disk")
    assert [at_fork.is_parked for at_fork, _ in backends] == [False, False, True, True]
    digests = [continued.digest() for _, continued in backends]
    assert digests[:2] == digests[2:]
    parked = list(backend_copies._find_arrays(backends[-1][0]))
    assert parked and all(map(disk_arrays.is_on_disk, parked))
