"""The global random generators of Python, numpy and PyTorch."""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np

from workbench_loop.sampling import sub_seed

SEEDS = 1 << 32
"""Bound of numpy's seeds. PyTorch chooses a larger one for a script that sets none."""


def seed_globals(seed: int) -> None:
    random.seed(seed)
    np.random.seed(seed)
    if "torch" in sys.modules:
        # torch.manual_seed would format a traceback for each kind of device; TorchState seeds those that are used.
        sys.modules["torch"].default_generator.manual_seed(seed)


class SharedGenerators:
    """A second state of the global generators, equal in all learners, from which the order of the data is drawn."""

    def __init__(self, seed: int, torch_state: Any = None) -> None:
        self._states = _states()
        with self.active():
            seed_globals(seed)
            if torch_state is not None:
                sys.modules["torch"].set_rng_state(torch_state)

    @contextmanager
    def active(self) -> Iterator[None]:
        own_states = _states()
        _set_states(*self._states)
        try:
            yield
        finally:
            self._states = _states()
            _set_states(*own_states)


class DataSeeds:
    """Seeds for the order of the data. Two ranks have the same ones if the script gave them the same seed."""

    def __init__(self, rank: int) -> None:
        torch: Any = sys.modules.get("torch")
        is_seeded = torch is not None and torch.initial_seed() < SEEDS
        self._script_seed = torch.initial_seed() if is_seeded else rank
        self._torch_state = torch.get_rng_state() if is_seeded else None
        self.run_seed = 0
        self.fresh_seed: int | None = None  # set while an effect asks for other batches than the run's
        self.fresh_step = 1  # local step from which it does, plus those that a resumed trainer has behind it

    def fresh_order(self, count: int, *purpose: str | int) -> list[int]:
        """Return the order in which to read ``count`` of a learner's batches: as they come, unless data is fresh."""
        if self.fresh_seed is None:
            return list(range(count))
        return np.random.RandomState(sub_seed(self.fresh_seed, *purpose) % SEEDS).permutation(count).tolist()

    def seed(self, *purpose: str | int) -> int:
        return sub_seed(self.run_seed, self._script_seed, *purpose) % SEEDS

    def as_at_join(self) -> SharedGenerators:
        """Return generators that shuffle as the script does alone; another seed of the run gives another order."""
        return SharedGenerators(self.seed("order"), None if self.run_seed else self._torch_state)

    def announce_pass(self, loader: Any, number: int) -> None:
        """Set the epoch of a loader that would count its passes, as those of Accelerate do to seed their order."""
        if hasattr(loader, "set_epoch") and hasattr(loader, "iteration"):
            loader.set_epoch(number + (self.seed("epoch") >> 8 if self.run_seed else 0))


def _states() -> tuple[Any, Any, Any]:
    torch = sys.modules.get("torch")
    return random.getstate(), np.random.get_state(), None if torch is None else torch.get_rng_state()


def _set_states(python_state: Any, numpy_state: Any, torch_state: Any) -> None:
    random.setstate(python_state)
    np.random.set_state(numpy_state)
    if torch_state is not None:
        sys.modules["torch"].set_rng_state(torch_state)
