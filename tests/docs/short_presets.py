"""The command with tiny presets: ``python -m tests.docs.short_presets FILE ROUNDS train --preset tiny-4``."""

import sys

from workbench.cli.main import main
from workbench.config.presets import PRESETS

ENDLESS = 10**6
SMALL = {
    "rounds": 24,
    "eval_every": 20,
    "checkpoint_every": 0,  # an endless run of such steps would do little else
    "eval_batches": 1,
    "inner.batch_size": 2,
    "machine.threads": 1,
    "machine.min_step_s": 0.0,
    "model.seq_len": 16,
    "model.layers": 1,
    "model.width": 16,
    "model.heads": 2,
    "model.kv_heads": 1,
    "model.mlp": 32,
}
"""Settings of a model of which a step takes a millisecond."""


def shorten(text: str, rounds: int) -> None:
    """Let every preset train a small model on a small text."""
    for preset in PRESETS.values():
        preset |= SMALL | {"rounds": rounds, "data.source": "path", "data.path": text}


if __name__ == "__main__":
    shorten(sys.argv[1], int(sys.argv[2]))
    sys.exit(main(sys.argv[3:]))
