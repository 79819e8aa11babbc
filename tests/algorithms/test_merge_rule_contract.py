"""Promises of every built-in merge rule beyond `wb.testing.check_part` (tests/testing/test_built_ins.py)."""

import numpy as np
import pytest

from tests.algorithms.merge_helpers import advance, random_differences, syncer
from workbench.algorithms.custom_parts import apply_rule, merge_rule
from workbench.algorithms.merging import MergeSettings, RuleCall, call_merge_rule
from workbench.config.keys import CHOICES
from workbench.config.registry import PartSpec, function_of, members

RULES = members("aggregators")
V = random_differences(3, 4, 700)
W = np.array([0.1, 0.2, 0.3, 0.4], np.float32)


def merge(name: str, v: np.ndarray, w: np.ndarray) -> RuleCall:
    """Merge into a fragment of zeros, and return the call of the rule."""
    calls = []
    arithmetic = syncer([np.zeros(v.shape[1], np.float32)])
    arithmetic.before_job = lambda job: calls.append(call_merge_rule(job))
    advance(arithmetic, 0, list(-v), w.tolist(), MergeSettings(str(PartSpec(name, RULES[name])), "sgd", 1.0, 0.0))
    assert np.array_equal(arithmetic.theta(0), -calls[0].delta)
    return calls[0]


def test_each_file_is_a_choice() -> None:
    assert tuple(RULES) == CHOICES["merge"] and {"mean", "rda"} <= set(RULES)


@pytest.mark.parametrize("name", RULES)
def test_it_ignores_the_order_of_learners_and_keeps_zeros_and_a_single_row(name: str) -> None:
    assert np.allclose(merge(name, V[::-1], W[::-1]).delta, merge(name, V, W).delta, atol=1e-5)
    assert not merge(name, np.zeros((3, 5), np.float32), np.ones(3)).delta.any()
    assert np.allclose(merge(name, V[:1], np.ones(1)).delta, V[0], atol=1e-5)


@pytest.mark.parametrize("name", RULES)
def test_the_function_gives_what_the_engine_merges_and_leaves_its_input(name: str) -> None:
    part = PartSpec(name, RULES[name])
    merge_rule(function_of("aggregators", part))
    call = merge(name, V, W)
    delta, _memory = apply_rule(part, call.v, W, b"", call.ctx)
    assert np.array_equal(delta, call.delta) and np.array_equal(call.v, V)
