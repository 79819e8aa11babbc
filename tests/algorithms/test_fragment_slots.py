import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.algorithms.merge_helpers import NESTEROV, advance, rows_of, syncer, vectors
from workbench.algorithms.digest import digest
from workbench.algorithms.fragment_slots import VERSION, FragmentSlots, allocate_slots, map_slots, read_slots
from workbench.algorithms.fragments import Fragmentation, TensorSpec, fragment_model
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.config import ConfigError


def shared(size: int, slots: int = 2) -> tuple[Fragmentation, list[FragmentSlots]]:
    """A fragmentation of one tensor and storage that outlives the arithmetic."""
    return fragment_model([TensorSpec("t", (size,), "float32", "matrix", 0)], 1, "tensor"), [
        allocate_slots(size, slots, 1)
    ]


def test_restart_picks_the_version_that_the_journal_names() -> None:
    fragmentation, storage = shared(30)
    first = SyncerArithmetic(fragmentation, [np.ones(30, np.float32)], storage)
    infos = [advance(first, 0, vectors(seed, 2, 30)) for seed in range(3)]
    uncommitted = first.merge(0, 4, rows_of([0, 1], vectors(3, 2, 30), [1.0, 1.0], [3, 3]), NESTEROV)
    for journal, info, redo in ((3, infos[2], True), (4, uncommitted, False)):
        copies = [type(s)(*(x.copy() for x in s[:3])) for s in storage]
        again = SyncerArithmetic(fragmentation, [np.zeros(30, np.float32)], copies)
        with pytest.raises(RuntimeError, match=r"fragment 0 .*restore.*install"):
            again.theta(0)
        assert not again.restore(0, 1)
        assert not again.restore(0, journal, expected_digest=1)
        assert again.restore(0, journal, info.digest)
        assert again.version(0) == journal and digest(again.theta(0)) == info.digest
        if redo:
            assert again.merge(0, 4, rows_of([0, 1], vectors(3, 2, 30), [1.0, 1.0], [3, 3]), NESTEROV) == uncommitted


def test_a_merge_cut_off_half_way_leaves_the_current_slot_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    fragmentation, storage = shared(30)
    arithmetic = SyncerArithmetic(fragmentation, [np.ones(30, np.float32)], storage)
    info = advance(arithmetic, 0, vectors(0, 2, 30))

    def cut(job: Any, scratch: Any, more_scratch: Any) -> None:
        job.theta_out[:10] = 99
        job.state_out[:, :10] = 99
        raise KeyboardInterrupt

    monkeypatch.setattr("workbench.algorithms.syncer_arithmetic.merge_fragment", cut)
    with pytest.raises(KeyboardInterrupt):
        advance(arithmetic, 0, vectors(1, 2, 30))
    again = SyncerArithmetic(fragmentation, [np.zeros(30, np.float32)], storage)
    assert not again.restore(0, 2)
    assert again.restore(0, 1, info.digest)


def test_checkpoint_and_install_give_the_same_next_merge() -> None:
    arithmetic = syncer([np.ones(30)])
    for seed in range(3):
        advance(arithmetic, 0, vectors(seed, 2, 30))
    other = syncer([np.zeros(30)])
    other.install(0, 3, arithmetic.theta(0), arithmetic.outer_state(0))
    assert other.version(0) == 3
    assert advance(other, 0, vectors(4, 2, 30)) == advance(arithmetic, 0, vectors(4, 2, 30))


def test_slots_of_another_size_are_refused() -> None:
    fragmentation, _ = shared(30)
    with pytest.raises(ValueError, match=r"expected \(2, 30\)"):
        SyncerArithmetic(fragmentation, [np.zeros(30, np.float32)], [allocate_slots(31, 2, 1)])


def test_storage_may_be_a_mapped_file_whose_old_versions_leave_the_memory(tmp_path: Path) -> None:
    fragmentation, storage = shared(5000)
    mapped = map_slots(tmp_path / "slots", [5000], 2, 1)
    inside, outside = (SyncerArithmetic(fragmentation, [np.ones(5000, np.float32)], s) for s in (mapped, storage))
    for seed in range(3):
        assert advance(inside, 0, vectors(seed, 2, 5000)) == advance(outside, 0, vectors(seed, 2, 5000))
    assert np.array_equal(inside.outer_state(0).vectors, outside.outer_state(0).vectors)
    assert np.array_equal(inside.anchor(0, 2), outside.anchor(0, 2)), "it is in the file still"


SIZES = [10, 17, 1]
WRITE_AND_DIE = """
import os, sys
from pathlib import Path
from workbench.algorithms.fragment_slots import map_slots
slots = map_slots(Path(sys.argv[1]), [10, 17, 1], 2, 1)[1]
slots.theta[1] = 3
slots.outer[1, 0] = 4
slots.header[1, 0] = 8
os.kill(os.getpid(), 9)
"""


def test_blank_slots_have_the_shapes_of_those_in_memory(tmp_path: Path) -> None:
    for size, slots in zip(SIZES, map_slots(tmp_path / "c", SIZES, 3, 2), strict=True):
        other = allocate_slots(size, 3, 2)
        for mapped, fresh in zip(slots[:3], other[:3], strict=True):
            assert mapped.shape == fresh.shape and mapped.dtype == fresh.dtype and not mapped.any()
        assert slots.theta.ctypes.data % 64 == slots.theta[1].ctypes.data % 64 == 0
        assert slots.outer[2, 1].ctypes.data % 64 == 0
        assert slots.find(0) is None
    assert os.stat(tmp_path / "c").st_mode & 0o777 == 0o600


@pytest.mark.usefixtures("real_processes")
def test_committed_slots_survive_a_kill(tmp_path: Path) -> None:
    ended = subprocess.run([sys.executable, "-c", WRITE_AND_DIE, str(tmp_path / "c")], check=False)
    assert ended.returncode == -signal.SIGKILL
    slots = map_slots(tmp_path / "c", SIZES, 2, 1)
    assert slots[1].find(7) == 1
    assert (slots[1].theta == [[0] * 17, [3] * 17]).all() and (slots[1].outer[1] == 4).all()
    assert not slots[0].theta.any() and not slots[2].outer.any()


def test_a_reader_sees_the_writer_and_cannot_write(tmp_path: Path) -> None:
    writer = map_slots(tmp_path / "c", SIZES, 2, 1)
    reader = read_slots(tmp_path / "c", SIZES)
    writer[2].theta[0] = 5
    writer[2].header[0, VERSION] = 1
    assert reader[2].find(0) == 0 and (reader[2].theta[0] == 5).all()
    with pytest.raises(ValueError, match="read-only"):
        reader[2].theta[0] = 6


@pytest.mark.parametrize("other", [([10, 17, 2], 2, 1), ([17, 10, 1], 2, 1), (SIZES, 3, 1), (SIZES, 2, 2)])
def test_a_file_of_other_sizes_is_refused(tmp_path: Path, other: tuple[list[int], int, int]) -> None:
    slots = map_slots(tmp_path / "c", SIZES, 2, 1)
    slots[0].theta[0] = 1
    with pytest.raises(ConfigError, match="another config"):
        map_slots(tmp_path / "c", *other)
    assert (map_slots(tmp_path / "c", SIZES, 2, 1)[0].theta[0] == np.ones(10)).all()


def test_a_reader_does_not_make_the_file(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        read_slots(tmp_path / "c", SIZES)
