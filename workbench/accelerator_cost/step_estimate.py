"""A learner's step on a TPU that is not here: estimates of its memory and its utilisation."""

from copy import replace
from typing import Any, NamedTuple

import jax
import numpy as np

from workbench.accelerator_cost.roofline import Chip, program_cost
from workbench.analysis.utilisation import PEAK_BF16, flops_per_token
from workbench.config import RunConfig
from workbench.config.attention import DeviceFacts, KernelChoice, choose_kernel
from workbench.config.capabilities import is_built_in_model
from workbench.errors import ConfigError
from workbench.host.cores import DATA, MODEL, parse_mesh, size_of
from workbench.models.flash_attention import causal_share
from workbench.models.layers import DTYPES
from workbench.training.inner_step.attention import check_kernel
from workbench.training.inner_step.step import get_train_step
from workbench.training.optim.optimizer_context import ZERO_INPUTS
from workbench.training.preflight.memory import nbytes_of
from workbench.training.tensors.initial_weights import fragmentation_of

GIB = 2**30
TARGETS = {
    name: Chip(kind, memory_gib * GIB, bandwidth, PEAK_BF16[kind], tile)
    for name, kind, memory_gib, bandwidth, tile in (
        ("v4", "TPU v4", 30.75, 1.23e12, 128),
        ("v5e", "TPU v5 lite", 15.75, 0.82e12, 128),
        ("v5p", "TPU v5", 95.0, 2.46e12, 128),
        ("v6e", "TPU v6 lite", 31.25, 1.64e12, 256),
    )
}
"""Chips by name. Bandwidths and tiles are those of JAX's own table; the runtime reserves a part of the memory."""
MEASURED_SHARE = 2 / 3
"""Part of the counted utilisation that is the low end of the estimate.

Google's two tuned runs on a v6e reached 0.68 and 0.69 of it; docs/results/benchmarks.md has the comparison.
"""


class StepEstimate(NamedTuple):
    """One chip's part of a step.

    ``state`` is params, frozen tensors and opt_state, ``memory`` the peak with them [bytes]. ``seconds`` is the time by
    kind of pass (`workbench.accelerator_cost.roofline`), and ``traffic`` what they read and write [bytes].
    ``utilisation`` is the MFU at that time, from 0 to 1.
    It is optimistic: vector arithmetic and the exchange between chips are free.
    """

    attention: KernelChoice
    state: int
    memory: int
    seconds: dict[str, float]
    traffic: float
    utilisation: float

    @property
    def utilisation_range(self) -> tuple[float, float]:
        """Lowest and highest MFU to expect; neither is a bound."""
        return MEASURED_SHARE * self.utilisation, self.utilisation


def estimate_step(config: RunConfig, chip: Chip) -> StepEstimate:
    """Trace the step as a learner on this chip would, and count.

    It raises `ConfigError` for a model other than the decoder, and for a kernel that such a learner would refuse.
    """
    if not is_built_in_model(config) or config.model.kind != "decoder":
        raise ConfigError("only the built-in decoder has an estimate for a target", code="conflict", key="model.kind")
    check_kernel(config.model, DeviceFacts(chip.kind))
    attention = choose_kernel(config.model, DeviceFacts(chip.kind))
    share = _share_of_chip(config)
    shards = parse_mesh(config.inner.mesh).get(DATA, 1)
    model = share.model
    inner = share.inner
    step = get_train_step(model, inner, fragmentation_of(share).tensors)
    shape = (inner.gradient_accumulation_steps, inner.batch_size, model.seq_len + 1)
    batch = jax.ShapeDtypeStruct(shape if inner.gradient_accumulation_steps > 1 else shape[1:], np.int32)
    arguments: tuple[Any, ...] = (*step.shapes, batch, ZERO_INPUTS, step.frozen_shapes)
    jaxpr = jax.make_jaxpr(step.get_function(attention.kernel))(*arguments)
    head_bytes = model.head_size * np.dtype(DTYPES[model.dtype]).itemsize
    cost = program_cost(jaxpr, chip, causal_share(model.seq_len, head_bytes))

    params = nbytes_of(step.shapes[0])
    opt_state = nbytes_of(step.shapes[1]) // shards
    state = params + nbytes_of(step.frozen_shapes) + opt_state
    outputs = params + (0 if step.donates_on("tpu") else opt_state)
    memory = state + max(outputs, cost.temporaries)  # until the outputs are written, XLA uses their buffers
    tokens = (
        config.inner.gradient_accumulation_steps * config.inner.batch_size * model.seq_len / size_of(config.inner.mesh)
    )
    utilisation = flops_per_token(config.model) * tokens / chip.peak / sum(cost.seconds.values())
    return StepEstimate(attention, state, memory, cost.seconds, cost.traffic, utilisation)


def _share_of_chip(config: RunConfig) -> RunConfig:
    """Return the run on one device whose step is as large as one device's part on the mesh."""
    axes = parse_mesh(config.inner.mesh)
    model = config.model
    divided = {name: -(-getattr(model, name) // axes.get(MODEL, 1)) for name in ("heads", "kv_heads", "mlp", "vocab")}
    inner = replace(config.inner, mesh="", batch_size=config.inner.batch_size // axes.get(DATA, 1))
    return replace(config, model=replace(model, head_dim=model.head_size, **divided), inner=inner)
