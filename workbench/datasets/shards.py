"""Token shards of nanoGPT, llm.c, NumPy and Megatron, which are mapped where they are."""

import math
import os
import struct
from collections.abc import Callable
from typing import NamedTuple

import numpy as np

from workbench.datasets.sources import SourceFile
from workbench.datasets.streams import TextFile
from workbench.datasets.token_width import advice_for, apparent_width
from workbench.errors import ConfigError

LLMC_DTYPES = {(20240520, 1): "<u2", (20240801, 7): "<u4"}
"""Token types by magic number and version (llm.c, ``dev/data/data_common.py``)."""
LLMC_HEADER_BYTES = 1024
MEGATRON_MAGIC = b"MMIDIDX\0\0"
MEGATRON_HEADER = struct.Struct("<9sQBQQ")
"""Magic, version, dtype code, sequences, documents + 1 (Megatron-LM, ``indexed_dataset.py``)."""
MEGATRON_DTYPES = {1: "u1", 2: "i1", 3: "<i2", 4: "<i4", 5: "<i8", 8: "<u2"}
HEADERLESS = ("uint16", "uint32")
ASSUMED_WIDTHS = {"nanoGPT": "uint16", "uint16": "uint16", "uint32": "uint32"}
"""Type of the ids, by the formats in which nothing states it."""


class ShardLayout(NamedTuple):
    """Offset of the tokens in a shard [bytes], their number and their type."""

    offset: int
    tokens: int
    dtype: str


def open_shard(file: SourceFile, format: str) -> TextFile:
    """Return the tokens of a shard in one of `LAYOUTS`; refuse one whose size does not match its header."""
    try:
        layout = LAYOUTS[format](file)
    except (OSError, ValueError, struct.error) as error:
        cause = "its header is truncated" if isinstance(error, struct.error) else " ".join(str(error).split())
        raise ConfigError(f"{file.location} cannot be read as {format} tokens: {cause}") from error
    expected = layout.offset + layout.tokens * np.dtype(layout.dtype).itemsize
    if expected != file.size:
        raise ConfigError(
            f"{file.location} is {'truncated' if file.size < expected else 'too long'}: it has {file.size:,} bytes; "
            f"expected {expected:,} for {layout.tokens:,} {format} tokens; copy or write it again"
        )
    return TextFile(file.name, file.location, 0, layout.tokens, offset=layout.offset, dtype=layout.dtype)


def check_width(file: SourceFile) -> None:
    """Refuse a shard without a header whose values are those of another type than it would be read as."""
    assumed = ASSUMED_WIDTHS.get(file.format)
    if assumed and (width := apparent_width(file)) not in ("", assumed):
        raise ConfigError(
            f"{file.location} seems to hold {width} token ids, not {assumed}; {advice_for(width)} (if they are "
            f"{assumed}, numpy.save writes a header that says so)",
            code="conflict",
            key="data.format",
        )


def index_of(path: str) -> str:
    """Return the path of the Megatron index that belongs to a ``.bin`` file."""
    return path.removesuffix(".bin") + ".idx"


def _bare(file: SourceFile, dtype: str) -> ShardLayout:
    return ShardLayout(0, -(-file.size // np.dtype(dtype).itemsize), dtype)


def _llmc(file: SourceFile) -> ShardLayout:
    with open(file.location, "rb") as opened:
        magic, version, tokens = struct.unpack("<3I", opened.read(12))
    if (magic, version) not in LLMC_DTYPES:
        raise ValueError(f"version {version} of its header is unknown")
    return ShardLayout(LLMC_HEADER_BYTES, tokens, LLMC_DTYPES[magic, version])


def _npy(file: SourceFile) -> ShardLayout:
    npy = np.lib.format
    with open(file.location, "rb") as opened:
        if not opened.peek().startswith(npy.MAGIC_PREFIX):  # Dolma and OLMo call their bare memory maps .npy
            raise ValueError(f"it has no header; for bare tokens {advice_for(apparent_width(file))}")
        read_header = npy.read_array_header_1_0 if npy.read_magic(opened) == (1, 0) else npy.read_array_header_2_0
        shape, fortran_order, dtype = read_header(opened)
        offset = opened.tell()
    if dtype.kind not in "iu" or len(shape) not in (1, 2) or fortran_order:
        raise ValueError(f"it holds {dtype} {shape}; expected integers, flat or as rows in C order")
    return ShardLayout(offset, math.prod(shape), dtype.str)


def _megatron(file: SourceFile) -> ShardLayout:
    index = index_of(file.location)
    with open(index, "rb") as opened:
        magic, version, code, sequences, documents = MEGATRON_HEADER.unpack(opened.read(MEGATRON_HEADER.size))
    if magic != MEGATRON_MAGIC or version != 1 or code not in MEGATRON_DTYPES:
        raise ValueError(f"{index} is not an MMIDIDX index of version 1 for integers")
    lengths_end = MEGATRON_HEADER.size + 4 * sequences
    pointers_end = lengths_end + 8 * sequences
    if os.path.getsize(index) < pointers_end + 8 * documents:
        raise ValueError(f"{index} is truncated")
    dtype = MEGATRON_DTYPES[code]
    if not sequences:
        return ShardLayout(0, 0, dtype)
    # Sequences are stored back to back, so the last one gives the total.
    last_length = int(np.fromfile(index, "<i4", 1, offset=lengths_end - 4)[0])
    last_pointer = int(np.fromfile(index, "<i8", 1, offset=pointers_end - 8)[0])
    return ShardLayout(0, last_pointer // np.dtype(dtype).itemsize + last_length, dtype)


LAYOUTS: dict[str, Callable[[SourceFile], ShardLayout]] = {
    "nanoGPT": lambda file: _bare(file, "<u2"),
    "llm.c": _llmc,
    "npy": _npy,
    "Megatron": _megatron,
    "uint16": lambda file: _bare(file, "<u2"),
    "uint32": lambda file: _bare(file, "<u4"),
}
"""Reader of the header, by format."""
