"""RDA in plain numpy: it has the values of the formula, and the compiled form agrees with it."""

import numpy as np
import pytest

from tests.algorithms import oracle
from tests.algorithms.merge_helpers import delta_of, random_differences
from workbench.algorithms.aggregators.rda import rda_reference

CASES = {
    "orthogonal": ([[2, 0], [0, 4]], [3, 4], [0.6 * 22 / 7, 0.8 * 22 / 7]),
    "a zero counts in the mean norm": ([[3, 4], [0, 0]], [1, 1], [1.5, 2]),
    "opposite directions take the mean": ([[4, 0], [-2, 0]], [1, 1], [1, 0]),
    "all zero": ([[0, 0], [0, 0]], [1, 2], [0, 0]),
    "one learner": ([[1, -2]], [7], [1, -2]),
}
"""Differences, weights, and the result that the formula gives."""


@pytest.mark.parametrize("case", CASES)
def test_both_forms_have_the_value_of_the_formula(case):
    v, w, expected = CASES[case]
    np.testing.assert_allclose(rda_reference(v, w), expected, rtol=1e-12)
    np.testing.assert_allclose(delta_of("rda", v, w), expected, rtol=1e-6)


@pytest.mark.parametrize(("learners", "size"), [(2, 63), (4, 513), (9, 1500)])
def test_the_compiled_form_agrees_with_the_reference(learners, size):
    v = random_differences(size, learners, size)
    w = np.random.default_rng(size).uniform(0.1, 10, learners)
    expected = rda_reference(v, w)
    assert oracle.ulps(delta_of("rda", v, w), expected, np.abs(expected).max()) <= 4
