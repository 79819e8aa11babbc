"""Streaming decompression of gzip, bzip2, xz and zstd."""

import bz2
import gzip
import io
import lzma
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

from workbench.errors import ConfigError

COMPRESSED = re.compile(
    rb"(?P<gzip>\x1f\x8b\x08)|(?P<bzip2>BZh\d1AY&SY)|(?P<xz>\xfd7zXZ\0)"
    rb"|(?P<zstd>\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18)"  # pzstd begins with a skippable frame
)
OPENERS: dict[str | None, Any] = {"gzip": gzip.open, "bzip2": bz2.open, "xz": lzma.open}
ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
ZSTD_HEADER_BYTES = 18
PYARROW_WINDOW_BYTES_MAX = 1 << 27
"""Largest zstd window that pyarrow decompresses; it has no option for the limit."""
REPACK = "repack it with zstd -dc --long=31 FILE | zstd"


def import_pyarrow() -> Any:
    """Import pyarrow at first use: it starts threads, and the supervisor, which imports this module, forks."""
    import pyarrow.parquet  # type: ignore[import-untyped]

    return pyarrow


def open_content(raw: Any) -> AbstractContextManager[Any]:
    """Return the content of a file that is open at its start, compressed or not."""
    head = raw.peek(ZSTD_HEADER_BYTES)
    compression = COMPRESSED.match(head)
    if not compression:
        return nullcontext(raw)
    if compression.lastgroup != "zstd":
        return OPENERS[compression.lastgroup](raw)
    if _zstd_window_bytes(head) > PYARROW_WINDOW_BYTES_MAX:
        return _zstd_program(raw)
    return io.BufferedReader(import_pyarrow().CompressedInputStream(raw, "zstd"))


def _zstd_window_bytes(head: bytes) -> int:
    """Return the window size in the header of a frame (RFC 8878, 3.1.1.1); 0 without one."""
    if len(head) < ZSTD_HEADER_BYTES or not head.startswith(ZSTD_MAGIC):
        return 0
    flags = head[4]
    if flags & 0x20:  # a single segment, whose window is its content
        begin = 5 + (0, 1, 2, 4)[flags & 3]
        return int.from_bytes(head[begin : begin + (1 << (flags >> 6))], "little")
    exponent, mantissa = divmod(head[5], 8)
    return (8 + mantissa) << (7 + exponent)


@contextmanager
def _zstd_program(raw: io.BufferedReader) -> Iterator[Any]:
    """Decompress through a pipe. The program shares the file's offset, so ``raw.tell()`` follows its progress."""
    program = shutil.which("zstd")
    if program is None:
        raise ConfigError(f"a zstd window above 128 MB needs the program zstd; install it, or {REPACK}")
    raw.read1()  # empties the buffer, which tell() would subtract
    os.lseek(raw.fileno(), 0, os.SEEK_SET)
    command = [program, "--decompress", "--stdout", "--quiet", "--long=31"]
    with subprocess.Popen(command, stdin=raw, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            yield io.BufferedReader(_CheckedOutput(process))
        finally:
            process.kill()


class _CheckedOutput(io.RawIOBase):
    """The stdout of a process, whose end is an error if the process has failed."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        assert self._process.stdout is not None and self._process.stderr is not None
        count = os.readv(self._process.stdout.fileno(), [buffer])
        if not count and self._process.wait():
            raise OSError(f"{self._process.stderr.read().decode(errors='replace')} (zstd --long=31)")
        return count
