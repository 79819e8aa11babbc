"""Mapped blocks: whole or refused, whatever becomes of the writer."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from tests.engine.transport.transport_helpers import until
from workbench.engine.transport.blocks import PAGE, BlockDescriptor, BlockError, BlockReader, BlockWriter, file_bytes

SIZE = 4000
WRITE_FOR_EVER = """
import sys
from pathlib import Path
import numpy as np
from workbench.engine.transport.blocks import BlockWriter
writer, value = BlockWriter(Path(sys.argv[1]), 1, int(sys.argv[2])), 0
print("ready", flush=True)
while True:
    value += 1
    writer.write(np.full(int(sys.argv[2]) // 4, value, np.float32))
"""


def _pair(path: Path, slots: int = 3) -> tuple[BlockWriter, BlockReader]:
    return BlockWriter(path / "b", slots, SIZE), BlockReader(path / "b", SIZE, slots)


@pytest.mark.parametrize("dtype", [np.float32, np.uint8])
def test_a_block_round_trips(tmp_path: Path, dtype: type) -> None:
    writer, reader = _pair(tmp_path)
    array: np.ndarray = np.arange(777).astype(dtype)
    descriptor = writer.write(array)
    out = np.zeros_like(array)
    assert descriptor == BlockDescriptor("b", 0, 1, array.nbytes)
    assert reader.read(descriptor, out)
    np.testing.assert_array_equal(out, array)
    assert os.stat(writer.path).st_mode & 0o777 == 0o600


def test_a_reader_that_comes_too_late_learns_it(tmp_path: Path) -> None:
    writer, reader = _pair(tmp_path)
    first = writer.write(np.ones(10, np.float32))
    view = reader.view(first)
    assert view is not None and reader.holds(first)
    for _ in range(3):
        last = writer.write(np.zeros(10, np.float32))
    assert (last.slot, last.generation) == (0, 2)
    assert not reader.holds(first) and reader.view(first) is None
    out = np.full(10, 7, np.float32)
    assert not reader.read(first, out)
    np.testing.assert_array_equal(out, np.full(10, 7, np.float32))


@pytest.mark.parametrize(
    "wrong",
    [
        BlockDescriptor("other", 0, 1, 40),
        BlockDescriptor("b", 3, 1, 40),
        BlockDescriptor("b", -1, 1, 40),
        BlockDescriptor("b", 0, 2, 40),
        BlockDescriptor("b", 1, 0, 40),
        BlockDescriptor("b", 0, 1, SIZE + 1),
        BlockDescriptor("b", 0, 1, -1),
        BlockDescriptor("b", 0, 1, 44),
    ],
)
def test_a_wrong_descriptor_reads_nothing(tmp_path: Path, wrong: BlockDescriptor) -> None:
    writer, reader = _pair(tmp_path)
    writer.write(np.ones(10, np.float32))
    assert not reader.read(wrong, np.zeros(10, np.float32))


def test_sizes_are_checked_before_mapping(tmp_path: Path) -> None:
    writer, _ = _pair(tmp_path)
    with pytest.raises(BlockError, match="expected slots of 8000"):
        BlockReader(writer.path, 8000)
    with pytest.raises(BlockError, match="1 to 2 slots"):
        BlockReader(writer.path, SIZE, 2)
    os.truncate(writer.path, file_bytes(3, SIZE) - 1)
    with pytest.raises(BlockError, match="has 16"):
        BlockReader(writer.path, SIZE)
    (tmp_path / "text").write_text("hello")
    os.chmod(tmp_path / "text", 0o600)
    with pytest.raises(BlockError, match=r"text .*block file"):
        BlockReader(tmp_path / "text", SIZE)
    os.chmod(tmp_path / "text", 0o644)
    with pytest.raises(BlockError, match=f"private .*user {os.getuid()}"):
        BlockReader(tmp_path / "text", SIZE)
    (tmp_path / "link").symlink_to(writer.path)
    with pytest.raises(OSError):
        BlockReader(tmp_path / "link", SIZE)
    with pytest.raises(BlockError, match="payload of 4004 bytes"):
        writer.write(np.zeros(1001, np.float32))
    with pytest.raises(BlockError, match="expected 1 to"):
        BlockWriter(tmp_path / "c", 0, 4)


def test_no_room_is_an_error_and_leaves_no_file(tmp_path: Path) -> None:
    with pytest.raises(OSError):
        BlockWriter(tmp_path / "b", 100, 1 << 50)
    assert list(tmp_path.iterdir()) == []


def test_a_new_file_leaves_the_readers_of_the_old_one_alone(tmp_path: Path) -> None:
    writer, reader = _pair(tmp_path)
    descriptor = writer.write(np.full(1000, 3, np.float32))
    view = reader.view(descriptor)
    other = BlockWriter(tmp_path / "b", 3, SIZE)
    other.write(np.zeros(1000, np.float32))
    other.close()
    assert view is not None and (view.view(np.float32) == 3).all() and reader.holds(descriptor)


@pytest.mark.usefixtures("real_processes")
def test_a_writer_killed_in_mid_write_never_shows_torn_data(tmp_path: Path) -> None:
    size = 1 << 20
    process = subprocess.Popen(
        [sys.executable, "-c", WRITE_FOR_EVER, str(tmp_path / "b"), str(size)], stdout=subprocess.PIPE
    )
    assert process.stdout is not None
    try:
        assert process.stdout.readline() == b"ready\n"
        reader = BlockReader(tmp_path / "b", size, 1)
        out = np.zeros(size // 4, np.float32)

        def read_whole() -> bool:
            generation = _generation(tmp_path / "b")
            is_whole = reader.read(BlockDescriptor("b", 0, generation, size), out)
            assert not is_whole or (out == generation).all()
            return is_whole

        for _ in range(200):
            read_whole()
        until(lambda: not read_whole())  # on a busy machine the writer may have stood still so far
        process.send_signal(signal.SIGKILL)
        process.wait()
        read_whole()
    finally:
        process.kill()
        process.wait()
        process.stdout.close()


def _generation(path: Path) -> int:
    with path.open("rb") as file:
        return int(np.frombuffer(file.read(PAGE), np.int64)[9])
