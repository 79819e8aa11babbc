"""Streaming decompression of gzip, bzip2, xz and zstd, for corpora, logs and all other input.

The first bytes decide, and not the name: browsers unpack a download and keep its suffix, and files of the Hugging Face
cache have none.
"""

import bz2
import gzip
import lzma
import re
import zlib
from compression import zstd
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any

COMPRESSED = re.compile(
    rb"(?P<gzip>\x1f\x8b\x08)|(?P<bzip2>BZh\d1AY&SY)|(?P<xz>\xfd7zXZ\0)"
    rb"|(?P<zstd>\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18)"  # pzstd begins with a skippable frame
)
MAGIC_BYTES = 10
"""Length of the longest beginning that `COMPRESSED` matches."""
ZSTD_WINDOW_LOG_MAX = 31
"""Admits the window of 2 GB that ``zstd --long=31`` writes; the default ends at 128 MB."""
DECOMPRESSION_ERRORS = (EOFError, lzma.LZMAError, zlib.error, zstd.ZstdError)
"""Errors for a file that is damaged or cut off, beside `OSError`."""
OPENERS: dict[str | None, Any] = {
    "gzip": gzip.open,
    "bzip2": bz2.open,
    "xz": lzma.open,
    "zstd": partial(zstd.open, options={zstd.DecompressionParameter.window_log_max: ZSTD_WINDOW_LOG_MAX}),
}


def open_content(raw: Any) -> AbstractContextManager[Any]:
    """Return the content of a file that is open at its start, compressed or not."""
    compression = COMPRESSED.match(raw.peek(MAGIC_BYTES))
    if compression is None:
        return nullcontext(raw)
    content: AbstractContextManager[Any] = OPENERS[compression.lastgroup](raw)
    return content
