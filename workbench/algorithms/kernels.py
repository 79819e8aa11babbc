"""Kernels that sum the outer gradients v_m = anchor_m - value_m of a tensor over the learners m, for the merge rules.

The entries are `weighted_sum` and `average_geometry`. They process a tensor in blocks of 512 elements, and a block in
groups of a few vectors of 16 lanes, for all learners together. So all data is read from memory once, and a second pass
finds it in the nearest cache. Outer gradients and their weighted sum are float32, by learner in ascending order, with
fused multiply-add. A sum over elements adds, in each lane, the 32 terms of a block in float32, then the blocks in
float64, and finally the lanes in order.

The vector instructions are emitted as LLVM IR (`_emit_group`). Loops that the compiler vectorises take about twice as
long, and their lanes would depend on the compiler. Every operation is IEEE arithmetic in a fixed order, so the bits are
equal on all processors. The emitters are in this file because Numba's cache notices changes of no other.

A first launch waits for these kernels to compile. Numba compiles a callee again as part of each caller, so Python calls
the two large kernels directly. It also compiles `numpy.empty` for each dtype and rank, so their arrays are all flat.
"""

from typing import Any, NamedTuple

import numpy as np
from llvmlite import binding, ir  # type: ignore[import-untyped]
from numba import carray, njit, types
from numba.core import cgutils
from numba.extending import intrinsic, register_jitable

from workbench.algorithms.jit import kernel

LANES = 16
"""Float32 elements in a vector."""
VECTORS = 4 if binding.get_host_cpu_features().get("avx512f") else 2
"""Vectors in a group, three of which a kernel must hold in registers. Their number changes no bit."""
_GROUP = LANES * VECTORS
"""Elements in a group."""
BLOCK = 512
"""Elements in a block, whose sums are taken in float32."""
AHEAD = 4 * _GROUP
"""Distance of prefetching [elements]; a hint, without influence on results."""

_MEAN_SQUARE_MIN = 1e-24
"""Mean square of a tensor's elements below which float32 squares may have underflowed."""
_CANCELLATION_RATIO_MIN = 1e-4
"""Size of a difference of float32 sums, relative to its terms, below which it is too imprecise."""

_FLOAT_BYTES = 4
_ADDRESS_BYTES = 8

FLOAT32 = ir.FloatType()
_INT32 = ir.IntType(32)
INT64 = ir.IntType(64)
VECTOR = ir.VectorType(FLOAT32, LANES)


