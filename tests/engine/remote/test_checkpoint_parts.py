"""Parts of checkpoints between machines: to the syncer's disk, and back to a standalone learner."""

import errno
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import numpy as np
import pytest

from tests.engine.real_runs import GUARD_S
from workbench.engine.remote.checkpoint_download import WINDOW, PartDownloader, serve_chunk
from workbench.engine.transport.frames import CHUNK_BYTES, PIECE_BYTES, Chunk, Chunked, PartChunk
from workbench.engine.transport.incoming_states import IncomingState, StateFolder
from workbench.engine.transport.syncer_end import SyncerWire
from workbench.engine.transport.transfers import BufferPool
from workbench.protocol.messages import StateCopy
from workbench.training.checkpoints import state_files
from workbench.training.checkpoints.checkpoint_files import read_part, write_checkpoint
from workbench.training.checkpoints.states import StateArrays, state_digest


@pytest.fixture
def params():
    return np.arange((WINDOW + 2) * CHUNK_BYTES // 4 + 3, dtype=np.float32)


def receive(data, folder, is_part=True):
    message = StateCopy(1, is_part, 3, 4, [0], 0, data.nbytes, 5, learner=0, incarnation=1, clock=())
    incoming = IncomingState(message, Chunked(1, data.nbytes), StateFolder(folder))
    for offset in range(0, data.nbytes, PIECE_BYTES):
        piece = data[offset : offset + PIECE_BYTES]
        chunk = Chunk(1, offset, piece.nbytes)
        incoming.find_destination(chunk)[:] = piece.data
        assert incoming.add_chunk(chunk, piece.nbytes) == (offset + PIECE_BYTES >= data.nbytes)
    return incoming


@pytest.mark.parametrize("is_part", [True, False])
def test_an_arriving_state_takes_the_memory_of_a_few_pieces(params, tmp_path, is_part):
    data = StateArrays([params], [], {}, {}).to_bytes()
    tracemalloc.start()
    try:
        incoming = receive(data, tmp_path, is_part)
        arrived = incoming.finish()
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    incoming.discard()
    assert peak_bytes < 8 * PIECE_BYTES
    assert state_digest(arrived) == state_digest(data) and not list(tmp_path.iterdir())


def test_fragments_of_different_sizes_share_their_buffers():
    pool = BufferPool()
    buffers = []
    for nbytes in (900, 1000, 700, 900):
        pair = [pool.take(nbytes), pool.take(nbytes)]
        assert [buffer.nbytes for buffer in pair] == [nbytes, nbytes] and not np.shares_memory(*pair)
        buffers += pair
        for buffer in pair:
            pool.give(buffer)
    assert len({buffer.ctypes.data for buffer in buffers[2:]}) == 2


def test_a_part_without_room_keeps_the_cause(tmp_path, monkeypatch):
    monkeypatch.setattr(state_files, "has_room", lambda folder, nbytes: False)
    incoming = receive(np.zeros(3 * PIECE_BYTES, np.uint8), tmp_path)
    assert (incoming.finish().nbytes, incoming.error.errno) == (0, errno.ENOSPC)


def download(server, folder, run_id="run", number=1):
    with closing(SyncerWire("run", [1], listen="tcp://127.0.0.1:0")) as wire, ThreadPoolExecutor(1) as thread:
        wire.serve_parts(server)
        result = thread.submit(PartDownloader(wire.address, None, run_id, 1, GUARD_S).download, folder, number)
        while not result.done():
            wire.poll(10)
        return result.result()


def test_a_learner_downloads_its_own_part_of_its_own_run(params, tmp_path):
    parts = {"L0": {"parameters/0": params[:1]}, "L1": {"parameters/0": params}}
    write_checkpoint(tmp_path / "syncer", 1, {"snapshot": 1}, parts)
    (tmp_path / "syncer/1/L1/nested").mkdir()  # as in format 1
    (tmp_path / "syncer/1/L1/nested/empty").touch()
    server = partial(serve_chunk, tmp_path / "syncer")
    folder = tmp_path / "learner"
    assert not download(server, folder, run_id="another")
    assert not download(server, folder, number=2)
    assert download(server, folder)
    np.testing.assert_array_equal(read_part(folder, 1, "L1")["parameters/0"], params)
    assert (folder / "1/L1/nested/empty").exists() and not (folder / "1/L0").exists()


@pytest.mark.parametrize("name", ["../other", "L1/../../other", "L0/state", "L1"])
def test_a_download_writes_only_into_its_part(tmp_path, name):
    assert not download(lambda request: (PartChunk(name, 1, 1), b"x"), tmp_path / "learner")
    assert not list(tmp_path.iterdir())
