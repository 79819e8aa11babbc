"""Time and memory of a traced JAX program on a TPU, estimated without its compiler.

Operations are fused roughly as XLA fuses them: a pass over memory has at most one matrix product, with the elementwise
work before and after it. A pass takes the longer of its FLOPs at the chip's peak and its bytes at the chip's bandwidth
(Williams et al., "Roofline", CACM 52(4), 2009). Vector arithmetic is free, so a real program is slower.
"""

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Any, NamedTuple

# Kinds of pass: with a matrix product, a Pallas kernel, with neither.
PRODUCTS = "products"
KERNELS = "kernels"
OTHER = "other"

LANES = 128
"""A kernel's operands are padded to a multiple of this in their last axis."""
BF16_PASSES = {"HIGH": 3, "HIGHEST": 6}
"""Products in bf16 that make one in float32, by JAX's precision."""
_SLICES = ("slice", "dynamic_slice", "split", "unstack", "gather")
_JOINS = ("concatenate", "stack")
_NOT_FUSED = ("reduce_sum", "reduce_max", "gather", "scatter", "scatter-add")
"""Primitives whose result is written to memory."""


class Chip(NamedTuple):
    """A TPU chip: JAX's ``device_kind``, usable memory [bytes], its bandwidth [bytes/s], and peak in bf16 [FLOP/s].

    ``tile`` is the side of its matrix unit; a product with a shorter side leaves a part of it idle.
    """

    kind: str
    memory: float
    bandwidth: float
    peak: float
    tile: int


class ProgramCost(NamedTuple):
    """Time by kind of pass [s], bytes read and written, and the most memory beside inputs and outputs [bytes]."""

    seconds: dict[str, float]
    traffic: float
    temporaries: int


@dataclass(eq=False)
class _Array:
    nbytes: int
    readers: int = 0
    is_stored: bool = False  # whether it must lie in memory, whatever could be fused


class _Operation(NamedTuple):
    equation: Any
    inputs: list[_Array]
    outputs: list[_Array]
    body: _Graph | None = None  # of a scan


class _Graph(NamedTuple):
    inputs: list[_Array]
    operations: list[_Operation]
    outputs: list[_Array]


class _Fusion(NamedTuple):
    """Work that yields an array: the share that it reads of each stored one, and its product's time [s] and place."""

    reads: dict[_Array, float]
    product_s: float = 0.0
    position: int = 0

    @property
    def nbytes(self) -> float:
        return sum(array.nbytes * share for array, share in self.reads.items())


def program_cost(jaxpr: Any, chip: Chip, kernel_share: float = 1.0) -> ProgramCost:
    """Return the cost of a jaxpr whose loops are scans.

    ``kernel_share`` is the part of a Pallas kernel's grid in which it computes, which the jaxpr does not tell.
    """
    return _cost_of(_graph_of(_open(jaxpr)), chip, kernel_share)


def _cost_of(graph: _Graph, chip: Chip, kernel_share: float) -> ProgramCost:
    schedule = _Schedule(chip, kernel_share)
    for position, operation in enumerate(graph.operations):
        schedule.add(position, operation)
    return ProgramCost(schedule.seconds, schedule.traffic, schedule.peak_without(graph.outputs))


def _graph_of(jaxpr: Any) -> _Graph:
    inputs = [_Array(_nbytes(variable)) for variable in jaxpr.invars]
    operations = list[_Operation]()
    outputs = _inline(jaxpr, inputs, operations)
    for output in outputs:
        output.is_stored = True
        output.readers = output.readers + 1
    return _Graph(inputs, _needed(operations), outputs)


def _open(jaxpr: Any) -> Any:
    return getattr(jaxpr, "jaxpr", jaxpr)


def _nbytes(variable: Any) -> int:
    return math.prod(variable.aval.shape) * variable.aval.dtype.itemsize


def _inline(jaxpr: Any, inputs: Sequence[_Array], operations: list[_Operation]) -> list[_Array]:
    """Append a jaxpr's operations, with those of the functions that it calls; return its outputs."""
    arrays = {id(variable): array for variable, array in zip(jaxpr.invars, inputs, strict=True)}

    def arrays_of(variables: Sequence[Any]) -> list[_Array]:
        return [arrays.get(id(variable)) or _Array(0) for variable in variables]  # constants are free

    for equation in jaxpr.eqns:
        name = equation.primitive.name
        params = equation.params
        operands = arrays_of(equation.invars)
        if name == "while" or (name == "cond" and not params.get("branches_platforms")):
            raise ValueError(f"the cost of {name} depends on values")
        is_opaque = name in ("scan", "pallas_call")
        if is_opaque or params.get("differentiated"):  # what a rematerialised function starts from has been kept
            for operand in operands:
                operand.is_stored = True
        called = None if is_opaque else params.get("jaxpr", params.get("call_jaxpr"))
        if name == "cond":  # of platform_dependent, whose default comes last
            called = params["branches"][-1]
            operands = operands[1:]
        if called is None:
            results = [_Array(_nbytes(variable)) for variable in equation.outvars]
            body = _graph_of(_open(params["jaxpr"])) if name == "scan" else None
            operations.append(_Operation(equation, operands, results, body))
            if body is not None:
                _narrow_stacks(operations[-1], body)
        else:
            results = _inline(_open(called), operands, operations)
        arrays |= zip(map(id, equation.outvars), results, strict=True)
    return arrays_of(jaxpr.outvars)


