"""Telemetry: events of a run for any subscriber, without ever waiting for one.

The syncer sends its records as they are journalled, in batches, and its status four times a second, over a ZeroMQ XPUB
socket in the runtime folder (0700). Every subscriber has a bounded queue, which drops what does not fit. Without a
subscriber nothing is collected or encoded. A batch says how many records of the run came before it. So a subscriber
knows how many it missed, also across a restart of the syncer, and finds them in the journal or on the tape. A replay
never sees telemetry.
"""

import math
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple

import msgspec
import zmq

from workbench.engine.transport.sockets import bind
from workbench.protocol.records import Record
from workbench.protocol.syncer_status import SyncerStatus
from workbench.utils.unvalidated import Unvalidated

SOCKET_NAME = "telemetry"
BATCH_EVERY_S = 0.05
LATEST_S = 0.2
"""Longest delay of a batch [s]. It waits for the syncer's loop to wake anyway: a wake-up costs more than the batch."""
STATUS_EVERY_S = 0.25
RECORDS_A_BATCH = 512
COLLECTED_MAX = 16 * RECORDS_A_BATCH
"""Most records that wait for the next batch; older ones are dropped."""
BATCH_BYTES_MAX = 1 << 20
SENDING_MAX = 32
"""Most batches that wait at the syncer for one subscriber, besides those in its socket."""
KEPT_MAX = 1024
"""Most batches that wait at a subscriber."""
TAKEN_MAX = 256
CLOSE_MS = 200
END_POLL_S = 0.5


class TelemetryBatch(NamedTuple):
    """Records since the previous batch.

    Attributes
    ----------
    sequence : int
        Of the batches of one incarnation of the syncer, from 1.
    first : int
        Records of the run before these.
    records : list of Record
        In the order of the journal.
    status : dict or None
        The run now, as the syncer knows it, four times a second; None in other batches.
    missed : int
        Records between the last batch that came here and this one.
    """

    sequence: int
    first: int
    records: list[Record]
    status: SyncerStatus | None
    missed: int


class _TelemetryFrame(msgspec.Struct, array_like=True, frozen=True):
    sequence: int
    first: int
    records: list[Record]
    status: Unvalidated[SyncerStatus] | None = None


def _encode_numpy(value: Any) -> Any:
    """Return numpy scalars and arrays as the journal stores them."""
    return value.tolist()


