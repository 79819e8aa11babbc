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
``report``         ``is_new_run``                                ``done``: ``shape``, ``cadences``, ``changed``, and
                                                                 ``device``, ``deterministic``, ``inputs`` of a trial
``finish``         ``began_s``                                   ``done``; the script then leaves its loop
=================  ============================================  =====================================================

A ``step`` may name params in ``read_before`` if the script ``overlaps``. They come as they were before the step, in a
message ``copied`` ahead of its reply. A script that has left its loop answers each ``step`` with ``stopped``, and
the params named in ``read``.

Any order may carry params, which the script takes first. Any reply may be ``refused``, with ``code`` and ``message``;
the script then ends. So it does when the socket closes, and at the order ``exit``, which alone gets no reply.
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
from typing import Any, Dict, NamedTuple

import numpy as np

from workbench_loop.copying import copy_arrays
from workbench_loop.message_heads import MessageHead
from workbench_loop.plan import ceil_div
from workbench_loop.state import Leaves

NamedArrays = Dict[str, np.ndarray]
"""Tensors on the host, or blocks of their rows, by the names that `workbench_loop.state.split_rows` reads."""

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
"""Further shared memories of a script, in which the learner process keeps a reply's arrays without copying them.

An order names as its ``reply_slot`` one of which no array is still in use.
"""
STAGING_SLOTS = (1, 2)
"""Further shared memories of a learner process, into which it copies a fragment while the script is in its step."""

_LENGTH = struct.Struct("<I")
_MFD_CLOEXEC = 1


class WireMessage(NamedTuple):
    """An order or a reply. Its arrays are read-only views, valid until the next message in their slot.

    Attributes
    ----------
    head
        Its kind and its other keys.
    params
        The tensors that it carries.
    opt_state
        A result of `workbench_loop.state.pack_opt_state`, or no arrays.
    """

    head: MessageHead
    params: NamedArrays
    opt_state: Leaves

    @classmethod
    def from_arrays(cls, head: MessageHead, names: Sequence[str], arrays: Leaves) -> WireMessage:
        """Return the message whose first arrays are the params with these ``names``, and the rest its opt_state."""
        return cls(head=head, params=dict(zip(names, arrays)), opt_state=arrays[len(names) :])