def _narrow_stacks(scan: _Operation, body: _Graph) -> None:
    """Keep in bf16 what a scan only reads as bf16, or only writes from it, as the TPU compiler does."""
    equation = scan.equation
    length = scan.equation.params["length"]
    casts = [operation for operation in body.operations if operation.equation.primitive.name == "convert_element_type"]
    read_as = {cast.inputs[0]: cast.outputs[0].nbytes for cast in casts if cast.inputs[0].readers == 1}
    written_from = {cast.outputs[0]: cast.inputs[0].nbytes for cast in casts if cast.outputs[0].readers == 1}
    jaxpr = _open(equation.params["jaxpr"])
    whole = _same_shapes(equation.invars, jaxpr.invars)
    carries = _same_shapes(equation.outvars, jaxpr.outvars)
    for stacks, rows, narrow in (
        (scan.inputs[whole:], body.inputs[whole:], read_as),
        (scan.outputs[carries:], body.outputs[carries:], written_from),
    ):
        for stack, row in zip(stacks, rows, strict=True):
            if narrow.get(row, row.nbytes) < row.nbytes:
                row.nbytes = narrow[row]
                stack.nbytes = length * narrow[row]


def _needed(operations: list[_Operation]) -> list[_Operation]:
    """Return the operations whose results are read, and count the readers."""
    needed = []
    for operation in reversed(operations):
        if any(output.readers for output in operation.outputs):
            needed.append(operation)
            for array in set(operation.inputs):
                array.readers += 1
    return needed[::-1]


