"""Numeric faults in a learner's params, opt_state or grads."""

from workbench.algorithms.corruption import Corruption, corrupt_values
from workbench.algorithms.flat_tensors import flatten, unflatten
from workbench.faults.active import GRADIENT, OPT_STATE, RESULT, WEIGHTS
from workbench.training.learner.bases import FragmentBases
from workbench.training.learner.params import LearnerParams


class NumericFaults:
    """Injector of numeric faults between two steps. It keeps those that wait for the next step's result."""

    def __init__(self, params: LearnerParams, bases: FragmentBases) -> None:
        self._params = params
        self._bases = bases
        self._result_faults: list[tuple[int, Corruption]] = []  # each with its fragment

    def poison(self, fragment: int, poison: Corruption, part: int = WEIGHTS) -> None:
        """Inject a numeric fault into the learner itself. Pulls read the old values until it publishes again.

        Parameters
        ----------
        fragment
            The fragment whose tensors are hit.
        poison
            The change to their values.
        part
            WEIGHTS or OPT_STATE, which are corrupted now, or the GRADIENT or the RESULT of the next step.
        """
        layout = self._params.layouts[fragment]
        if part == GRADIENT:
            self._params.trainer.poison_gradient(layout, poison)
        elif part == RESULT:
            self._result_faults.append((fragment, poison))
        elif part == OPT_STATE:
            self._params.trainer.poison_opt_state(layout, poison)
        else:
            corrupted = corrupt_values(self._params.read_fragment(fragment), self._bases.values[fragment], poison)
            self._params.write_fragment(fragment, corrupted)

    def inject_result_faults(self) -> None:
        """Inject the faults that waited for the step that has just ended, oldest first."""
        while self._result_faults:
            fragment, poison = self._result_faults.pop(0)
            self._poison_result(fragment, poison)

    def _poison_result(self, fragment: int, poison: Corruption) -> None:
        """Corrupt what a step has just made of a fragment: its params, or the pending gradient."""
        if not self._params.sends_gradient:
            self.poison(fragment, poison, WEIGHTS)
            return
        layout = self._params.layouts[fragment]
        gradient = flatten(self._params.pending_gradient.tensors, layout)
        corrupted = corrupt_values(gradient, base=None, poison=poison)
        self._params.pending_gradient.tensors = unflatten(corrupted, layout)
