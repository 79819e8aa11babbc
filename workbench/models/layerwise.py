"""A built-in language model for inference, in float32, whose layers are called one by one.

So a new shape compiles one layer, whatever the depth. A scan would do that too, but copies the params in each call.
"""

import math
from collections.abc import Callable, Hashable, Mapping
from copy import replace
from functools import lru_cache, partial
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from flax import nnx

from workbench.config import ModelConfig
from workbench.errors import ConfigError
from workbench.host.cores import usable_cores
from workbench.models.building import KINDS, named
from workbench.models.kv_cache import AttentionView, KVCache, PackedKV
from workbench.models.packing import BATCH_TOKENS_ON_CPU, PackedBatch
from workbench.utils.call_scope import jit_for_call, program_key, work_platform

HEAD_ROWS = 128
"""Scored positions whose logits exist at once. All of 8,192 would take 5 GB with a vocabulary of 150,000."""
COMPILER_OPTIONS = {"cpu": {"xla_backend_optimization_level": 1}}
"""By platform. On a CPU this level compiles a layer in 0.6 of the time, and it runs as fast."""
SMALL_LAYER_PARAMS = 1 << 21
"""Size up to which a layer's operations are too short to share among a CPU's cores, which then each take a batch."""
SMALL_LAYER_BATCH_TOKENS = 1024
"""Slots in a batch for such layers on a CPU. With fewer, starting their operations takes much of the time."""
THREADS_MAX = 4
"""Most batches at a time. Each needs its own memory, and their Python code shares one lock."""


def bind_params(config: ModelConfig, params: Mapping[str, Any]) -> Any:
    """Return the module that has these params, in float32 and for inference."""
    graph, abstract_state = _split_abstract(config)
    state = jax.tree.map(lambda leaf: leaf, abstract_state)
    for name, param in named(state).items():
        param.set_value(params[name])
    return nnx.merge(graph, state)


@lru_cache(maxsize=4)
def _split_abstract(config: ModelConfig) -> tuple[Any, ...]:
    # With room for every token, an expert's output does not depend on the other tokens of the batch.
    config = replace(config, capacity=float(config.experts))
    config = replace(config, dtype="float32", attention="xla")  # a model from a GPU also runs on a CPU
    return nnx.split(nnx.eval_shape(lambda: KINDS[config.kind].module(config)))


