"""Two steps and a validation batch through a run's adapter, beside the same on the user's living model.

Both are traced together. If they have the same operations, they have the same losses, grads and state for all inputs.
Only otherwise are they compiled, with their grads, and compared by their numbers.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from numbers import Number
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from workbench.config.groups import CUSTOM_NUMERICS, NUMERICS_WITH_RETURNED_STATE
from workbench.host.cores import free_memory
from workbench.models.adapters import Tensors
from workbench.models.dataflow import ancestors, depends_on, is_half_precision, trace
from workbench.models.freezing import summarise_names
from workbench.models.numerics import numerics_of
from workbench.models.variables import from_tensor, to_tensor
from workbench.training.preflight.memory import nbytes_of
from workbench.training.trial.equal_traces import Pairs, measure_deviations, unequal_pairs
from workbench.training.trial.plain_models import LivingModel, PlainNnx, build_plain_model, like_of
from workbench.training.trial.subject import TrialFindings, TrialSubject, check_fits, compile_if_fits, trial_key

UPDATE_FACTOR = 0.9
"""Factor on the params after each step. It stands for the optimiser, which `plain_optimizer` compares."""
BUILDS = 3
"""Calls of a function of ``rngs``: for the adapter in both modes, and for the plain model."""
TOLERANCE = 1e-3
HALF_PRECISION_TOLERANCE = 3e-2
"""Largest difference that counts as rounding, as a share of the largest magnitude."""

# A compared value is named by one of these, and by a number or a tensor's name.
LOSS = "loss"
VALIDATION_LOSS = "validation loss"
GRAD = "grad"
STATE = "state"


class _AdaptedModel:
    """A `LivingModel` that is the run's: tensors, which pass through the adapter at each step."""

    def __init__(self, subject: TrialSubject, tensors: Tensors) -> None:
        self._subject = subject
        self._tensors = dict(tensors)

    def read(self) -> Tensors:
        return dict(self._tensors)

    def write(self, arrays: Tensors) -> None:
        self._tensors |= arrays

    def attributes(self) -> dict[str, Any]:
        return {}

    def loss(self, batch: Any, key: jax.Array, train: bool) -> jax.Array:
        (loss, _), written = self._subject.apply(self._tensors, batch, key, train)
        self._tensors |= {name: tensor for name, tensor in written.items() if name in self._subject.changing}
        return jnp.asarray(loss, jnp.float32)


@dataclass
class _History:
    """The record of a model before its first step, and after each.

    Attributes
    ----------
    likes
        Shape and dtype of its first arrays, by name.
    attributes
        Its Python values at each of these times.
    added, written
        The names of the arrays that its steps have made, and of those that they have assigned.
    finds_all_writes
        False if its loss may return state, which it follows only in the usual forms.
    """

    likes: dict[str, Any] = field(default_factory=dict)
    attributes: list[dict[str, Any]] = field(default_factory=list)
    added: set[str] = field(default_factory=set)
    written: set[str] = field(default_factory=set)
    finds_all_writes: bool = True

    def changed_in(self, step: int) -> list[str]:
        """Return the names of the Python values that a step, counted from 1, has set or changed."""
        before, after = self.attributes[step - 1 : step + 1]
        return [name for name, value in after.items() if name not in before or repr(before[name]) != repr(value)]


def compare_with_plain_loop(subject: TrialSubject, findings: TrialFindings) -> None:
    """Add the differences between the run's steps and those of a plain loop to some findings."""
    if subject.model.declared.module is None:  # each trace calls the user's function, which may load weights
        check_fits(BUILDS * nbytes_of(subject.tensors), free_memory())
    comparison = _Comparison(subject)
    pairs = comparison.trace(with_grads=False)
    history = comparison.history

    # No number of steps would show what a counter does at its thousandth.
    counters = [name for name in history.changed_in(2) if _is_number(history.attributes[1].get(name))]
    if counters:
        problem = "is a Python number that changes in each step, which a run cannot keep; make it an nnx.Variable"
        findings.problems.append(f"{summarise_names(counters)} {problem}")
    if not pairs or not (differing := comparison.measure()):
        return

    if _Comparison(subject, is_control=True).trace(with_grads=False):
        raise ValueError("two copies of it compute differently, as with random numbers from numpy")
    states = sorted(name for kind, name in differing if kind == STATE)
    if not history.finds_all_writes and (unfollowed := set(states) - history.written - subject.trained):
        raise ValueError(f"the run takes {summarise_names(sorted(unfollowed))} from the result of its loss")

    if causes := _describe_causes(comparison, counters):
        findings.problems += causes
    elif all(kind == VALIDATION_LOSS for kind, _ in differing):
        findings.notes.append("its validation loss differs from a plain loop's, while its steps are the same")
    elif not counters:
        findings.problems.append(_describe_difference(subject, differing, states))


