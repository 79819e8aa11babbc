"""A traced function as a graph of values, which tells what depends on what. Tracing computes nothing."""

import itertools
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import xxhash
from jax.extend.core import Literal

INPUT = "input"
CONSTANT = "constant"
COND = "cond"
CALLS = frozenset({"jit", "pjit", "closed_call", "checkpoint", "remat2", "custom_jvp_call", "custom_vjp_call"})
"""Primitives that only call a function. The graph has the function's own operations in their place."""
STOP_GRADIENT = "stop_gradient"
COPIES = frozenset({"copy", "copy_p", "device_put", "name", "reshard", "sharding_constraint", STOP_GRADIENT})
"""Primitives whose result is their operand."""

_serial_numbers = itertools.count()


@dataclass(eq=False)
class Node:
    """One array of a traced function.

    Attributes
    ----------
    operation : str
        The name of a primitive, `INPUT` or `CONSTANT`. The operands of a `COND` are its index, and each branch's value.
    source : object
        The path of an input, the value of a constant, or the equation of a primitive.
    position : int
        Its place among the results of the equation.
    """

    operation: str
    shape: tuple[int, ...]
    dtype: Any
    operands: tuple[Node, ...] = ()
    source: Any = None
    position: int = 0
    serial_number: int = field(default_factory=_serial_numbers.__next__)


def trace(function: Callable[..., Any], *args: Any, for_grads: bool = False) -> tuple[Any, Any]:
    """Return the arguments and the result of a function as trees of `Node`; ``args`` are trees of arrays or shapes.

    A graph ``for_grads`` keeps `STOP_GRADIENT`, which changes no value.
    """
    closed: Any
    closed, result_shapes = jax.make_jaxpr(function, return_shape=True)(*args)
    paths, structure = jax.tree.flatten_with_path(args)
    inputs = [
        Node(INPUT, variable.aval.shape, variable.aval.dtype, source=jax.tree_util.keystr(path))
        for (path, _), variable in zip(paths, closed.jaxpr.invars, strict=True)
    ]
    outputs = _inline(closed, inputs, COPIES - {STOP_GRADIENT} if for_grads else COPIES)
    return jax.tree.unflatten(structure, inputs), jax.tree.unflatten(jax.tree.structure(result_shapes), outputs)


def _inline(program: Any, arguments: Sequence[Node], copies: frozenset[str]) -> list[Node]:
    """Return the results of a jaxpr, closed or not, without the operations ``copies``."""
    jaxpr = getattr(program, "jaxpr", program)
    nodes = dict(zip(jaxpr.invars, arguments, strict=True))
    for variable, value in zip(jaxpr.constvars, getattr(program, "consts", ()), strict=True):
        nodes[variable] = Node(CONSTANT, variable.aval.shape, variable.aval.dtype, source=value)

    def read(variable: Any) -> Node:
        aval = variable.aval
        if isinstance(variable, Literal):
            return Node(CONSTANT, aval.shape, aval.dtype, source=variable.val)
        return nodes[variable]

    for equation in jaxpr.eqns:
        operands = tuple(map(read, equation.invars))
        nodes.update(zip(equation.outvars, _results_of(equation, operands, copies), strict=True))
    return list(map(read, jaxpr.outvars))


def _results_of(equation: Any, operands: tuple[Node, ...], copies: frozenset[str]) -> list[Node]:
    operation = equation.primitive.name
    if operation in CALLS:
        return _inline(equation.params.get("jaxpr") or equation.params["call_jaxpr"], operands, copies)
    if operation in copies:
        return list(operands)
    if operation == COND:
        index, *arguments = operands
        branches = [_inline(branch, arguments, copies) for branch in equation.params["branches"]]
        return [_choose_branch(index, values) for values in zip(*branches, strict=True)]
    return [
        Node(operation, getattr(aval, "shape", ()), getattr(aval, "dtype", None), operands, equation, position)
        for position, aval in enumerate(variable.aval for variable in equation.outvars)
    ]


def _choose_branch(index: Node, values: tuple[Node, ...]) -> Node:
    first = values[0]
    if all(value is first for value in values):
        return first
    return Node(COND, first.shape, first.dtype, (index, *values))


