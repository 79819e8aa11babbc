"""Kernels over the differences v_m = anchor_m - value_m of a tensor, for the merge rules.

A tensor is processed in blocks of 512 elements, and a block in groups of 64 = 4 vectors of 16 lanes, for all learners
together. So all data is read from memory once, and a second pass finds it in the nearest cache. Differences and their
weighted sum are float32, by learner in ascending order, with fused multiply-add. A sum over elements adds, in each
lane, the 32 terms of a block in float32, then the blocks in float64, and finally the lanes in order.

The vector instructions are written in LLVM's language (`_block`). Loops that the compiler vectorises take about twice
as long, and their lanes would depend on the compiler. Every operation is IEEE arithmetic in a fixed order, so the bits
are equal on all processors.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from llvmlite import ir  # type: ignore[import-untyped]
from numba import types
from numba.core import cgutils
from numba.extending import intrinsic

from workbench.algorithms.jit import kernel, vector

LANES = 16
VECTORS = 4
"""Vectors in a group, which a kernel holds in registers."""

FLOAT32 = ir.FloatType()
INT64 = ir.IntType(64)
VECTOR = ir.VectorType(FLOAT32, LANES)


class VectorWriter:
    """Writer of vector instructions; addresses are 64-bit integers [bytes] and need no alignment."""

    def __init__(self, builder: Any) -> None:
        self.builder = builder

    def load(self, address: Any, kind: Any = VECTOR) -> Any:
        return self.builder.load(self.builder.inttoptr(address, kind.as_pointer()), align=4)

    def store(self, value: Any, address: Any) -> None:
        self.builder.store(value, self.builder.inttoptr(address, value.type.as_pointer()), align=4)

    def offset(self, address: Any, index: Any, size: int) -> Any:
        """Return ``address`` of element ``index`` of ``size`` bytes."""
        return self.builder.add(address, self.builder.mul(index, INT64(size)))

    def part(self, address: Any, k: int) -> Any:
        """Return ``address`` of vector ``k`` of a group."""
        return self.builder.add(address, INT64(4 * LANES * k))

    def ask_for(self, address: Any) -> None:
        """Prefetch the group at ``address`` into the second-level cache."""
        word = ir.IntType(32)
        kind = ir.FunctionType(ir.VoidType(), [cgutils.voidptr_t, word, word, word])
        function = cgutils.get_or_insert_function(self.builder.module, kind, "llvm.prefetch.p0")
        for k in range(VECTORS):
            pointer = self.builder.inttoptr(self.part(address, k), cgutils.voidptr_t)
            self.builder.call(function, [pointer, word(0), word(1), word(1)])

    def fma(self, a: Any, b: Any, c: Any) -> Any:
        """Return A b + c, rounded once."""
        name = f"llvm.fma.v{LANES}f32"
        function = cgutils.get_or_insert_function(self.builder.module, ir.FunctionType(VECTOR, [VECTOR] * 3), name)
        return self.builder.call(function, [a, b, c])

    def splat(self, scalar: Any) -> Any:
        """Return a vector with ``scalar`` in every lane."""
        first_lane = self.builder.insert_element(ir.Constant(VECTOR, ir.Undefined), scalar, ir.IntType(32)(0))
        mask = ir.Constant(ir.VectorType(ir.IntType(32), LANES), [0] * LANES)
        return self.builder.shuffle_vector(first_lane, ir.Constant(VECTOR, ir.Undefined), mask)


BLOCK = 512
AHEAD = 1024
"""Distance of prefetching [bytes]; a hint, without influence on results."""
_SMALLEST_SQUARE = 1e-24
_SMALLEST_REST = 1e-4


def _block(geometry: bool, common: bool) -> Any:
    """Return the kernel for one block: out = sum of c_m v_m, and sums over its elements.

    Its arguments are anchors and values (int64 addresses by learner), coefficients (float32 by learner), start (first
    element of the block), out (float32) and the position in it, and sums (float32, rows of LANES, to which it adds):
    the squares of out, and with ``geometry`` v_m^2 and v_m out by learner. ``owner`` is the array with the addressed
    data, so that it is not freed. With ``common`` all anchors equal the first, which is then read only once; the
    results are the same.
    """

    @intrinsic  # type: ignore[arg-type]
    def block(
        typing_context: Any,
        anchors: Any,
        values: Any,
        coefficients: Any,
        start: Any,
        out: Any,
        position: Any,
        sums: Any,
        owner: Any,
    ) -> Any:
        signature = types.void(anchors, values, coefficients, types.int64, out, types.int64, sums, owner)

        def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
            def array(i: int) -> Any:
                return context.make_array(signature.args[i])(context, builder, arguments[i])

            def address(i: int) -> Any:
                return builder.ptrtoint(array(i).data, INT64)

            learners = cgutils.unpack_tuple(builder, array(1).shape, 1)[0]
            out = builder.add(address(4), builder.mul(arguments[5], INT64(4)))
            start = arguments[3]
            with cgutils.for_range(builder, INT64(BLOCK // (LANES * VECTORS))) as group:
                places = *map(address, (0, 1, 2)), learners, start, out, address(6)
                _write_group(builder, geometry, common, group.index, *places)
            return context.get_dummy_value()

        return signature, generate

    return block


def _write_group(
    builder: Any,
    geometry: bool,
    common: bool,
    group: Any,
    anchors: Any,
    values: Any,
    coefficients: Any,
    learners: Any,
    start: Any,
    out: Any,
    sums: Any,
) -> None:
    w = VectorWriter(builder)
    first = builder.add(start, builder.mul(group, INT64(LANES * VECTORS)))
    totals = [cgutils.alloca_once(builder, VECTOR) for _ in range(VECTORS)]
    for total in totals:
        builder.store(ir.Constant(VECTOR, None), total)

    def vectors(addresses: Any, m: Any) -> list[Any]:
        address = w.offset(w.load(w.offset(addresses, m, 8), INT64), first, 4)
        return [w.load(w.part(address, k)) for k in range(VECTORS)]

    shared = vectors(anchors, INT64(0)) if common else None

    def differences(m: Any) -> list[Any]:
        pairs = zip(shared or vectors(anchors, m), vectors(values, m), strict=True)
        return [builder.fsub(a, x) for a, x in pairs]

    def accumulate(row: Any, pairs: Any) -> None:
        address = w.offset(sums, row, 4 * LANES)
        lanes = w.load(address)
        for factor, other in pairs:
            lanes = w.fma(factor, other, lanes)
        w.store(lanes, address)

    with cgutils.for_range(builder, learners) as loop:
        coefficient = w.splat(w.load(w.offset(coefficients, loop.index, 4), FLOAT32))
        w.ask_for(builder.add(w.offset(w.load(w.offset(values, loop.index, 8), INT64), first, 4), INT64(AHEAD)))
        v = differences(loop.index)
        for total, vk in zip(totals, v, strict=True):
            builder.store(w.fma(coefficient, vk, builder.load(total)), total)
        if geometry:
            accumulate(builder.add(loop.index, INT64(1)), zip(v, v, strict=True))
    merged = [builder.load(total) for total in totals]
    target = w.offset(out, builder.mul(group, INT64(LANES * VECTORS)), 4)
    for k, total in enumerate(merged):
        w.store(total, w.part(target, k))
    accumulate(INT64(0), zip(merged, merged, strict=True))
    if geometry:
        with cgutils.for_range(builder, learners) as loop:
            row = builder.add(builder.add(learners, INT64(1)), loop.index)
            accumulate(row, zip(differences(loop.index), merged, strict=True))


_block_sum = _block(geometry=False, common=False)
_block_sum_common = _block(geometry=False, common=True)
_block_geometry = _block(geometry=True, common=False)
_block_geometry_common = _block(geometry=True, common=True)


@kernel
def _pad(addresses, start, count, padded, rows):  # type: ignore[no-untyped-def]
    """Copy the last, short block of each vector to ``padded``, with zeros after it; write addresses to ``rows``."""
    for m in range(len(addresses)):
        x = vector(addresses[m], start, count)
        for j in range(BLOCK):
            padded[m, j] = x[j] if j < count else np.float32(0)
        rows[m] = padded.ctypes.data + 4 * BLOCK * m


@kernel
def _total(sums, start, count):  # type: ignore[no-untyped-def]
    total = 0.0
    for i in range(start, start + count):
        total += sums[i]
    return total


@kernel
def _sum_range(anchors, values, coefficients, low, high, out, geometry):  # type: ignore[no-untyped-def]
    """Sum all blocks of [low, high); return the float64 sums, as rows of LANES in one vector.

    If ``out`` has only BLOCK elements for a longer range, each block overwrites the previous one.
    """
    learners = len(values)
    rows = 1 + 2 * learners if geometry else 1
    sums = np.zeros(rows * LANES, np.float32)
    wide = np.zeros(rows * LANES)
    padded = np.empty((2, learners, BLOCK), np.float32)
    starts = np.empty((2, learners), np.int64)
    last = np.empty(BLOCK, np.float32)
    common = True
    for m in range(learners):
        common = common and anchors[m] == anchors[0]
    step = 1 if len(out) >= high - low else 0
    for start in range(low, high, BLOCK):
        a = anchors
        x = values
        first = start
        target = out
        position = step * (start - low)
        if high - start < BLOCK:
            _pad(anchors, start, high - start, padded[0], starts[0])
            _pad(values, start, high - start, padded[1], starts[1])
            a = starts[0]
            x = starts[1]
            first = 0
            target = last
            position = 0
            common = False
        if geometry and common:
            _block_geometry_common(a, x, coefficients, first, target, position, sums, padded)
        elif geometry:
            _block_geometry(a, x, coefficients, first, target, position, sums, padded)
        elif common:
            _block_sum_common(a, x, coefficients, first, target, position, sums, padded)
        else:
            _block_sum(a, x, coefficients, first, target, position, sums, padded)
        for i in range(rows * LANES):
            wide[i] += np.float64(sums[i])
            sums[i] = np.float32(0)
    if (high - low) % BLOCK:
        whole = step * (high - low - (high - low) % BLOCK)
        for j in range((high - low) % BLOCK):
            out[whole + j] = last[j]
    return wide


@kernel
def _geometry_wide(anchors, values, shares, low, high, squares, dots):  # type: ignore[no-untyped-def]
    """Return the sums of `_sum_range`, in float64 throughout."""
    learners = len(values)
    total = np.zeros(BLOCK)
    own = np.zeros(BLOCK)
    lanes = np.zeros((2, learners, BLOCK))
    for start in range(low, high, BLOCK):
        count = min(BLOCK, high - start)
        for j in range(count):
            total[j] = 0.0
        for m in range(learners):
            a = vector(anchors[m], start, count)
            x = vector(values[m], start, count)
            for j in range(count):
                total[j] += shares[m] * (np.float64(a[j]) - np.float64(x[j]))
        for m in range(learners):
            a = vector(anchors[m], start, count)
            x = vector(values[m], start, count)
            for j in range(count):
                v = np.float64(a[j]) - np.float64(x[j])
                lanes[0, m, j] += v * v
                lanes[1, m, j] += v * total[j]
        for j in range(count):
            own[j] += total[j] * total[j]
    for m in range(learners):
        squares[m] = _total(lanes[0, m], 0, BLOCK)
        dots[m] = _total(lanes[1, m], 0, BLOCK)
    return _total(own, 0, BLOCK)


@kernel
def _sound(squares, dots, average, shares, size):  # type: ignore[no-untyped-def]
    """Return whether the float32 squares are in range, and the sum of the other learners is not lost in rounding."""
    for m in range(len(shares)):
        if not (squares[m] >= size * _SMALLEST_SQUARE and squares[m] < np.inf):
            return False
        own = shares[m] * shares[m] * squares[m]
        rest = average - 2 * shares[m] * dots[m] + own
        if len(shares) > 1 and not rest >= _SMALLEST_REST * max(own, average):
            return False
    return True


@kernel
def _merge_range(anchors, values, shares, low, high, out, geometry, squares, dots):  # type: ignore[no-untyped-def]
    """Compute a weighted sum, and with ``geometry`` also squares and dots, with the kernels above."""
    learners = len(values)
    coefficients = np.empty(learners, np.float32)
    for m in range(learners):
        coefficients[m] = np.float32(shares[m])
    sums = _sum_range(anchors, values, coefficients, low, high, out, geometry)
    merged = _total(sums, 0, LANES)
    if not geometry:
        return merged
    for m in range(learners):
        squares[m] = _total(sums, LANES * (1 + m), LANES)
        dots[m] = _total(sums, LANES * (1 + learners + m), LANES)
    if _sound(squares, dots, merged, shares, high - low):
        return merged
    return _geometry_wide(anchors, values, shares, low, high, squares, dots)


_NONE = np.empty(0)


def weighted_sum(
    anchors: np.ndarray, values: np.ndarray, coefficients: np.ndarray, low: int, high: int, out: np.ndarray
) -> float:
    """Set ``out`` to the sum over m of coefficient_m v_m over [low, high); return the sum of its squares."""
    assert len(out) >= high - low
    return _merge_range(anchors, values, coefficients, low, high, out, False, _NONE, _NONE)


def average_geometry(
    anchors: np.ndarray, values: np.ndarray, shares: np.ndarray, low: int, high: int, out: np.ndarray
) -> tuple[np.ndarray, np.ndarray, float]:
    """Write the direct average of [low, high) to ``out``, for shares with sum 1; return the sums for norms and cosines.

    These are ||v_m||^2 and <v_m, average>, float64 (learner,), and ||average||^2. If ``out`` has only BLOCK elements,
    each block overwrites the previous one.

    Float32 squares are out of range if a difference is below 1e-19 or above 1e19. Tensors that small or large are
    summed again in float64. So are contributions whose lengths differ so much that a cosine would be lost in
    cancellation.
    """
    assert len(out) >= min(BLOCK, high - low)
    squares = np.empty(len(shares))
    dots = np.empty(len(shares))
    average = _merge_range(anchors, values, shares, low, high, out, True, squares, dots)
    return squares, dots, average
