"""Gathers whose gradients stay parallel under deterministic GPU kernels.

The gradient of a gather is a scatter-add. Unless its indices are marked unique, XLA makes it deterministic by a loop
with one iteration for each index.
"""

from typing import Any

import jax
import jax.numpy as jnp


def take_distinct(values: jax.Array, indices: jax.Array) -> jax.Array:
    """Return ``take_along_axis`` of the last axis, for indices (…, k) that differ within each row of values (…, n)."""

    def take(row: jax.Array, columns: jax.Array) -> jax.Array:
        return row.at[columns].get(mode="fill", unique_indices=True)

    return jnp.vectorize(take, signature="(n),(k)->(k)")(values, indices)


@jax.custom_vjp
def embed(table: jax.Array, tokens: jax.Array) -> jax.Array:
    """Return the rows (…, width) of a table (vocab, width) for tokens (…)."""
    return table[tokens]


def _embed_grads(inputs: Any, cotangent: jax.Array) -> tuple[jax.Array, None]:
    table, tokens = inputs
    operands = (jnp.zeros_like(table), tokens, cotangent)
    gpu = sorted_scatter_add
    return jax.lax.platform_dependent(*operands, cuda=gpu, rocm=gpu, default=_scatter_add), None


embed.defvjp(lambda table, tokens: (table[tokens], (table, tokens)), _embed_grads)


def _scatter_add(zeros: jax.Array, tokens: jax.Array, rows: jax.Array) -> jax.Array:
    return zeros.at[tokens].add(rows, mode="promise_in_bounds")


def sorted_scatter_add(zeros: jax.Array, tokens: jax.Array, rows: jax.Array) -> jax.Array:
    """Return the sums (vocab, width) of the rows (…, width) of equal tokens (…), in log2(tokens) parallel passes.

    Rows are sorted by token, and summed by a segmented prefix scan (Hillis and Steele, 1986). The last row of each
    segment then holds its total. A one-hot product would cost a third of the head's FLOPs, and round to TF32.
    """
    position = jnp.arange(tokens.size, dtype=jnp.int32)
    ids, order = jax.lax.sort_key_val(tokens.ravel().astype(jnp.int32), position)

    def add_earlier(level: jax.Array, sums: jax.Array) -> jax.Array:
        earlier = position - (1 << level)
        same = (earlier >= 0) & (ids.at[earlier].get(mode="clip") == ids)
        return sums + jnp.where(same[:, None], sums.at[earlier].get(mode="clip"), 0)

    sums = jax.lax.fori_loop(0, (tokens.size - 1).bit_length(), add_earlier, rows.reshape(tokens.size, -1)[order])
    is_last = jnp.append(ids[1:] != ids[:-1], True)
    return zeros.at[jnp.where(is_last, ids, len(zeros) + position)].set(sums, mode="drop", unique_indices=True)
