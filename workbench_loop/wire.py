"""Messages between a script and the learner process that started it; both sides use this module.

The learner process sends orders, and the script answers each with exactly one reply. A message is a JSON head on a Unix
socket, after its length (4 bytes, little-endian). Its arrays lie in the sender's shared memory, at the offsets that the
head lists. That memory has no name: its descriptor travels over the socket, so it ends with the last process that maps
it, however that process ends.

=================  ============================================  =====================================================
``kind`` of order  its other keys                                ``kind`` of reply, and its content
=================  ============================================  =====================================================
none                                                             ``joined``: the script's tensors, modules and versions
``step``           ``learner``, ``learners``, ``n``,             ``stepped``: ``loss``, ``tokens``, ``measures``,
                   ``global_step``, ``seed``, ``run_seed``,      ``batch_digest``; params named in ``read``
                   ``order_seed``, ``rate_scale``, ``read``,
                   ``reply_slot``, ``fresh_step``
``read``           ``read``, ``reply_slot``                      ``done``: params named in ``read``
``read_local``                                                   ``done``: as params, the tensors that stay local
``get_opt_state``                                                ``done``: opt_state
``set_opt_state``  opt_state; none for a fresh one               ``done``
``evaluate``       ``seed``                                      ``evaluated``: ``loss``, ``measures``
``report``                                                       ``done``: ``shape``, ``cadences``, ``changed``, and
                                                                 ``device``, ``deterministic`` after a trial's steps
``finish``         ``began_s``                                   ``done``; the script then leaves its loop
=================  ============================================  =====================================================

A ``step`` may name params in ``read_before`` if the script ``overlaps``. They come as they were before the step, in a
message ``copied`` ahead of its reply. A script that has left its loop answers each ``step`` with ``stopped``, and
the params named in ``read``.

Any order may carry params, which the script takes first. Any reply may be ``refused``, with ``code`` and ``message``;
the script then ends. So it does when the socket closes.
"""

from __future__ import annotations

import array
import ctypes
import json
import math
import mmap
import os
import socket
import struct
import tempfile
import weakref
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from workbench_loop.heads import MessageHead

VERSION = 1
ADDRESS_VARIABLE = "WORKBENCH_LOOP"
"""Environment variable with the path of the socket. A script without it runs alone."""
LEARNER_VARIABLE = "WORKBENCH_LOOP_LEARNER"
FOLDER_VARIABLE = "WORKBENCH_LOOP_FOLDER"

ALIGNMENT_BYTES = 64
HEAD_BYTES_MAX = 64 << 20
SHRINK_AFTER_MESSAGES = 64
"""Memory that a whole model or opt_state needed is given back after so many messages that use under half of it."""

KEPT_SLOTS = (1, 2, 3, 4)
"""Further shared memories of a script. An order names one that nobody looks at, so its arrays need no second copy."""
STAGING_SLOTS = (1, 2)
"""Further shared memories of a learner process, into which it copies a fragment while the script is in its step."""

_LENGTH = struct.Struct("<I")
_MFD_CLOEXEC = 1


class WireMessage(NamedTuple):
    """An order or a reply. Its arrays are read-only views, valid until the next message in their slot."""

    head: MessageHead
    params: dict[str, np.ndarray]
    opt_state: list[np.ndarray]


