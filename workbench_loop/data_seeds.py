"""The global random generators of Python, numpy and PyTorch, and the seeds from which the order of the data is drawn.

Within a step, each learner has its own seed, so that dropout and sampled batches differ. But all learners must shuffle
a loader alike, or their shares would overlap. So a loader draws from a second state of the same generators.
"""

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


def seed_global_generators(seed: int) -> None:
    random.seed(seed)
    np.random.seed(seed)
    if "torch" in sys.modules:
        # torch.manual_seed would format a traceback for each kind of device; TorchState seeds those that are used.
        sys.modules["torch"].default_generator.manual_seed(seed)


class SharedGenerators:
    """A second state of the global generators, equal in all learners, from which the order of the data is drawn.

    It begins from ``seed``. PyTorch's generator begins at ``torch_state`` instead, if that is given.
    """

    def __init__(self, seed: int, torch_state: Any = None) -> None:
        self._states = _get_states()
        with self.active():
            seed_global_generators(seed)
            if torch_state is not None:
                sys.modules["torch"].set_rng_state(torch_state)

    @contextmanager
    def active(self) -> Iterator[None]:
        """Give the global generators this state within the context, and their own one back after it."""
        own_states = _get_states()
        _set_states(*self._states)
        try:
            yield
        finally:
            self._states = _get_states()
            _set_states(*own_states)


class DataSeeds:
    """Seeds for the order of the data. Two ranks have the same ones if the script gave them the same seed.

    Attributes
    ----------
    run_seed
        The run's seed of the order.
    fresh_seed
        Seed of another order, while an effect asks for other batches than the run's; else None.
    fresh_step
        The learner's first step with that other order, plus the steps that a resumed Trainer has behind it.
    """

    def __init__(self, rank: int) -> None:
        self.run_seed = 0
        self.fresh_seed: int | None = None
        self.fresh_step = 1
        self._script_seed = rank  # so that the ranks of a script without a seed differ
        self._torch_state_at_join = None
        torch = sys.modules.get("torch")
        if torch is not None and torch.initial_seed() < SEEDS:  # the script has set a seed
            self._script_seed = torch.initial_seed()
            self._torch_state_at_join = torch.get_rng_state()

    def derive_seed(self, *purpose: str | int) -> int:
        """Return a seed for a purpose, such as ``"pass", 3``, that is equal in all learners."""
        return sub_seed(self.run_seed, self._script_seed, *purpose) % SEEDS

    def draw_fresh_order(self, count: int, *purpose: str | int) -> list[int]:
        """Return a permutation of ``range(count)``, the order in which an effect wants a learner's batches read.

        It depends on ``fresh_seed`` and the ``purpose``. Without that seed it is the identity.
        """
        if self.fresh_seed is None:
            return list(range(count))
        generator = np.random.RandomState(sub_seed(self.fresh_seed, *purpose) % SEEDS)
        return generator.permutation(count).tolist()

    def build_sampler_generators(self) -> SharedGenerators:
        """Return generators that shuffle as the script does alone. A run's seed other than 0 gives another order."""
        seed = self.derive_seed("order")
        if self.run_seed:
            return SharedGenerators(seed)
        return SharedGenerators(seed, self._torch_state_at_join)

    def set_loader_epoch(self, loader: Any, pass_number: int) -> None:
        """Tell a loader of Accelerate the number of its pass, from which it seeds its order; leave any other alone.

        It would count only the passes of this process. A run's seed other than 0 shifts the number, which gives another
        order.
        """
        if hasattr(loader, "set_epoch") and hasattr(loader, "iteration"):
            epoch = pass_number
            if self.run_seed:
                epoch += self.derive_seed("epoch") >> 8
            loader.set_epoch(epoch)


def _get_states() -> tuple[Any, Any, Any]:
    torch = sys.modules.get("torch")
    torch_state = None if torch is None else torch.get_rng_state()
    return random.getstate(), np.random.get_state(), torch_state


def _set_states(python_state: Any, numpy_state: Any, torch_state: Any) -> None:
    random.setstate(python_state)
    np.random.set_state(numpy_state)
    if torch_state is not None:
        sys.modules["torch"].set_rng_state(torch_state)