def ancestors(tree: Any, operands_of: Callable[[Node], Iterable[Node]] = lambda node: node.operands) -> list[Node]:
    """Return the nodes of a tree and all from which they are computed, each after its operands.

    ``operands_of`` may leave out operands that should not count.
    """
    pending = jax.tree.leaves(tree)
    reached = set(pending)
    while pending:
        fresh = set(operands_of(pending.pop())) - reached
        reached |= fresh
        pending += fresh
    return sorted(reached, key=lambda node: node.serial_number)


def dependents(inputs: Any, outputs: Any) -> set[Node]:
    """Return the nodes on the way to some outputs that depend on some inputs; both are trees of nodes."""
    reached = set(jax.tree.leaves(inputs))
    for node in ancestors(outputs):
        if not reached.isdisjoint(node.operands):
            reached.add(node)
    return reached


def depends_on(outputs: Any, inputs: Any) -> bool:
    """Return whether any of some outputs depends on any of some inputs; both are trees of nodes."""
    return not set(jax.tree.leaves(inputs)).isdisjoint(ancestors(outputs))


def skip_operations(node: Node, operations: Iterable[str]) -> Node:
    """Return the first operand of a node, again and again, as long as it is the result of one of some operations."""
    while node.operation in operations:
        node = node.operands[0]
    return node


def is_half_precision(node: Node) -> bool:
    """Return whether a node holds floats of fewer than 32 bits."""
    return node.dtype is not None and jnp.issubdtype(node.dtype, jnp.floating) and node.dtype.itemsize < 4


def evaluate(outputs: Any, inputs: Any, args: Any) -> Any:
    """Compute a tree of nodes from the arguments that ``inputs`` stand for. It can be traced."""
    values = dict(zip(jax.tree.leaves(inputs), jax.tree.leaves(args), strict=True))
    results: dict[Any, Any] = {}  # by call, since each result of a loop is a node
    for node in ancestors(outputs):
        operands = [values[operand] for operand in node.operands]
        if node.operation == CONSTANT:
            values[node] = jnp.asarray(node.source, node.dtype)
        elif node.operation == COND:
            values[node] = jax.lax.select_n(*operands)
        elif node.operation != INPUT:
            primitive = node.source.primitive
            call = (id(node.source), node.operands)
            if call not in results:
                results[call] = _bind(node.source, operands)
            values[node] = results[call][node.position] if primitive.multiple_results else results[call]
    return jax.tree.map(values.__getitem__, outputs)


def _bind(equation: Any, operands: Sequence[Any]) -> Any:
    """Apply the primitive of an equation, as `jax.core.eval_jaxpr` does: ``shard_map`` takes its body as a function."""
    return equation.primitive.bind(*operands, **equation.primitive.get_bind_params(equation.params))


def fingerprints(outputs: Any) -> Any:
    """Return a number for each node of a tree, which is equal if the same operations give it from the same inputs.

    Inputs count by their paths, so two traces can be compared. The order of a sum's terms does not count.
    """
    numbers: dict[Node, int] = {}
    descriptions: dict[int, bytes] = {}  # by equation, since that of a loop has its whole body
    for node in ancestors(outputs):
        operands = [numbers[operand] for operand in node.operands]
        if node.operation == "add":
            numbers[node] = sum(operands)
        else:
            numbers[node] = xxhash.xxh3_128_intdigest(b"".join(_describe(node, operands, descriptions)))
    return jax.tree.map(numbers.__getitem__, outputs)


def _describe(node: Node, operands: list[int], descriptions: dict[int, bytes]) -> Iterator[bytes]:
    yield f"{node.operation} {node.shape} {node.dtype} {node.position} {operands}".encode()
    if node.operation == INPUT:
        yield node.source.encode()
    elif node.operation == CONSTANT:
        is_key = jnp.issubdtype(node.dtype, jax.dtypes.prng_key)
        yield np.asarray(jax.random.key_data(node.source) if is_key else node.source).tobytes()
    elif node.operation != COND:
        if id(node.source) not in descriptions:
            descriptions[id(node.source)] = xxhash.xxh3_128_digest(_describe_params(node.source.params).encode())
        yield descriptions[id(node.source)]


def _describe_params(params: Mapping[str, Any]) -> str:
    """Return the params of an equation as text, without the addresses of functions, which differ between traces."""
    return re.sub(r"0x[0-9a-f]+", "", repr(sorted(params.items())))