class ScriptChannel:
    """One end of a connected Unix socket, with the shared memory of both directions.

    A direction has several memories, each under a number that is called its *slot*. A message uses slot 0, unless its
    head names another.
    """

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        # All dicts are by slot.
        self._outgoing: dict[int, mmap.mmap] = {}
        self._unsent_descriptors: dict[int, int] = {}  # of new outgoing memories
        self._small_messages: dict[int, int] = {}  # in a row that have used under half of a memory
        self._incoming: dict[int, mmap.mmap] = {}
        self._viewed: weakref.WeakValueDictionary[int, np.ndarray] = weakref.WeakValueDictionary()
        self._new_memory: mmap.mmap | None = None  # it has come with the message that is being read
        self._staged: np.ndarray | None = None
        self._staging_slot = STAGING_SLOTS[0]

    def stage(self, flat: np.ndarray) -> None:
        """Copy an array that never changes to shared memory, so that a `send` of only its views copies nothing."""
        if flat.nbytes and self.connection.fileno() >= 0:  # a closed socket has -1
            self._make_room(flat.nbytes, self._staging_slot)
            np.copyto(np.frombuffer(self._outgoing[self._staging_slot], flat.dtype, flat.size), flat)
            self._staged = flat

    def find_free_slot(self) -> int:
        """Return one of `KEPT_SLOTS` whose received arrays are all gone, so that the other side may write to it.

        If there is none, return 0, the slot of all other messages, whose arrays must be copied to be kept.
        """
        for slot in KEPT_SLOTS:
            if slot not in self._viewed:
                return slot
        return 0

    def send(
        self,
        head: MessageHead,
        params: Mapping[str, np.ndarray] | None = None,
        opt_state: Sequence[np.ndarray] = (),
    ) -> None:
        """Copy the arrays to shared memory and send the head; `OSError` if the other side has ended.

        Nothing is copied if all arrays are views of the one that `stage` was last given.

        Parameters
        ----------
        head, params, opt_state
            The fields of the `WireMessage` that the other side receives.
        """
        params = params or {}
        arrays = [np.asarray(values) for values in (*params.values(), *opt_state)]
        layout = self._locate_in_staged(arrays)
        if layout:
            slot = self._staging_slot
            head = {**head, "slot": slot}
            # The other side may read this slot until it has answered, so the next array is staged in the other one.
            self._staged = None
            self._staging_slot = sum(STAGING_SLOTS) - slot
        else:
            layout, nbytes = lay_out_arrays(arrays)
            slot = head.get("slot", 0)
            self._make_room(nbytes, slot)
            copy_arrays(view_arrays(self._outgoing.get(slot), layout), arrays)
        self._send_envelope({"head": head, "names": list(params), "places": layout}, slot)

    def _locate_in_staged(self, arrays: Leaves) -> list[Any] | None:
        """Return the layout of arrays within the staged one; None unless all are views of it."""
        flat = self._staged
        if flat is None:
            return None
        layout = []
        for values in arrays:
            offset = values.ctypes.data - flat.ctypes.data
            if not (values.flags.c_contiguous and 0 <= offset <= flat.nbytes - values.nbytes):
                return None
            layout.append([values.dtype.str, values.shape, offset])
        return layout

    def _send_envelope(self, envelope: object, slot: int) -> None:
        """Send JSON after its length, with the descriptor of the slot's memory if the other side lacks it."""
        descriptor = self._unsent_descriptors.pop(slot, None)
        try:
            text = json.dumps(envelope).encode()
            rights = []
            if descriptor is not None:
                rights.append((socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [descriptor])))
            data = _LENGTH.pack(len(text)) + text
            sent_bytes = self.connection.sendmsg([data], rights)
            if sent_bytes < len(data):
                self.connection.sendall(data[sent_bytes:])
        finally:
            if descriptor is not None:
                os.close(descriptor)

    def receive(self) -> WireMessage:
        """Wait for a message; `EOFError` if the other side has ended, `ValueError` for bytes that are no message."""
        (length,) = _LENGTH.unpack(self._read_bytes(_LENGTH.size))
        if length > HEAD_BYTES_MAX:
            raise ValueError(f"a head of {length} bytes is no message of workbench_loop")
        try:
            envelope = json.loads(self._read_bytes(length))
            memory = self._view_incoming(envelope["head"].get("slot", 0))
            arrays = view_arrays(memory, envelope["places"])
            return WireMessage.from_arrays(envelope["head"], envelope["names"], arrays)
        except (AttributeError, KeyError, TypeError) as error:
            raise ValueError(f"no message of workbench_loop: {error!r}") from error

    def close(self) -> None:
        self.connection.close()
        # The buffers are unmapped with their last view.
        self._outgoing = {}
        self._incoming = {}
        while self._unsent_descriptors:
            _, descriptor = self._unsent_descriptors.popitem()
            os.close(descriptor)

    def _view_incoming(self, slot: int) -> np.ndarray | None:
        """Return the bytes of a slot as an array that lives as long as any view of this message."""
        if self._new_memory is not None:
            self._incoming[slot] = self._new_memory
            self._new_memory = None
        if slot not in self._incoming:
            return None
        memory = np.frombuffer(self._incoming[slot], np.uint8)
        self._viewed[slot] = memory
        return memory

    def _read_bytes(self, nbytes: int) -> bytes:
        """Read exactly so many bytes, and map the memory whose descriptor comes with them."""
        parts = []
        while nbytes:
            try:
                data, ancillary, _, _ = self.connection.recvmsg(nbytes, socket.CMSG_SPACE(4))
            except ConnectionError as error:
                raise EOFError from error
            for _, _, rights in ancillary:
                (descriptor,) = struct.unpack("i", rights[:4])
                try:
                    # A length of 0 maps the whole file.
                    self._new_memory = mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ)
                finally:
                    os.close(descriptor)
            if not data:
                raise EOFError
            parts.append(data)
            nbytes -= len(data)
        return b"".join(parts)

    def _make_room(self, nbytes: int, slot: int) -> None:
        """Give a slot new outgoing memory of ``nbytes``, if it has too little or has long had far too much.

        The latter is after `SHRINK_AFTER_MESSAGES` messages in a row that used under half of it. The other side gets
        the new descriptor with the slot's next message.
        """
        if not nbytes:
            return
        capacity_bytes = len(self._outgoing.get(slot, b""))
        if 2 * nbytes < capacity_bytes:
            self._small_messages[slot] += 1
        else:
            self._small_messages[slot] = 0
        if nbytes <= capacity_bytes and self._small_messages[slot] < SHRINK_AFTER_MESSAGES:
            return

        if slot in self._unsent_descriptors:
            os.close(self._unsent_descriptors[slot])
        descriptor = _create_anonymous_file()
        self._unsent_descriptors[slot] = descriptor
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


def lay_out_arrays(arrays: Leaves) -> tuple[list[Any], int]:
    """Place arrays one after the other in a buffer.

    Returns
    -------
    layout : list
        The dtype, the shape and the offset [bytes] of each array. Messages call it ``places``.
    nbytes : int
        The size of the buffer.
    """
    layout = []
    offset = 0
    for values in arrays:
        layout.append([values.dtype.str, values.shape, offset])
        offset += ceil_div(values.nbytes, ALIGNMENT_BYTES) * ALIGNMENT_BYTES
    return layout, offset


def view_arrays(memory: Any, layout: Sequence[Any]) -> Leaves:
    """Return the arrays in a buffer, given their layout from `lay_out_arrays`."""
    views = []
    for type_code, shape, offset in layout:
        dtype = np.dtype(type_code)
        if dtype.kind not in "biuf":  # bool, signed and unsigned integer, float
            raise ValueError(f"an array of type {dtype} cannot travel")
        count = math.prod(shape)
        flat = np.frombuffer(memory, dtype, count, offset) if count else np.empty(0, dtype)  # memory may be None
        views.append(flat.reshape(shape))
    return views


def _create_anonymous_file() -> int:
    """Return the descriptor of an empty file without a name, in memory if the system has such files.

    Unlike /dev/shm, these are not limited to 64 MB in a container. The pages of a temporary file are written to the
    disk again and again, and each time they must be faulted in anew.
    """
    # A Python that was built for an old glibc, as conda's is, lacks os.memfd_create.
    memfd_create = getattr(ctypes.CDLL(None), "memfd_create", None)
    if memfd_create is not None:
        descriptor = memfd_create(b"workbench_loop", _MFD_CLOEXEC)
        if descriptor >= 0:
            return descriptor
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())