class TelemetrySender:
    """The syncer's end; none of its calls waits, whatever subscribers do.

    ``first`` is the number of records in the journal so far, ``clock`` a monotonic time [s].
    """

    def __init__(self, folder: Path, first: int, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._next = first
        self._waiting: list[Record] = []
        self._sequence = 0
        self._batch_at = self._status_at = -math.inf
        self._encode = msgspec.msgpack.Encoder(enc_hook=_encode_numpy).encode
        self.subscribed = False
        self._context: zmq.Context[Any] = zmq.Context(io_threads=1)
        # Unlike PUB, XPUB reports subscriptions, so that nothing is encoded while nobody listens.
        self._socket = self._context.socket(zmq.XPUB)
        self._socket.linger = 0
        self._socket.sndhwm = SENDING_MAX
        self._socket.maxmsgsize = 64  # subscribers send nothing but their subscription
        bind(self._socket, f"ipc://{folder / SOCKET_NAME}")

    def note(self, records: Sequence[Record]) -> None:
        """Add records that are in the journal now."""
        self._next += len(records)
        if self.subscribed:
            self._waiting.extend(records)
            del self._waiting[:-COLLECTED_MAX]

    @property
    def left_ms(self) -> float:
        """Time until `turn` has something to do; infinite if nothing waits."""
        if not self.subscribed:
            return math.inf
        due = self._batch_at + LATEST_S if self._waiting else self._status_at + STATUS_EVERY_S
        return max(0.0, (due - self._clock()) * 1e3)

    def turn(self, status: Callable[[], SyncerStatus]) -> None:
        """Send a batch if it is time; ``status`` is called when it is sent."""
        now = self._clock()
        if now - self._batch_at < BATCH_EVERY_S:
            return
        self._batch_at = now
        self._check_subscribers()
        if self.subscribed:
            self._due(now, status)

    def _due(self, now: float, status: Callable[[], SyncerStatus]) -> None:
        with_status = now - self._status_at >= STATUS_EVERY_S
        if with_status:
            self._status_at = now
        self._send(status() if with_status else None)

    def _check_subscribers(self) -> None:
        """Check for the first subscriber, and for the end of the last."""
        while self._socket.poll(0):
            # XPUB delivers 0x01 for the first subscriber, and 0x00 when the last one has left.
            self.subscribed = self._socket.recv(zmq.NOBLOCK).startswith(b"\x01")
            self._status_at = -math.inf
        if not self.subscribed:
            self._waiting.clear()

    def _send(self, status: SyncerStatus | None) -> None:
        records = self._waiting
        self._waiting = []
        first = self._next - len(records)
        for start in range(0, max(len(records), status is not None), RECORDS_A_BATCH):
            part = records[start : start + RECORDS_A_BATCH]
            self._sequence += 1
            data = self._encode(_TelemetryFrame(self._sequence, first + start, part, status))
            if len(data) <= BATCH_BYTES_MAX:
                self._socket.send(data, zmq.NOBLOCK)  # a full queue drops it: that is what XPUB does
            status = None

    def close(self) -> None:
        """Send what waits, allow it a moment, and close the socket."""
        if self._waiting:
            self._send(None)
        self._context.destroy(CLOSE_MS if self.subscribed else 0)


class Telemetry:
    """Subscriber that takes batches at its own pace, and reconnects by itself to a restarted syncer.

    ``folder`` is the run's runtime folder. Without ``running``, which says whether the run goes on, iteration never
    ends.

    ``missed`` counts records missed since the first batch ("not shown"), ``refused`` frames that were not a batch.
    """

    def __init__(self, folder: Path, running: Callable[[], bool] = lambda: True) -> None:
        self._running = running
        self._decode = msgspec.msgpack.Decoder(_TelemetryFrame).decode
        self._expected = -1
        self.missed = self.refused = 0
        self._context: zmq.Context[Any] = zmq.Context(io_threads=1)
        self._socket = self._context.socket(zmq.SUB)
        self._socket.linger = 0
        self._socket.rcvhwm = KEPT_MAX
        self._socket.maxmsgsize = BATCH_BYTES_MAX
        self._socket.reconnect_ivl = 50
        self._socket.subscribe(b"")
        self._socket.connect(f"ipc://{folder / SOCKET_NAME}")

    def take(self, timeout_s: float = 0.0) -> list[TelemetryBatch]:
        """Return the received batches, at most `TAKEN_MAX`, after waiting up to ``timeout_s`` seconds for the first."""
        batches: list[TelemetryBatch] = []
        wait_ms = max(0, math.ceil(timeout_s * 1e3))
        while len(batches) < TAKEN_MAX and self._socket.poll(0 if batches else wait_ms):
            batch = self._batch(self._socket.recv(zmq.NOBLOCK))
            if batch is not None:
                batches.append(batch)
        return batches

    def _batch(self, data: bytes) -> TelemetryBatch | None:
        try:
            frame = self._decode(data)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            self.refused += 1
            return None
        missed = max(0, frame.first - self._expected) if self._expected >= 0 else 0
        self._expected = frame.first + len(frame.records)
        self.missed += missed
        return TelemetryBatch(frame.sequence, frame.first, frame.records, frame.status, missed)

    def close(self) -> None:
        """Unsubscribe; a second call does nothing."""
        self._context.destroy(0)

    def __iter__(self) -> Iterator[TelemetryBatch]:
        """Yield batches until the run is over."""
        while True:
            # Checked before `take`, so that batches sent just before the end are still yielded.
            is_running = self._running()
            batches = self.take(END_POLL_S)
            yield from batches
            if not (batches or is_running):
                return

    def __enter__(self) -> Telemetry:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
