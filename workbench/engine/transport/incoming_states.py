"""States that arrive over a socket. Each piece goes on to disk, so the receiver's memory does not grow with them."""

import errno
import os
import secrets
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO

import numpy as np

from workbench.engine.transport.frames import PIECE_BYTES, Chunk, Chunked, FrameError
from workbench.host.file_systems import file_system_of
from workbench.protocol.messages import PeerState, StateCopy
from workbench.training.checkpoints.disk_arrays import is_large, map_file, scratch_file, scratch_folder
from workbench.training.checkpoints.state_files import StateFile, StateFileWriter
from workbench.training.checkpoints.write_errors import MakeRoom, RoomMaker


@dataclass
class StateFolder:
    """Folder for the files of states, and what frees space there for the part of a checkpoint.

    ``expects_errors`` is whether a part that arrives follows a failed write there.
    """

    path: Path
    make_room: MakeRoom = bool
    expects_errors: bool = False


def _scratch_on_another_disk(nbytes: int, folder: Path) -> IO[bytes] | None:
    with suppress(OSError):
        scratch = scratch_folder()
        if scratch.stat().st_dev != folder.stat().st_dev and not file_system_of(scratch).is_in_memory:
            return scratch_file(nbytes)
    return None


class IncomingState:
    """A state that arrives in pieces, in order.

    The part of a checkpoint gets a file in ``folder``, which that checkpoint will link. A peer's state gets a temporary
    file, or memory if the disk is full. After an ``error`` of the disk the remaining pieces are only counted.

    The pieces do not come again, so their file cannot start anew. Where the folder expects errors, a part therefore
    waits on another disk, or in memory if it is small, and the checkpoint writes it from there.
    """

    def __init__(self, message: StateCopy | PeerState, reference: Chunked, folder: StateFolder | None) -> None:
        self.message = message
        self.transfer = reference.transfer
        self.arrived_bytes = 0
        self.error: OSError | None = None
        self.path: Path | None = None
        self._part: StateFileWriter | None = None
        self._scratch: IO[bytes] | None = None
        self._folder = folder
        if folder is not None and isinstance(message, StateCopy) and message.is_checkpoint:
            self._begin_part(folder)
        else:
            self._scratch = scratch_file(message.nbytes, None if folder is None else folder.path)
        self._is_in_memory = self.path is None and self._scratch is None
        self._buffer = np.empty(message.nbytes if self._is_in_memory else PIECE_BYTES, np.uint8)

    def _begin_part(self, folder: StateFolder) -> None:
        nbytes = self.message.nbytes
        if folder.expects_errors:
            self._scratch = _scratch_on_another_disk(nbytes, folder.path)
            if self._scratch is not None or not is_large(nbytes):
                return
        self.path = folder.path / f"received-{secrets.token_hex(8)}"
        try:
            self._part = StateFileWriter(self.path, nbytes, folder.make_room)
        except OSError as error:
            self._fail(error)

    def _fail(self, error: OSError) -> None:
        self.error = error
        self.discard()
        if self._folder is not None and self.path is not None:
            self._folder.expects_errors = True
            RoomMaker.of(self._folder.make_room).after_error(error)

    def find_destination(self, chunk: Chunk) -> memoryview:
        """Return the memory for the next piece; `FrameError` ``chunk`` if it is not the expected one."""
        nbytes = min(self.message.nbytes - self.arrived_bytes, PIECE_BYTES)
        if chunk != Chunk(self.transfer, self.arrived_bytes, nbytes):
            raise FrameError("chunk")
        offset = self.arrived_bytes if self._is_in_memory else 0
        return self._buffer.data[offset : offset + nbytes]

    def add_chunk(self, chunk: Chunk, stored: int) -> bool:
        """Store a piece that was read into its place; return whether the state is complete."""
        if stored != chunk.nbytes:
            raise FrameError("chunk")
        try:
            if self._part is not None:
                self._part.write(self._buffer[:stored])
            elif self._scratch is not None:
                self._scratch.write(self._buffer.data[:stored])
        except OSError as error:
            self._fail(error)
        self.arrived_bytes += stored
        return self.arrived_bytes == self.message.nbytes

    def finish(self) -> np.ndarray:
        """Return the complete state, uint8 (nbytes,); no bytes after an ``error``."""
        try:
            if self._part is not None:
                self._part.close()
                return StateFile(self._part.path, always_map=True).data
            if self._scratch is not None:
                with self._scratch:
                    self._scratch.flush()
                    return map_file(self._scratch)
        except OSError as error:
            self._fail(error)
        except ValueError:  # the file has lost its beginning
            self._fail(OSError(errno.EIO, os.strerror(errno.EIO)))
        return self._buffer if self.error is None else self._buffer[:0]

    def discard(self) -> None:
        """Remove the file; a result of `finish` stays valid."""
        with suppress(OSError):
            if self._part is not None:
                self._part.discard()
            if self._scratch is not None:
                self._scratch.close()
        self._part = None
        self._scratch = None
