"""Attention that never writes the matrix of scores: JAX's splash kernel on TPUs, and cuDNN's on NVIDIA GPUs.

Dao et al., "FlashAttention", arXiv 2205.14135. `workbench.config.attention` says which models each kernel takes.

Neither flash attention kernel has run on its device. In Pallas' interpreter, Splash gives the same outputs and
gradients as ``xla``, and it lowers for a TPU, both on one chip and on a mesh. XLA compiles the step with cuDNN for an
A100 and an H100, but cuDNN builds its own kernel only on the device.
"""

import logging
import math
from functools import cache, partial

import jax
from jax.sharding import PartitionSpec

from workbench.config.attention import SPLASH, SPLASH_TILE, fallback_note
from workbench.host.cores import DATA, MODEL
from workbench.models.remat import ATTENTION

logger = logging.getLogger(__name__)

BLOCK_MAX = 512
"""Queries and keys of which splash attention holds the scores at a time [tokens]."""

# Most keys that it loads at a time [tokens], and the blocks of keys that a long sequence has at least.
#
# Google's recipe for Llama 3.1 8B on a v6e has these. It also holds the scores of 2,048 queries and keys, for which it
# raises the compiler's limit of vector memory. Only a TPU's compiler can tell whether that fits, so `BLOCK_MAX` is
# less.
KEY_BLOCK_MAX = 2048
KEY_BLOCKS = 4

HEAD_BYTES_MAX = 256
"""Size of a key up to which larger blocks of keys are loaded: 128 features in bf16, as in that recipe."""
INTERPRET = False
"""Whether splash attention runs in Pallas' interpreter, as it must on a CPU."""


def flash_attention(query: jax.Array, key: jax.Array, value: jax.Array, kernel: str, causal: bool) -> jax.Array:
    """Return `workbench.models.layers.grouped_attention` by the kernel ``splash`` or ``cudnn``.

    XLA cannot divide a kernel among devices. So under an abstract mesh each device gets its sequences and its heads,
    which need nothing of the others.
    """
    if kernel == SPLASH and query.shape[1] % SPLASH_TILE:  # custom batches need not keep to model.seq_len
        _warn_of_length(query.shape[1])
        return jax.nn.dot_product_attention(query, key, value, is_causal=causal, implementation="xla")
    on_device = partial(_splash if kernel == SPLASH else _cudnn, causal=causal)
    mesh = jax.sharding.get_abstract_mesh()
    if not mesh.auto_axes:
        return on_device(query, key, value)

    def dividing(axis: str, size: int) -> str | None:
        return axis if axis in mesh.auto_axes and size % mesh.shape[axis] == 0 else None

    spec = PartitionSpec(dividing(DATA, key.shape[0]), None, dividing(MODEL, key.shape[2]))
    sharded = jax.shard_map(on_device, in_specs=spec, out_specs=spec, axis_names=set(mesh.auto_axes), check_vma=False)
    return sharded(query, key, value)


@cache
def _warn_of_length(length: int) -> None:
    logger.warning("%s", fallback_note(SPLASH, f"sequences of a multiple of {SPLASH_TILE} tokens, not {length}"))


def key_block(length: int, head_bytes: int) -> int:
    """Return the keys that splash attention loads at a time [tokens], if one key has so many bytes.

    >>> [key_block(length, 256) for length in (384, 2048, 4096, 8192, 32768)], key_block(8192, 512)
    ([128, 512, 1024, 2048, 2048], 512)
    """
    block = math.gcd(length, BLOCK_MAX)
    if head_bytes > HEAD_BYTES_MAX:
        return block
    return max(block, math.gcd(length // KEY_BLOCKS, KEY_BLOCK_MAX))


def causal_share(length: int, head_bytes: int) -> float:
    """Return the share of all blocks that splash attention computes under a causal mask: it skips the others.

    >>> causal_share(512, 128), causal_share(2048, 128), causal_share(8192, 128)
    (1.0, 0.625, 0.625)
    """
    blocks = length // key_block(length, head_bytes)
    return (blocks + 1) / (2 * blocks)


def _splash(query: jax.Array, key: jax.Array, value: jax.Array, causal: bool) -> jax.Array:
    from jax.experimental.pallas.ops.tpu import splash_attention as splash  # slow to load, and only TPUs need it

    _, length, heads, size = query.shape
    block = math.gcd(length, BLOCK_MAX)
    keys = key_block(length, size * key.dtype.itemsize)
    mask = splash.CausalMask((length, length)) if causal else splash.FullMask((length, length))
    block_sizes = splash.BlockSizes(
        block_q=block,
        block_kv=keys,
        block_kv_compute=block,
        block_q_dkv=block,
        block_kv_dkv=keys,
        block_kv_dkv_compute=block,
        use_fused_bwd_kernel=True,  # computes the scores once for the grads of queries, keys and values
    )
    of_sequence = splash.make_splash_mha_single_device(
        splash.MultiHeadMask([mask] * heads),
        block_sizes=block_sizes,
        residual_checkpoint_name=ATTENTION,
        interpret=INTERPRET,
    )
    # The kernel takes (head, position, size), and does not scale.
    heads_first = (array.swapaxes(1, 2) for array in (query * size**-0.5, key, value))
    return jax.vmap(of_sequence)(*heads_first).swapaxes(1, 2)


def _cudnn(query: jax.Array, key: jax.Array, value: jax.Array, causal: bool) -> jax.Array:
    return jax.nn.dot_product_attention(query, key, value, is_causal=causal, implementation="cudnn")
