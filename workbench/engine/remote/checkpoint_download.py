"""A learner on another machine downloads its part of a checkpoint from the syncer, file by file.

This stands in for a shared file system, so the protocol knows nothing of it. The syncer keeps no state for a download,
and sends from the files' pages.
"""

import logging
import secrets
import shutil
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path, PurePosixPath

import zmq

from workbench.engine.remote.auth import ClientKeys, secure_client
from workbench.engine.transport.frames import (
    CHUNK_BYTES,
    Buffer,
    FrameError,
    FrameKind,
    PartChunk,
    PartRequest,
    body_of,
    frame,
    kind_of,
)
from workbench.engine.transport.sockets import (
    BULK_FRAMES_MAX,
    GONE_EVENTS,
    Socket,
    SocketMonitor,
    connect,
    endpoints,
    make_context,
    make_socket,
)
from workbench.protocol.messages import BULK
from workbench.training.checkpoints.checkpoint_files import MANIFEST, learner_part
from workbench.training.checkpoints.disk_arrays import has_room, map_file, no_space
from workbench.utils.files import private
from workbench.utils.logs import NO_PREFIX

logger = logging.getLogger(__name__)

WINDOW = BULK_FRAMES_MAX // 2
"""Requests under way. ZeroMQ frees its queue in halves, so the syncer always has room for their answers."""
POLL_MS = 100


def serve_chunk(folder: Path, request: PartRequest) -> tuple[PartChunk, Buffer] | str:
    """Return a chunk of a learner's part from the run's ``snapshots``, or why there is none."""
    checkpoint = folder / str(request.checkpoint)
    try:
        arrays = sorted(path for path in (checkpoint / learner_part(request.learner)).rglob("*") if path.is_file())
        files = [*arrays, checkpoint / MANIFEST]
        if not arrays or not 0 <= request.file < len(files) or request.offset < 0:
            return "the syncer has no such part"
        path = files[request.file]
        chunk = PartChunk(path.relative_to(checkpoint).as_posix(), path.stat().st_size, len(files))
        if not chunk.file_bytes:
            return chunk, b""
        with path.open("rb") as file:
            return chunk, map_file(file).data[request.offset : request.offset + CHUNK_BYTES]
    except OSError as error:
        return f"the syncer cannot read it: {error.strerror}"


class PartDownloader:
    """Client of the syncer at ``tcp://HOST:PORT``; it gives up if a chunk takes longer than ``limit_s``."""

    def __init__(self, address: str, keys: ClientKeys | None, run_id: str, learner: int, limit_s: float) -> None:
        self._address = address
        self._keys = keys
        self._run_id = run_id
        self._learner = learner
        self._limit_s = limit_s

    def download(self, folder: Path, number: int, is_cancelled: Callable[[], bool] = bool) -> bool:
        """Store the manifest and this learner's part of a checkpoint below ``folder``; return whether that worked."""
        context = make_context()
        socket = make_socket(context, zmq.DEALER, BULK)
        socket.identity = b"D" + secrets.token_bytes(12)
        if self._keys is not None:
            secure_client(socket, self._keys)
        monitor = SocketMonitor(socket, GONE_EVENTS)
        try:
            connect(socket, endpoints(self._address)[BULK])
            self._download(socket, lambda: is_cancelled() or bool(monitor.events()), folder / str(number), number)
        except (OSError, FrameError, zmq.ZMQError) as error:
            shutil.rmtree(folder / str(number) / learner_part(self._learner), ignore_errors=True)
            with suppress(OSError):
                (folder / str(number)).rmdir()
            logger.warning(
                "L%d cannot download its part of checkpoint %d: %s", self._learner, number, error, extra=NO_PREFIX
            )
            return False
        finally:
            monitor.close()
            context.destroy(0)
        return True

    def _download(self, socket: Socket, is_over: Callable[[], bool], checkpoint: Path, number: int) -> None:
        def request(index: int, offset: int) -> None:
            wanted = PartRequest(self._run_id, self._learner, number, index, offset)
            socket.send(frame(FrameKind.FETCH, wanted), zmq.NOBLOCK)

        index = 0
        count = 1
        while index < count:
            request(index, 0)
            first, data = self._receive(socket, is_over)
            count = first.files
            with open(self._target(checkpoint, first), "wb", opener=private) as file:
                file.write(data)
                offsets = deque(range(CHUNK_BYTES, first.file_bytes, CHUNK_BYTES))
                under_way = 0
                while offsets or under_way:
                    while offsets and under_way < WINDOW:
                        request(index, offsets.popleft())
                        under_way += 1
                    file.write(self._receive(socket, is_over)[1])
                    under_way -= 1
            index += 1

    def _target(self, checkpoint: Path, chunk: PartChunk) -> Path:
        """Return the path for a file whose name comes from the other machine."""
        names = PurePosixPath(chunk.name).parts
        is_array = len(names) > 1 and names[0] == learner_part(self._learner) and ".." not in names
        if not (is_array or chunk.name == MANIFEST) or "\0" in chunk.name:
            raise OSError(f"{chunk.name!r:.100} is no file of its part")
        path = checkpoint / chunk.name
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not has_room(checkpoint, chunk.file_bytes):
            raise no_space(checkpoint)
        return path

    def _receive(self, socket: Socket, is_over: Callable[[], bool]) -> tuple[PartChunk, bytes]:
        until = time.monotonic() + self._limit_s
        while not is_over():
            if socket.poll(POLL_MS):
                head, *rest = socket.recv_multipart()
                kind = kind_of(head)
                if kind is FrameKind.REFUSAL:
                    raise OSError(f"{body_of(kind, head).reason:.300}")
                if kind is not FrameKind.FETCHED or len(rest) != 1:
                    raise FrameError("garbled")
                return body_of(kind, head), rest[0]
            if time.monotonic() > until:
                raise OSError(f"the syncer has sent nothing for {self._limit_s:g} s")
        raise OSError("the connection to the syncer has ended")