class LayerwiseModel:
    """A decoder, a mixture of experts or GPT-2 with its params, which are arrays by name.

    Its hidden states are the outputs of the last block, before the final norm.

    Attributes
    ----------
    threads : int
        Number of batches that should run at a time.
    batch_tokens_on_cpu : int
        Slots in a batch of many inputs.
    slot_bytes : int
        Size of one token's keys and values in all layers.
    """

    def __init__(self, config: ModelConfig, params: Mapping[str, Any]) -> None:
        module = bind_params(config, jax.device_put(dict(params)))
        # Flattening a module in each call would take longer than a small layer does.
        self._block_structure = jax.tree.structure(module.blocks[0])
        self._blocks = [jax.tree.leaves(block) for block in module.blocks]
        self._kv_shape = module.kv_shape
        module.blocks.clear()  # what stays is the shell: embeddings, final norm and head
        self._shell, self._shell_structure = jax.tree.flatten(module)
        is_small = sum(param.size for param in self._blocks[0]) <= SMALL_LAYER_PARAMS
        self.threads = min(usable_cores(), THREADS_MAX) if is_small and work_platform() == "cpu" else 1
        self.batch_tokens_on_cpu = SMALL_LAYER_BATCH_TOKENS if is_small else BATCH_TOKENS_ON_CPU
        self.slot_bytes = 2 * len(self._blocks) * math.prod(self._kv_shape) * np.float32().nbytes

    def make_caches(self, rows: int, slots: int) -> list[KVCache]:
        """Return an empty cache for each layer."""
        kv_heads, size = self._kv_shape
        zeros = partial(jnp.zeros, (rows, kv_heads, slots, size), jnp.float32)
        return [KVCache(zeros(), zeros()) for _ in self._blocks]

    def run_packed(self, batch: PackedBatch, keeps_caches: bool = False) -> tuple[np.ndarray, list[PackedKV]]:
        """Return the hidden states (slot, width) of the flattened batch, and if asked each layer's keys and values."""
        positions, ends = jax.device_put((batch.positions, batch.ends))
        x = _embed(self._shell_structure, self._shell, batch.tokens, positions)
        caches = []
        for block in self._blocks:
            x, cache = _run_packed_block(self._block_structure, block, x, positions, ends)
            if keeps_caches:
                caches.append(cache)
        return np.asarray(x).reshape(batch.tokens.size, -1), caches

    def run_step(self, tokens: np.ndarray, positions: np.ndarray, caches: list[KVCache]) -> np.ndarray:
        """Return the hidden states (row, width) of one token in each row, which is added to each layer's cache."""
        on_device = jax.device_put(positions[:, None])
        x = _embed(self._shell_structure, self._shell, tokens[:, None], on_device)
        for layer, block in enumerate(self._blocks):
            x, caches[layer] = _run_cached_block(self._block_structure, block, caches[layer], x, on_device)
        return np.asarray(x)[:, 0]

    def compute_logits(self, hidden: np.ndarray) -> np.ndarray:
        """Return the logits (row, vocab) of hidden states (row, width); `ConfigError` unless they are finite."""
        # On a CPU, XLA multiplies a single row by a tied head more slowly than two.
        padded = np.pad(hidden, ((0, int(len(hidden) == 1)), (0, 0)))
        return _require_finite(np.asarray(_run_head(self._shell_structure, self._shell, padded))[: len(hidden)])

    def score_targets(self, hidden: np.ndarray, targets: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the log-probability of the target after each hidden state, and whether it is the most probable token.

        Raises `ConfigError` unless they are finite.
        """
        padding = (0, -len(targets) % HEAD_ROWS)
        hidden_chunks = np.pad(hidden, (padding, (0, 0))).reshape(-1, HEAD_ROWS, hidden.shape[1])
        target_chunks = np.pad(targets, padding).reshape(-1, HEAD_ROWS)
        chunks = [
            _score_head(self._shell_structure, self._shell, *chunk)
            for chunk in zip(hidden_chunks, target_chunks, strict=True)
        ]
        log_probs, is_top = (np.concatenate(column)[: len(targets)] for column in zip(*chunks, strict=True))
        return _require_finite(log_probs), is_top


def _require_finite(values: np.ndarray) -> np.ndarray:
    if not np.isfinite(values).all():
        raise ConfigError("the model's logits are not finite: its training has diverged", code="diverged")
    return values


def _jit_flattened(function: Callable[..., Any], donate_argnums: tuple[int, ...] = ()) -> Callable[..., Any]:
    """Compile a function of a module and arrays. The result takes the module's structure and leaves in its place."""

    def run(structure: Any, leaves: list[jax.Array], *arrays: Any) -> Any:
        with jax.default_matmul_precision("highest"):  # an accelerator's default would round the products to fewer bits
            return function(structure.unflatten(leaves), *arrays)

    run.__name__ = function.__name__

    @lru_cache(maxsize=4)
    def jit_for(_key: Hashable, platform: str) -> Callable[..., Any]:
        options = COMPILER_OPTIONS.get(platform, {})
        return jit_for_call(run, static_argnums=0, donate_argnums=donate_argnums, compiler_options=options)

    return lambda *arguments: jit_for(program_key(), work_platform())(*arguments)


@_jit_flattened
def _embed(model: Any, tokens: jax.Array, positions: jax.Array) -> jax.Array:
    return model.embed_tokens(tokens, positions)


@_jit_flattened
def _run_packed_block(block: Any, x: jax.Array, positions: jax.Array, ends: jax.Array) -> tuple[jax.Array, Any]:
    slots = jnp.arange(x.shape[1])
    view = AttentionView(positions, mask=(slots <= slots[:, None]) & (slots[:, None] < ends[:, None, :]))
    x, _metrics = block(x, view)
    return x, view.packed


@partial(_jit_flattened, donate_argnums=(2,))
def _run_cached_block(block: Any, cache: KVCache, x: jax.Array, positions: jax.Array) -> tuple[jax.Array, Any]:
    view = AttentionView(positions, mask=jnp.arange(cache.keys.shape[2]) <= positions[..., None], cache=cache)
    x, _metrics = block(x, view)
    return x, view.cache


def _apply_head(model: Any, hidden: jax.Array) -> jax.Array:
    return model.final_norm(hidden) @ model.head_matrix()


_run_head = _jit_flattened(_apply_head)


@_jit_flattened
def _score_head(model: Any, hidden: jax.Array, targets: jax.Array) -> tuple[jax.Array, jax.Array]:
    logits = _apply_head(model, hidden)
    target_logits = jnp.take_along_axis(logits, targets[:, None], axis=1)
    # As with argmax, the first of equal logits wins. On a CPU, argmax itself would take a fifth of the head's time.
    is_earlier = jnp.arange(logits.shape[1]) < targets[:, None]
    beats_target = jnp.where(is_earlier, logits >= target_logits, logits > target_logits)
    return target_logits[:, 0] - jax.nn.logsumexp(logits, axis=1), ~beats_target.any(axis=1)
