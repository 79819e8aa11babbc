"""The kernel's measurements of a TCP connection, which only Linux gives."""

import socket
import struct

from workbench.protocol.syncer_status import LinkStatus

TCP_INFO = getattr(socket, "TCP_INFO", None)
INFO_BYTES = 168

# Offsets and formats in Linux's `tcp_info`: RTT [us], retransmitted and sent segments, delivery rate [B/s].
RTT = (68, "I")
RESENT = (100, "I")
SENT = (156, "I")
SPEED = (160, "Q")

RECEIVED_AT = 128
"""Offset of the bytes that have arrived in order."""


def _tcp_info(fd: int) -> bytes | None:
    if fd < 0 or TCP_INFO is None:
        return None
    try:
        view = socket.socket(fileno=fd)
    except OSError:  # closed, and not yet noticed
        return None
    try:
        info = view.getsockopt(socket.IPPROTO_TCP, TCP_INFO, INFO_BYTES)
    except OSError:
        return None
    finally:
        view.detach()  # it belongs to ZeroMQ
    return info if len(info) >= INFO_BYTES else None


def measured(fd: int) -> LinkStatus:
    """Return the kernel's measurements of a TCP connection, empty where there are none.

    ``rtt_s`` is the round-trip time, ``resent`` the fraction of outgoing segments that were retransmitted,
    ``speed_per_s`` the delivery rate of the last outgoing burst [B/s].
    """
    info = _tcp_info(fd)
    if info is None:
        return {}
    rtt, resent, sent, speed = (struct.unpack_from(kind, info, at)[0] for at, kind in (RTT, RESENT, SENT, SPEED))
    return {"rtt_s": rtt / 1e6, "resent": resent / max(sent, 1), "speed_per_s": float(speed)}


def received_bytes(fd: int) -> int:
    """Return the bytes that have arrived on a TCP connection, 0 where that is not known."""
    info = _tcp_info(fd)
    return 0 if info is None else int(struct.unpack_from("Q", info, RECEIVED_AT)[0])