class _Schedule:
    """Passes over memory that compute a list of operations, and the positions between which each array lives."""

    def __init__(self, chip: Chip, kernel_share: float) -> None:
        self._chip = chip
        self._kernel_share = kernel_share
        self._fused: dict[_Array, _Fusion] = {}
        self._written: dict[_Array, int] = {}
        self._last_read: dict[_Array, int] = {}
        self.seconds: dict[str, float] = dict.fromkeys((PRODUCTS, KERNELS, OTHER), 0.0)
        self.traffic = 0.0

    def add(self, position: int, operation: _Operation) -> None:
        if operation.body is not None:
            self._add_scan(position, operation, operation.body)
        elif operation.equation.primitive.name == "pallas_call":
            self._add_kernel(position, operation)
        else:
            self._fuse(position, operation)

    def peak_without(self, outputs: Sequence[_Array]) -> int:
        """Return the most bytes that live at once."""
        changes: Counter[int] = Counter()
        for array in self._written.keys() - set(outputs):
            changes[self._written[array]] += array.nbytes
            changes[self._last_read.get(array, self._written[array]) + 1] -= array.nbytes
        return max(accumulate(changes[position] for position in sorted(changes)), default=0)

    def _add_scan(self, position: int, operation: _Operation, body: _Graph) -> None:
        equation, inputs, outputs, _ = operation
        jaxpr = _open(equation.params["jaxpr"])
        length = equation.params["length"]
        cost = _cost_of(body, self._chip, self._kernel_share)
        for kind, seconds in cost.seconds.items():
            self.seconds[kind] += length * seconds
        self.traffic += length * cost.traffic
        # Carries are the first outputs, and the last inputs that are not scanned over. They are updated in place.
        carries = _same_shapes(equation.outvars, jaxpr.outvars)
        whole = _same_shapes(equation.invars, jaxpr.invars)
        self._touch(position, inputs, [_Array(cost.temporaries), *outputs[carries:]])
        self._touch(position + 1, [], outputs[:carries])
        for initial in inputs[whole - carries : whole]:
            if initial not in self._written:  # an input of the program is copied
                self._touch(position, [], [_Array(initial.nbytes)])

    def _add_kernel(self, position: int, operation: _Operation) -> None:
        equation, inputs, outputs = operation[:3]
        cells = math.prod(equation.params["grid_mapping"].grid) * self._kernel_share
        product_s = cells * sum(_kernel_products(equation.params["jaxpr"], self._chip))
        for output, variable in zip(outputs, equation.outvars, strict=True):
            output.nbytes = _padded_nbytes(variable)
        self._pass(KERNELS, product_s, sum(map(_padded_nbytes, (*equation.invars, *equation.outvars))))
        self._touch(position, inputs, outputs)

    def _fuse(self, position: int, operation: _Operation) -> None:
        equation, inputs, outputs = operation[:3]
        name = equation.primitive.name
        with_product = [array for array in dict.fromkeys(inputs) if self._fusion_of(array).product_s]
        if name != "dot_general" and name not in _SLICES and with_product:
            with_product.pop()  # this operation joins the pass of that product
        for array in with_product:
            self._store(position, array)
        reads: dict[_Array, float] = {}
        product_s = _product_s(equation, self._chip) if name == "dot_general" else 0.0
        start = position
        for fusion in map(self._fusion_of, inputs):
            if fusion.product_s:
                product_s = fusion.product_s
                start = fusion.position
            for array, share in fusion.reads.items():
                before = reads.get(array, 0.0)
                reads[array] = min(1.0, before + share) if name in _JOINS else max(before, share)
        for output in outputs:
            part = min(1.0, output.nbytes / max(1, inputs[0].nbytes)) if name in _SLICES else 1.0
            fusion = _Fusion({array: share * part for array, share in reads.items()}, product_s, start)
            self._fused[output] = fusion
            if output.is_stored or name in _NOT_FUSED or _is_worth_storing(output, fusion):
                self._store(position, output)

    def _fusion_of(self, array: _Array) -> _Fusion:
        return self._fused.get(array) or _Fusion({array: 1.0})

    def _store(self, position: int, array: _Array) -> None:
        fusion = self._fused.pop(array)
        if fusion.product_s:  # it runs where it was traced, unless its other operands come later
            position = max([fusion.position, *(self._written.get(source, 0) for source in fusion.reads)])
        self._pass(PRODUCTS if fusion.product_s else OTHER, fusion.product_s, fusion.nbytes + array.nbytes)
        self._touch(position, list(fusion.reads), [array])

    def _pass(self, kind: str, product_s: float, nbytes: float) -> None:
        self.seconds[kind] += max(product_s, nbytes / self._chip.bandwidth)
        self.traffic += nbytes

    def _touch(self, position: int, read: Sequence[_Array], written: Sequence[_Array]) -> None:
        self._last_read |= {array: max(position, self._last_read.get(array, 0)) for array in read}
        self._written |= dict.fromkeys(written, position)


def _is_worth_storing(array: _Array, fusion: _Fusion) -> bool:
    """Return whether to write an array once, or else to compute it again for each of its readers."""
    stored_bytes = fusion.nbytes + (1 + array.readers) * array.nbytes
    return array.readers > 1 and (fusion.product_s > 0 or stored_bytes < array.readers * fusion.nbytes)


def _same_shapes(outer: Sequence[Any], inner: Sequence[Any]) -> int:
    return sum(left.aval.shape == right.aval.shape for left, right in zip(outer, inner, strict=True))


def _rounded_up(size: int, multiple: int) -> int:
    return -(-size // multiple) * multiple


def _padded_nbytes(variable: Any) -> int:
    last = variable.aval.shape[-1]
    return _nbytes(variable) // last * _rounded_up(last, LANES)


def _product_s(equation: Any, chip: Chip) -> float:
    """Return the time of a ``dot_general`` on the matrix unit [s], which holds a tile of one operand at a time."""
    left, right = equation.invars
    summed, batched = equation.params["dimension_numbers"]
    depth, batch = (math.prod(left.aval.shape[axis] for axis in axes[0]) for axes in (summed, batched))
    rows, columns = (math.prod(operand.aval.shape) // (depth * batch) for operand in (left, right))
    # Whole tiles are paid for. As the kernels are written, that of the right operand is held.
    flops = 2 * batch * rows * _rounded_up(depth, chip.tile) * _rounded_up(columns, chip.tile)
    precision = equation.params["precision"]
    passes = (
        BF16_PASSES.get(precision[0].name, 1) if isinstance(precision, tuple) and left.aval.dtype.itemsize > 2 else 1
    )
    return passes * flops / chip.peak


def _kernel_products(jaxpr: Any, chip: Chip) -> Iterator[float]:
    """Yield the times [s] of the products in one cell of a kernel's grid."""
    for equation in _open(jaxpr).eqns:
        params = equation.params
        if equation.primitive.name == "dot_general":
            yield _product_s(equation, chip)
        for inner in (*params.get("branches", ()), *([params["jaxpr"]] if "jaxpr" in params else [])):
            yield params.get("length", 1) * sum(_kernel_products(inner, chip))