def _is_number(value: Any) -> bool:
    """Return whether a value is a number of Python or numpy, and no flag."""
    return isinstance(value, Number | np.generic) and not isinstance(value, bool | np.bool_ | str)


class _Comparison:
    """The trace of both sides. A control has the plain model on both."""

    def __init__(self, subject: TrialSubject, is_control: bool = False) -> None:
        self.subject = subject
        self.history = _History()
        self.uses_build_key = False
        self._is_control = is_control
        self._frozen_by_user = subject.model.frozen
        self._inputs: Any = None  # nodes of the last trace
        keys = [trial_key(number) for number in range(3)]
        batches = (_two_batches(subject), subject.program.heldout[0])
        self._data = (keys, batches, trial_key(3))  # `LogicalAxes.call` expects batches and a key last

    def trace(self, with_grads: bool) -> Pairs:
        """Trace both sides; return the values whose operations differ."""
        both_sides = partial(self.subject.axes.call, partial(self._compute_pairs, with_grads))
        self._inputs, pairs = trace(both_sides, self.subject.tensors, *self._data, for_grads=not with_grads)
        _, keys, _, build_key = self._inputs
        self.uses_build_key = depends_on([pair for (kind, _), pair in pairs.items() if kind != STATE], build_key)
        return unequal_pairs(pairs, keys)

    def measure(self) -> list[tuple[str, str]]:
        """Compute both sides; return the names of the values that differ by more than rounding."""
        pairs = self.trace(with_grads=True)
        if not pairs:
            return []
        arguments = (self.subject.nonzero_tensors, *self._data)
        compute = partial(self.subject.axes.call, partial(measure_deviations, pairs, self._inputs))
        deviations = jax.device_get(compile_if_fits(compute, *arguments)(*arguments))

        tolerance = HALF_PRECISION_TOLERANCE if any(map(is_half_precision, ancestors(pairs))) else TOLERANCE
        # A grad that should be 0, as that of a bias before a norm, is only rounding.
        grad_scale = max((deviation.scale for (kind, _), deviation in deviations.items() if kind == GRAD), default=0)
        differing = []
        for (kind, name), deviation in deviations.items():
            scale = grad_scale if kind == GRAD else deviation.scale
            if deviation.difference > tolerance * scale + np.finfo(np.float32).eps:
                differing.append((kind, name))
        return differing

    def _compute_pairs(self, with_grads: bool, tensors: Tensors, *data: Any) -> dict[tuple[str, str], Any]:
        subject = self.subject
        keys, batches, build_key = data
        step_data = (*batches, keys)
        keeps_modes = numerics_of(subject.config.model).keeps_fixed_modes
        build_plain = partial(build_plain_model, subject.model, build_key=build_key, keeps_modes=keeps_modes)
        build_ours = build_plain if self._is_control else partial(_AdaptedModel, subject)
        self.history = _History()
        ours, _ = self._compute_side(build_ours, _History(), with_grads, tensors, step_data)
        plain, first_arrays = self._compute_side(build_plain, self.history, with_grads, tensors, step_data)

        pairs = {name: (ours[name], plain[name]) for name in plain if name[0] != STATE}
        for name, like in self.history.likes.items():
            if name in tensors and not self._is_control:
                pairs[STATE, name] = (from_tensor(ours[STATE, name], like), plain[STATE, name])
            elif name in self.history.written:  # the run gives it its first value again and again
                pairs[STATE, name] = (ours.get((STATE, name), first_arrays[name]), plain[STATE, name])
        pairs = {name: pair for name, pair in pairs.items() if name[0] != STATE or name[1] not in self._frozen_by_user}
        converted: dict[tuple[str, str], Any] = jax.tree.map(to_tensor, pairs)
        return converted

    def _compute_side(
        self, build: Callable[[Tensors], LivingModel], history: _History, with_grads: bool, tensors: Tensors, data: Any
    ) -> Any:
        """Return a side's values by name, and its first arrays."""

        def sum_losses(params: Tensors) -> Any:
            values, first_arrays = self._make_steps(build(tensors | params), history, *data)
            return sum(value for (kind, _), value in values.items() if kind == LOSS), (values, first_arrays)

        if not with_grads:
            return sum_losses({})[1]
        params = {name: tensors[name] for name in self.subject.trained}
        grads, (values, first_arrays) = jax.grad(sum_losses, has_aux=True)(params)
        return values | {(GRAD, name): grad for name, grad in grads.items()}, first_arrays

    def _make_steps(
        self, model: LivingModel, history: _History, batches: list[Any], validation_batch: Any, keys: list[jax.Array]
    ) -> tuple[dict[tuple[str, str], Any], Tensors]:
        first_arrays = model.read()
        frozen = {name: first_arrays[name] for name in self._frozen_by_user & first_arrays.keys()}
        history.likes = {name: like_of(array) for name, array in first_arrays.items()}
        history.finds_all_writes = isinstance(model, PlainNnx)
        history.attributes.append(model.attributes())

        values: dict[tuple[str, str], Any] = {}
        arrays = first_arrays
        for step, batch in enumerate(batches):
            values[LOSS, f"step {step + 1}"] = model.loss(batch, keys[step], True)
            after = model.read()
            history.attributes.append(model.attributes())
            history.added |= after.keys() - first_arrays.keys()
            history.written |= {name for name, array in after.items() if arrays.get(name) is not array}
            updated = frozen | {name: UPDATE_FACTOR * after[name] for name in self.subject.trained}
            model.write(updated)
            arrays = after | updated
        values |= {(STATE, name): arrays.get(name, array) for name, array in first_arrays.items()}
        values[VALIDATION_LOSS, ""] = model.loss(validation_batch, keys[-1], False)
        return values, first_arrays


