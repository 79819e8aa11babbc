"""The width of token ids in a file without a header, as far as their values tell it."""

import numpy as np

from workbench.datasets.sources import HEAD, SourceFile

BLOCKS = 4
"""Places of a file that are read: its beginning may be padding."""
SAMPLE_BYTES_MIN = 128
UPPER_HALF_LIMIT = 64
"""Bound on the upper 16 bits of an id: no vocabulary has four million tokens."""
LOWER_HALF_MIN = 4096
"""Value that the lower 16 bits often exceed in a vocabulary above 65,536."""


def apparent_width(file: SourceFile) -> str:
    """Return ``uint16``, ``uint32`` or ``int64``; "" if the file is too short to tell, or holds only zeros.

    In uint16 the values at even and at odd places are alike. In a wider type, those at odd places are upper halves.
    """
    sample = _sample(file)
    if len(sample) < SAMPLE_BYTES_MIN or not sample.any():
        return ""
    lower, upper = sample.view("<u2").reshape(-1, 2).T
    spans_lower_half = np.quantile(lower, 0.99) >= LOWER_HALF_MIN
    if upper.any() and not (upper.max() < UPPER_HALF_LIMIT and spans_lower_half):
        return "uint16"
    return "uint32" if sample.view("<u4")[1::2].any() else "int64"


def advice_for(width: str) -> str:
    """Return what to do with a file of that `apparent_width`."""
    if width == "int64":
        return "give it a header: numpy.save(NEW, numpy.fromfile(FILE, 'int64'))"
    return f"type --set data.format={width or 'uint16, or uint32'}"


def _sample(file: SourceFile) -> np.ndarray:
    """Return bytes from several places, uint8 (bytes,), in whole and aligned groups of 8."""
    size = file.size // 8 * 8
    blocks = []
    with open(file.location, "rb") as opened:
        for offset in range(0, size, max(HEAD, size // BLOCKS // 8 * 8)):
            opened.seek(offset)
            blocks.append(opened.read(min(HEAD, size - offset)))
    return np.frombuffer(b"".join(blocks), np.uint8)
