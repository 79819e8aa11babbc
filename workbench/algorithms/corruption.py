"""Numeric faults on a learner's outgoing values, or on the bytes of its codec.

An update is the difference between a learner's values and the version that it last folded. All draws depend on a seed,
and no arithmetic depends on the thread, so a replay has the same bits.
"""

from typing import NamedTuple

import numpy as np

from workbench.algorithms.jit import flush_to_zero
from workbench.algorithms.norms import norm

BEFORE_CODEC = ("nan", "inf", "bits", "miscompute", "scale", "flip", "random")
AFTER_CODEC = ("corrupt", "shape")
NOT_FINITE = ("nan", "inf")
CORRUPT_SHARE = 1e-3
CORRUPT_MASK = np.uint8(0xA5)
BITS_SHARE = 1e-3
"""Share of the elements in which ``bits`` flips one bit, at least one element."""
MANTISSA_BITS = 23
"""Number of bits of a float32 whose change no guard notices."""


class Corruption(NamedTuple):
    """One numeric fault on one contribution, or on a learner's own fragment.

    ``nan``, ``inf``: one value becomes NaN or infinity; ``bits``: one bit flips in some values; ``miscompute``: one bit
    of one mantissa flips; ``scale``: the update times ``factor``; ``flip``: the negative update; ``random``: a random
    update of the same norm; ``corrupt``: some bytes of the payload change; ``shape``: the payload lacks its last
    element.
    """

    kind: str
    factor: float = 1.0
    seed: int = 0  # of the random draws


def corrupt_values(values: np.ndarray, base: np.ndarray | None, poison: Corruption) -> np.ndarray:
    """Return the poisoned values (size,), before the codec; ``values`` itself for a fault that acts after it.

    ``base`` (size,) is the last folded version; None counts as zero.
    """
    if poison.kind in AFTER_CODEC:
        return values
    if poison.kind in NOT_FINITE:
        bad = values.copy()
        bad[bad.size // 2] = np.nan if poison.kind == "nan" else np.inf
        return bad
    if poison.kind == "bits":
        return _flipped(values, poison.seed, max(1, int(values.size * BITS_SHARE)), 32)
    if poison.kind == "miscompute":
        return _flipped(values, poison.seed, 1, MANTISSA_BITS)
    start = np.zeros_like(values) if base is None else base
    with flush_to_zero(), np.errstate(all="ignore"):
        update = values - start
        if poison.kind in ("scale", "flip"):
            factor = poison.factor if poison.kind == "scale" else -1.0
            return start + update * np.float32(factor)
        if poison.kind == "random":
            drawn = _generator(poison.seed).standard_normal(update.size, dtype=np.float32)
            length = norm(drawn)
            return start + drawn * np.float32(norm(update) / length if length > 0.0 else 0.0)
    raise ValueError(f"numeric fault {poison.kind!r} is unknown; expected one of {', '.join(BEFORE_CODEC)}")


def _flipped(values: np.ndarray, seed: int, count: int, among: int) -> np.ndarray:
    """Return float32 values (size,) with one of the lowest bits flipped in some of them."""
    bad = values.copy()
    generator = _generator(seed)
    places = generator.integers(0, bad.size, count)
    bits = generator.integers(0, among, places.size, dtype=np.uint32)
    np.bitwise_xor.at(bad.view(np.uint32), places, np.uint32(1) << bits)
    return bad


def corrupt_payload(payload: np.ndarray, poison: Corruption) -> np.ndarray:
    """Return the poisoned payload, after the codec; unchanged for a fault that acts before it."""
    if poison.kind == "shape":
        return payload[:-1].copy()
    if poison.kind != "corrupt":
        return payload
    bad = payload.copy()
    raw = bad.reshape(-1).view(np.uint8)
    count = max(1, int(raw.size * CORRUPT_SHARE))
    raw[_generator(poison.seed).integers(0, raw.size, count)] ^= CORRUPT_MASK
    return bad


def _generator(seed: int) -> np.random.Generator:
    return np.random.Generator(np.random.Philox(seed))