def _two_batches(subject: TrialSubject) -> list[Any]:
    """Return two different micro-batches of one shape."""
    if len(subject.batches) > 1:
        return subject.batches[:2]

    def repeat_half(leaf: Any) -> Any:
        return leaf[np.arange(len(leaf)) // 2] if np.ndim(leaf) else leaf

    return [subject.batches[0], jax.tree.map(repeat_half, subject.batches[0])]


def _describe_causes(comparison: _Comparison, counters: list[str]) -> list[str]:
    """Return a sentence for each kind of thing that the plain model has kept, and that no run can."""
    history = comparison.history
    causes = []
    if flags := [name for name in dict.fromkeys(history.changed_in(1) + history.changed_in(2)) if name not in counters]:
        causes.append(
            f"{summarise_names(flags)} is a Python value that a step sets, and that a run forgets before the next; "
            "make it an nnx.Variable, and choose by it with jnp.where"
        )
    if history.added:
        causes.append(
            f"{summarise_names(sorted(history.added))} is made in a forward pass, and a run forgets it before the "
            "next; make it when the module is initialised, or sow it if no later step needs it"
        )
    stores_constants = numerics_of(comparison.subject.config.model).keeps_written_variables
    if comparison.uses_build_key and stores_constants:  # an earlier revision lacks even those that the module holds
        causes.append(
            "its loss uses numbers from its rngs that the module does not hold, so no run could store them; make a "
            "random array an attribute of the module, and draw a step's noise from an argument key of the loss"
        )
    return causes


def _describe_difference(subject: TrialSubject, differing: list[tuple[str, str]], states: list[str]) -> str:
    steps = [name for kind, name in differing if kind == LOSS]
    if states:
        problem = f"after two steps {summarise_names(states)} differs from a plain loop's"
    elif steps:
        problem = f"the loss of {steps[0]} differs from a plain loop's"
    else:
        names = summarise_names(name for kind, name in differing if kind == GRAD)
        problem = f"the grad of {names} differs from a plain loop's"
    if subject.config.model.numerics < NUMERICS_WITH_RETURNED_STATE:
        return f"{problem}; set model.numerics={CUSTOM_NUMERICS}, which keeps more of a model"
    return f"{problem}; write it as pure functions, whose loss returns all its state"
