"""Steps that Google measured with MaxText on eight v6e chips, as runs of the workbench.

The figures are from https://github.com/AI-Hypercomputer/tpu-recipes, in training/trillium/Llama3.1-8B-MaxText/v6e-8
and training/trillium/Mistral-7B-MaxText. Both recipes keep the results of attention's projections, and compute the MLP
again.
"""

from typing import NamedTuple

import workbench as wb
from workbench.config import RunConfig

CHIPS = 8
PEAK = 918e12
SHAPE = {"layers": 32, "width": 4096, "heads": 32, "kv_heads": 8, "mlp": 14336, "seq_len": 8192}


class PublishedRun(NamedTuple):
    """A model's vocabulary, the sequences of a chip, and the measured time [s] and speed of a chip [FLOP/s]."""

    vocab: int
    sequences: int
    step_s: float
    flops_per_s: float

    @property
    def utilisation(self) -> float:
        return self.flops_per_s / PEAK

    @property
    def config(self) -> RunConfig:
        model = SHAPE | {"vocab": self.vocab, "tie_embeddings": False, "remat_policy": "keep_attention"}
        inner = {"batch_size": CHIPS * self.sequences, "gradient_accumulation_steps": 1, "mesh": f"data={CHIPS}"}
        return wb.preset("llama-1b").set(model=model, inner=inner)


PUBLISHED = {
    "Llama 3.1 8B": PublishedRun(128256, 3, 3.443, 413.433e12),
    "Mistral 7B": PublishedRun(32000, 6, 6.320, 431.981e12),
}
