"""Whether two traced computations give the same numbers. Where their operations are the same, nothing is computed."""

import math
from collections.abc import Callable
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np

from workbench.models.dataflow import (
    CONSTANT,
    Node,
    ancestors,
    dependents,
    evaluate,
    fingerprints,
    skip_operations,
)
from workbench.training.trial.subject import compile_if_fits

type Pairs = dict[Any, tuple[Node, Node]]
"""The two computations of each of some float32 arrays."""

_CONVERT = "convert_element_type"


class Deviation(NamedTuple):
    """The largest difference between two arrays, and the largest finite magnitude in the second."""

    difference: Any
    scale: Any


def unequal_pairs(pairs: Pairs, keys: list[Node]) -> Pairs:
    """Return the pairs whose operations differ, in a graph that has each common operation once.

    Both sides get the same randomness, however each derives its keys from the inputs ``keys``: each derived key becomes
    a constant that depends only on its shape.
    """
    random_nodes = dependents(keys, pairs)

    def simplify(node: Node, operands: tuple[Node, ...]) -> Node:
        if node in random_nodes and node.dtype == keys[0].dtype:
            return _fixed_key(node)
        if (number := _known_number(node, operands)) is not None:
            return Node(CONSTANT, node.shape, node.dtype, source=number)
        if node.operation == _CONVERT and (original := _before_round_trip(node, operands[0])) is not None:
            return original
        if node.operation == "mul" and (factor := _factor_beside_one(node, operands)) is not None:
            return factor
        return _with_operands(node, operands)

    pairs = _rewrite(pairs, simplify)
    nodes = ancestors(pairs)
    numbers = dict(zip(nodes, fingerprints(nodes), strict=True))
    unequal = {name: pair for name, pair in pairs.items() if numbers[pair[0]] != numbers[pair[1]]}

    shared: dict[int, Node] = {}
    return _rewrite(unequal, lambda node, operands: shared.setdefault(numbers[node], _with_operands(node, operands)))


def with_known_counts(pairs: Pairs, inputs: Any, args: Any) -> Pairs:
    """Return some pairs with each integer scalar and each key as a constant, however each side derives it.

    Their values are computed from the arguments that the nodes ``inputs`` stand for.
    """
    counts = [node for node in ancestors(pairs) if node.operands and not node.shape and _is_count_or_key(node)]
    if not counts:
        return pairs
    compute = compile_if_fits(lambda *args: evaluate(counts, inputs, args), *args)
    values = dict(zip(counts, compute(*args), strict=True))

    def replace(node: Node, operands: tuple[Node, ...]) -> Node:
        if node in values:
            return Node(CONSTANT, node.shape, node.dtype, source=values[node])
        return _with_operands(node, operands)

    return _rewrite(pairs, replace)


def measure_deviations(pairs: Pairs, inputs: Any, *args: Any) -> dict[Any, Deviation]:
    """Compute some pairs from the arguments that the nodes ``inputs`` stand for. It can be traced."""
    deviations = {}
    for name, (first, second) in evaluate(pairs, inputs, args).items():
        is_same = (first == second) | (jnp.isnan(first) & jnp.isnan(second))
        distances = jnp.nan_to_num(jnp.abs(first - second), nan=jnp.inf, posinf=jnp.inf)
        deviations[name] = Deviation(
            difference=jnp.where(is_same, 0, distances).max(),
            scale=jnp.where(jnp.isfinite(second), jnp.abs(second), 0).max(),
        )
    return deviations


def _rewrite(pairs: Pairs, replace: Callable[[Node, tuple[Node, ...]], Node]) -> Pairs:
    """Return a copy of a graph, in which ``replace`` has made each node from the old one and its new operands."""
    new_nodes: dict[Node, Node] = {}
    for node in ancestors(pairs):
        new_nodes[node] = replace(node, tuple(new_nodes[operand] for operand in node.operands))
    rewritten: Pairs = jax.tree.map(new_nodes.__getitem__, pairs)
    return rewritten


def _with_operands(node: Node, operands: tuple[Node, ...]) -> Node:
    if not operands:
        return node
    return Node(node.operation, node.shape, node.dtype, operands, node.source, node.position)


def _is_count_or_key(node: Node) -> bool:
    kinds = (jnp.integer, jax.dtypes.prng_key)
    return node.dtype is not None and any(jnp.issubdtype(node.dtype, kind) for kind in kinds)


def _factor_beside_one(product: Node, factors: tuple[Node, ...]) -> Node | None:
    """Return the array that a product multiplies by a constant 1; else None."""
    for scalar, other in (factors, factors[::-1]):
        is_one = scalar.operation == CONSTANT and not scalar.shape and scalar.source == 1
        if is_one and (other.shape, other.dtype) == (product.shape, product.dtype):
            return other
    return None


def _fixed_key(node: Node) -> Node:
    words: Any = np.arange(2 * math.prod(node.shape), dtype=np.uint32).reshape(*node.shape, 2)
    return Node(CONSTANT, node.shape, node.dtype, source=jax.random.wrap_key_data(words, impl="threefry2x32"))


def _known_number(node: Node, operands: tuple[Node, ...]) -> np.ndarray | None:
    """Return the value of a constant scalar, such as a flag that a step sets, also after a run has stored it."""
    if node.shape or not isinstance(node.dtype, np.dtype):
        return None
    if node.operation == CONSTANT:
        return np.asarray(node.source).astype(node.dtype)
    if node.operation not in (_CONVERT, "round") or operands[0].operation != CONSTANT:
        return None
    number = operands[0].source
    is_small_integer = np.isrealobj(number) and 0 <= number < 128 and number == int(number)  # exact in every dtype
    return np.asarray(number).astype(node.dtype) if is_small_integer else None


def _before_round_trip(conversion: Node, operand: Node) -> Node | None:
    """Return the array that a conversion restores, such as an integer that a run has kept as float32; else None."""
    if operand.dtype == conversion.dtype:
        return operand
    stored = skip_operations(operand, ["round"])
    if stored.operation != _CONVERT or stored.dtype != jnp.float32:
        return None
    original = stored.operands[0]
    is_rounded_float = stored is not operand and jnp.issubdtype(original.dtype, jnp.floating)
    return original if original.dtype == conversion.dtype and not is_rounded_float else None