class ScriptChannel:
    """One end of a connected Unix socket, with the shared memory of both directions."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self._outgoing: dict[int, mmap.mmap] = {}  # all by slot
        self._incoming: dict[int, mmap.mmap] = {}
        self._small_messages: dict[int, int] = {}
        self._viewed: weakref.WeakValueDictionary[int, np.ndarray] = weakref.WeakValueDictionary()
        self._new_memory: mmap.mmap | None = None
        self._unsent_memories: dict[int, int] = {}  # descriptors, by slot
        self._staged: np.ndarray | None = None
        self._staging_slot = STAGING_SLOTS[0]

    def stage(self, flat: np.ndarray) -> None:
        """Copy an array that never changes to shared memory, so that a `send` of only its views copies nothing."""
        if flat.nbytes and self.connection.fileno() >= 0:
            self._make_room(flat.nbytes, self._staging_slot)
            np.copyto(np.frombuffer(self._outgoing[self._staging_slot], flat.dtype, flat.size), flat)
            self._staged = flat

    def free_slot(self) -> int:
        """Return one of `KEPT_SLOTS` of which no received array is left, else 0."""
        return next((slot for slot in KEPT_SLOTS if slot not in self._viewed), 0)

    def send(
        self,
        head: MessageHead,
        params: Mapping[str, np.ndarray] | None = None,
        opt_state: Sequence[np.ndarray] = (),
    ) -> None:
        """Copy the arrays to shared memory and send the head; `OSError` if the other side has ended."""
        params = params or {}
        arrays = [np.asarray(values) for values in (*params.values(), *opt_state)]
        if self._staged is not None and (places := _places_within(self._staged, arrays)):
            slot = self._staging_slot
            head = {**head, "slot": slot}
            # The other side may read this one until it has answered.
            self._staged = None
            self._staging_slot = sum(STAGING_SLOTS) - slot
        else:
            places, nbytes = places_of(arrays)
            slot = head.get("slot", 0)
            self._make_room(nbytes, slot)
            for values, view in zip(arrays, views_of(self._outgoing.get(slot), places)):
                np.copyto(view, values)
        descriptor = self._unsent_memories.pop(slot, None)
        try:
            text = json.dumps({"head": head, "names": list(params), "places": places}).encode()
            rights = []
            if descriptor is not None:
                rights.append((socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [descriptor])))
            data = _LENGTH.pack(len(text)) + text
            sent = self.connection.sendmsg([data], rights)
            if sent < len(data):
                self.connection.sendall(data[sent:])
        finally:
            if descriptor is not None:
                os.close(descriptor)

    def receive(self) -> WireMessage:
        """Wait for a message; `EOFError` if the other side has ended, `ValueError` for bytes that are no message."""
        (length,) = _LENGTH.unpack(self._read(_LENGTH.size))
        if length > HEAD_BYTES_MAX:
            raise ValueError(f"a head of {length} bytes is no message of workbench_loop")
        try:
            envelope = json.loads(self._read(length))
            memory = self._memory_of(envelope["head"].get("slot", 0))
            return message_of(envelope["head"], envelope["names"], views_of(memory, envelope["places"]))
        except (AttributeError, KeyError, TypeError) as error:
            raise ValueError(f"no message of workbench_loop: {error!r}") from error

    def close(self) -> None:
        self.connection.close()
        # The buffers are unmapped with their last view.
        self._outgoing = {}
        self._incoming = {}
        while self._unsent_memories:
            os.close(self._unsent_memories.popitem()[1])

    def _memory_of(self, slot: int) -> np.ndarray | None:
        """Return the bytes of a slot as an array that lives as long as any view of this message."""
        if self._new_memory is not None:
            self._incoming[slot] = self._new_memory
            self._new_memory = None
        if slot not in self._incoming:
            return None
        self._viewed[slot] = memory = np.frombuffer(self._incoming[slot], np.uint8)
        return memory

    def _read(self, nbytes: int) -> bytes:
        parts = []
        while nbytes:
            try:
                data, ancillary, _, _ = self.connection.recvmsg(nbytes, socket.CMSG_SPACE(4))
            except ConnectionError as error:
                raise EOFError from error
            for _, _, rights in ancillary:
                (descriptor,) = struct.unpack("i", rights[:4])
                try:
                    self._new_memory = mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ)
                finally:
                    os.close(descriptor)
            if not data:
                raise EOFError
            parts.append(data)
            nbytes -= len(data)
        return b"".join(parts)

    def _make_room(self, nbytes: int, slot: int) -> None:
        """Make new outgoing memory, unless the present one serves."""
        if not nbytes:
            return
        capacity = len(self._outgoing.get(slot, b""))
        self._small_messages[slot] = self._small_messages[slot] + 1 if 2 * nbytes < capacity else 0
        if nbytes <= capacity and self._small_messages[slot] < SHRINK_AFTER_MESSAGES:
            return
        if slot in self._unsent_memories:
            os.close(self._unsent_memories[slot])
        self._unsent_memories[slot] = descriptor = _anonymous_file()
        os.ftruncate(descriptor, nbytes)
        self._outgoing[slot] = mmap.mmap(descriptor, nbytes)
        self._small_messages[slot] = 0


def connect(address: str) -> ScriptChannel:
    """Return the script's end of the channel."""
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.connect(address)
    except OSError:
        connection.close()
        raise
    return ScriptChannel(connection)


def places_of(arrays: Sequence[np.ndarray]) -> tuple[list[Any], int]:
    """Return type, shape and offset [bytes] of arrays that lie one after the other, and the bytes of all."""
    places = []
    offset = 0
    for values in arrays:
        places.append([values.dtype.str, values.shape, offset])
        offset += -(-values.nbytes // ALIGNMENT_BYTES) * ALIGNMENT_BYTES
    return places, offset


def _places_within(flat: np.ndarray, arrays: Sequence[np.ndarray]) -> list[Any]:
    """Return the places of arrays in ``flat``, as `places_of` does; none unless all are views of it."""
    places = []
    for values in arrays:
        offset = values.ctypes.data - flat.ctypes.data
        if not (values.flags.c_contiguous and 0 <= offset <= flat.nbytes - values.nbytes):
            return []
        places.append([values.dtype.str, values.shape, offset])
    return places


def views_of(memory: Any, places: Sequence[Any]) -> list[np.ndarray]:
    """Return the arrays at these places of a buffer."""
    views = []
    for type_code, shape, offset in places:
        dtype = np.dtype(type_code)
        if dtype.kind not in "biuf":
            raise ValueError(f"an array of type {dtype} cannot travel")
        count = math.prod(shape)
        flat = np.frombuffer(memory, dtype, count, offset) if count else np.empty(0, dtype)
        views.append(flat.reshape(shape))
    return views


def message_of(head: MessageHead, names: Sequence[str], arrays: list[np.ndarray]) -> WireMessage:
    """Return the message whose first arrays are the named params."""
    return WireMessage(head, dict(zip(names, arrays)), arrays[len(names) :])


def _anonymous_file() -> int:
    """Return the descriptor of an empty file without a name, in memory if the system has such files.

    Unlike /dev/shm, these are not limited to 64 MB in a container. The pages of a temporary file are written to the
    disk again and again, and each time they must be faulted in anew.
    """
    # A Python that was built for an old glibc, as conda's is, lacks os.memfd_create.
    memfd_create = getattr(ctypes.CDLL(None), "memfd_create", None)
    if memfd_create is not None and (descriptor := memfd_create(b"workbench_loop", _MFD_CLOEXEC)) >= 0:
        return descriptor
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())
