"""The inputs of a trial, its findings, and its limit of memory."""

import copy
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Any

import jax
import numpy as np

from workbench.algorithms.companions import without_companions
from workbench.algorithms.flat_tensors import tensors_by_name
from workbench.algorithms.fragments import STATISTIC
from workbench.algorithms.row_blocks import whole_name
from workbench.host.cores import free_memory
from workbench.models.adapters import Tensors
from workbench.models.custom import custom_model
from workbench.training.batches.batch_splits import shapes_of
from workbench.training.batches.batch_tokens import split_step
from workbench.training.batches.token_counts import has_data_function
from workbench.training.inner_step.step import peak_bytes
from workbench.training.program import TrainingProgram
from workbench.utils.call_scope import work_devices, work_platform
from workbench.utils.formatting import byte_size

SAMPLE_BATCHES = 8
"""Micro-batches that a trial looks at, at most."""
MEMORY_SHARE = 0.5
"""Part of the free memory that a program of the trial may take."""
ZERO_DEVIATION = 0.02
"""Standard deviation of the values that a trial gives to a param of zeros."""


@dataclass
class TrialFindings:
    """The results of a trial's checks, as sentences about the model.

    Attributes
    ----------
    problems
        Proven differences, for which the run is refused.
    notes
        What could not be checked, or may be meant as it is. The run trains.
    """

    problems: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


class TrialSubject:
    """The custom model of a new run, with its initial tensors and some of its batches.

    Parameters
    ----------
    program, weights
        The run's program, and its initial weights by fragment.
    first_batch
        The batch of the first step, as the program has returned it.

    Attributes
    ----------
    tensors
        All initial tensors by name, whole, on the host.
    changing, trained
        The names of the tensors that are not frozen, and of the params among them.
    step_batches
        The micro-batches of the first step.
    apply
        `workbench.models.adapters.ModelAdapter.apply`, jitted so that all checks share its traces.
    """

    def __init__(self, program: TrainingProgram, weights: list[np.ndarray], first_batch: Any) -> None:
        self.program = program
        self.config = program.config
        self.model = custom_model(self.config.model)
        self.axes = copy.copy(self.model.axes)  # they learn from errors, and the trial's must not reach the run

        changing = without_companions(tensors_by_name(program.fragmentation, weights))
        statistics = {whole_name(spec.name) for spec in program.fragmentation.tensors if spec.kind == STATISTIC}
        self.tensors: Tensors = changing | program.frozen
        self.changing = frozenset(changing)
        self.trained = self.changing - statistics
        self.step_batches = [batch.data for batch in split_step(first_batch, self.config)]
        self.apply = jax.jit(partial(self.model.adapter.apply), static_argnums=3)  # a new function has no traces yet

    @cached_property
    def batches(self) -> list[Any]:
        """Micro-batches of one shape, those of the first step first.

        A data function may have a state, so it is not called again: its validation batches take the place of more.
        """
        batches = list(self.step_batches)
        if has_data_function(self.config):
            batches += [batch for batch in self.program.heldout if shapes_of(batch) == shapes_of(batches[0])]
        else:
            for n in range(2, 2 + SAMPLE_BATCHES - len(batches)):
                batches += [batch.data for batch in split_step(self.program.batch(0, n, accumulation=1), self.config)]
        return batches[:SAMPLE_BATCHES]

    @cached_property
    def nonzero_tensors(self) -> Tensors:
        """`tensors` with noise in each param of zeros. A head or gate of zeros would hide all that lies before it."""
        rng = np.random.default_rng(0)
        tensors = dict(self.tensors)
        for name in sorted(self.trained):
            if not tensors[name].any():
                tensors[name] = np.asarray(ZERO_DEVIATION * rng.standard_normal(tensors[name].shape, np.float32))
        return tensors


def trial_key(number: int) -> jax.Array:
    """Return one of some random keys, of the kind that a step gets."""
    words: Any = np.array([1, number], np.uint32)
    key: jax.Array = jax.random.wrap_key_data(words, impl="threefry2x32")
    return key


def compile_if_fits(function: Callable[..., Any], *args: Any) -> Callable[..., Any]:
    """Compile a function for some arguments; `MemoryError`, before it takes any, if it needs too much memory."""
    compiled = jax.jit(function).lower(*args).compile()
    check_fits(peak_bytes(compiled), _free_bytes())
    return compiled


def check_fits(needed_bytes: int, free_bytes: int) -> None:
    """Raise `MemoryError` if a check would take more than its share of the free memory."""
    if needed_bytes > MEMORY_SHARE * free_bytes:
        raise MemoryError(f"it needs {byte_size(needed_bytes, 'GB')}, and {byte_size(free_bytes, 'GB')} are free")


def _free_bytes() -> int:
    if work_platform() == "cpu":
        return free_memory()
    stats = work_devices()[0].memory_stats() or {}
    return int(stats.get("bytes_limit", 0) - stats.get("bytes_in_use", 0))
