"""Seeds for the first copy, so that a script which sets none has the same initial weights in all runs of one seed."""

from __future__ import annotations

import os
import sys

from .install import PatchingFinder

SEED_VARIABLE = "WORKBENCH_FIRST_SEED"
SEEDS = 1 << 32


def seed_at_import() -> None:
    """Seed numpy and PyTorch before the script can. Python's `random` is left alone: scripts pick ports with it."""
    if SEED_VARIABLE not in os.environ:
        return
    seed = int(os.environ[SEED_VARIABLE]) % SEEDS
    patches = {
        "numpy.random": lambda module: module.seed(seed),
        "torch": lambda module: module.manual_seed(SEEDS + seed),  # the client takes a smaller one for the script's own
    }
    sys.meta_path.insert(0, PatchingFinder(patches))
