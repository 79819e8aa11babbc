"""The possible inputs of a script that passes no ``batch=``. Only a copy that makes a trial looks for them.

Each array or random generator of the script that changes from one step to the next may be the batch or its source. So
may the input of a PyTorch model, and the next item of an iterator. One that is equal in two learners shows that they
read the same data, even if dropout makes their losses differ.
"""

from __future__ import annotations

import hashlib
import itertools
import json
import os
import random
import re
import sys
from collections import UserDict
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import numpy as np

from workbench_loop.local_tensors import SAMPLED_VALUES
from workbench_loop.provenance import Sources, compute_batch_digest, find_script_frames, get_module_file, read_variables
from workbench_loop.state import ScriptState

WATCHED_STEPS = 2
DEPTH_MAX = 3
MEMBERS_MAX = 32
"""Levels of containers and objects below a variable that are searched, and the members of each."""
VALUES_MAX = 1 << 26
"""A larger array is taken for a data set."""
CHANGED_VALUES_MIN = 3
"""Fewer change in a counter, in a PRNG key, or in a log with an entry for each step."""
MODEL_INPUT = "the model's input"

_NEXT_CALL = re.compile(rb"\bnext\(\s*(\w+)\s*[,)]")


class StepInputs:
    """Samples of the script's arrays and generators at the ends of its first steps.

    Attributes
    ----------
    is_known
        Whether the learner has chosen a batch or digested one, so that nothing needs to be inferred.
    """

    def __init__(self, sources: Sources, state: ScriptState) -> None:
        self.is_known = False
        self._sources = sources
        self._state = state
        # Grads, moments and averages have these shapes.
        self._param_shapes = {tuple(shape) for shape in state.listing.shapes.values()}
        self._samples: list[dict[str, np.ndarray]] = []
        self._digests: dict[str, str] | None = None

    def end_step(self) -> None:
        if self.is_known or len(self._samples) == WATCHED_STEPS:
            return
        variables = {**self._read_variables(), MODEL_INPUT: getattr(self._state, "model_input", None)}
        samples = (sample for name, value in variables.items() for sample in self._sample(name, value))
        self._samples.append(dict(samples))

    def compute_digests(self) -> dict[str, str]:
        """Return digests of the possible inputs by name. The first call takes an item from each of the iterators."""
        if self.is_known or len(self._samples) < WATCHED_STEPS:
            return {}
        if self._digests is None:
            first, second = self._samples
            changed = [name for name in first if name in second and _has_changed(first[name], second[name])]
            self._digests = {name: compute_batch_digest([first[name], second[name]]) for name in changed}
            self._digests.update(self._digest_next_items())
        return self._digests

    def _read_variables(self) -> dict[str, Any]:
        variables: dict[str, Any] = {}
        for frame, _ in reversed(find_script_frames(self._sources)):
            variables.update(read_variables(frame))
        return variables

    def _digest_next_items(self) -> Iterator[tuple[str, str]]:
        """Yield a digest for each iterator that the script passes to ``next``, whose batches need have no variable."""
        names = {name.decode() for source in self._sources.values() for name in _NEXT_CALL.findall(source)}
        for name, value in sorted(self._read_variables().items()):
            if name in names and issubclass(type(value), Iterator):
                with suppress(Exception):  # it is exhausted, running or closed
                    samples = [sample for _, sample in self._sample(name, next(value))]
                    if any(sample.size >= CHANGED_VALUES_MIN for sample in samples):
                        yield f"next({name})", compute_batch_digest(samples)

    def _sample(self, name: str, value: Any, depth: int = 0) -> Iterator[tuple[str, np.ndarray]]:
        """Yield some values of each array and generator within a variable, under its expression."""
        with suppress(Exception):  # a variable may hold any object, such as an array that was donated
            state = _read_generator(value)
            if state is not None:
                yield name, np.frombuffer(hashlib.sha256(state).digest(), np.uint8)
            elif _is_array(value):
                if tuple(value.shape) not in self._param_shapes and np.prod(value.shape) <= VALUES_MAX:
                    yield name, _sample_array(value)
            elif depth < DEPTH_MAX:
                for suffix, member in itertools.islice(self._iterate_members(value), MEMBERS_MAX):
                    yield from self._sample(name + suffix, member, depth + 1)

    def _iterate_members(self, value: Any) -> Iterator[tuple[str, Any]]:
        """Yield the items of a container, and the attributes of an object of the script's own classes."""
        kind = type(value)
        if issubclass(kind, (dict, UserDict)):
            return ((f"[{key!r}]", member) for key, member in value.items())
        if issubclass(kind, (list, tuple)):
            return ((f"[{index}]", member) for index, member in enumerate(value))
        file = get_module_file(sys.modules.get(kind.__module__))
        if file is not None and os.path.abspath(file) in self._sources:
            return ((f".{key}", member) for key, member in vars(value).items())
        return iter(())


def _spell_state(state: Any) -> bytes:
    return json.dumps(state, default=np.ndarray.tolist).encode()


def _read_generator(value: Any) -> bytes | None:
    """Return the state of a random generator; None for any other value."""
    kind = type(value)
    if issubclass(kind, np.random.Generator):
        return _spell_state(value.bit_generator.state)
    if issubclass(kind, np.random.RandomState):
        return _spell_state(value.get_state())
    if issubclass(kind, random.Random):
        return _spell_state(value.getstate())
    if "torch" in sys.modules and issubclass(kind, sys.modules["torch"].Generator):
        return bytes(value.get_state().numpy())
    return None


def _is_array(value: Any) -> bool:
    """Return whether a value is an array of numpy, JAX or PyTorch. No subclass of a tensor is: it may be sharded."""
    if "torch" in sys.modules and type(value) is sys.modules["torch"].Tensor:
        return True
    return issubclass(type(value), np.ndarray) or ("jax" in sys.modules and isinstance(value, sys.modules["jax"].Array))


def _sample_array(array: Any) -> np.ndarray:
    """Return about `SAMPLED_VALUES` values from all over an array, float64."""
    stride = max(1, int(np.prod(array.shape)) // SAMPLED_VALUES)
    if hasattr(array, "detach"):  # a PyTorch tensor
        array = array.detach().flatten()[::stride].cpu().double()
        return np.array(array.numpy())
    return np.asarray(array).flat[::stride].astype(np.float64)


def _has_changed(before: np.ndarray, after: np.ndarray) -> bool:
    if before.shape != after.shape:
        return min(before.size, after.size) >= CHANGED_VALUES_MIN
    is_same = (before == after) | (np.isnan(before) & np.isnan(after))
    return bool(np.count_nonzero(~is_same) >= CHANGED_VALUES_MIN)