@intrinsic
def _cast_to_pointer(typing_context: Any, address: Any) -> Any:
    """Convert an int64 address [bytes] to a pointer to float32, inside a kernel."""
    signature = types.CPointer(types.float32)(types.int64)

    def emit_cast(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        (address,) = arguments
        pointer_type = context.get_value_type(signature.return_type)
        return builder.inttoptr(address, pointer_type)

    return signature, emit_cast


@njit(inline="always")
def vector(address: int, start: int, count: int) -> Any:
    """Return a view (count,) of a float32 vector that is given by its address; for use in kernels.

    With addresses, the same compiled kernel works for any number of learners, and for writable and read-only arrays.

    Parameters
    ----------
    address : int
        Address of the vector's first element [bytes].
    start, count : int
        Beginning and length of the view [elements]. Bounds are not checked.
    """
    return carray(_cast_to_pointer(address + 4 * start), (count,))  # type: ignore[call-arg]


class VectorWriter:
    """Emitter of LLVM vector instructions; addresses are 64-bit integers [bytes] and need no vector alignment."""

    def __init__(self, builder: Any) -> None:
        self.builder = builder

    def load(self, address: Any, llvm_type: Any = VECTOR) -> Any:
        pointer = self.builder.inttoptr(address, llvm_type.as_pointer())
        return self.builder.load(pointer, align=_FLOAT_BYTES)

    def store(self, value: Any, address: Any) -> None:
        pointer = self.builder.inttoptr(address, value.type.as_pointer())
        self.builder.store(value, pointer, align=_FLOAT_BYTES)

    def locate_element(self, array_address: Any, index: Any, element_bytes: int) -> Any:
        """Emit the address of element ``index`` of an array."""
        offset_bytes = self.builder.mul(index, INT64(element_bytes))
        return self.builder.add(array_address, offset_bytes)

    def locate_vector(self, group_address: Any, index: int) -> Any:
        """Emit the address of vector ``index`` of a group."""
        return self.builder.add(group_address, INT64(_FLOAT_BYTES * LANES * index))

    def locate_group(self, address_table: Any, learner: Any, start: Any) -> Any:
        """Emit the address of element ``start`` of the float32 array whose address is ``address_table[learner]``."""
        table_entry = self.locate_element(address_table, learner, _ADDRESS_BYTES)
        array_address = self.load(table_entry, INT64)
        return self.locate_element(array_address, start, _FLOAT_BYTES)

    def load_group(self, address_table: Any, learner: Any, start: Any) -> list[Any]:
        """Emit loads of `VECTORS` vectors, from element ``start`` of the array at ``address_table[learner]``."""
        group_address = self.locate_group(address_table, learner, start)
        return [self.load(self.locate_vector(group_address, index)) for index in range(VECTORS)]

    def prefetch_group(self, group_address: Any) -> None:
        """Emit a prefetch of a group into an outer cache."""
        function_type = ir.FunctionType(ir.VoidType(), [cgutils.voidptr_t, _INT32, _INT32, _INT32])
        prefetch = cgutils.get_or_insert_function(self.builder.module, function_type, "llvm.prefetch.p0")
        for_reading = _INT32(0)
        low_locality = _INT32(1)
        data_cache = _INT32(1)

        for index in range(VECTORS):
            address = self.locate_vector(group_address, index)
            pointer = self.builder.inttoptr(address, cgutils.voidptr_t)
            self.builder.call(prefetch, [pointer, for_reading, low_locality, data_cache])

    def fma(self, a: Any, b: Any, c: Any) -> Any:
        """Emit the fused multiply-add a b + c of three vectors, which rounds once."""
        function_type = ir.FunctionType(VECTOR, [VECTOR] * 3)
        fma = cgutils.get_or_insert_function(self.builder.module, function_type, f"llvm.fma.v{LANES}f32")
        return self.builder.call(fma, [a, b, c])

    def splat(self, scalar: Any) -> Any:
        """Emit a vector with ``scalar`` in every lane."""
        undefined = ir.Constant(VECTOR, ir.Undefined)
        scalar_in_first_lane = self.builder.insert_element(undefined, scalar, _INT32(0))
        source_lanes = ir.Constant(ir.VectorType(_INT32, LANES), [0] * LANES)
        return self.builder.shuffle_vector(scalar_in_first_lane, undefined, source_lanes)

    def accumulate_products(self, sums: Any, row: Any, left: list[Any], right: list[Any]) -> None:
        """Emit ``sums[row] += left[k] * right[k]`` for each vector k of two groups; a row has `LANES` float32."""
        row_address = self.locate_element(sums, row, _FLOAT_BYTES * LANES)
        lane_sums = self.load(row_address)
        for left_vector, right_vector in zip(left, right, strict=True):
            lane_sums = self.fma(left_vector, right_vector, lane_sums)
        self.store(lane_sums, row_address)


class _BlockOperands(NamedTuple):
    """Operands of the kernel for one block, as LLVM values of type int64. An array is given by its address."""

    anchors: Any  # int64 (learner,): addresses of float32 arrays, like the next
    values: Any
    coefficients: Any  # float32 (learner,)
    num_learners: Any
    start: Any  # index of the block's first element in each anchor and value
    out: Any  # float32 (BLOCK,): receives the weighted sum
    sums: Any  # float32 (row, LANES): running sums over elements, with the rows of `_sum_blocks`


def _make_block_kernel(*, with_geometry: bool, has_common_anchor: bool) -> Any:
    """Return a Numba intrinsic that computes out = sum_m c_m v_m for one block, and adds the squares of out to sums.

    The intrinsic's arguments are described in `_BlockOperands`. In addition, ``out_start`` is the block's position in
    ``out``, and ``keep_alive`` is an array that is reached only by address, which Numba would otherwise free too early.

    Parameters
    ----------
    with_geometry : bool
        Whether it also sums v_m^2 and v_m out for each learner m.
    has_common_anchor : bool
        Whether all anchors are the same array, which is then read only once. The results are the same.
    """

    @intrinsic
    def block_kernel(
        typing_context: Any,
        anchors: Any,
        values: Any,
        coefficients: Any,
        start: Any,
        out: Any,
        out_start: Any,
        sums: Any,
        keep_alive: Any,
    ) -> Any:
        signature = types.void(anchors, values, coefficients, types.int64, out, types.int64, sums, keep_alive)
        return signature, emit_block

    def emit_block(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        operands = _unpack_operands(context, builder, signature, arguments)
        with cgutils.for_range(builder, INT64(BLOCK // _GROUP)) as group:
            _emit_group(builder, operands, group.index, with_geometry, has_common_anchor)
        return context.get_dummy_value()

    return block_kernel


def _unpack_operands(context: Any, builder: Any, signature: Any, arguments: Any) -> _BlockOperands:
    """Emit the conversion of a block kernel's arguments from Numba's arrays to plain addresses and counts."""
    unpacked = []
    for numba_type, argument in zip(signature.args, arguments, strict=True):
        if isinstance(numba_type, types.Array):
            argument = context.make_array(numba_type)(context, builder, argument)
        unpacked.append(argument)
    anchors, values, coefficients, start, out, out_start, sums, _keep_alive = unpacked

    (num_learners,) = cgutils.unpack_tuple(builder, values.shape, count=1)
    out_address = builder.ptrtoint(out.data, INT64)
    block_out_address = VectorWriter(builder).locate_element(out_address, out_start, _FLOAT_BYTES)
    return _BlockOperands(
        anchors=builder.ptrtoint(anchors.data, INT64),
        values=builder.ptrtoint(values.data, INT64),
        coefficients=builder.ptrtoint(coefficients.data, INT64),
        num_learners=num_learners,
        start=start,
        out=block_out_address,
        sums=builder.ptrtoint(sums.data, INT64),
    )


def _emit_group(builder: Any, block: _BlockOperands, group: Any, with_geometry: bool, has_common_anchor: bool) -> None:
    """Emit the LLVM instructions for one group of a block.

    With v[m] = anchors[m] - values[m] for each of M learners, they compute::

        out = sum(coefficients[m] * v[m])
        sums[0] += out * out
        sums[1 + m] += v[m] * v[m]  # only with_geometry
        sums[1 + M + m] += v[m] * out  # only with_geometry
    """
    writer = VectorWriter(builder)
    offset_in_block = builder.mul(group, INT64(_GROUP))
    start = builder.add(block.start, offset_in_block)

    zeros = ir.Constant(VECTOR, None)
    accumulators = [cgutils.alloca_once(builder, VECTOR) for _ in range(VECTORS)]
    for accumulator in accumulators:
        builder.store(zeros, accumulator)

    common_anchor = None
    if has_common_anchor:
        common_anchor = writer.load_group(block.anchors, INT64(0), start)

    def emit_outer_grad(learner: Any) -> list[Any]:
        anchors = common_anchor
        if anchors is None:
            anchors = writer.load_group(block.anchors, learner, start)
        values = writer.load_group(block.values, learner, start)
        return [builder.fsub(anchor, value) for anchor, value in zip(anchors, values, strict=True)]

    with cgutils.for_range(builder, block.num_learners) as learner:
        coefficient_address = writer.locate_element(block.coefficients, learner.index, _FLOAT_BYTES)
        coefficient = writer.splat(writer.load(coefficient_address, FLOAT32))
        values_address = writer.locate_group(block.values, learner.index, start)
        writer.prefetch_group(writer.locate_element(values_address, INT64(AHEAD), _FLOAT_BYTES))

        outer_grad = emit_outer_grad(learner.index)
        for accumulator, grad_vector in zip(accumulators, outer_grad, strict=True):
            partial_sum = writer.fma(coefficient, grad_vector, builder.load(accumulator))
            builder.store(partial_sum, accumulator)
        if with_geometry:
            norm_row = builder.add(learner.index, INT64(1))
            writer.accumulate_products(block.sums, norm_row, outer_grad, outer_grad)

    merged = [builder.load(accumulator) for accumulator in accumulators]
    out_address = writer.locate_element(block.out, offset_in_block, _FLOAT_BYTES)
    for index, merged_vector in enumerate(merged):
        writer.store(merged_vector, writer.locate_vector(out_address, index))
    writer.accumulate_products(block.sums, INT64(0), merged, merged)

    if with_geometry:  # the dot products need the finished sum, and so a second pass
        with cgutils.for_range(builder, block.num_learners) as learner:
            first_dot_row = builder.add(block.num_learners, INT64(1))
            dot_row = builder.add(first_dot_row, learner.index)
            writer.accumulate_products(block.sums, dot_row, emit_outer_grad(learner.index), merged)


_block_sum = _make_block_kernel(with_geometry=False, has_common_anchor=False)
_block_sum_common = _make_block_kernel(with_geometry=False, has_common_anchor=True)
_block_geometry = _make_block_kernel(with_geometry=True, has_common_anchor=False)
_block_geometry_common = _make_block_kernel(with_geometry=True, has_common_anchor=True)


@register_jitable
def _pad_tails(anchors, values, start, count, padded, padded_addresses):  # type: ignore[no-untyped-def]
    """Copy ``count`` elements from ``start`` of each anchor and value into a whole block, and fill it up with zeros.

    It writes the blocks to ``padded`` (2 * learner * BLOCK,), and their addresses to ``padded_addresses``
    (2 * learner,): first those of the anchors, then those of the values.
    """
    num_learners = len(values)
    for row in range(2 * num_learners):
        address = anchors[row] if row < num_learners else values[row - num_learners]
        tail = vector(address, start, count)
        padded_addresses[row] = padded.ctypes.data + _FLOAT_BYTES * BLOCK * row
        block = vector(padded_addresses[row], 0, BLOCK)
        for j in range(BLOCK):
            block[j] = tail[j] if j < count else np.float32(0)


@register_jitable
def _sum_row(terms, row, width):  # type: ignore[no-untyped-def]
    """Return the float64 sum of one row of the flat table ``terms``, added from left to right."""
    total = 0.0
    for i in range(row * width, (row + 1) * width):
        total += terms[i]
    return total


@register_jitable
def _is_float32_accurate(squared_norms, dots, squared_norm_of_mean, shares, size):  # type: ignore[no-untyped-def]
    """Return whether ||v_m||^2, <v_m, s> and ||s||^2, summed over ``size`` elements in float32, can be trusted.

    No square may have underflowed or overflowed. The cosine of learner m also needs ||s - share_m v_m||^2, the other
    learners' part of the mean s, which must not be lost in cancellation. NaN fails both tests.
    """
    for m in range(len(shares)):
        if not (squared_norms[m] >= size * _MEAN_SQUARE_MIN and squared_norms[m] < np.inf):
            return False

        learner_square = shares[m] * shares[m] * squared_norms[m]
        others_square = squared_norm_of_mean - 2 * shares[m] * dots[m] + learner_square
        others_square_min = _CANCELLATION_RATIO_MIN * max(learner_square, squared_norm_of_mean)
        if len(shares) > 1 and not others_square >= others_square_min:
            return False
    return True


@kernel
def _sum_blocks(anchors, values, shares, low, high, out, with_geometry, squared_norms, dots):  # type: ignore[no-untyped-def]
    """Write s = sum_m share_m v_m for the elements [low, high) to ``out``, block by block.

    Here v_m = anchor_m - value_m. If ``out`` is shorter than the range, each block overwrites the previous one. If
    ``with_geometry``, it also writes ||v_m||^2 to ``squared_norms`` and <v_m, s> to ``dots``, both float64 (learner,).

    Returns
    -------
    squared_norm_of_sum : float
        ||s||^2.
    is_accurate : bool
        False if the geometry must be summed again in float64.
    """
    num_learners = len(values)
    coefficients = np.empty(num_learners, np.float32)
    for m in range(num_learners):
        coefficients[m] = np.float32(shares[m])

    # Sums over the elements, (row * LANES,). Row 0 sums s^2, row 1 + m sums v_m^2, and row 1 + M + m sums v_m s.
    num_rows = 1 + 2 * num_learners if with_geometry else 1
    unaligned_sums = np.empty((num_rows + 1) * LANES, np.float32)
    first_aligned = -np.int64(unaligned_sums.ctypes.data // _FLOAT_BYTES) % LANES  # so that a row is one cache line
    sums = unaligned_sums[first_aligned:]  # of the current block
    totals = np.empty(num_rows * LANES, np.float64)
    for i in range(num_rows * LANES):
        sums[i] = np.float32(0)
        totals[i] = 0.0

    # The block kernels take whole blocks only, so a shorter tail goes through padded copies of anchors and values.
    padded = np.empty(2 * num_learners * BLOCK, np.float32)
    padded_addresses = np.empty(2 * num_learners, np.int64)
    padded_out = np.empty(BLOCK, np.float32)

    has_common_anchor = True
    for learner in range(num_learners):
        has_common_anchor = has_common_anchor and anchors[learner] == anchors[0]

    out_stride = 1 if len(out) >= high - low else 0
    for start in range(low, high, BLOCK):
        block_anchors = anchors
        block_values = values
        read_at = start
        target = out
        write_at = out_stride * (start - low)
        if high - start < BLOCK:
            _pad_tails(anchors, values, start, high - start, padded, padded_addresses)
            block_anchors = padded_addresses[:num_learners]
            block_values = padded_addresses[num_learners:]
            read_at = 0
            target = padded_out
            write_at = 0
            has_common_anchor = False

        if with_geometry and has_common_anchor:
            _block_geometry_common(block_anchors, block_values, coefficients, read_at, target, write_at, sums, padded)
        elif with_geometry:
            _block_geometry(block_anchors, block_values, coefficients, read_at, target, write_at, sums, padded)
        elif has_common_anchor:
            _block_sum_common(block_anchors, block_values, coefficients, read_at, target, write_at, sums, padded)
        else:
            _block_sum(block_anchors, block_values, coefficients, read_at, target, write_at, sums, padded)

        for i in range(num_rows * LANES):
            totals[i] += np.float64(sums[i])
            sums[i] = np.float32(0)

    tail_size = (high - low) % BLOCK
    tail_start = out_stride * (high - low - tail_size)
    for j in range(tail_size):
        out[tail_start + j] = padded_out[j]

    squared_norm_of_sum = _sum_row(totals, 0, LANES)
    if not with_geometry:
        return squared_norm_of_sum, True

    for m in range(num_learners):
        squared_norms[m] = _sum_row(totals, 1 + m, LANES)
        dots[m] = _sum_row(totals, 1 + num_learners + m, LANES)
    return squared_norm_of_sum, _is_float32_accurate(squared_norms, dots, squared_norm_of_sum, shares, high - low)


@kernel
def _sum_geometry_float64(anchors, values, shares, low, high, squared_norms, dots):  # type: ignore[no-untyped-def]
    """Write ||v_m||^2 to ``squared_norms`` and <v_m, s> to ``dots``, and return ||s||^2, in float64 throughout.

    Here v_m = anchor_m - value_m over the elements [low, high), and s = sum_m share_m v_m is their mean. This is the
    slow path, for tensors whose float32 sums are not accurate.
    """
    num_learners = len(values)
    mean = np.empty(BLOCK, np.float64)
    # Each position in a block has its own running sums, (row * BLOCK,), with the rows of `_sum_blocks`.
    sums = np.empty((1 + 2 * num_learners) * BLOCK, np.float64)
    for i in range(len(sums)):
        sums[i] = 0.0

    for start in range(low, high, BLOCK):
        count = min(BLOCK, high - start)
        for j in range(count):
            mean[j] = 0.0
        for m in range(num_learners):
            anchor = vector(anchors[m], start, count)
            value = vector(values[m], start, count)
            for j in range(count):
                mean[j] += shares[m] * (np.float64(anchor[j]) - np.float64(value[j]))

        for m in range(num_learners):
            anchor = vector(anchors[m], start, count)
            value = vector(values[m], start, count)
            # Views, since a loop with an index that might be negative is not vectorised.
            norm_sums = sums[(1 + m) * BLOCK :]
            dot_sums = sums[(1 + num_learners + m) * BLOCK :]
            for j in range(count):
                v = np.float64(anchor[j]) - np.float64(value[j])
                norm_sums[j] += v * v
                dot_sums[j] += v * mean[j]
        for j in range(count):
            sums[j] += mean[j] * mean[j]

    for m in range(num_learners):
        squared_norms[m] = _sum_row(sums, 1 + m, BLOCK)
        dots[m] = _sum_row(sums, 1 + num_learners + m, BLOCK)
    return _sum_row(sums, 0, BLOCK)


_UNUSED = np.empty(0)
"""Placeholder for an output that is not wanted. None has another type, for which Numba would compile again."""


def weighted_sum(
    anchors: np.ndarray, values: np.ndarray, coefficients: np.ndarray, low: int, high: int, out: np.ndarray
) -> float:
    """Write sum_m c_m (anchor_m - value_m) to ``out``, and return its squared norm.

    Parameters
    ----------
    anchors, values : ndarray, int64 (learner,)
        Addresses of float32 vectors, from `workbench.algorithms.jit.addresses`.
    coefficients : ndarray, float64 (learner,)
        The c_m, which are rounded to float32.
    low, high : int
        The range [low, high) of elements to read from each vector.
    out : ndarray, float32 (high - low,)
        Receives the sum.
    """
    assert len(out) >= high - low
    with_geometry = False
    squared_norm, _ = _sum_blocks(anchors, values, coefficients, low, high, out, with_geometry, _UNUSED, _UNUSED)
    return squared_norm


def average_geometry(
    anchors: np.ndarray, values: np.ndarray, shares: np.ndarray, low: int, high: int, out: np.ndarray
) -> tuple[np.ndarray, np.ndarray, float]:
    """Write the weighted mean s of v_m = anchor_m - value_m to ``out``, and return the sums for norms and cosines.

    Float32 squares are out of range if an element is below 1e-19 or above 1e19. Tensors that small or large are summed
    again in float64. So are contributions whose norms differ so much that a cosine would be lost in cancellation.

    Parameters
    ----------
    anchors, values : ndarray, int64 (learner,)
        Addresses of float32 vectors, from `workbench.algorithms.jit.addresses`.
    shares : ndarray, float64 (learner,)
        Weights with sum 1.
    low, high : int
        The range [low, high) of elements to read from each vector.
    out : ndarray, float32 (high - low,)
        Receives the mean. If only the sums are wanted, `BLOCK` elements are enough.

    Returns
    -------
    squared_norms, dots_with_mean : ndarray, float64 (learner,)
        ||v_m||^2 and <v_m, s>.
    squared_norm_of_mean : float
        ||s||^2.
    """
    assert len(out) >= min(BLOCK, high - low)
    with_geometry = True
    squared_norms = np.empty(len(shares))
    dots = np.empty(len(shares))
    squared_norm_of_mean, is_accurate = _sum_blocks(
        anchors, values, shares, low, high, out, with_geometry, squared_norms, dots
    )
    if not is_accurate:
        squared_norm_of_mean = _sum_geometry_float64(anchors, values, shares, low, high, squared_norms, dots)
    return squared_norms, dots, squared_norm_of_mean
