"""States that arrive over a socket. Each piece goes on to disk, so the receiver's memory does not grow with them."""

from __future__ import annotations

import secrets
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO

import numpy as np

from workbench.engine.transport.frames import PIECE_BYTES, Chunk, Chunked, FrameError
from workbench.protocol.messages import PeerState, StateCopy
from workbench.training.disk_arrays import map_file, scratch_file
from workbench.training.state_files import MakeRoom, StateFile, StateFileWriter


@dataclass
class StateFolder:
    """Folder for the files of states, and what frees space there for the part of a checkpoint."""

    path: Path
    make_room: MakeRoom = bool


class IncomingState:
    """A state that arrives in pieces, in order.

    The part of a checkpoint gets a file in ``folder``, which that checkpoint will link. A peer's state gets a temporary
    file, or memory if the disk is full. After an ``error`` of the disk the remaining pieces are only counted.
    """

    def __init__(self, message: StateCopy | PeerState, reference: Chunked, folder: StateFolder | None) -> None:
        self.message = message
        self.transfer = reference.transfer
        self.arrived_bytes = 0
        self.error: OSError | None = None
        self.path: Path | None = None
        self._part: StateFileWriter | None = None
        self._scratch: IO[bytes] | None = None
        if folder is not None and isinstance(message, StateCopy) and message.snapshot:
            self.path = folder.path / f"received-{secrets.token_hex(8)}"
            try:
                self._part = StateFileWriter(self.path, message.nbytes, lambda: folder.make_room())
            except OSError as error:
                self.error = error
        else:
            self._scratch = scratch_file(message.nbytes, None if folder is None else folder.path)
        self._is_in_memory = self.path is None and self._scratch is None
        self._buffer = np.empty(message.nbytes if self._is_in_memory else PIECE_BYTES, np.uint8)

    def place(self, chunk: Chunk) -> memoryview:
        """Return the memory for the next piece; `FrameError` ``chunk`` if it is not the expected one."""
        nbytes = min(self.message.nbytes - self.arrived_bytes, PIECE_BYTES)
        if chunk != Chunk(self.transfer, self.arrived_bytes, nbytes):
            raise FrameError("chunk")
        offset = self.arrived_bytes if self._is_in_memory else 0
        return self._buffer.data[offset : offset + nbytes]

    def took(self, chunk: Chunk, stored: int) -> bool:
        """Store a piece that was read into its place; return whether the state is complete."""
        if stored != chunk.nbytes:
            raise FrameError("chunk")
        try:
            if self._part is not None:
                self._part.write(self._buffer[:stored])
            elif self._scratch is not None:
                self._scratch.write(self._buffer.data[:stored])
        except OSError as error:
            self.error = error
            self.discard()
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
            self.error = error
            self.discard()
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
